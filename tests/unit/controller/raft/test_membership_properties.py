"""Consecutive sets of voters share a majority. tests/sim/quorum changes voters under faults."""

from itertools import combinations, pairwise

from hypothesis import given
from hypothesis import strategies as st

from controller.raft.effects import AcceptChange
from controller.raft.voters import (
    AddVoter,
    RemoveVoter,
    ReplicaKey,
    VoterSet,
    majorities_overlap,
)
from klamm.common.ids import NodeId
from tests.unit.controller.raft.voter_changes import member_with_disk
from tests.unit.controller.raft.world import RaftWorld


def check(world: RaftWorld) -> None:
    for node, state in world.states.items():
        replayed = tuple(voter for batch in world.disks[node].batches for voter in batch.voters)
        assert state.voter_history[1:] == replayed, f"{node}: its voters are not those in its log"
        sets = [voters for _, voters in state.voter_history]
        for one, two in pairwise(sets):
            assert majorities_overlap(one, two), (
                f"{node}: {one.ids} and {two.ids} share no majority"
            )


@given(st.sets(st.integers(0, 9), min_size=1, max_size=9), st.integers(0, 9))
def test_sets_that_differ_by_one_voter_have_overlapping_majorities(
    nodes: set[int], other: int
) -> None:
    one = VoterSet(tuple(map(member_with_disk, sorted(nodes))))
    if other in nodes:
        if len(nodes) > 1:
            assert majorities_overlap(one, one.without_voter(NodeId(other)))
    else:
        assert majorities_overlap(one, one.with_voter(member_with_disk(other)))


@given(
    st.dictionaries(st.integers(0, 5), st.integers(0, 1), min_size=1),
    st.dictionaries(st.integers(0, 5), st.integers(0, 1), min_size=1),
)
def test_overlapping_majorities_are_recognised(one: dict[int, int], two: dict[int, int]) -> None:
    """Compared with all pairs of majorities of small sets."""

    def majorities(nodes: dict[int, int]) -> list[set[tuple[int, int]]]:
        return [
            set(combination) for combination in combinations(nodes.items(), len(nodes) // 2 + 1)
        ]

    def voters(nodes: dict[int, int]) -> VoterSet:
        return VoterSet(tuple(member_with_disk(node, nodes[node]) for node in sorted(nodes)))

    by_hand = all(a & b for a in majorities(one) for b in majorities(two))
    assert majorities_overlap(voters(one), voters(two)) is by_hand


def test_replacing_a_disk_in_one_step_would_leave_disjoint_majorities() -> None:
    """Therefore a disk is replaced by a removal and an addition."""
    old = VoterSet(tuple(map(member_with_disk, (1, 2, 3))))
    new = VoterSet((member_with_disk(1), member_with_disk(2), member_with_disk(3, 33)))
    assert not majorities_overlap(old, new)
    assert majorities_overlap(old, old.without_voter(NodeId(3)))
    assert majorities_overlap(old.without_voter(NodeId(3)), new)


def test_one_voter_becomes_five_and_one_again() -> None:
    world = RaftWorld(1, 1, spares=4)
    world.run(300)
    for node in (2, 3, 4, 5):
        assert isinstance(world.change(AddVoter(voter=member_with_disk(node))), AcceptChange)
        world.propose(node)
        world.run(world.now_ms + 100)
    for node in (1, 2, 3, 4):
        told = world.change(RemoveVoter(key=ReplicaKey(node_id=NodeId(node))))
        assert isinstance(told, AcceptChange), told
        world.run(world.now_ms + 1_000)
        assert world.propose(node)
    leader = world.leader()
    assert leader == 5
    assert world.states[leader].voters.ids == (5,)
    check(world)
