"""Voters that have lost acknowledged records, or their vote, do not vote until this is safe.

tests/sim/quorum/decay_mutants.py shows that the simulator finds a voter that votes too early.
"""

from dataclasses import replace
from typing import Any, TypeGuard

import pytest

from controller.raft.effects import SaveQuorumState, SendRequest
from controller.raft.events import LogFlushed, Moment, ResponseReceived, TimePassed
from controller.raft.messages import (
    EndQuorumEpochRequest,
    FetchedBatch,
    FetchRequest,
    FetchResponse,
    Refusal,
    VoteRequest,
    VoteResponse,
)
from controller.raft.state import (
    Follower,
    Leader,
    RaftState,
    Recovering,
    Role,
    SavedState,
    Unattached,
    restore,
)
from controller.raft.step import step
from klamm.common.ids import Epoch, NodeId, Offset
from klamm.storage.epochs import EpochChain
from tests.unit.controller.raft.voter import (
    EPOCH,
    FOLLOWER,
    LOG,
    LOST,
    NOW,
    RESIGNED,
    TWO,
    UNATTACHED,
    answer_of,
    ask,
    at,
    fetch,
    is_granted,
    key,
    leader,
    voter,
)
from tests.unit.controller.raft.world import config

LATER = Epoch(6)


def recovering(role: Role) -> RaftState:
    return replace(voter(role), recovering=Recovering(reason="a damaged batch"))


@pytest.mark.parametrize("role", [UNATTACHED, LOST, RESIGNED])
@pytest.mark.parametrize("pre_vote", [False, True])
def test_a_recovering_voter_grants_no_vote(role: Role, pre_vote: bool) -> None:
    request = VoteRequest(epoch=LATER, log_end=at(99, 5), pre_vote=pre_vote)
    state, effects = ask(recovering(role), 2, request)
    assert not is_granted(effects)
    assert state.epoch == (EPOCH if pre_vote else LATER)
    sound, effects = ask(voter(role), 2, request)
    assert is_granted(effects)
    assert sound.voted_for == (None if pre_vote and role is not RESIGNED else sound.voted_for)


@pytest.mark.parametrize("role", [UNATTACHED, LOST, RESIGNED])
def test_a_recovering_voter_never_becomes_a_candidate(role: Role) -> None:
    state = recovering(role)
    moment = Moment(now_ms=state.next_deadline_ms, random=0.5)
    state, effects = step(state, TimePassed(), moment)
    assert state.epoch == EPOCH
    assert all(isinstance(effect.request, FetchRequest) for effect in effects if is_request(effect))
    assert any(map(is_request, effects))


def is_request(effect: object) -> TypeGuard[SendRequest]:
    return isinstance(effect, SendRequest)


def test_a_recovering_voter_ignores_that_a_leader_names_it_as_successor() -> None:
    request = EndQuorumEpochRequest(epoch=EPOCH, successors=(NodeId(1), NodeId(3)))
    state, effects = ask(recovering(FOLLOWER), 2, request)
    assert isinstance(state.role, Follower)
    assert not any(isinstance(effect, SaveQuorumState) for effect in effects)


def fetched(state: RaftState, **answer: Any) -> RaftState:
    role = state.role
    assert isinstance(role, Follower)
    assert isinstance(role.fetch, FetchRequest)
    assert role.fetch.recovering == (state.recovering is not None)
    response = FetchResponse(epoch=state.epoch, leader=TWO, **answer)
    return step(state, ResponseReceived(TWO, role.fetch, response), NOW)[0]


def test_recovery_ends_with_all_records_that_the_leader_had_and_a_commit_of_its_epoch() -> None:
    """LOG ends at 5. The leader's epoch 5 began at 5, and its log ended at 8 at its first
    response."""
    saved = SavedState(epoch=EPOCH, leader=TWO)
    log = voter(UNATTACHED).log
    state = restore(config(1), saved, log, (), NOW, recovery_reason="cut")
    state, _ = step(state, TimePassed(), Moment(now_ms=state.next_deadline_ms, random=0.5))

    one = FetchedBatch(base_offset=Offset(5), epoch=EPOCH, count=1)
    state = fetched(state, batches=(one,), high_watermark=Offset(5), log_end_offset=Offset(8))
    state, _ = step(state, LogFlushed(Offset(6), 0), NOW)
    assert state.recovering == Recovering(reason="cut", epoch=EPOCH, target=Offset(8))

    rest = FetchedBatch(base_offset=Offset(6), epoch=EPOCH, count=3)
    state = fetched(state, batches=(rest,), high_watermark=Offset(5), log_end_offset=Offset(9))
    state, _ = step(state, LogFlushed(Offset(9), 0), NOW)
    assert state.recovering is not None, "the leader has not committed a record of its own yet"

    state = fetched(state, high_watermark=Offset(7), log_end_offset=Offset(9))
    assert state.recovering is None


