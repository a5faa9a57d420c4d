"""Reassignments of partitions: the replicas meanwhile, the end, and that no record is lost."""

import random
from uuid import UUID

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from controller.plan import brokers, create_partitions, failover, isr, reassignment
from controller.plan.assignment import Assignment
from controller.plan.create_partitions import MorePartitions
from controller.plan.isr import IsrChange, IsrMember
from controller.plan.reassignment import Reassignment
from controller.plan.view import View
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_NODE, NodeId, TopicId
from klamm.metadata.image import PartitionImage
from klamm.metadata.records import (
    ConfigRecord,
    PartitionChange,
    PartitionChangeRecord,
    ResourceType,
    TopicsAlteredRecord,
)
from tests.unit.controller.plan.views import TOPIC, cluster, nodes, partition, replayed, with_topic

BROKERS = (1, 2, 3, 4, 5, 6)


@pytest.mark.parametrize(
    ("before", "target", "after"),
    [
        (((1, 2),), (2, 1), ((2, 1),)),
        (((1, 2),), (3, 4), ((3, 4, 1, 2), (3, 4), (1, 2))),
        (((1, 2),), (1, 2, 3), ((1, 2, 3), (3,))),
        (((1, 2, 3),), (3, 1), ((3, 1, 2), (), (2,))),
        (((3, 4, 1, 2), (3, 4), (1, 2)), (3, 4), ((3, 4, 1, 2), (3, 4), (1, 2))),
        (((3, 4, 1, 2), (3, 4), (1, 2)), (5, 3), ((5, 3, 1, 2, 4), (5, 3, 4), (1, 2, 4))),
        (((3, 4, 1, 2), (3, 4), (1, 2)), (2, 1), ((2, 1, 3, 4), (3, 4), (3, 4))),
    ],
)
def test_the_replicas_of_a_new_reassignment(
    before: tuple[tuple[int, ...], ...], target: tuple[int, ...], after: tuple[tuple[int, ...], ...]
) -> None:
    began = Assignment(*(nodes(*ids) for ids in before))
    turned = began.towards(nodes(*target))
    assert turned == Assignment(*(nodes(*ids) for ids in after))
    assert turned.target == target
    assert set(turned.original) == set(began.original)


@pytest.mark.parametrize(
    ("home", "target", "in_sync", "left"),
    [
        ((1, 2), (3, 4), (1, 2, 3), None),
        ((1, 2), (3, 4), (1, 2, 3, 4), (3, 4)),
        ((1, 2), (3, 4), (4, 3), (4, 3)),
        ((1, 2, 3), (1, 2, 4), (1, 3, 4), (1, 4)),  # Replica 2 was out of sync before, too.
        ((1, 2, 3), (1, 2), (1, 3), None),  # Only one replica would be in sync, instead of two.
        ((1, 2, 3), (1, 2), (1, 2), (1, 2)),
        ((1, 2, 3, 4, 5), (3, 4, 5, 6), (1, 2, 6), None),
        ((1,), (1, 2, 3), (1, 2), None),
        ((1,), (1, 2, 3), (1, 2, 3), (1, 2, 3)),
        ((1, 2), (1, 3), (), None),
    ],
)
def test_when_a_reassignment_ends(
    home: tuple[int, ...],
    target: tuple[int, ...],
    in_sync: tuple[int, ...],
    left: tuple[int, ...] | None,
) -> None:
    """`left` is the ISR at its end; None if it continues."""
    on_the_way = Assignment(nodes(*home)).towards(nodes(*target))
    expected = (on_the_way, in_sync) if left is None else (Assignment(nodes(*target)), left)
    assert on_the_way.complete(nodes(*in_sync)) == expected


def moved(view: View, *target: int) -> View:
    return asked(view, Reassignment("orders", 0, nodes(*target)))


def asked(view: View, *rows: Reassignment) -> View:
    decision = reassignment.alter(view, rows)
    assert {result.error for result in decision.results} == {ErrorCode.NONE}
    return replayed(view, decision.records)


