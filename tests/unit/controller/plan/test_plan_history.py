"""Random histories of decisions: what must always hold for the image and its indexes."""

import random
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from controller.plan import (
    brokers,
    failover,
    isr,
    partition_leaders,
    reassignment,
    topics,
)
from controller.plan.isr import IsrChange, IsrMember
from controller.plan.reassignment import Reassignment
from controller.plan.topics import Defaults, NewTopic
from controller.plan.view import View
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.metadata import topic_names
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.records import MetadataRecord, PartitionChangeRecord
from tests.sim.driver.failovers import small_parts
from tests.sim.planting import Mutant, planted
from tests.unit.controller.plan.views import cluster, replayed

VERBS = (
    "create", "delete", "fence", "unfence", "shutdown", "shrink", "expand", "move", "cancel",
)  # fmt: skip
STEPS = st.lists(
    st.tuples(
        st.sampled_from(VERBS),
        st.integers(0, 99),
    ),
    max_size=30,
)


NAMES = ("t", "t.0", "t_0", "t0", "t_.1", "t.1", "t.1.")
"""The second and the third collide."""


def decided(view: View, verb: str, number: int) -> tuple[MetadataRecord, ...]:
    rng = random.Random(number)
    # A recreated topic has another id.
    ids = random.Random(f"{number} {view.image.provenance.offset}")
    chosen = NodeId(1 + number % 5)
    broker = view.image.brokers[chosen]
    match verb:
        case "create":
            topic = NewTopic(name=NAMES[number % 7], num_partitions=3, replication_factor=2)
            return topics.create(
                view, (topic,), Defaults(), rng.randrange, lambda: _uuid(ids)
            ).records
        case "delete":
            return topics.delete(view, (NAMES[number % 7],), delete_topic_enable=True).records
        case "fence":
            other = NodeId(1 + number // 7 % 5)
            return brokers.fence(view, sorted({chosen, other})).records
        case "unfence" if broker.fenced:
            return brokers.unfence(view, broker).records
        case "shutdown" if broker.active:
            return brokers.begin_shutdown(view, broker).records
        case "shrink" | "expand":
            return _isr(view, chosen, grow=verb == "expand")
        case "move" | "cancel":
            target = tuple(
                NodeId(broker_id) for broker_id in rng.sample(range(1, 6), rng.randint(1, 3))
            )
            moves = [
                Reassignment(topic.name, number % 3, target if verb == "move" else None)
                for topic in view.image.topics
            ]
            return reassignment.alter(view, moves).records
    return ()


def _uuid(rng: random.Random) -> UUID:
    return UUID(int=rng.getrandbits(128), version=4)


def _isr(view: View, leader: NodeId, *, grow: bool) -> tuple[MetadataRecord, ...]:
    asked = tuple(
        IsrChange(
            topic_id=topic.topic_id,
            partition=partition.partition,
            leader_epoch=partition.leader_epoch,
            partition_epoch=partition.partition_epoch,
            new_isr=tuple(
                IsrMember(broker_id=member)
                for member in (partition.replicas if grow else (leader,))
            ),
        )
        for topic in view.image.topics
        for partition in topic.partitions
    )
    return isr.alter(view, leader, view.image.brokers[leader].broker_epoch, asked).records


def check(view: View) -> None:
    for topic in view.image.topics:
        assert view.image.topics.by_name[topic.name] == topic.topic_id
        for partition in topic.partitions:
            assert partition.isr or partition.leader == NO_NODE
            assert len({*partition.isr, *partition.elr}) == len(partition.isr) + len(partition.elr)
            assert {*partition.isr, *partition.elr} <= set(partition.replicas)
            assert partition.isr or partition.elr, "a replica with all records must be known"
            assert partition.leader == NO_NODE or partition.leader in partition.isr
            assert partition.leader == NO_NODE or view.image.brokers[partition.leader].active
    marked = [name for name in view.image.topics.by_name if "." in name or "_" in name]
    assert dict(view.collisions) == {topic_names.collision_key(name): name for name in marked}
    assert len(view.collisions) == len(marked), "two topic names collide"


@pytest.mark.slow
@settings(max_examples=120, deadline=None)
@given(STEPS)
def test_the_rules_hold_in_random_histories(steps: list[tuple[str, int]]) -> None:
    view = cluster((1, 2, 3, 4, 5), rack=True)
    for verb, number in steps:
        before = view
        records = decided(view, verb, number)
        view = replayed(view, records)
        check(view)
        for topic in view.image.topics:
            old = before.image.topics.by_id.get(topic.topic_id)
            for partition, was in zip(
                topic.partitions, old.partitions if old else (), strict=False
            ):
                assert partition.leader_epoch >= was.leader_epoch
                assert partition.partition_epoch >= was.partition_epoch
                moved = partition.leader != was.leader or not set(was.replicas) <= set(
                    partition.replicas
                )
                assert partition.leader_epoch == was.leader_epoch + moved
                assert (partition.partition_epoch > was.partition_epoch) == (partition != was)


@pytest.mark.slow
@settings(max_examples=120, deadline=None)
@given(STEPS)
def test_applying_all_records_in_one_delta_gives_the_same_view(
    steps: list[tuple[str, int]],
) -> None:
    """As after a restart, including topics that were created and deleted."""
    began = view = cluster((1, 2, 3, 4, 5), rack=True)
    records: list[MetadataRecord] = []
    for verb, number in steps:
        decided_now = decided(view, verb, number)
        records += decided_now
        view = replayed(view, decided_now)
    at_once = replayed(began, records)
    check(at_once)
    assert at_once.image == view.image
    assert at_once.collisions == view.collisions


@pytest.mark.slow
@settings(max_examples=120, deadline=None)
@given(STEPS, st.sampled_from(["fence", "unfence", "shutdown"]), st.integers(0, 99))
def test_a_failover_in_parts_has_the_same_result(
    steps: list[tuple[str, int]], verb: str, number: int
) -> None:
    view = cluster((1, 2, 3, 4, 5), rack=True)
    for earlier in (("create", 0), ("create", 3), *steps):
        view = replayed(view, decided(view, *earlier))
    at_once = replayed(view, decided(view, verb, number))
    with small_parts():
        parts = [decided(view, verb, number)]
        progress = failover.Progress()
        while not progress.is_complete(view := replayed(view, parts[-1])):
            for broker in view.image.brokers.values():
                if not broker.active:
                    is_left = failover.is_in_an_isr(view, broker.broker_id)
                    assert failover.is_in_an_isr(view, broker.broker_id, progress) == is_left
            records, progress = failover.next_part(view, progress)
            parts.append(records)
    assert (view.image.topics, view.image.brokers) == (at_once.image.topics, at_once.image.brokers)
    for part in parts:
        by_topic = [record for record in part if isinstance(record, PartitionChangeRecord)]
        assert sum(len(record.changes) for record in by_topic) <= 2


@pytest.mark.slow
@settings(max_examples=120, deadline=None)
@given(STEPS)
def test_the_shortcut_for_common_changes_decides_the_same(steps: list[tuple[str, int]]) -> None:
    view = cluster((1, 2, 3, 4, 5), rack=True)
    never = Mutant("", "", lambda: [(partition_leaders, "_common_change", lambda *_: None)])
    for step in (("create", 0), *steps):
        records = decided(view, *step)
        with planted(never):
            assert decided(view, *step) == records
        view = replayed(view, records)


def test_proposed_records_have_the_same_effect_as_committed_ones() -> None:
    before = cluster()
    topic = NewTopic(name="a", replication_factor=3)
    rng = random.Random(1)
    records = topics.create(before, (topic,), Defaults(), rng.randrange, lambda: _uuid(rng)).records
    end = OffsetAndEpoch(Epoch(1), Offset(before.image.provenance.offset + len(records)))
    pending = before.replay(records, end)
    assert pending.image.topics.named("a") is not None
    assert before.image.topics.named("a") is None
    delta = MetadataDelta(before.image)
    for index, record in enumerate(records):
        delta.replay(record, Offset(before.image.provenance.offset + index))
    assert before.after(delta, delta.apply(end)) == pending
