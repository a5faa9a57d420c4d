"""Properties of the plans of `klamm reassign`, on random clusters.

The clusters have uneven racks, brokers without a rack, fenced and unregistered brokers, offline
partitions, and reassignments in progress. The controllers' own code decides whether a move starts
and completes, so the tests do not rely on the planner's idea of that.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import combinations
from random import Random
from typing import NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from controller.plan import partition_leaders, reassignment
from controller.plan.assignment import Assignment
from controller.plan.reassignment import Reassignment
from controller.plan.view import View
from klamm.common.errors import CommandError
from klamm.common.ids import NO_NODE, NodeId
from klamm.metadata.image import PartitionImage
from klamm.metadata.moves import Broker, Constraints, Partition, plan
from klamm.metadata.records import PartitionRecord
from tests.unit.controller.plan.views import TOPIC, cluster, nodes, replayed, with_topic

pytestmark = pytest.mark.slow

EXAMPLES = 300


class Case(NamedTuple):
    brokers: list[Broker]
    """The registered brokers. Partitions may have replicas on others, too."""
    partitions: list[PartitionImage]
    constraints: Constraints

    @property
    def available(self) -> set[int]:
        return {broker.broker_id for broker in self.brokers if broker.is_available}

    def view(self) -> View:
        ids = [broker.broker_id for broker in self.brokers]
        view = with_topic(cluster(ids, fenced=set(ids) - self.available))
        return replayed(view, [PartitionRecord(topic_id=TOPIC, partitions=tuple(self.partitions))])

    def allowed_targets(self, partition: PartitionImage) -> list[tuple[int, ...]]:
        """Every set of replicas that meets the constraints, and adds no unavailable broker."""
        current = target_of(partition)
        brokers = (self.available | set(current)) - set(self.constraints.away_from)
        if self.constraints.to:
            brokers &= set(self.constraints.to)
        return list(combinations(sorted(brokers), self.constraints.factor or len(current)))

    def rack_counts(self, replicas: Iterable[int]) -> list[int]:
        """The number of replicas in each rack, the fullest first. Lower is better spread."""
        racks = {broker.broker_id: broker.rack for broker in self.brokers}
        return sorted(Counter(racks[replica] for replica in replicas).values(), reverse=True)


def random_case(rng: Random, rebalances: bool) -> Case:
    def some_of(ids: Sequence[int], size_min: int, size_max: int) -> tuple[NodeId, ...]:
        return nodes(*rng.sample(ids, rng.randint(size_min, min(size_max, len(ids)))))

    ids = range(1, rng.randint(3, 7) + 1)
    down = some_of(ids, 0, len(ids) // 2)
    unregistered = some_of(down, 0, 1)
    available = [broker_id for broker_id in ids if broker_id not in down]
    racks = rng.sample(["", "a", "b", "c"], rng.randint(1, 4))
    brokers = [
        Broker(broker_id, rng.choice(racks), is_available=broker_id in available)
        for broker_id in ids
        if broker_id not in unregistered
    ]
    to = some_of(available, 2, len(ids)) if rebalances else ()
    factor_max = min(4, len(to or ids))
    partitions = []
    for number in range(rng.randint(1, 8)):
        assignment = Assignment(some_of(ids, 1, factor_max))
        for _ in range(rng.choice([0, 0, 1, 2])):
            assignment = assignment.towards(some_of(ids, 1, factor_max))
        running = [replica for replica in assignment.replicas if replica in available]
        is_offline = not running or rng.random() < 0.15
        isr = () if is_offline else some_of(running, 1, len(running))
        leader = isr[0] if isr else NO_NODE
        partitions.append(PartitionImage(number, isr=isr, leader=leader, **assignment._asdict()))
    away_from = some_of([broker_id for broker_id in ids if broker_id not in to], 0, 1)
    factor = rng.choice([None, rng.randint(1, factor_max)])
    return Case(brokers, partitions, Constraints(to, away_from, factor))


# Hypothesis's own choices favor simple values, and rarely combine several faults in one partition.
RANDOMS = st.randoms(use_true_random=True)
ALL_CASES = st.builds(random_case, RANDOMS, rebalances=st.booleans())
REBALANCING_CASES = st.builds(random_case, RANDOMS, rebalances=st.just(True))


def target_of(partition: PartitionImage) -> tuple[NodeId, ...]:
    return Assignment.from_partition(partition).target


def partitions_of(view: View) -> Sequence[PartitionImage]:
    return view.image.topics.by_id[TOPIC].partitions


def as_described(partition: PartitionImage) -> Partition:
    """What the command learns about a partition."""
    return Partition(
        "orders",
        partition.partition,
        target_of(partition),
        isr=partition.isr,
        adding=partition.adding_to_target,
        removing=partition.removing,
        has_leader=partition.leader != NO_NODE,
    )


def planned(case: Case, view: View) -> dict[int, tuple[int, ...]]:
    """The replicas that the plan gives to each partition, including those that stay."""
    described = [as_described(partition) for partition in partitions_of(view)]
    targets = {partition.number: partition.replicas for partition in described}
    moves = plan(described, case.brokers, case.constraints)
    return targets | {partition.number: replicas for partition, replicas in moves}


def started(view: View, targets: dict[int, tuple[int, ...]]) -> View:
    """The metadata after the controllers have accepted or rejected each of these reassignments."""
    request = [Reassignment("orders", number, nodes(*ids)) for number, ids in targets.items()]
    return replayed(view, reassignment.alter(view, request).records)


def caught_up(view: View) -> View:
    """The metadata after every running replica that has a leader has joined the ISR."""
    active = partition_leaders.active_brokers(view)
    changes = partition_leaders.Changes(view)
    for partition in partitions_of(view):
        isr = tuple(replica for replica in partition.replicas if replica in active)
        if partition.leader != NO_NODE and set(isr) != set(partition.isr):
            changes.add(TOPIC, partition, partition_leaders.Update(isr), active.__contains__)
    return replayed(view, changes.records())


def finishes(view: View, number: int, target: tuple[int, ...]) -> bool:
    after = partitions_of(caught_up(started(view, {number: target})))[number]
    return not after.is_reassigning and set(after.replicas) == set(target)


@settings(max_examples=EXAMPLES)
@given(ALL_CASES)
def test_a_plan_finishes_if_any_plan_can(case: Case) -> None:
    view = case.view()

    def can_finish(partition: PartitionImage) -> bool:
        allowed = case.allowed_targets(partition)
        return any(finishes(view, partition.partition, target) for target in allowed)

    try:
        targets = planned(case, view)
    except CommandError:
        assert not all(map(can_finish, case.partitions))
        return
    for partition in case.partitions:
        target = targets[partition.partition]
        assert tuple(sorted(target)) in case.allowed_targets(partition)
        assert finishes(view, partition.partition, target) or not can_finish(partition)


@settings(max_examples=EXAMPLES)
@given(ALL_CASES)
def test_a_second_run_moves_nothing(case: Case) -> None:
    view = case.view()
    try:
        targets = planned(case, view)
    except CommandError:
        return
    during = started(view, targets)
    for later in during, caught_up(during):
        assert [target_of(partition) for partition in partitions_of(later)] == [*targets.values()]
        assert planned(case, later) == targets


@settings(max_examples=EXAMPLES)
@given(REBALANCING_CASES)
def test_rebalancing_spreads_over_racks_and_then_over_brokers(case: Case) -> None:
    targets = planned(case, case.view())
    online = [partition for partition in case.partitions if partition.leader != NO_NODE]
    for partition in online:
        best = min(map(case.rack_counts, case.allowed_targets(partition)))
        assert case.rack_counts(targets[partition.partition]) == best
    if online == case.partitions:
        counts = Counter(replica for target in targets.values() for replica in target)
        for one, other in combinations(case.constraints.to, 2):
            is_same_rack = case.rack_counts((one, other)) == [2]
            assert not is_same_rack or abs(counts[one] - counts[other]) <= 1
