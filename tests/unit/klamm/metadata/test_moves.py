"""`klamm reassign` plans new replicas, and moves as few as possible."""

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from klamm.common.errors import CommandError
from klamm.metadata.moves import Broker, Constraints, Partition, plan

RACKS = [Broker(number, f"r{(number - 1) // 2}") for number in range(1, 7)]
"""The racks are 1 2 | 3 4 | 5 6."""


def partitions(*replicas: tuple[int, ...]) -> list[Partition]:
    return [Partition("orders", number, brokers) for number, brokers in enumerate(replicas)]


def planned(
    constraints: Constraints, *replicas: tuple[int, ...], brokers: list[Broker] = RACKS
) -> list[object]:
    """Returns each partition's replicas after the reassignment."""
    moves = {
        partition.number: to for partition, to in plan(partitions(*replicas), brokers, constraints)
    }
    return [moves.get(number, "stays") for number in range(len(replicas))]


@pytest.mark.parametrize(
    ("constraints", "before", "after"),
    [
        # To the rack that would have no replica otherwise.
        (Constraints(away_from=(3,)), [(1, 3, 5), (2, 5, 6)], [(1, 5, 4), "stays"]),
        # The leader is removed. Of the others, the one that leads fewest partitions becomes leader.
        (Constraints(away_from=(1,)), [(1, 3, 5), (3, 5, 2)], [(5, 3, 2), "stays"]),
        (Constraints(factor=3), [(1, 2), (3,), (1, 3, 5)], [(1, 2, 4), (3, 6, 2), "stays"]),
        # A replica is removed that is no leader and has another one in its rack.
        (Constraints(factor=2), [(1, 3, 4), (1, 2, 3)], [(1, 4), (1, 3)]),
        (Constraints(to=(1, 3, 5)), [(1, 3, 5), (5, 3, 1)], ["stays", "stays"]),
        (Constraints(to=(2, 4)), [(2, 4), (1, 3)], ["stays", (4, 2)]),
    ],
)
def test_no_more_replicas_move_than_necessary(
    constraints: Constraints, before: list[tuple[int, ...]], after: list[object]
) -> None:
    assert planned(constraints, *before) == after


def test_a_new_broker_gets_its_share() -> None:
    brokers = [Broker(node_id) for node_id in (1, 2, 3, 4)]
    before = [(1, 2), (2, 3), (3, 1), (1, 2), (2, 3), (3, 1)]
    moves = plan(partitions(*before), brokers, Constraints(to=(1, 2, 3, 4)))
    assert len(moves) == 3, "the new broker must get a fair share of all replicas"
    assert all(len(set(partition.replicas) - {4}) == 2 or 4 in to for partition, to in moves)


def test_a_new_broker_gets_replicas_only_from_its_rack() -> None:
    """Because each rack should have a replica of each partition."""
    brokers = [Broker(1, "a"), Broker(2, "b"), Broker(3, "c"), Broker(4, "a")]
    moves = plan(partitions(*[(1, 2, 3)] * 12), brokers, Constraints(to=(1, 2, 3, 4)))
    assert sum(4 in to for _, to in moves) == 6
    assert all({1, 4} & set(to) and {2, 3} <= set(to) for _, to in moves)


def test_rebalancing_restores_the_spread_over_racks() -> None:
    """The counts are even, but half of the partitions have two replicas in rack a."""
    brokers = [Broker(1, "a"), Broker(2, "b"), Broker(3, "c"), Broker(4, "a")]
    before = [(1, 2, 3), (2, 4, 1), (3, 1, 4), (4, 3, 2)]
    moves = plan(partitions(*before), brokers, Constraints(to=(1, 2, 3, 4)))
    assert {partition.number: set(to) for partition, to in moves} == {1: {1, 2, 3}, 2: {2, 3, 4}}


def test_the_rack_of_a_broker_that_is_down_counts() -> None:
    brokers = [broker._replace(is_available=broker.broker_id != 3) for broker in RACKS]
    assert planned(Constraints(away_from=(5,)), (1, 3, 5), brokers=brokers) == [(1, 3, 6)]


