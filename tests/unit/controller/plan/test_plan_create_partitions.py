"""CreatePartitions: each error code, and that existing partitions do not change."""

from random import Random
from uuid import UUID

import pytest

from controller.plan.create_partitions import CreatePartitionsResult, MorePartitions, create
from controller.plan.view import View
from controller.recovery.epoch_bump import bump_epochs, epoch_jump
from klamm.common.errors import ErrorCode
from klamm.common.ids import NodeId
from klamm.metadata import snapshot
from tests.unit.controller.plan.views import TOPIC, cluster, nodes, replayed, with_topic

DRAW = Random(0).randrange
PARTITIONS = [((1, 2), (1, 2), 1), ((2, 3), (2, 3), 2)]


def test_new_partitions_are_added_after_the_existing_ones() -> None:
    view = with_topic(cluster(), *PARTITIONS)
    before = view.image.topics.by_id[TOPIC]
    more = len(before.partitions) + 3
    asked = MorePartitions(name=before.name, num_partitions=more)
    assert create(view, (asked,), DRAW, validate_only=True).records == ()
    decision = create(view, (asked,), DRAW)
    assert decision.results == (CreatePartitionsResult(name=before.name),)
    after = replayed(view, decision.records).image.topics.by_id[TOPIC]
    assert after.partitions[: len(before.partitions)] == before.partitions
    assert [partition.partition for partition in after.partitions] == list(range(more))
    factor = len(before.partitions[0].replicas)
    assert {len(partition.replicas) for partition in after.partitions} == {factor}


@pytest.mark.parametrize("is_restored", [False, True])
def test_after_a_restore_a_new_partition_skips_the_epochs_that_it_may_have_had(
    is_restored: bool,
) -> None:
    """It may have been added once before, after the backup. Otherwise it begins as in Kafka."""
    view = with_topic(cluster(), *PARTITIONS)
    now_ms = 1_800_000_000_000
    jump = epoch_jump(now_ms)
    if is_restored:
        image = bump_epochs(view.image, now_ms, UUID(int=5))
        view = View().replay(tuple(snapshot.records(image)), image.provenance)
    decision = create(view, (MorePartitions(name="orders", num_partitions=3),), DRAW)
    added = replayed(view, decision.records).image.topics.by_id[TOPIC].partitions[2]
    assert (added.leader_epoch, added.unclean_epoch) == ((jump, jump) if is_restored else (0, -1))


@pytest.mark.parametrize(
    ("name", "more", "assignments", "code"),
    [
        ("nope", 1, (), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (None, 0, (), ErrorCode.INVALID_PARTITIONS),
        (None, -1, (), ErrorCode.INVALID_PARTITIONS),
        (None, 20_000, (), ErrorCode.POLICY_VIOLATION),
        (None, 2, (nodes(1, 2),), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (None, 1, (nodes(1, 9),), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
    ],
)
def test_invalid_requests_are_refused(
    name: str | None, more: int, assignments: tuple[tuple[NodeId, ...], ...], code: ErrorCode
) -> None:
    view = with_topic(cluster(), *PARTITIONS)
    topic = view.image.topics.by_id[TOPIC]
    asked = MorePartitions(
        name=name or topic.name,
        num_partitions=len(topic.partitions) + more,
        assignments=assignments,
    )
    decision = create(view, (asked,), DRAW)
    assert ([result.error for result in decision.results], decision.records) == ([code], ())
    assert decision.results[0].message


def test_repeated_topics_are_refused() -> None:
    view = with_topic(cluster(), *PARTITIONS)
    topic = view.image.topics.by_id[TOPIC]
    twice = MorePartitions(name=topic.name, num_partitions=99)
    codes = [result.error for result in create(view, (twice, twice), DRAW).results]
    assert codes == [ErrorCode.INVALID_REQUEST] * 2


@pytest.mark.parametrize("name", ["__consumer_offsets", "__transaction_state"])
def test_the_topics_of_coordinators_are_refused(name: str) -> None:
    view = with_topic(cluster(), *PARTITIONS, name=name)
    (result,) = create(view, (MorePartitions(name=name, num_partitions=99),), DRAW).results
    assert result.error is ErrorCode.INVALID_PARTITIONS
