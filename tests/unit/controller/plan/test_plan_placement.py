"""The placement of replicas: the cases of Kafka's StripedReplicaPlacerTest, and general rules."""

import random
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from controller.plan.placement import UsableBroker, place
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId


def brokers(count: int, racks: int = 1, fenced: frozenset[int] = frozenset()) -> list[UsableBroker]:
    return [
        UsableBroker(broker_id=NodeId(number), rack=f"r{number % racks}", fenced=number in fenced)
        for number in range(count)
    ]


def placed(
    usable: list[UsableBroker], partitions: int, factor: int, seed: int = 0
) -> list[tuple[NodeId, ...]]:
    return place(usable, partitions, factor, random.Random(seed).randrange)


@given(st.integers(1, 5), st.integers(1, 6), st.integers(1, 5), st.integers(1, 100), st.integers())
def test_leaders_and_replicas_are_as_even_as_possible(
    racks: int, rack_size: int, factor: int, partitions: int, seed: int
) -> None:
    """tests/process/controllers/test_placement_beside_kafka.py compares the loss of a broker with
    Kafka's."""
    count = racks * rack_size
    replicas = placed(brokers(count, racks), partitions, min(factor, count), seed)
    leads = Counter(replica[0] for replica in replicas)
    holds = Counter(broker for replica in replicas for broker in replica)
    for counted in (leads, holds):
        assert max(counted.values()) - min(counted[NodeId(each)] for each in range(count)) <= 1


@given(st.sampled_from([1, 3]), st.integers(1, 20), st.integers())
def test_the_survivors_of_three_brokers_lead_half_each(racks: int, sixes: int, seed: int) -> None:
    replicas = placed(brokers(3, racks), 6 * sixes, 3, seed)
    for lost in range(3):
        leads = Counter(second if first == lost else first for first, second, _ in replicas)
        assert list(leads.values()) == [3 * sixes, 3 * sixes]


def test_the_first_leaders_are_in_different_racks() -> None:
    assert {replicas[0] % 3 for replicas in placed(brokers(9, racks=3), 3, 3)} == {0, 1, 2}


def test_partitions_with_the_same_leader_have_different_followers() -> None:
    patterns = {replicas for replicas in placed(brokers(6), 600, 3) if replicas[0] == 0}
    assert len(patterns) > 10


def test_fenced_brokers_are_used_last_and_never_lead() -> None:
    replicas = placed(brokers(4, fenced=frozenset({0})), 100, 3)
    assert not any(0 in replica for replica in replicas)
    replicas = placed(brokers(4, fenced=frozenset({0, 1})), 100, 3)
    assert not any(replica[0] in (0, 1) for replica in replicas)
    assert all({2, 3} <= set(replica) for replica in replicas)


def test_a_rack_with_only_fenced_brokers_gets_replicas() -> None:
    """A replica in another rack protects against the failure of a rack, even on a fenced broker."""
    replicas = placed(brokers(4, racks=2, fenced=frozenset({1, 3})), 50, 2)
    assert all(replica[0] in (0, 2) and replica[1] in (1, 3) for replica in replicas)


@pytest.mark.parametrize(
    ("usable", "factor"),
    [
        (brokers(3), 0),
        (brokers(3), -1),
        (brokers(3), 4),
        (brokers(3, fenced=frozenset({0, 1, 2})), 1),
        ([], 1),
    ],
)
def test_impossible_placements_are_refused(usable: list[UsableBroker], factor: int) -> None:
    with pytest.raises(ApiError) as raised:
        placed(usable, 1, factor)
    assert raised.value.code is ErrorCode.INVALID_REPLICATION_FACTOR


def test_a_partition_gets_no_more_replicas_than_its_leader_can_report() -> None:
    assert len(place(brokers(101), 1, 100, lambda _: 0)[0]) == 100
    with pytest.raises(ApiError, match="must be at most 100, got 101"):
        place(brokers(101), 1, 101, lambda _: 0)


def test_many_partitions_can_be_placed_with_a_single_unfenced_broker() -> None:
    assert set(placed(brokers(3, fenced=frozenset({1, 2})), 50, 1)) == {(0,)}


@given(
    st.integers(1, 9),
    st.integers(1, 4),
    st.sets(st.integers(0, 8)),
    st.integers(1, 40),
    st.integers(1, 9),
    st.integers(0, 1_000),
)
def test_the_rules_hold_for_random_clusters(
    count: int, racks: int, fenced: set[int], partitions: int, factor: int, seed: int
) -> None:
    usable = brokers(count, racks, frozenset(fenced))
    unfenced = {broker.broker_id for broker in usable if not broker.fenced}
    if factor > count or not unfenced:
        return
    there = len({broker.rack for broker in usable})
    for replicas in placed(usable, partitions, factor, seed):
        assert len(set(replicas)) == factor
        assert replicas[0] in unfenced
        assert len({broker % racks for broker in replicas}) == min(there, factor)