def test_an_impossible_end_offset_is_replaced_by_the_leaders_next_one() -> None:
    """It came from a faulty leader. The voter once waited for the next epoch."""
    state, _ = step(recovering(replace(FOLLOWER, retry_ms=NOW.now_ms)), TimePassed(), NOW)
    state = fetched(state, log_end_offset=Offset(2**62))
    assert state.recovering is not None
    assert state.recovering.target == 2**62
    state = fetched(state, log_end_offset=Offset(7))
    assert state.recovering is not None
    assert state.recovering.target == 7
    state = fetched(state, log_end_offset=Offset(9))
    assert state.recovering is not None
    assert state.recovering.target == 7, (
        "the first end is enough, even if the leader's log has grown"
    )


@pytest.mark.parametrize(
    "answer",
    [
        {"log_end_offset": Offset(4)},
        {"log_end_offset": Offset(5), "high_watermark": Offset(6)},
        {
            "log_end_offset": Offset(5),
            "batches": (FetchedBatch(base_offset=Offset(5), epoch=EPOCH, count=1),),
        },
    ],
    ids=["less than the same answer says we share", "less than it has committed", "less than sent"],
)
def test_an_end_offset_below_the_records_in_the_same_response_is_ignored(
    answer: dict[str, object],
) -> None:
    """Otherwise, the recovery would end too early."""
    state, _ = step(recovering(replace(FOLLOWER, retry_ms=NOW.now_ms)), TimePassed(), NOW)
    state = fetched(state, **answer)
    assert state.recovering == Recovering(reason="a damaged batch")


def test_records_count_for_the_recovery_when_they_are_durable() -> None:
    state = recovering(replace(FOLLOWER, fetch=None))
    state = replace(
        state,
        log=state.log.append(EPOCH, 3),
        high_watermark=Offset(7),
        recovering=Recovering(reason="cut", epoch=EPOCH, target=Offset(8)),
    )
    state, _ = step(state, LogFlushed(Offset(7), 0), NOW)
    assert state.recovering is not None
    state, _ = step(state, LogFlushed(Offset(8), 0), NOW)
    assert state.recovering is None


def test_the_end_offset_of_an_earlier_epoch_does_not_count() -> None:
    state = recovering(replace(FOLLOWER, fetch=None))
    state = replace(
        state,
        high_watermark=Offset(5),
        recovering=Recovering(reason="cut", epoch=Epoch(4), target=Offset(1)),
    )
    state, _ = step(state, TimePassed(), NOW)
    assert state.recovering is not None


def test_a_leader_does_not_name_a_recovering_voter_as_first_successor() -> None:
    state = leader()
    request = replace(fetch(at(6, 5), high_watermark=6, wait_ms=0), recovering=True)
    state, _ = ask(state, 2, request)
    assert isinstance(state.role, Leader)
    assert [progress.recovering for progress in state.role.progress] == [True, False]
    far = state.next_deadline_ms + 1_000_000
    _, effects = step(state, TimePassed(), Moment(now_ms=far, random=0.5))
    (first, *_) = (effect for effect in effects if isinstance(effect, SendRequest))
    assert isinstance(first.request, EndQuorumEpochRequest)
    assert first.request.successors == (3, 2)


STRIDE = 3
"""By how many epochs a voter raises its ceiling."""


def test_a_voter_that_has_lost_its_vote_does_not_vote_again_in_the_epoch() -> None:
    """Two candidates in one epoch are rare in simulations."""
    request = VoteRequest(epoch=EPOCH, log_end=LOG.end)

    def answered(saved: SavedState) -> VoteResponse:
        """Voter 1 has voted for voter 2 in EPOCH, loses its vote file, and is asked by voter 3."""
        state = restore(config(1), saved, LOG, (), NOW)
        answer = answer_of(ask(state, 3, request)[1])
        assert isinstance(answer, VoteResponse)
        return answer

    # Kafka would continue in the last epoch of the log, and vote a second time.
    assert answered(SavedState(epoch=LOG.last_epoch)).vote_granted
    # Our store begins above all epochs in which it may have voted.
    assert answered(SavedState(epoch=Epoch(EPOCH + STRIDE))).refusal is Refusal.FENCED_LEADER_EPOCH


def test_a_voter_with_an_empty_log_can_recover() -> None:
    """The directory of its log was removed, with the vote file."""
    state = restore(
        config(1), SavedState(epoch=Epoch(1_001)), EpochChain(), (), NOW, recovery_reason="empty"
    )
    assert isinstance(state.role, Unattached)
    assert key(1) == state.config.key
    assert not state.may_be_candidate
