"""AlterPartition requests: one at a time, and each proposal gets one response."""

import asyncio
from collections.abc import AsyncIterator
from uuid import UUID

import pytest

from broker.control.isr import AlterPartitionManager
from broker.replica.isr import IsrChange, IsrMember, IsrResponse
from klamm.common.errors import ApiError, ErrorCode, UnreachableError
from klamm.common.ids import Epoch, NodeId, Offset, TopicId
from klamm.v1 import controller_pb2 as pb
from tests.deadline import wait_until

TOPIC = TopicId(UUID(int=1))


class BrokerEpochSource:
    broker_epoch = Offset(5)


class Controller:
    def __init__(self) -> None:
        self.requests: list[pb.AlterPartitionRequest] = []
        self.failures: list[Exception] = []
        self.gate = asyncio.Event()
        self.gate.set()

    async def alter_partition(
        self, request: pb.AlterPartitionRequest, timeout_ms: int = 0
    ) -> pb.AlterPartitionResponse:
        self.requests.append(request)
        await self.gate.wait()
        if self.failures:
            raise self.failures.pop(0)
        return pb.AlterPartitionResponse(
            results=[
                pb.AlterPartitionResult(
                    topic_id=row.topic_id,
                    partition=row.partition,
                    leader_epoch=row.leader_epoch,
                    partition_epoch=row.partition_epoch + 1,
                    isr=[replica.broker_id for replica in row.new_isr],
                )
                for row in request.partitions
            ]
        )


class ProposingLeader:
    def __init__(self) -> None:
        self.controller = Controller()
        self.alter_partition = AlterPartitionManager(
            self.controller, NodeId(1), BrokerEpochSource()
        )
        self.answers: dict[int, list[IsrResponse]] = {}

    def submit(self, partition: int) -> None:
        answers = self.answers.setdefault(partition, [])
        self.alter_partition.submit(TOPIC, partition, change(partition), answers.append)

    async def all_answered(self, rounds: int = 1) -> None:
        await wait_until(lambda: all(len(answer) >= rounds for answer in self.answers.values()))


def change(partition: int) -> IsrChange:
    members = (IsrMember(NodeId(1), 5), IsrMember(NodeId(2), 9))
    return IsrChange(leader_epoch=Epoch(3), partition_epoch=partition, members=members)


@pytest.fixture
async def world() -> AsyncIterator[ProposingLeader]:
    world = ProposingLeader()
    task = asyncio.create_task(world.alter_partition.run())
    yield world
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


async def test_proposals_made_together_share_a_request(world: ProposingLeader) -> None:
    for partition in range(100):
        world.submit(partition)
    await world.all_answered()
    (request,) = world.controller.requests
    assert (request.broker_id, request.broker_epoch) == (1, 5)
    assert [row.partition for row in request.partitions] == list(range(100))
    assert world.answers[7] == [
        IsrResponse(
            error=ErrorCode.NONE,
            leader_epoch=Epoch(3),
            partition_epoch=8,
            isr=(NodeId(1), NodeId(2)),
        )
    ]


async def test_later_proposals_wait_for_the_next_request(world: ProposingLeader) -> None:
    world.controller.gate.clear()
    world.submit(0)
    while not world.controller.requests:
        await asyncio.sleep(0)
    world.submit(1)
    world.submit(2)
    for _ in range(10):
        await asyncio.sleep(0)
    assert len(world.controller.requests) == 1
    world.controller.gate.set()
    await world.all_answered()
    assert [row.partition for row in world.controller.requests[1].partitions] == [1, 2]


async def test_a_second_proposal_for_a_partition_is_refused(world: ProposingLeader) -> None:
    world.controller.gate.clear()
    world.submit(0)
    world.submit(0)
    await world.all_answered()
    assert [answer.error for answer in world.answers[0]] == [ErrorCode.OPERATION_NOT_ATTEMPTED]
    world.controller.gate.set()
    await world.all_answered(rounds=2)
    assert world.answers[0][1].error == ErrorCode.NONE


@pytest.mark.parametrize(
    "failure",
    [
        UnreachableError("nobody leads"),
        ApiError(ErrorCode.STALE_BROKER_EPOCH, "registering anew"),
    ],
)
async def test_a_request_is_repeated_until_there_is_a_response(
    world: ProposingLeader, failure: Exception
) -> None:
    world.controller.failures = [failure, failure]
    world.submit(0)
    await world.all_answered()
    assert len(world.controller.requests) == 3
    assert [answer.error for answer in world.answers[0]] == [ErrorCode.NONE]
