"""A voter's disk counts for nothing until a record in the log names it.

The node may have had another disk before, which has voted in a later epoch or acknowledged records
to a later leader.
"""

from dataclasses import replace
from uuid import UUID

import pytest

from controller.raft import membership
from controller.raft.effects import AcceptRead, AppendVoters, Commit, Effects
from controller.raft.events import (
    ProposalMade,
    ReadRequested,
    RequestReceived,
    ResponseReceived,
)
from controller.raft.messages import VoteRequest, VoteResponse
from controller.raft.state import Candidate, Leader, RaftState
from controller.raft.step import step
from controller.raft.voters import BOOTSTRAP, ReplicaKey, Voter, VoterSet
from klamm.common.ids import NO_NODE, DirectoryId, Epoch, NodeId, Offset
from klamm.storage.epochs import EpochChain
from tests.sim.planting import Mutant, Patch, planted
from tests.unit.controller.raft.voter import (
    CANDIDATE,
    EPOCH,
    NOW,
    answer_of,
    ask,
    at,
    fetch,
    key,
    leader,
    voter,
)
from tests.unit.controller.raft.world import NewDisks, heal, voter_set

ONE = NodeId(1)
TWO = NodeId(2)
THREE = NodeId(3)


def voters_naming(*nodes: int) -> VoterSet:
    """Three voters, of which the log names the disks of these."""
    return VoterSet(
        tuple(
            Voter(node_id=NodeId(node_id), directory_id=key(node_id).directory_id)
            if node_id in nodes
            else Voter(node_id=NodeId(node_id))
            for node_id in (1, 2, 3)
        )
    )


def with_names(state: RaftState, *nodes: int) -> RaftState:
    return replace(
        state, voter_history=((BOOTSTRAP, voter_set(3)), (Offset(1), voters_naming(*nodes)))
    )


def fetched(
    state: RaftState, end: int, *, disk: int = 3, recovering: bool = False, read_round: int = 0
) -> tuple[RaftState, Effects]:
    """Voter 3 acknowledges the records below `end`, from this disk."""
    request = fetch(at(end, 5), high_watermark=state.high_watermark, read_round=read_round)
    request = replace(request, recovering=recovering)
    sender = ReplicaKey(node_id=THREE, directory_id=DirectoryId(UUID(int=disk)))
    return step(state, RequestReceived(7, sender, request), NOW)


def appended(effects: Effects) -> list[VoterSet]:
    return [effect.voters for effect in effects if isinstance(effect, AppendVoters)]


def commits(effects: Effects) -> list[int]:
    return [effect.high_watermark for effect in effects if isinstance(effect, Commit)]


def leading(*nodes: int) -> RaftState:
    """A leader with a record at offset 6 that only its own disk has."""
    state = with_names(leader(), *nodes)
    log = state.log.append(EPOCH, 1)
    return replace(state, log=log, flushed=log.end_offset)


def test_an_unnamed_disk_that_recovers_does_not_count() -> None:
    _, effects = fetched(leading(1, 2), 7, recovering=True)
    assert not commits(effects)
    assert not appended(effects)
    _, effects = fetched(leading(1, 2, 3), 7, recovering=True)
    assert commits(effects) == [7], "a disk in the log may vote"


def test_an_unnamed_disk_counts_once_the_log_names_it() -> None:
    state, effects = fetched(leading(1, 2), 7)
    assert appended(effects) == [voters_naming(1, 2, 3)]
    assert state.high_watermark == 7
    _, effects = fetched(state, 8, disk=77)
    assert not commits(effects), "another disk with the same id was counted"
    state, effects = fetched(state, 8)
    assert not appended(effects)


def test_a_disk_named_by_an_uncommitted_record_counts_only_if_it_does_not_recover() -> None:
    """The leader knew it before the election. Since then it may have been wiped."""
    state = leading(1, 2)
    state = replace(
        state,
        log=EpochChain().append(EPOCH, 2),
        voter_history=((BOOTSTRAP, voter_set(3)), (Offset(1), voters_naming(1, 2, 3))),
        high_watermark=Offset(0),
        flushed=Offset(2),
    )
    assert isinstance(state.role, Leader)
    begun = replace(state.role, epoch_start=Offset(0), first_batch_end=Offset(2), claimed=False)
    state = replace(state, role=begun)
    assert not commits(fetched(state, 2, recovering=True)[1])
    assert commits(fetched(state, 2)[1]) == [2]


def test_disks_are_named_only_after_the_first_commit_of_the_epoch() -> None:
    """Like any other change of the voters (see the correction of Raft's thesis from 2015)."""
    state = with_names(leader(committed=5), 1, 2)
    _, effects = fetched(state, 6)
    assert not appended(effects)
    assert not commits(effects)


def test_only_named_disks_confirm_linearizable_reads() -> None:
    for nodes, confirmed in (((1, 2), False), ((1, 2, 3), True)):
        state, _ = step(leading(*nodes), ReadRequested(3), NOW)
        _, effects = fetched(state, 6, recovering=True, read_round=1)
        assert any(isinstance(effect, AcceptRead) for effect in effects) is confirmed


