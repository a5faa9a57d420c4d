"""The creation and deletion of topics: each error code, and the resulting records."""

import itertools
import random
from collections.abc import Callable
from uuid import UUID

import pytest

from controller.plan import topics
from controller.plan.decision import Decision
from controller.plan.topics import CreateResult, Defaults, NewTopic
from controller.plan.view import View
from klamm.common.errors import ErrorCode
from klamm.common.ids import TopicId
from klamm.metadata.records import ResourceType
from tests.unit.controller.plan.views import TOPIC, cluster, nodes, replayed, with_topic


def ids() -> Callable[[], UUID]:
    numbers = itertools.count(100)
    return lambda: UUID(int=next(numbers))


def create(
    view: View, *asked: NewTopic, validate_only: bool = False, seed: int = 0
) -> Decision[tuple[CreateResult, ...]]:
    return topics.create(
        view,
        asked,
        Defaults(num_partitions=4, replication_factor=2),
        random.Random(seed).randrange,
        ids(),
        validate_only=validate_only,
    )


def test_the_records_create_the_topic() -> None:
    view = cluster()
    configs = {"retention.ms": "1000"}
    decision = create(
        view, NewTopic(name="a", num_partitions=6, replication_factor=3, configs=configs)
    )
    (result,) = decision.results
    topic = replayed(view, decision.records).image.topics.named("a")
    assert topic is not None
    assert result.topic_id == topic.topic_id
    assert (result.num_partitions, result.replication_factor, result.configs) == (6, 3, configs)
    assert all(
        partition.isr == partition.replicas and partition.leader == partition.isr[0]
        for partition in topic.partitions
    )
    image = replayed(view, decision.records).image
    assert dict(image.config(ResourceType.TOPIC, "a")) == configs


def test_minus_one_means_the_default() -> None:
    (result,) = create(cluster(), NewTopic(name="a")).results
    assert (result.num_partitions, result.replication_factor) == (4, 2)


def test_validate_only_returns_the_same_and_writes_nothing() -> None:
    decision = create(cluster(), NewTopic(name="a"), validate_only=True)
    assert not decision.records
    assert decision.results[0].error is ErrorCode.NONE
    assert decision.results[0].num_partitions == 4


def manual(*assignments: tuple[int, tuple[int, ...]], num_partitions: int = -1) -> NewTopic:
    given = tuple((number, nodes(*brokers)) for number, brokers in assignments)
    return NewTopic(name="a", assignments=given, num_partitions=num_partitions)


