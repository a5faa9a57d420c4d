"""The grid of the page: the state of each replica."""

import pytest

from klamm.v1 import metadata_pb2 as pb
from klamm_tools.http import grid

BROKERS = [
    pb.Broker(broker_id=1, state=pb.BROKER_STATE_ACTIVE),
    pb.Broker(broker_id=2, state=pb.BROKER_STATE_CONTROLLED_SHUTDOWN),
    pb.Broker(broker_id=3, state=pb.BROKER_STATE_FENCED),
]


@pytest.mark.parametrize(
    ("leader", "isr", "expected"),
    [
        (1, [1, 2], {1: "leader", 2: "in sync"}),
        (1, [1], {1: "leader", 2: "behind", 3: "offline"}),
        (-1, [3], {1: "behind", 3: "offline"}),
        (2, [2], {2: "leader", 9: "offline"}),
    ],
)
def test_the_states_of_replicas(leader: int, isr: list[int], expected: dict[int, str]) -> None:
    partition = pb.Partition(leader_id=leader, isr=isr, replicas=list(expected))
    (topic,) = grid.of_topics([pb.Topic(name="orders", partitions=[partition])], BROKERS)
    assert topic["partitions"] == [expected]


def test_internal_topics_are_last_and_partitions_beyond_the_limit_are_counted() -> None:
    counts = {"__consumer_offsets": 50, "orders": grid.PARTITIONS_MAX - 1, "payments": 3}
    topics = [pb.Topic(name=name, partitions=[pb.Partition()] * n) for name, n in counts.items()]
    assert [
        (topic["name"], len(topic["partitions"]), topic["partition_count"])
        for topic in grid.of_topics(topics, BROKERS)
    ] == [
        ("orders", grid.PARTITIONS_MAX - 1, grid.PARTITIONS_MAX - 1),
        ("payments", 1, 3),
        ("__consumer_offsets", 0, 50),
    ]


def test_problems_come_first_and_internal_topics_are_collapsed() -> None:
    isrs = {"__healthy": [1, 2, 3], "healthy": [1, 2, 3], "degraded": [1, 2], "__stopped": [1]}
    topics = [pb.Topic(name=name, min_insync_replicas=2) for name in isrs]
    for topic in topics:
        topic.partitions.add(leader_id=1, replicas=[1, 2, 3], isr=isrs[topic.name])
    assert [
        (topic["name"], topic["rejecting"], topic["is_collapsed"])
        for topic in grid.of_topics(topics, BROKERS)
    ] == [
        ("__stopped", [0], True),
        ("degraded", [], False),
        ("healthy", [], False),
        ("__healthy", [], True),
    ]


@pytest.mark.parametrize(
    ("isr", "state"),
    [([1, 2, 3], "all in sync"), ([1, 2], "1 under-replicated"), ([1], "1 rejecting writes")],
)
def test_a_collapsed_topic_is_summarized(isr: list[int], state: str) -> None:
    topic = pb.Topic(name="__consumer_offsets", min_insync_replicas=2)
    for in_sync in ([1, 2, 3], isr):
        topic.partitions.add(leader_id=1, replicas=[1, 2, 3], isr=in_sync)
    assert grid.of_topics([topic], BROKERS)[0]["summary"] == f"2 partitions, {state}"


def test_each_partition_is_judged_by_its_own_minimum() -> None:
    topic = pb.Topic(name="orders", min_insync_replicas=1)
    topic.partitions.add(partition=0, leader_id=1, replicas=[1, 2], isr=[1], min_insync_replicas=1)
    topic.partitions.add(
        partition=1, leader_id=1, replicas=[1, 2, 3], isr=[1], min_insync_replicas=2
    )
    assert grid.of_topics([topic], BROKERS)[0]["rejecting"] == [1]
