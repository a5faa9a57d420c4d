"""Votes and pre-votes (KIP-996), beyond the rules in test_raft_paper.py."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from controller.raft.effects import SendRequest
from controller.raft.events import (
    Moment,
    RequestFailed,
    RequestReceived,
    ResignRequested,
    ResponseReceived,
    StreamLost,
)
from controller.raft.messages import VoteRequest, VoteResponse
from controller.raft.state import (
    Candidate,
    Follower,
    Leader,
    Prospective,
    RaftState,
    Resigned,
    Unattached,
)
from controller.raft.step import step
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset, OffsetAndEpoch
from tests.unit.controller.raft.voter import (
    EPOCH,
    LOG,
    LOST,
    ME,
    NOW,
    ROLES,
    THREE,
    TWO,
    UNATTACHED,
    answer_of,
    answered,
    ask,
    at,
    is_granted,
    key,
    leader,
    prospective,
    voter,
)
from tests.unit.controller.raft.world import config


@pytest.mark.parametrize(
    ("role", "vote", "pre_vote"),
    [
        ("unattached", True, True),
        # It hears from its leader.
        ("follower", False, False),
        # It has a leader in this epoch, but would like another one.
        ("lost follower", False, True),
        # If two voters ask each other, the one with the higher id becomes a candidate.
        ("prospective", True, True),
        ("candidate", False, False),
        ("resigned", False, True),
    ],
)
def test_which_roles_grant_votes_and_pre_votes(role: str, vote: bool, pre_vote: bool) -> None:
    for asked, granted in ((False, vote), (True, pre_vote)):
        request = VoteRequest(epoch=EPOCH, log_end=at(5, 3), pre_vote=asked)
        answer = answer_of(ask(voter(ROLES[role]), 3, request)[1])
        assert isinstance(answer, VoteResponse)
        assert answer.vote_granted is granted, f"pre_vote={asked}"


def test_a_leader_refuses_both_and_names_itself() -> None:
    for pre_vote in (False, True):
        request = VoteRequest(epoch=EPOCH, log_end=at(9, 4), pre_vote=pre_vote)
        state, effects = ask(leader(), 3, request)
        answer = answer_of(effects)
        assert isinstance(answer, VoteResponse)
        assert (answer.vote_granted, answer.leader) == (False, ME)
        assert isinstance(state.role, Leader)


def test_a_voter_that_grants_a_pre_vote_delays_its_own_election_once() -> None:
    request = VoteRequest(epoch=EPOCH, log_end=at(5, 3), pre_vote=True)
    state, _ = ask(voter(LOST), 3, request)
    assert isinstance(state.role, Follower)
    assert state.role.deadline_ms >= NOW.now_ms + 20
    again, _ = ask(state, 3, request)
    assert again.role == state.role


def test_if_two_voters_ask_each_other_the_one_with_the_higher_id_asks_again() -> None:
    request = VoteRequest(epoch=EPOCH, log_end=at(5, 3), pre_vote=True)
    three = prospective(node=3)
    refused, _ = answered(three, 1, granted=False, pre_vote=True)
    state, effects = ask(refused, 1, request)
    assert not is_granted(effects)
    # Voter 1 has lost its leader since it refused, so it is asked again at once.
    assert SendRequest(NodeId(1), request) in effects
    assert isinstance(state.role, Prospective)
    assert not state.role.refused


@pytest.mark.parametrize("offset", [4, 99])
def test_a_vote_does_not_count_if_our_log_has_changed_since_the_request(offset: int) -> None:
    """A full disk ended the election. Since then, our log has been truncated or has grown."""
    state, _ = answered(prospective(), 2, granted=True, pre_vote=True)
    asked = VoteRequest(epoch=state.epoch, log_end=OffsetAndEpoch(EPOCH, Offset(offset)))
    granted = VoteResponse(epoch=state.epoch, leader=NO_NODE, vote_granted=True)
    assert step(state, ResponseReceived(TWO, asked, granted), NOW) == (state, ())


def test_a_pre_vote_that_cannot_be_won_ends_at_once() -> None:
    state, _ = answered(prospective(), 2, granted=False, pre_vote=True)
    assert isinstance(state.role, Prospective)
    failed = VoteRequest(epoch=EPOCH, log_end=LOG.end, pre_vote=True)
    state, _ = step(state, RequestFailed(THREE, failed), NOW)
    assert isinstance(state.role, Unattached)
    assert NOW.now_ms < state.role.deadline_ms < NOW.now_ms + 100


def test_a_vote_from_a_voters_other_disk_does_not_count() -> None:
    state, _ = ask(voter(ROLES["candidate"]), 3, VoteRequest(epoch=EPOCH, log_end=LOG.end))
    response = VoteResponse(
        epoch=EPOCH, leader=NO_NODE, vote_granted=True, directory_id=key(77).directory_id
    )
    request = VoteRequest(epoch=EPOCH, log_end=LOG.end)
    state, _ = step(state, ResponseReceived(THREE, request, response), NOW)
    assert isinstance(state.role, Candidate)


def test_a_late_vote_for_an_earlier_election_does_not_count() -> None:
    candidate = voter(ROLES["candidate"])
    response = VoteResponse(epoch=EPOCH, leader=NO_NODE, vote_granted=True)
    for request in (
        VoteRequest(epoch=Epoch(4), log_end=LOG.end),
        VoteRequest(epoch=EPOCH, log_end=LOG.end, pre_vote=True),
    ):
        state, effects = step(candidate, ResponseReceived(TWO, request, response), NOW)
        assert isinstance(state.role, Candidate)
        assert not effects


def test_the_loss_of_the_leader_causes_an_election_within_milliseconds() -> None:
    state, _ = step(voter(ROLES["follower"]), StreamLost(TWO), NOW)
    assert isinstance(state.role, Follower)
    assert state.leader == NO_NODE
    assert NOW.now_ms < state.role.deadline_ms <= NOW.now_ms + 15
    # A lost connection to another voter is irrelevant.
    other, _ = step(voter(ROLES["follower"]), StreamLost(THREE), NOW)
    assert other.role == ROLES["follower"]


def _votes(moment: Moment) -> RaftState:
    request = VoteRequest(epoch=EPOCH, log_end=at(9, 4))
    state, _ = step(voter(UNATTACHED), RequestReceived(7, key(2), request), moment)
    assert isinstance(state.role, Unattached)
    return state


def _hears_of_a_later_epoch(moment: Moment) -> RaftState:
    request = VoteRequest(epoch=Epoch(EPOCH + 1), log_end=at(0, -1))
    before = replace(voter(Resigned(deadline_ms=10_000)), voted_for=None)
    state, _ = step(before, RequestReceived(7, key(2), request), moment)
    assert isinstance(state.role, Unattached)
    return state


def _stands(moment: Moment) -> RaftState:
    before = voter(Prospective(leader=NO_NODE, deadline_ms=10_200, granted=frozenset({ME})))
    request = VoteRequest(epoch=EPOCH, log_end=LOG.end, pre_vote=True)
    answer = VoteResponse(
        epoch=EPOCH, leader=NO_NODE, vote_granted=True, directory_id=key(2).directory_id
    )
    state, _ = step(before, ResponseReceived(TWO, request, answer), moment)
    assert isinstance(state.role, Candidate)
    return state


def _resigns(moment: Moment) -> RaftState:
    state, _ = step(leader(), ResignRequested(EPOCH), moment)
    assert isinstance(state.role, Resigned)
    return state


@pytest.mark.parametrize("what", [_votes, _hears_of_a_later_epoch, _stands, _resigns])
def test_election_timeouts_are_random(
    what: Callable[[Moment], RaftState],
) -> None:
    """They are between one and two times the configured timeout, so that voters do not become
    candidates together again and again."""
    timeout_ms = config(1).election_timeout_ms
    waits_ms = []
    for draw in (0.0, 0.25, 0.5, 0.999):
        role = what(Moment(now_ms=NOW.now_ms, random=draw)).role
        assert isinstance(role, Unattached | Candidate | Resigned)
        waits_ms.append(role.deadline_ms - NOW.now_ms)
    assert waits_ms[0] == timeout_ms
    assert waits_ms == sorted(set(waits_ms)), "two voters have drawn the same timeout"
    assert waits_ms[-1] < 2 * timeout_ms


def test_a_voter_that_knows_the_leader_of_an_epoch_grants_no_vote_in_it() -> None:
    """Also if it may not vote itself, and only looks for a leader."""
    state = voter(Unattached(deadline_ms=10_100, leader=TWO))
    late = VoteRequest(epoch=EPOCH, log_end=state.log.end)
    after, effects = ask(state, TWO, late)
    assert not is_granted(effects)
    assert after.voted_for is None
    _, effects = ask(state, TWO, replace(late, epoch=Epoch(EPOCH + 1)))
    assert is_granted(effects), "a vote in the next epoch must be granted"