def proposed(view: View, *in_sync: int) -> tuple[View, isr.IsrResult]:
    """The leader proposes this ISR."""
    now = partition(view)
    members = tuple(IsrMember(broker_id=NodeId(number)) for number in in_sync)
    change = IsrChange(
        topic_id=TOPIC,
        partition=0,
        leader_epoch=now.leader_epoch,
        partition_epoch=now.partition_epoch,
        new_isr=members,
    )
    epoch = view.image.brokers[now.leader].broker_epoch
    decision = isr.alter(view, now.leader, epoch, (change,))
    return replayed(view, decision.records), decision.results[0]


def standing(view: View) -> tuple[object, ...]:
    now = partition(view)
    return now.replicas, now.isr, now.leader, now.is_reassigning


START = with_topic(cluster(BROKERS), ((1, 2), (1, 2), 1))


def test_a_reassignment_ends_when_all_new_replicas_are_in_sync() -> None:
    view = moved(START, 3, 4)
    assert standing(view) == ((3, 4, 1, 2), (1, 2), 1, True)
    assert partition(view).leader_epoch == 0, "the leader epoch must not change"
    assert not partition(view).is_under_replicated, (
        "the partition must not count as under-replicated"
    )
    view, result = proposed(view, 1, 2, 3)
    assert (result.error, result.isr) == (ErrorCode.NONE, (1, 2, 3))
    view, result = proposed(view, 1, 2, 3, 4)
    assert result.error is ErrorCode.NEW_LEADER_ELECTED
    assert standing(view) == ((3, 4), (3, 4), 3, False)
    assert partition(view).leader_epoch == 1


def test_the_end_of_a_reassignment_begins_a_new_leader_epoch() -> None:
    """So that fetches of removed replicas do not count any more."""
    view, result = proposed(moved(START, 1, 3), 1, 2, 3)
    assert standing(view) == ((1, 3), (1, 3), 1, False)
    assert (result.error, result.leader_epoch, result.isr) == (ErrorCode.NONE, 1, (1, 3))


@pytest.mark.parametrize(
    ("target", "leader", "epoch"), [((2, 1), 1, 0), ((1,), 1, 1), ((2,), 2, 1), ((1, 2), 1, 0)]
)
def test_a_reassignment_without_new_replicas_ends_at_once(
    target: tuple[int, ...], leader: int, epoch: int
) -> None:
    view = moved(START, *target)
    assert partition(view).replicas == target
    assert not partition(view).is_reassigning
    assert (partition(view).leader, partition(view).leader_epoch) == (leader, epoch)


def test_a_reassignment_can_be_changed_and_cancelled() -> None:
    view, _ = proposed(moved(START, 3, 4), 1, 2, 3)
    view = moved(view, 5, 6)
    assert standing(view) == ((5, 6, 1, 2, 3, 4), (1, 2, 3), 1, True)
    cancelled = asked(view, Reassignment("orders", 0, None))
    assert standing(cancelled) == ((1, 2), (1, 2), 1, False)
    assert standing(moved(view, 1, 2)) == standing(cancelled)
    view, _ = proposed(view, 1, 2, 3, 5, 6)
    assert standing(view) == ((5, 6), (5, 6), 5, False)


def only_new_ones_in_sync(view: View = START) -> View:
    """Replicas 1 and 2 were fenced one after the other, and 4 has no records yet."""
    view, _ = proposed(moved(view, 3, 4, 5), 1, 2, 3, 4)
    view = replayed(view, brokers.fence(view, nodes(1, 2)).records)
    assert partition(view).isr == (3, 4)
    return view


