"""Which requests are repeated after a failure, and when."""

from dataclasses import replace
from itertools import pairwise

from controller.raft.effects import Effects, SendRequest
from controller.raft.events import (
    Moment,
    RequestFailed,
    RequestReceived,
    ResponseReceived,
    TimePassed,
)
from controller.raft.messages import FetchRequest, Request, VoteRequest, VoteResponse
from controller.raft.state import Candidate, Follower, Leader
from controller.raft.step import step
from klamm.common.ids import NO_NODE, NodeId, Offset
from tests.unit.controller.raft.voter import (
    CANDIDATE,
    EPOCH,
    LOG,
    NOW,
    THREE,
    TWO,
    key,
    leader,
    voter,
)


def sent(effects: Effects) -> list[tuple[NodeId, Request]]:
    return [(effect.to, effect.request) for effect in effects if isinstance(effect, SendRequest)]


def test_a_lost_election_is_followed_by_the_next_one_soon() -> None:
    """Kafka repeats the request in the same epoch."""
    state = voter(CANDIDATE)
    request = VoteRequest(epoch=state.epoch, log_end=LOG.end)
    for peer in (TWO, THREE):
        state, effects = step(state, RequestFailed(peer, request), NOW)
        assert effects == ()
    assert isinstance(state.role, Candidate)
    assert state.role.has_lost
    assert state.next_deadline_ms <= NOW.now_ms + 60
    # A late vote counts, because it is of this epoch.
    response = VoteResponse(
        epoch=EPOCH, leader=NO_NODE, vote_granted=True, directory_id=key(2).directory_id
    )
    state, _ = step(state, ResponseReceived(TWO, request, response), NOW)
    assert isinstance(state.role, Leader)


def test_a_leader_announces_itself_each_half_fetch_timeout_to_voters_that_do_not_fetch() -> None:
    """Kafka announces it to all voters. Here, a fetch counts as a response."""
    state = leader()
    fetch = FetchRequest(
        epoch=EPOCH, log_end=state.log.end, high_watermark=Offset(6), max_bytes=1, max_wait_ms=500
    )
    told = []
    for now_ms in range(NOW.now_ms + 100, NOW.now_ms + 3_100, 100):
        state, effects = step(state, TimePassed(), Moment(now_ms, 0.5))
        told += [(now_ms, to) for to, _ in sent(effects)]
        state, _ = step(state, RequestReceived(7, key(3), fetch), Moment(now_ms, 0.5))
    assert {to for _, to in told} == {TWO}
    assert {b - a for (a, _), (b, _) in pairwise(told)} == {300}


def test_a_follower_repeats_a_failed_fetch_after_a_backoff() -> None:
    role = Follower(leader=TWO, deadline_ms=20_000, retry_ms=NOW.now_ms)
    state, effects = step(voter(role), TimePassed(), NOW)
    ((to, asked),) = sent(effects)
    assert isinstance(asked, FetchRequest)
    other = replace(asked, high_watermark=Offset(1))
    assert step(state, RequestFailed(to, other), NOW) == (state, ()), (
        "the failure of another request was counted"
    )
    state, effects = step(state, RequestFailed(to, asked), NOW)
    assert not effects
    assert isinstance(state.role, Follower)
    backoff_ms = state.config.retry_backoff_ms
    assert backoff_ms <= state.role.retry_ms - NOW.now_ms <= 2 * backoff_ms
    # Without the longer timeout, it would be a candidate by now.
    patient = replace(state, role=replace(state.role, deadline_ms=state.role.retry_ms + 1))
    _, effects = step(patient, TimePassed(), Moment(state.role.retry_ms, 0.5))
    assert sent(effects) == [(TWO, asked)]


def test_the_backoff_grows_with_each_failure_up_to_a_limit() -> None:
    config = replace(leader().config, retry_backoff_ms=20, retry_backoff_max_ms=100)
    assert [config.backoff_ms(number) for number in range(5)] == [20, 40, 80, 100, 100]
