"""AlterPartitionReassignments and ListPartitionReassignments."""

import pytest

from klamm.common.errors import ErrorCode, UnreachableError
from klamm.metadata.records import PartitionImage
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from klamm.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsTopics,
)
from tests.unit.broker.api.asking import ask, versions
from tests.unit.broker.api.one_broker import OneBroker, nodes, write_topic

ALTER = ApiKey.ALTER_PARTITION_REASSIGNMENTS
LIST = ApiKey.LIST_PARTITION_REASSIGNMENTS


def request(*indexes: int) -> AlterPartitionReassignmentsRequest:
    """A request whose first row cancels a reassignment."""
    rows = [
        ReassignablePartition(partition_index=index, replicas=[2, 3] if place else None)
        for place, index in enumerate(indexes)
    ]
    topics = [ReassignableTopic(name=name, partitions=rows) for name in ("orders", "pay")]
    return AlterPartitionReassignmentsRequest(topics=topics, timeout_ms=5_000)


@pytest.mark.parametrize("version", versions(ALTER))
async def test_each_partition_gets_its_own_result(one: OneBroker, version: int) -> None:
    for name in ("orders", "pay"):
        write_topic(one, name)
    answer = await ask(one, ALTER, request(0, 1), version)
    told = {
        response.name: [(row.partition_index, row.error_code) for row in response.partitions]
        for response in answer.responses
    }
    assert told == {name: [(0, 85), (1, 39)] for name in ("orders", "pay")}
    (asked,) = one.controllers.asked
    cancel, move = asked.partitions[:2]
    assert not cancel.HasField("replicas")
    assert list(move.replicas.broker_ids) == [2, 3]
    assert not asked.keep_replication_factor


async def test_changes_of_the_replication_factor_can_be_excluded(one: OneBroker) -> None:
    fixed = request(0)
    fixed.allow_replication_factor_change = False
    assert not (await ask(one, ALTER, fixed, 1)).allow_replication_factor_change
    assert one.controllers.asked[0].keep_replication_factor


async def test_a_request_can_be_refused_as_a_whole(one: OneBroker) -> None:
    one.controllers.failure = UnreachableError("nobody leads")
    answer = await ask(one, ALTER, request(0))
    assert answer.error_code == ErrorCode.REQUEST_TIMED_OUT
    assert answer.error_message


async def test_reassignments_in_progress_are_listed(one: OneBroker) -> None:
    isr = nodes(1)
    turned = PartitionImage(
        partition=1,
        replicas=nodes(3, 1, 2),
        isr=isr,
        leader=isr[0],
        adding=nodes(2, 3),
        removing=nodes(1, 2),
    )
    still = PartitionImage(partition=0, replicas=isr, isr=isr, leader=isr[0])
    write_topic(one, "orders", still, turned)
    for names in (None, {"orders": [0, 1, 1, 7, -1], "none": [0]}):
        topics = (
            None
            if names is None
            else [
                ListPartitionReassignmentsTopics(name=name, partition_indexes=rows)
                for name, rows in names.items()
            ]
        )
        (topic,) = (await ask(one, LIST, ListPartitionReassignmentsRequest(topics=topics))).topics
        (row,) = topic.partitions
        assert (topic.name, row.partition_index, row.replicas) == ("orders", 1, [3, 1, 2])
        assert (row.adding_replicas, row.removing_replicas) == ([3], [1, 2])
    elsewhere = [ListPartitionReassignmentsTopics(name="orders", partition_indexes=[0])]
    asked = ListPartitionReassignmentsRequest(topics=elsewhere)
    assert (await ask(one, LIST, asked)).topics == []