def test_only_votes_from_named_disks_count() -> None:
    request = VoteRequest(epoch=EPOCH, log_end=voter(CANDIDATE).log.end)
    for node, elects in ((3, False), (2, True)):
        answer = VoteResponse(
            epoch=EPOCH, leader=NO_NODE, vote_granted=True, directory_id=key(node).directory_id
        )
        event = ResponseReceived(NodeId(node), request, answer)
        state, _ = step(with_names(voter(CANDIDATE), 1, 2), event, NOW)
        assert isinstance(state.role, Leader) is elects
        state, _ = step(voter(CANDIDATE), event, NOW)
        assert isinstance(state.role, Leader), "no record names a disk yet"


def test_a_candidate_with_an_unnamed_disk_needs_the_votes_of_all_others() -> None:
    state = with_names(
        replace(voter(CANDIDATE), role=Candidate(deadline_ms=1, granted=frozenset())), 2, 3
    )
    assert state.own_vote == frozenset()
    assert with_names(state, 1).own_vote == {ONE}


def test_a_second_disk_of_a_voter_does_not_learn_whether_our_log_is_empty() -> None:
    """The first disk may have voted for us, so that our log may soon have records."""
    state = replace(voter(CANDIDATE, log=EpochChain()), epoch=Epoch(1))
    request = VoteRequest(epoch=Epoch(0), log_end=EpochChain().end, pre_vote=True)
    state, effects = ask(state, 3, request)
    first = answer_of(effects)
    sender = ReplicaKey(node_id=THREE, directory_id=DirectoryId(UUID(int=77)))
    _, effects = step(state, RequestReceived(7, sender, request), NOW)
    second = answer_of(effects)
    assert isinstance(first, VoteResponse)
    assert isinstance(second, VoteResponse)
    assert (first.log_is_empty, second.log_is_empty) == (True, False)


# ── the story ────────────────────────────────────────────────────────────────────────────────


class Formatted(NewDisks):
    """Voters whose disks were formatted by an operator, so that they vote at once."""

    formatted = True

    def start(self, node: NodeId) -> None:
        self.doubted = not self.formatted
        super().start(node)


def apart(*groups: tuple[NodeId, ...]) -> set[tuple[NodeId, NodeId]]:
    """Whose links are cut."""
    at_home = {node_id: group for group in groups for node_id in group}
    return {(one, other) for one in at_home for other in at_home if at_home[one] != at_home[other]}


def late_and_wiped_voter(seed: int) -> Formatted:
    """A voter that starts late helps to elect a second leader, and comes back wiped to the first
    one."""
    world = Formatted(seed)
    world.cut = apart((ONE, TWO), (THREE,))
    while world.leader() is None:
        world.run(world.now_ms + 1)
    first = world.leader()
    assert first is not None
    second = TWO if first == ONE else ONE
    assert world.propose("first")
    world.run(world.now_ms + 100)
    assert world.committed[-1][1] == "first"
    world.cut = apart((first,), (second, THREE))
    for _ in range(880):
        world.run(world.now_ms + 1)
        if world.leader() == second:
            break
    if world.leader() == second:
        world.propose("second")
        world.run(world.now_ms + 10)
    world.formatted = False
    world.cut = apart((first, THREE), (second,))
    world.wipe(THREE)
    for _ in range(20):
        world.run(world.now_ms + 5)
        state = world.states[first]
        if isinstance(state.role, Leader):
            world._step(first, _proposal(state))
    world.run(world.now_ms + 200)
    return world


def _proposal(state: RaftState) -> ProposalMade:
    return ProposalMade(
        call=0, epoch=state.epoch, base_offset=state.log.end_offset, count=1, records=("third",)
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_a_voter_that_starts_late_and_is_wiped_causes_no_second_history(seed: int) -> None:
    """It had voted for another leader and acknowledged its records, of which the first leader did
    not know."""
    world = late_and_wiped_voter(seed)
    heal(world)
    world.run(world.now_ms + 10_000)
    assert world.propose("last")
    world.run(world.now_ms + 2_000)
    assert world.committed[-1][1] == "last"


def _unnamed_disks_count() -> list[Patch]:
    return [
        (RaftState, "vote_counts", lambda self, node_id: self.voters.find(node_id) is not None),
        (RaftState, "is_disk_trusted", lambda *_: True),
        (membership, "record_disk", lambda now, *_: (now, ())),
    ]


UNNAMED_DISKS_COUNT = Mutant("unnamed disks count", "a voter has one disk", _unnamed_disks_count)


def test_the_previous_test_finds_the_planted_bug() -> None:
    found = 0
    for seed in range(10):
        with planted(UNNAMED_DISKS_COUNT):
            try:
                late_and_wiped_voter(seed)
            except AssertionError:
                found += 1
    assert found > 5
