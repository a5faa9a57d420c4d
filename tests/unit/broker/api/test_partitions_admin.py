"""ElectLeaders, and DescribeTopicPartitions page by page."""

from typing import Any
from uuid import uuid4

import pytest

from klamm.common.errors import ErrorCode, UnreachableError
from klamm.common.ids import NO_NODE, NodeId, TopicId
from klamm.metadata.records import (
    PartitionChange,
    PartitionChangeRecord,
    PartitionImage,
    PartitionRecord,
    TopicRecord,
)
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.describe_topic_partitions import (
    Cursor,
    DescribeTopicPartitionsRequest,
    TopicRequest,
)
from klamm.protocol.messages.elect_leaders import ElectLeadersRequest, TopicPartitions
from klamm.v1 import admin_pb2 as pb
from tests.unit.broker.api.asking import ask, versions
from tests.unit.broker.api.one_broker import OneBroker

ELECT = ApiKey.ELECT_LEADERS
DESCRIBE = ApiKey.DESCRIBE_TOPIC_PARTITIONS


def election(*partitions: int, kind: int = 0) -> ElectLeadersRequest:
    rows = [TopicPartitions(topic="orders", partitions=list(partitions))]
    return ElectLeadersRequest(election_type=kind, topic_partitions=rows, timeout_ms=5_000)


@pytest.mark.parametrize("version", versions(ELECT))
async def test_an_election_is_sent_to_the_controllers(one: OneBroker, version: int) -> None:
    create(one, "orders", 2)
    answer = await ask(one, ELECT, election(0, 1), version)
    (topic,) = answer.replica_election_results
    rows = [(row.partition_id, row.error_code) for row in topic.partition_result]
    assert (topic.topic, rows) == ("orders", [(0, 84), (1, 84)])
    (asked,) = one.controllers.asked
    assert asked.election_type == pb.ELECTION_TYPE_PREFERRED
    assert [(partition.topic, partition.partition) for partition in asked.partitions] == [
        ("orders", 0),
        ("orders", 1),
    ]


async def test_a_negative_partition_does_not_stop_the_other_elections(one: OneBroker) -> None:
    create(one, "orders", 1)
    (topic,) = (await ask(one, ELECT, election(-1, 0))).replica_election_results
    assert {row.partition_id: row.error_code for row in topic.partition_result} == {
        -1: ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        0: ErrorCode.ELECTION_NOT_NEEDED,
    }


async def test_unclean_elections_of_all_partitions(one: OneBroker) -> None:
    await ask(one, ELECT, ElectLeadersRequest(election_type=1, topic_partitions=None))
    (asked,) = one.controllers.asked
    assert (asked.election_type, asked.all) == (pb.ELECTION_TYPE_UNCLEAN, True)


@pytest.mark.parametrize(
    ("request_", "failure", "code"),
    [
        (election(0, kind=7), None, ErrorCode.INVALID_REQUEST),
        (election(0), UnreachableError("nobody leads"), ErrorCode.REQUEST_TIMED_OUT),
    ],
)
async def test_a_refused_election_returns_its_error_for_each_partition(
    one: OneBroker, request_: ElectLeadersRequest, failure: UnreachableError | None, code: ErrorCode
) -> None:
    one.controllers.failure = failure
    answer = await ask(one, ELECT, request_)
    assert answer.error_code == code
    assert answer.replica_election_results[0].partition_result[0].error_code == code


def create(one: OneBroker, name: str, partitions: int) -> TopicId:
    """Led by this broker."""
    topic_id = TopicId(uuid4())
    me = (NodeId(1),)
    new = [
        PartitionImage(partition=partition, replicas=me, isr=me, leader=me[0])
        for partition in range(partitions)
    ]
    one.metadata.write(
        TopicRecord(topic_id=topic_id, name=name),
        PartitionRecord(topic_id=topic_id, partitions=tuple(new)),
    )
    return topic_id


def pages(answer: Any) -> list[tuple[str, list[int]]]:
    return [
        (topic.name, [row.partition_index for row in topic.partitions]) for topic in answer.topics
    ]


async def test_partitions_are_described_page_by_page(one: OneBroker) -> None:
    for name, count in (("b", 3), ("a", 2), ("c", 1)):
        create(one, name, count)
    seen = []
    cursor = None
    while True:
        request = DescribeTopicPartitionsRequest(response_partition_limit=2, cursor=cursor)
        answer = await ask(one, DESCRIBE, request)
        seen.append(pages(answer))
        cursor = answer.next_cursor
        if cursor is None:
            break
    assert seen == [[("a", [0, 1])], [("b", [0, 1])], [("b", [2]), ("c", [0])]]


async def test_eligible_leader_replicas_are_described(one: OneBroker) -> None:
    topic_id = create(one, "orders", 1)
    change = PartitionChange(partition=0, isr=(), leader=NO_NODE, elr=(NodeId(1),))
    one.metadata.write(PartitionChangeRecord(topic_id=topic_id, changes=(change,)))
    request = DescribeTopicPartitionsRequest(
        topics=[TopicRequest(name="orders"), TopicRequest(name="none")]
    )
    unknown, orders = (await ask(one, DESCRIBE, request)).topics
    assert (unknown.name, unknown.error_code) == ("none", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    (row,) = orders.partitions
    assert (row.leader_id, row.error_code) == (-1, ErrorCode.LEADER_NOT_AVAILABLE)
    assert (row.isr_nodes, row.eligible_leader_replicas, row.last_known_elr) == ([], [1], [1])


async def test_an_invalid_cursor_is_refused(one: OneBroker) -> None:
    cursor = Cursor(topic_name="a", partition_index=-1)
    bad = DescribeTopicPartitionsRequest(topics=[TopicRequest(name="a")], cursor=cursor)
    (topic,) = (await ask(one, DESCRIBE, bad)).topics
    assert topic.error_code == ErrorCode.INVALID_REQUEST