def test_a_reassignment_cannot_be_cancelled_if_the_old_replicas_lack_records() -> None:
    view = only_new_ones_in_sync()
    decision = reassignment.alter(view, [Reassignment("orders", 0, None)])
    assert not decision.records
    assert decision.results[0].error is ErrorCode.INVALID_REPLICA_ASSIGNMENT
    allowed = ConfigRecord(
        ResourceType.TOPIC, "orders", "unclean.leader.election.enable", value="true"
    )
    view = replayed(view, [allowed])
    (refused,) = reassignment.alter(view, [Reassignment("orders", 0, None)]).results
    assert refused.error is ErrorCode.INVALID_REPLICA_ASSIGNMENT, (
        "the partition would have no possible leader"
    )
    view = replayed(view, brokers.unfence(view, view.image.brokers[NodeId(2)]).records)
    view = asked(view, Reassignment("orders", 0, None))
    assert standing(view) == ((1, 2), (2,), 2, False)
    assert partition(view).unclean_epoch == partition(view).leader_epoch


def test_cancelling_keeps_as_many_replicas_in_sync() -> None:
    view = moved(only_new_ones_in_sync(), 1, 2)
    for broker in nodes(2, 1):
        assert standing(view)[0] == (1, 2, 3, 4, 5)
        view = replayed(view, brokers.unfence(view, view.image.brokers[broker]).records)
        view, _ = proposed(view, *partition(view).isr, broker)
    assert standing(view) == ((1, 2), (2, 1), 1, False)


