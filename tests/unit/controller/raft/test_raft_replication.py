"""Fetches and their responses, beyond the rules in test_raft_paper.py."""

from dataclasses import replace

import pytest

from controller.raft.effects import (
    AcceptProposal,
    AppendFetched,
    AppendRecords,
    ProposalRefusal,
    RefuseProposal,
    RefuseRead,
    Renounce,
    SendRecords,
    SendRequest,
    SendResponse,
)
from controller.raft.events import (
    LogFlushed,
    Moment,
    ReadRequested,
    RequestDropped,
    ResignRequested,
    ResponseReceived,
    TimePassed,
)
from controller.raft.messages import (
    EndQuorumEpochRequest,
    FetchedBatch,
    FetchResponse,
    Refusal,
)
from controller.raft.parked_fetches import HIGH_WATERMARK_DELAY_MS
from controller.raft.state import Follower, Leader, Prospective, Resigned
from controller.raft.step import step
from klamm.common.ids import Epoch, Offset
from tests.unit.controller.raft.voter import (
    EPOCH,
    FOLLOWER,
    LOG,
    ME,
    NOW,
    THREE,
    TWO,
    answer_of,
    ask,
    at,
    batch,
    fetch,
    fetched,
    following,
    fresh_leader,
    key,
    leader,
    proposal,
    voter,
)


def test_a_follower_never_truncates_committed_records() -> None:
    """It does not fail either. It stops following this leader, and may become a candidate."""
    known, _ = fetched(following(), high_watermark=5)
    assert known.high_watermark == 5
    state, effects = fetched(known, diverging=at(3, 1))
    assert effects == ()
    assert (state.log, state.high_watermark) == (known.log, 5)
    assert isinstance(state.role, Follower)
    assert state.role.lost
    assert state.refused_truncation == at(3, 1)
    moment = Moment(now_ms=state.next_deadline_ms, random=0.5)
    state, effects = step(state, TimePassed(), moment)
    while isinstance(state.role, Follower):
        (asked,) = effects
        assert isinstance(asked, SendRequest)
        answer = FetchResponse(epoch=EPOCH, leader=TWO, diverging=at(3, 1))
        state, effects = step(state, ResponseReceived(TWO, asked.request, answer), moment)
        moment = Moment(now_ms=state.next_deadline_ms, random=0.5)
        state, effects = step(state, TimePassed(), moment)
    assert isinstance(state.role, Prospective), (
        "a voter with committed records must be able to become a candidate"
    )


def test_a_leader_is_followed_again_after_a_refused_truncation() -> None:
    state, _ = fetched(following(), high_watermark=5)
    state, _ = fetched(state, diverging=at(3, 1))
    assert isinstance(state.role, Follower)
    state = replace(state, role=replace(state.role, deadline_ms=state.role.retry_ms + 1))
    state, _ = step(state, TimePassed(), Moment(now_ms=state.next_deadline_ms, random=0.5))
    state, effects = fetched(state, batches=(batch(5, 5, 2),), high_watermark=5)
    assert [type(effect) for effect in effects] == [AppendFetched]
    assert state.refused_truncation is None


def test_a_fetch_cannot_confirm_a_future_round_of_reads() -> None:
    state, _ = step(leader(), ReadRequested(1), NOW)
    assert isinstance(state.role, Leader)
    begun = state.role.read_round
    state, _ = ask(state, 2, fetch(at(6, 5), high_watermark=6, read_round=2**40))
    assert isinstance(state.role, Leader)
    assert max(progress.read_round for progress in state.role.progress) == begun


def test_an_fsync_from_before_a_truncation_does_not_count() -> None:
    state, _ = fetched(following(), batches=(batch(5, 4, 3),))
    state, _ = step(state, LogFlushed(Offset(8), 0), NOW)
    state, _ = fetched(state, diverging=at(5, 3))
    state, _ = fetched(state, batches=(batch(5, 5, 3),))
    state, effects = step(state, LogFlushed(Offset(8), 0), NOW)
    assert (state.flushed, effects) == (5, ())
    state, effects = step(state, LogFlushed(Offset(8), 1), NOW)
    assert state.flushed == 8


@pytest.mark.parametrize(
    "batches",
    [
        # A gap, an overlap, an earlier epoch, an epoch that is too late.
        (FetchedBatch(base_offset=Offset(6), epoch=EPOCH, count=1),),
        (FetchedBatch(base_offset=Offset(4), epoch=EPOCH, count=1),),
        (FetchedBatch(base_offset=Offset(5), epoch=Epoch(2), count=1),),
        (FetchedBatch(base_offset=Offset(5), epoch=Epoch(6), count=1),),
        (FetchedBatch(base_offset=Offset(5), epoch=EPOCH, count=0),),
    ],
)
def test_a_follower_does_not_append_batches_with_gaps_or_overlaps(
    batches: tuple[FetchedBatch, ...],
) -> None:
    state, effects = fetched(following(), batches=batches)
    assert state.log == LOG
    assert not effects


def test_a_response_to_an_earlier_fetch_is_ignored() -> None:
    state = following()
    old = fetch(at(3, 1))
    response = FetchResponse(epoch=EPOCH, leader=TWO, batches=(batch(5, 5, 1),))
    after, effects = step(state, ResponseReceived(TWO, old, response), NOW)
    assert (after, effects) == (state, ())


