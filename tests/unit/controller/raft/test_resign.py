"""A leader resigns: it names successors, and repeats this until all voters know it."""

import pytest

from controller.raft.effects import Effects, SaveQuorumState, SendRequest
from controller.raft.events import Moment, ResignRequested, ResponseReceived, TimePassed
from controller.raft.messages import (
    EndQuorumEpochRequest,
    EndQuorumEpochResponse,
    FetchRequest,
    VoteRequest,
)
from controller.raft.state import Candidate, Prospective, RaftState, Unattached
from controller.raft.step import step
from klamm.common.ids import NO_NODE, Epoch, Offset
from tests.unit.controller.raft.voter import (
    EPOCH,
    ME,
    NOW,
    THREE,
    TWO,
    UNATTACHED,
    ask,
    at,
    key,
    leader,
    voter,
)

ENDING = EndQuorumEpochRequest(epoch=EPOCH, successors=(THREE, TWO))


def resigned() -> tuple[RaftState, Effects]:
    """A leader that has resigned. Of its two followers, THREE has more records."""
    state = leader()
    for sender, end in ((2, at(5, 3)), (3, at(6, 5))):
        request = FetchRequest(
            epoch=EPOCH, log_end=end, high_watermark=Offset(5), max_bytes=1, max_wait_ms=0
        )
        state, _ = ask(state, sender, request)
    return step(state, ResignRequested(EPOCH), NOW)


@pytest.mark.slow
def test_the_first_successor_becomes_a_candidate_at_once_and_the_second_later() -> None:
    state, _ = ask(voter(UNATTACHED), 2, EndQuorumEpochRequest(epoch=EPOCH, successors=(ME, THREE)))
    assert isinstance(state.role, Candidate)
    state, _ = ask(voter(UNATTACHED), 2, EndQuorumEpochRequest(epoch=EPOCH, successors=(THREE, ME)))
    assert isinstance(state.role, Unattached)
    assert state.next_deadline_ms == NOW.now_ms + 50
    state, _ = step(state, TimePassed(), Moment(state.next_deadline_ms, 0.5))
    assert isinstance(state.role, Prospective)


def test_end_quorum_epoch_is_repeated_until_each_voter_responds() -> None:
    state, effects = resigned()
    response = EndQuorumEpochResponse(epoch=EPOCH, leader=NO_NODE)
    state, _ = step(state, ResponseReceived(THREE, ENDING, response), NOW)
    now_ms = NOW.now_ms
    again = []
    for _ in range(2):
        now_ms = state.next_deadline_ms
        state, effects = step(state, TimePassed(), Moment(now_ms, 0.5))
        again += [effect for effect in effects if isinstance(effect, SendRequest)]
    assert again == [SendRequest(TWO, ENDING)] * 2
    state, _ = step(state, ResponseReceived(TWO, ENDING, response), Moment(now_ms, 0.5))
    state, effects = step(state, TimePassed(), Moment(state.next_deadline_ms, 0.5))
    assert isinstance(state.role, Prospective), (
        "no successor was elected, so the old leader must become a candidate"
    )


def test_the_old_leader_saves_its_vote_and_the_next_epoch_together() -> None:
    """Its successor has entered the next epoch, and asks for its vote."""
    state, _ = resigned()
    later = Epoch(EPOCH + 1)
    response = EndQuorumEpochResponse(epoch=later, leader=NO_NODE)
    state, effects = step(state, ResponseReceived(THREE, ENDING, response), NOW)
    assert (state.epoch, effects) == (EPOCH, ())
    state, effects = ask(state, 3, VoteRequest(epoch=later, log_end=state.log.end))
    saves = [effect for effect in effects if isinstance(effect, SaveQuorumState)]
    assert saves == [SaveQuorumState(epoch=later, voted_for=key(3), leader=NO_NODE)]
