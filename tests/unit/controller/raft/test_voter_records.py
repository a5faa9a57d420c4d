"""When the leader writes the voters to the log, and what a dry run of a change returns."""

from dataclasses import replace

import pytest

from controller.raft import membership
from controller.raft.effects import (
    AcceptChange,
    AppendControl,
    AppendVoters,
    ChangeRefusal,
)
from controller.raft.events import ResponseReceived
from controller.raft.messages import (
    VoteRequest,
    VoteResponse,
)
from controller.raft.state import Candidate, Leader, RaftState
from controller.raft.step import step
from controller.raft.voters import (
    RemoveVoter,
    UpdateVoter,
    VoterSet,
)
from klamm.common.ids import NO_NODE, Offset
from tests.unit.controller.raft.voter import (
    CANDIDATE,
    EPOCH,
    ME,
    NOW,
    THREE,
    TWO,
    key,
    voter,
)
from tests.unit.controller.raft.voter_changes import (
    ADD_4,
    KEEPS_UP,
    appended,
    change,
    fetched,
    leading,
    member,
    place,
    voters,
)


def elected(state: RaftState) -> AppendControl:
    """Returns what a candidate appends when it wins with the vote of voter 2."""
    assert isinstance(state.role, Candidate)
    request = VoteRequest(epoch=EPOCH, log_end=state.log.end)
    yes = VoteResponse(
        epoch=EPOCH, leader=NO_NODE, vote_granted=True, directory_id=key(2).directory_id
    )
    _, effects = step(state, ResponseReceived(TWO, request, yes), NOW)
    (append,) = [effect for effect in effects if isinstance(effect, AppendControl)]
    return append


def test_unchanged_voters_are_not_written_again() -> None:
    state = replace(
        voter(CANDIDATE), voter_history=((Offset(-1), voters(1)), (Offset(1), voters(1, 2, 3)))
    )
    assert elected(state).voters is None


@pytest.mark.parametrize("moved", [True, False])
def test_a_leader_writes_its_own_endpoint(*, moved: bool) -> None:
    state = replace(
        voter(CANDIDATE), voter_history=((Offset(-1), voters(1)), (Offset(1), voters(1, 2, 3)))
    )
    here = place(7 if moved else 0)
    append = elected(replace(state, config=replace(state.config, endpoint=here)))
    if moved:
        assert append.voters == voters(1, 2, 3).with_updated(member(1, port=7))
    else:
        assert append.voters is None


def test_an_unnamed_disk_is_written_when_its_voter_first_fetches() -> None:
    """Until then, any disk would be accepted as this voter's."""
    state = leading(1, 2, 3)
    unknown = VoterSet((member(1), member(2), replace(member(3), directory_id=None)))
    state = replace(state, voter_history=((Offset(-1), unknown), (Offset(1), unknown)))
    state, effects = fetched(state, 3, 6)
    assert appended(effects) == voters(1, 2, 3)
    state, effects = fetched(state, 3, 6)
    assert not [effect for effect in effects if isinstance(effect, AppendVoters)], (
        "the voters were not written exactly once"
    )
    _, effects = change(replace(state, high_watermark=Offset(7)), UpdateVoter(voter=member(3)))
    assert effects == (AcceptChange(9, Offset(7)),), "the voters were written again"


def test_a_dry_run_returns_how_many_voters_may_fail_before_and_after() -> None:
    state = leading(1, 2, 3, learners=KEEPS_UP, silent=(3,))
    seen = membership.preview(state, ADD_4, NOW)
    assert (seen.before.voters, seen.before.healthy, seen.before.can_lose) == (3, 2, 0)
    assert (seen.after.voters, seen.after.healthy, seen.after.can_lose) == (4, 3, 0)
    seen = membership.preview(state, RemoveVoter(key=key(3)), NOW)
    assert (seen.after.voters, seen.after.healthy, seen.after.can_lose) == (2, 2, 0)
    seen = membership.preview(state, RemoveVoter(key=key(2)), NOW)
    assert seen.refused is not None
    assert seen.refused.why is ChangeRefusal.UNHEALTHY
    assert (seen.after.voters, seen.after.healthy, seen.after.can_lose) == (2, 1, -1), (
        "the refused set would not tolerate a failure"
    )
    assert seen.voters.ids == (ME, TWO, THREE), "a refusal must return the present voters"


def test_a_recovering_voter_does_not_count_as_healthy() -> None:
    """It can neither vote nor lead. Without voter 2, no leader could be elected."""
    state = leading(1, 2, 3)
    assert isinstance(state.role, Leader)
    lost = replace(state.role.progress[1], recovering=True)
    state = replace(state, role=replace(state.role, progress=(state.role.progress[0], lost)))
    seen = membership.preview(state, RemoveVoter(key=key(2)), NOW)
    assert (seen.before.healthy, seen.before.can_lose) == (2, 0)
    assert seen.refused is not None
    assert seen.refused.why is ChangeRefusal.UNHEALTHY
    assert membership.preview(state, RemoveVoter(key=key(3)), NOW).refused is None