def test_a_proposal_is_appended_only_at_its_base_offset() -> None:
    """Otherwise, it is refused."""
    state, _ = ask(leader(), 2, fetch(at(6, 5), high_watermark=6))
    state, effects = proposal(state, 6, count=3)
    assert [type(effect) for effect in effects] == [AppendRecords, SendRecords, AcceptProposal]
    assert state.log.end_offset == 9
    for base in (6, 8, 10):
        refused = proposal(state, base)[1]
        assert refused == (RefuseProposal(9, ProposalRefusal.LOG_MOVED, Offset(9)),)
    refused = proposal(state, 9, epoch=Epoch(4))[1]
    assert refused == (RefuseProposal(9, ProposalRefusal.NOT_LEADER, Offset(9)),)


def test_a_fetch_waits_for_new_records_until_its_deadline() -> None:
    state, effects = ask(leader(), 2, fetch(at(6, 5), high_watermark=6))
    assert not effects
    assert state.next_deadline_ms <= NOW.now_ms + 500
    _, effects = step(state, TimePassed(), Moment(now_ms=NOW.now_ms + 500, random=0.5))
    assert isinstance(effects[0], SendResponse)


def test_a_fetch_returns_soon_after_a_commit() -> None:
    """The follower learns of the new high watermark a moment later, or with the next records
    (KIP-1166)."""
    state, _ = proposal(leader(), 6)
    state, _ = ask(state, 2, fetch(at(7, 5), high_watermark=7))
    state, _ = step(state, LogFlushed(Offset(7), 0), NOW)
    state, _ = ask(state, 3, fetch(at(7, 5), high_watermark=6))
    soon = replace(NOW, now_ms=NOW.now_ms + HIGH_WATERMARK_DELAY_MS)
    assert state.next_deadline_ms == soon.now_ms
    told, effects = step(state, TimePassed(), soon)
    assert effects, "a follower that does not know of the commit must be answered"
    assert isinstance(told.role, Leader)
    assert [one_fetch.sender for one_fetch in told.role.parked] == [key(2)], (
        "a follower that knows of the commit must wait"
    )
    _, effects = proposal(state, 7)
    assert any(isinstance(effect, SendRecords) for effect in effects)


def test_a_fetch_returns_at_once_after_the_first_commit_of_an_epoch() -> None:
    """The former leader waits for it after a transfer."""
    state, _ = ask(leader(), 3, fetch(at(6, 5), high_watermark=0))
    assert state.next_deadline_ms == NOW.now_ms
    state, effects = step(state, TimePassed(), NOW)
    assert [effect.response for effect in effects if isinstance(effect, SendResponse)]
    assert state.next_deadline_ms > NOW.now_ms


@pytest.mark.parametrize("own_first", [True, False])
def test_a_parked_fetch_is_answered_after_a_commit(*, own_first: bool) -> None:
    state, _ = ask(leader(), 2, fetch(at(6, 5), high_watermark=6))
    state, _ = proposal(state, 6)
    state, _ = ask(state, 2, fetch(at(7, 5), high_watermark=6))
    if own_first:
        state, _ = step(state, LogFlushed(Offset(7), 0), NOW)
        state, _ = ask(state, 3, fetch(at(7, 5), high_watermark=6))
    else:
        state, _ = ask(state, 3, fetch(at(7, 5), high_watermark=6))
        state, _ = step(state, LogFlushed(Offset(7), 0), NOW)
    assert state.high_watermark == 7
    assert state.next_deadline_ms <= NOW.now_ms + HIGH_WATERMARK_DELAY_MS


def test_a_dropped_fetch_gets_no_response() -> None:
    state, _ = ask(leader(), 2, fetch(at(6, 5), high_watermark=6))
    state, _ = step(state, RequestDropped(7), NOW)
    assert isinstance(state.role, Leader)
    assert not state.role.parked


def test_an_observer_gets_records_but_does_not_count_for_commits() -> None:
    state = fresh_leader()
    state, _ = step(state, LogFlushed(Offset(6), 0), NOW)
    state, effects = ask(state, 9, fetch(at(6, 5)))
    assert state.high_watermark == 0
    _, effects = ask(state, 9, fetch(at(0, -1)))
    assert any(isinstance(effect, SendRecords) for effect in effects)


def test_a_leader_that_resigns_names_successors_and_answers_all_requests() -> None:
    state, _ = ask(leader(), 3, fetch(at(6, 5), high_watermark=6))
    state, _ = step(state, ReadRequested(1), NOW)
    state, _ = ask(state, 3, fetch(at(6, 5), high_watermark=6, read_round=0))
    state, _ = ask(state, 2, fetch(at(5, 3), high_watermark=5, read_round=0))
    state, effects = step(state, ResignRequested(EPOCH), NOW)
    assert isinstance(state.role, Resigned)
    end_request = EndQuorumEpochRequest(epoch=EPOCH, successors=(THREE, TWO))
    assert SendRequest(THREE, end_request) in effects
    assert RefuseRead(1) in effects
    assert effects[-1] == Renounce(EPOCH)
    # A request for another epoch is ignored.
    other = leader()
    assert step(other, ResignRequested(Epoch(4)), NOW) == (other, ())


def test_a_parked_fetch_fails_at_once_when_the_leader_resigns() -> None:
    state, _ = ask(leader(), 3, fetch(at(6, 5), high_watermark=6))
    _, effects = step(state, ResignRequested(EPOCH), NOW)
    assert answer_of(effects).refusal is Refusal.NOT_LEADER_OR_FOLLOWER


def test_the_first_successor_becomes_a_candidate_at_once_and_the_others_wait() -> None:
    for successors, turn in (((ME, THREE), 0), ((THREE, ME), 50), ((THREE, TWO), 100)):
        end_request = EndQuorumEpochRequest(epoch=EPOCH, successors=successors)
        state, _ = ask(voter(FOLLOWER), 2, end_request)
        if turn == 0:
            assert state.role_name == "candidate"
        else:
            assert state.next_deadline_ms == NOW.now_ms + turn