def test_a_lower_factor_removes_a_replica_that_is_down_or_else_out_of_sync() -> None:
    brokers = [Broker(1), Broker(2), Broker(3, is_available=False), Broker(4)]
    with_dead = Partition("orders", 0, (3, 1, 2), isr=(1, 2))
    with_lagging = Partition("orders", 1, (1, 2, 4), isr=(1, 2))
    moves = plan([with_dead, with_lagging], brokers, Constraints(factor=2))
    assert [set(to) for _, to in moves] == [{1, 2}, {1, 2}]


@pytest.mark.parametrize(
    ("partition", "constraints", "after"),
    [
        # A move in progress waits for broker 2.
        (Partition("t", 0, (1, 2), (1, 3), (2,), (3,)), Constraints(away_from=(3,)), {1, 4}),
        # A move that removes more replicas than it adds waits for all that stay.
        (Partition("t", 0, (1, 2, 3), (1, 3)), Constraints(away_from=(3,), factor=2), {1, 4}),
        # An offline partition gains nothing from a new replica.
        (Partition("t", 0, (2, 3), has_leader=False), Constraints(away_from=(3,), factor=1), {2}),
        # But it can keep a replica that was to be removed.
        (Partition("t", 0, (3,), removing=(4,), has_leader=False), Constraints(factor=2), {3, 4}),
        # The controllers reject broker 9, which is not registered.
        (Partition("t", 0, (3, 9), (3,)), Constraints(away_from=(3,)), {1, 4}),
    ],
)
def test_a_broker_that_would_block_the_move_is_avoided(
    partition: Partition, constraints: Constraints, after: set[int]
) -> None:
    brokers = [Broker(1), Broker(2, is_available=False), Broker(3), Broker(4)]
    (move,) = plan([partition], brokers, constraints)
    assert set(move.replicas) == after


@pytest.mark.parametrize(
    ("constraints", "why"),
    [
        (Constraints(to=(1, 9)), "broker-9 is not available"),
        (Constraints(to=(1,)), "orders-0 needs 2 replicas, but only 1 brokers are available"),
        (Constraints(factor=7), "orders-0 needs 7 replicas, but only 6 brokers are available"),
    ],
)
def test_impossible_plans_are_refused(constraints: Constraints, why: str) -> None:
    with pytest.raises(CommandError, match=why):
        planned(constraints, (1, 2), brokers=RACKS)


def test_a_broker_that_is_down_keeps_its_replicas_unless_it_is_excluded() -> None:
    brokers = [Broker(1), Broker(2, is_available=False), Broker(3)]
    assert planned(Constraints(factor=2), (1, 2), brokers=brokers) == ["stays"]
    assert planned(Constraints(away_from=(2,)), (1, 2), brokers=brokers) == [(1, 3)]
    assert planned(Constraints(away_from=(2,)), (2, 1), brokers=brokers) == [(1, 3)]


IDS = st.lists(st.integers(1, 6), min_size=1, max_size=3, unique=True).map(tuple)


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(
    st.lists(IDS, min_size=1, max_size=12),
    st.lists(st.integers(1, 6), max_size=6, unique=True).map(tuple),
    st.lists(st.integers(1, 6), max_size=2, unique=True).map(tuple),
    st.none() | st.integers(1, 3),
    st.booleans(),
)
def test_the_rules_hold_for_random_plans(
    before: list[tuple[int, ...]],
    to: tuple[int, ...],
    away: tuple[int, ...],
    factor: int | None,
    racks: bool,
) -> None:
    brokers = RACKS if racks else [Broker(number) for number in range(1, 7)]
    allowed = set(to or range(1, 7)) - set(away)
    counts = [factor or len(replicas) for replicas in before]
    if len(allowed) < max(counts):
        return
    moves = plan(partitions(*before), brokers, Constraints(to, away, factor))
    after = list(before)
    for partition, replicas in moves:
        assert replicas != partition.replicas
        after[partition.number] = replicas
    assert [len(replicas) for replicas in after] == counts
    assert all(
        len(set(replicas)) == len(replicas) and set(replicas) <= allowed for replicas in after
    )
    held = Counter(number for row in after for number in row)
    if to and not racks:
        assert (
            max(held[broker] for broker in allowed) - min(held[broker] for broker in allowed) <= 1
        )
    if not to:
        for was, now in zip(before, after, strict=True):
            assert len(set(now) - set(was)) == max(0, len(now) - len(set(was) & allowed))