@pytest.mark.parametrize(
    ("row", "code"),
    [
        (Reassignment("none", 0, nodes(1)), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (Reassignment("orders", 1, nodes(1)), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (Reassignment("orders", -1, nodes(1)), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (Reassignment("orders", 0, ()), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (Reassignment("orders", 0, nodes(1, 1)), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (Reassignment("orders", 0, nodes(1, 9)), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (Reassignment("orders", 0, None), ErrorCode.NO_REASSIGNMENT_IN_PROGRESS),
    ],
)
def test_each_partition_gets_its_own_result(row: Reassignment, code: ErrorCode) -> None:
    good = Reassignment("pay", 0, nodes(3))
    view = with_topic(START, ((1,), (1,), 1), name="pay", topic_id=TopicId(UUID(int=8)))
    decision = reassignment.alter(view, [row, good, good])
    codes = [result.error for result in decision.results]
    assert codes == [code, ErrorCode.NONE, ErrorCode.INVALID_REQUEST]
    assert decision.results[0].message
    assert decision.records[1:] == (TopicsAlteredRecord(("pay",)),)


def test_changes_of_the_replication_factor_can_be_excluded() -> None:
    """Compared with the target, if there is a reassignment already (KIP-860)."""
    view = moved(START, 3, 4, 5)
    for target, code in (((1, 2), ErrorCode.INVALID_REPLICATION_FACTOR), ((1, 2, 6), 0)):
        row = Reassignment("orders", 0, nodes(*target))
        (result,) = reassignment.alter(view, [row], may_change_factor=False).results
        assert result.error == code


def test_new_partitions_get_the_target_replication_factor() -> None:
    more = (MorePartitions(name="orders", num_partitions=2),)
    view = moved(START, 3, 4, 5)
    records = create_partitions.create(view, more, random.Random(1).randrange).records
    assert len(partition(replayed(view, records), 1).replicas) == 3


# ── whatever happens ─────────────────────────────────────────────────────────────────────────

STEPS = st.lists(
    st.tuples(
        st.sampled_from(("move", "cancel", "join", "join", "lag", "fence", "unfence", "forget")),
        st.integers(0, 9_999),
    ),
    max_size=40,
)
SAFE = ConfigRecord(ResourceType.TOPIC, "orders", "min.insync.replicas", value="2")


def step(view: View, verb: str, number: int) -> View:
    rng = random.Random(number)
    now = partition(view)
    broker = view.image.brokers.get(NodeId(1 + number % len(BROKERS)))
    match verb:
        case "move":
            target = tuple(map(NodeId, rng.sample(BROKERS, rng.randint(1, 3))))
            row = Reassignment("orders", 0, target)
            return replayed(view, reassignment.alter(view, [row]).records)
        case "cancel":
            row = Reassignment("orders", 0, None)
            return replayed(view, reassignment.alter(view, [row]).records)
        case "join" | "lag" if now.leader != NO_NODE:
            other = rng.choice(
                [replica for replica in now.replicas if replica != now.leader] or [NodeId(1)]
            )
            rest = [node_id for node_id in now.isr if node_id != other]
            return proposed(view, *rest, *([other] if verb == "join" else ()))[0]
        case "fence" if broker is not None:
            return replayed(view, brokers.fence(view, [broker.broker_id]).records)
        case "unfence" if broker is not None and broker.fenced:
            return replayed(view, brokers.unfence(view, broker).records)
        case "forget" if broker is not None and number % 5 == 0:
            return replayed(view, brokers.unregister(view, broker.broker_id).records)
    return view


def with_everything(complete: set[NodeId], now: PartitionImage) -> set[NodeId]:
    """Replicas that have all committed records. A replica that is not in sync misses later records,
    and a removed one has deleted its log."""
    if len(now.isr) >= min(2, len(now.replicas)):
        return set(now.isr)
    return (complete | set(now.isr)) & set(now.replicas)


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(STEPS)
@example([("lag", 0), ("move", 790), ("join", 119), ("join", 126)])
@example([("lag", 1), ("lag", 0), ("move", 8401), ("fence", 0), ("join", 0)])
def test_no_committed_record_is_lost_in_random_reassignments(steps: list[tuple[str, int]]) -> None:
    view = replayed(with_topic(cluster(BROKERS), ((1, 2, 3), (1, 2, 3), 1)), [SAFE])
    complete = set(nodes(1, 2, 3))
    for verb, number in steps:
        before = partition(view)
        view = step(view, verb, number)
        now = partition(view)
        if now.leader != NO_NODE:
            assert now.leader in complete | set(now.isr if verb == "join" else ())
        complete = with_everything(complete, now)
        assert complete, "no replica has all records"
        assert set(now.elr) <= complete
        assert {*now.isr, *now.adding, *now.removing} <= set(now.replicas)
        assignment = Assignment.from_partition(now)
        if now != before and now.leader in (NO_NODE, *before.isr):
            assert assignment.complete(now.isr) == (assignment, now.isr), (
                "a finished reassignment is still pending"
            )
        if verb == "join":
            assignment = Assignment.from_partition(before)
            without = set(before.isr) & set(assignment.original)
            assert len(now.isr) >= min(len(assignment.target), len(without)), (
                "fewer replicas are in sync than without the reassignment"
            )
        if before.leader != now.leader or not set(before.replicas) <= set(now.replicas):
            assert now.leader_epoch == before.leader_epoch + 1


def test_a_cancellation_during_a_failover_does_not_count_on_the_lost_broker(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It would delete the only copy that is left."""
    monkeypatch.setattr(failover, "CHANGES_MAX", 1)
    view = with_topic(cluster(), ((1,), (1,), 1), ((1, 2), (1, 2), 1))
    moving = PartitionChange(1, replicas=nodes(2, 3, 1), adding=nodes(2, 3), removing=nodes(1))
    view = replayed(view, [PartitionChangeRecord(topic_id=TOPIC, changes=(moving,))])
    view = replayed(view, brokers.fence(view, nodes(1)).records)
    (result,) = reassignment.alter(view, [Reassignment("orders", 1, None)]).results
    assert result.error is ErrorCode.INVALID_REPLICA_ASSIGNMENT


def test_a_reassignment_leaves_an_isr_that_its_leader_can_report() -> None:
    """AlterPartition accepts an ISR of at most 100 replicas, and a move keeps the old ones."""
    old = tuple(range(1, 61))
    view = with_topic(cluster(range(1, 121)), (old, old, 1))
    moves = [Reassignment("orders", 0, nodes(*range(first, first + 60))) for first in (41, 42)]
    allowed, rejected = (reassignment.alter(view, [move]).results[0] for move in moves)
    assert allowed.error is ErrorCode.NONE
    assert rejected.error is ErrorCode.INVALID_REPLICA_ASSIGNMENT
    assert "101 old and new replicas" in rejected.message