@pytest.mark.parametrize(
    ("topic", "code"),
    [
        (NewTopic(name=""), ErrorCode.INVALID_TOPIC_EXCEPTION),
        (NewTopic(name="."), ErrorCode.INVALID_TOPIC_EXCEPTION),
        (NewTopic(name=".."), ErrorCode.INVALID_TOPIC_EXCEPTION),
        (NewTopic(name="a" * 250), ErrorCode.INVALID_TOPIC_EXCEPTION),
        (NewTopic(name="a/b"), ErrorCode.INVALID_TOPIC_EXCEPTION),
        (NewTopic(name="a\nb"), ErrorCode.INVALID_TOPIC_EXCEPTION),
        (NewTopic(name="é"), ErrorCode.INVALID_TOPIC_EXCEPTION),
        (NewTopic(name="__cluster_metadata"), ErrorCode.INVALID_TOPIC_EXCEPTION),
        (NewTopic(name="orders"), ErrorCode.TOPIC_ALREADY_EXISTS),
        (NewTopic(name="a", num_partitions=0), ErrorCode.INVALID_PARTITIONS),
        (NewTopic(name="a", num_partitions=-2), ErrorCode.INVALID_PARTITIONS),
        (NewTopic(name="a", num_partitions=10_001), ErrorCode.POLICY_VIOLATION),
        (NewTopic(name="a", replication_factor=0), ErrorCode.INVALID_REPLICATION_FACTOR),
        (NewTopic(name="a", replication_factor=-2), ErrorCode.INVALID_REPLICATION_FACTOR),
        (NewTopic(name="a", replication_factor=4), ErrorCode.INVALID_REPLICATION_FACTOR),
        (NewTopic(name="a", configs={"no.such": "1"}), ErrorCode.INVALID_CONFIG),
        (NewTopic(name="a", configs={"retention.ms": None}), ErrorCode.INVALID_CONFIG),
        (manual((0, (1,)), num_partitions=1), ErrorCode.INVALID_REQUEST),
        (manual((1, (1,))), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (manual((0, (1,)), (0, (2,))), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (manual((0, ())), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (manual((0, (1, 1))), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (manual((0, (1, 9))), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (manual((0, (1, 2)), (1, (1,))), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
    ],
)
def test_invalid_topics_are_refused(topic: NewTopic, code: ErrorCode) -> None:
    decision = create(with_topic(cluster(), ((1,), (1,), 1)), topic)
    assert decision.results[0].error is code, decision.results[0].message
    assert decision.results[0].message
    assert not decision.records


def test_names_that_differ_in_dots_and_underscores_collide() -> None:
    view = with_topic(cluster(), ((1,), (1,), 1), name="a.b")
    (result,) = create(view, NewTopic(name="a_b")).results
    assert result.error is ErrorCode.INVALID_TOPIC_EXCEPTION
    gone = replayed(view, topics.delete(view, ("a.b",), delete_topic_enable=True).records)
    assert create(gone, NewTopic(name="a_b")).results[0].error is ErrorCode.NONE
    together = create(cluster(), NewTopic(name="c.d"), NewTopic(name="c_d")).results
    assert [result.error for result in together] == [
        ErrorCode.NONE,
        ErrorCode.INVALID_TOPIC_EXCEPTION,
    ]


def test_each_topic_gets_its_own_result_and_repeated_ones_are_refused() -> None:
    decision = create(
        cluster(), NewTopic(name="x"), NewTopic(name=".."), NewTopic(name="y"), NewTopic(name="y")
    )
    assert [result.error for result in decision.results] == [
        ErrorCode.NONE,
        ErrorCode.INVALID_TOPIC_EXCEPTION,
        ErrorCode.INVALID_REQUEST,
        ErrorCode.INVALID_REQUEST,
    ]
    assert len(decision.records) == 2


def test_the_total_number_of_partitions_in_a_request_is_limited() -> None:
    decision = create(
        cluster(), NewTopic(name="x", num_partitions=9_999), NewTopic(name="y", num_partitions=2)
    )
    assert [result.error for result in decision.results] == [
        ErrorCode.NONE,
        ErrorCode.POLICY_VIOLATION,
    ]


def test_a_manual_assignment_is_kept_and_only_active_replicas_are_in_sync() -> None:
    view = cluster(fenced=(1,))
    decision = create(view, manual((0, (1, 2)), (1, (2, 3))))
    topic = replayed(view, decision.records).image.topics.named("a")
    assert topic is not None
    assert [partition.replicas for partition in topic.partitions] == [nodes(1, 2), nodes(2, 3)]
    assert [(partition.isr, partition.leader) for partition in topic.partitions] == [
        (nodes(2), 2),
        (nodes(2, 3), 2),
    ]
    (refused,) = create(view, manual((0, (1,)))).results
    assert refused.error is ErrorCode.INVALID_REPLICA_ASSIGNMENT


def test_delete_by_name_and_by_id() -> None:
    view = with_topic(cluster(), ((1,), (1,), 1))
    for reference in ("orders", TOPIC):
        decision = topics.delete(view, (reference,), delete_topic_enable=True)
        assert decision.results[0].error is ErrorCode.NONE
        after = replayed(view, decision.records)
        assert not after.image.topics.by_id
        assert not after.image.topics.by_name


def test_which_deletions_are_refused() -> None:
    view = with_topic(cluster(), ((1,), (1,), 1))
    unknown = topics.delete(
        view, ("nobody", TopicId(UUID(int=1)), "orders", TOPIC), delete_topic_enable=True
    )
    assert [result.error for result in unknown.results] == [
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.NONE,
        ErrorCode.INVALID_REQUEST,
    ]
    disabled = topics.delete(view, ("orders",), delete_topic_enable=False)
    assert disabled.results[0].error is ErrorCode.TOPIC_DELETION_DISABLED
    assert not disabled.records


def test_topics_cannot_be_created_without_active_brokers() -> None:
    (result,) = create(cluster(fenced=(1, 2, 3)), NewTopic(name="a")).results
    assert result.error is ErrorCode.INVALID_REPLICATION_FACTOR
