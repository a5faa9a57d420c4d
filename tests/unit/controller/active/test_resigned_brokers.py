"""Automatic preferred elections skip a broker that has resigned, until a follower reaches it."""

from klamm.common.errors import ErrorCode
from klamm.common.ids import NodeId
from klamm.metadata.image import PartitionImage
from klamm.v1.controller_pb2 import AlterPartitionResponse
from klamm.v1.quorum_pb2 import DescribeQuorumResponse
from tests.fuzz.whole_controller import WholeController
from tests.unit.controller.active.small_cluster import BALANCE_S, call, keep_alive, run


def partition(controller: WholeController, number: int) -> PartitionImage:
    topics = controller.image.topics
    return topics.by_id[topics.by_name["events"]].partitions[number]


async def propose(controller: WholeController, number: int, *isr: int) -> ErrorCode:
    """Let a partition's leader propose an ISR."""
    before = partition(controller, number)
    change = {
        "topic_id": controller.image.topics.by_name["events"].bytes,
        "partition": number,
        "leader_epoch": before.leader_epoch,
        "partition_epoch": before.partition_epoch,
        "new_isr": [{"broker_id": member, "broker_epoch": -1} for member in isr],
    }
    response = await call(
        controller,
        "ControllerService/AlterPartition",
        broker_id=before.leader,
        broker_epoch=controller.image.brokers[before.leader].broker_epoch,
        partitions=[change],
    )
    (result,) = AlterPartitionResponse.FromString(response).results
    return ErrorCode(result.error_code)


async def reported(controller: WholeController) -> list[int]:
    response = await call(controller, "QuorumService/DescribeQuorum")
    return list(DescribeQuorumResponse.FromString(response).responder_resigned_broker_ids)


def test_a_broker_that_has_resigned_leads_again_once_it_expands_an_isr() -> None:
    async def use(controller: WholeController) -> None:
        await keep_alive(controller, 1)
        assignments = [{"partition": number, "broker_ids": [1, 2]} for number in (0, 1)]
        topic = {"name": "events", "assignments": assignments}
        await call(controller, "AdminService/CreateTopics", topics=[topic])
        assert await reported(controller) == []
        assert await propose(controller, 0, 2) is ErrorCode.NEW_LEADER_ELECTED

        # None of these shows that anybody can fetch from broker 1.
        assert await propose(controller, 0, 2, 1) is ErrorCode.NONE
        assert await propose(controller, 1, 1, 2) is ErrorCode.NONE
        assert await propose(controller, 1, 1) is ErrorCode.NONE
        assert await propose(controller, 1, 1, 3) is ErrorCode.INVALID_REQUEST
        await keep_alive(controller, BALANCE_S + 1)
        assert partition(controller, 0).leader == NodeId(2)
        assert await reported(controller) == [1]

        assert await propose(controller, 1, 1, 2) is ErrorCode.NONE
        assert await reported(controller) == []
        await keep_alive(controller, BALANCE_S + 1)
        assert partition(controller, 0).leader == NodeId(1)

    run(use)
