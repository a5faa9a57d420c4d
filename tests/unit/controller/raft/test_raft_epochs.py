"""Epochs in requests and responses, in every role, beyond the rules in test_raft_paper.py."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from controller.raft.effects import SaveQuorumState, SendRequest
from controller.raft.events import Moment, ResponseReceived, TimePassed
from controller.raft.messages import (
    WRONG_PEER,
    BeginQuorumEpochRequest,
    BeginQuorumEpochResponse,
    EndQuorumEpochRequest,
    EndQuorumEpochResponse,
    FetchRequest,
    FetchResponse,
    Refusal,
    Request,
    Response,
    VoteRequest,
    VoteResponse,
)
from controller.raft.state import Unattached
from controller.raft.step import step
from klamm.common.ids import EPOCH_MAX, Epoch, NodeId, Offset
from tests.unit.controller.raft.voter import (
    EPOCH,
    ME,
    NOW,
    ROLES,
    THREE,
    TWO,
    answer_of,
    ask,
    at,
    leader,
    voter,
)

END = at(9, 4)


def vote(epoch: int) -> Request:
    return VoteRequest(epoch=Epoch(epoch), log_end=END)


def pre_vote(epoch: int) -> Request:
    return VoteRequest(epoch=Epoch(epoch), log_end=END, pre_vote=True)


def begin(epoch: int) -> Request:
    return BeginQuorumEpochRequest(epoch=Epoch(epoch))


def end(epoch: int) -> Request:
    return EndQuorumEpochRequest(epoch=Epoch(epoch), successors=())


def fetch(epoch: int) -> Request:
    return FetchRequest(
        epoch=Epoch(epoch),
        log_end=at(5, 3),
        high_watermark=Offset(0),
        max_bytes=1_000,
        max_wait_ms=0,
    )


STATES = {name: voter(role) for name, role in ROLES.items()} | {"leader": leader()}


@pytest.mark.parametrize("role", STATES)
def test_the_end_of_a_later_epoch_changes_the_epoch(role: str) -> None:
    state, _ = ask(STATES[role], 3, end(6))
    assert state.epoch == 6
    assert isinstance(state.role, Unattached)


@pytest.mark.parametrize("role", STATES)
@pytest.mark.parametrize("request_of", [pre_vote, fetch])
def test_pre_votes_and_fetches_do_not_change_the_epoch(role: str, request_of: object) -> None:
    """See KIP-996."""
    assert callable(request_of)
    state, effects = ask(STATES[role], 3, request_of(6))
    assert state.epoch == EPOCH
    assert not [effect for effect in effects if isinstance(effect, SaveQuorumState)]
    if request_of is fetch:
        assert answer_of(effects).refusal is Refusal.UNKNOWN_LEADER_EPOCH


@pytest.mark.parametrize("role", ROLES)
def test_only_a_leader_serves_fetches(role: str) -> None:
    _, effects = ask(STATES[role], 3, fetch(5))
    assert answer_of(effects).refusal is Refusal.NOT_LEADER_OR_FOLLOWER


@pytest.mark.parametrize(
    ("role", "stranger"), [("leader", 2), ("follower", 3), ("lost follower", 9)]
)
def test_a_second_leader_of_an_epoch_is_refused_and_changes_nothing(
    role: str, stranger: int
) -> None:
    before = STATES[role]
    state, effects = ask(before, stranger, begin(5))
    assert answer_of(effects).refusal is Refusal.INVALID_REQUEST
    assert len(effects) == 1
    assert state == before


@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize("epoch", [EPOCH, EPOCH + 1])
@pytest.mark.parametrize("request_of", [pre_vote, fetch, begin])
def test_requests_with_our_own_id_are_refused(role: str, epoch: int, request_of: object) -> None:
    """Either our messages come back to us, or two nodes have the same id."""
    assert callable(request_of)
    state, effects = ask(STATES[role], ME, request_of(epoch))
    assert state == STATES[role]
    assert answer_of(effects).refusal is Refusal.DUPLICATE_VOTER
    assert len(effects) == 1


@pytest.mark.parametrize("role", ["unattached", "lost follower", "prospective", "resigned"])
def test_there_are_no_candidates_after_the_last_possible_epoch(role: str) -> None:
    """All voters would refuse the next epoch."""
    state = replace(STATES[role], epoch=EPOCH_MAX)
    for _ in range(20):
        moment = Moment(now_ms=state.next_deadline_ms, random=0.5)
        state, effects = step(state, TimePassed(), moment)
        asked = [effect.request for effect in effects if isinstance(effect, SendRequest)]
        assert not any(isinstance(request, VoteRequest) for request in asked)
    assert state.epoch == EPOCH_MAX


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_response_that_names_a_second_leader_is_ignored(role: str) -> None:
    before = STATES[role]
    asked = VoteRequest(epoch=EPOCH, log_end=END)
    answer = VoteResponse(epoch=EPOCH, leader=NodeId(9), vote_granted=True)
    state, effects = step(before, ResponseReceived(NodeId(3), asked, answer), NOW)
    assert (state.role, state.epoch) == (before.role, before.epoch)
    assert effects == ()


RESPONSES: dict[Callable[[int], Request], Callable[..., Response]] = {
    vote: VoteResponse,
    pre_vote: VoteResponse,
    begin: BeginQuorumEpochResponse,
    end: EndQuorumEpochResponse,
    fetch: FetchResponse,
}


@pytest.mark.parametrize("role", STATES)
@pytest.mark.parametrize("refusal", WRONG_PEER)
@pytest.mark.parametrize("request_of", RESPONSES)
def test_a_refusal_by_a_node_of_another_cluster_does_not_change_the_epoch(
    role: str, refusal: Refusal, request_of: Callable[[int], Request]
) -> None:
    """An address may now belong to another cluster with a later epoch and a leader, because of a
    mistake or because it was reused."""
    before = STATES[role]
    kind = RESPONSES[request_of]
    answer = kind(refusal=refusal, epoch=Epoch(2_003), leader=TWO)
    state, effects = step(before, ResponseReceived(THREE, request_of(EPOCH), answer), NOW)
    assert state.epoch == EPOCH
    assert type(state.role) is type(before.role)
    assert state.leader == before.leader
    assert not [effect for effect in effects if isinstance(effect, SaveQuorumState)]
