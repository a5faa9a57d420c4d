"""A leader resigns if its fsync takes too long and the others can commit without it."""

from dataclasses import replace

from controller.raft.effects import SendRequest
from controller.raft.events import LogFlushed, Moment, ProposalMade, RequestReceived, TimePassed
from controller.raft.messages import EndQuorumEpochRequest, FetchRequest, VoteRequest
from controller.raft.state import Leader, RaftState, Resigned
from controller.raft.step import step
from klamm.common.ids import NEVER_MS, NodeId, Offset
from tests.unit.controller.raft.voter import EPOCH, NOW, ask, at, key, leader, voter

TIMEOUT_MS = 600
"""The fetch timeout of the tested voters."""


def proposed(state: RaftState) -> RaftState:
    event = ProposalMade(
        call=1, epoch=EPOCH, base_offset=state.log.end_offset, count=1, records=("x",)
    )
    return step(state, event, NOW)[0]


def fetched(state: RaftState, sender: int, end: int) -> RaftState:
    fetch = FetchRequest(
        epoch=EPOCH, log_end=at(end, 5), high_watermark=Offset(6), max_bytes=1, max_wait_ms=100
    )
    return ask(state, sender, fetch)[0]


def asked_for_pre_vote(state: RaftState, sender: int, after_ms: int) -> RaftState:
    request = VoteRequest(epoch=EPOCH, log_end=at(6, 5), pre_vote=True)
    moment = Moment(now_ms=NOW.now_ms + after_ms, random=0.5)
    return step(state, RequestReceived(8, key(sender), request), moment)[0]


def due_ms(state: RaftState) -> int:
    assert isinstance(state.role, Leader)
    return state.role.progress_due_ms


def later(state: RaftState, ms: int, silent: int = -1) -> tuple[RaftState, tuple[object, ...]]:
    """Time passes, while the followers other than `silent` continue to fetch."""
    now_ms = NOW.now_ms + ms
    role = state.role
    assert isinstance(role, Leader)
    heard = tuple(
        replace(progress, fetched_ms=now_ms, begin_epoch_due_ms=now_ms + 900)
        if progress.node_id != silent
        else progress
        for progress in role.progress
    )
    state = replace(state, role=replace(role, progress=heard))
    return step(state, TimePassed(), Moment(now_ms=now_ms, random=0.5))


def test_a_leader_with_a_blocked_disk_resigns_if_the_others_can_commit() -> None:
    state = proposed(leader())
    assert due_ms(state) == NOW.now_ms + TIMEOUT_MS
    state = fetched(fetched(state, 2, 7), 3, 7)
    assert (state.high_watermark, state.flushed) == (7, 6)
    state, _ = later(state, TIMEOUT_MS - 1)
    assert isinstance(state.role, Leader)
    state, effects = later(state, TIMEOUT_MS)
    assert isinstance(state.role, Resigned)
    ended = [effect for effect in effects if isinstance(effect, SendRequest)]
    assert {effect.to for effect in ended} == {2, 3}
    assert all(isinstance(effect.request, EndQuorumEpochRequest) for effect in ended)

    # It becomes a candidate only when its disk has everything.
    moment = Moment(now_ms=state.next_deadline_ms + 2_000, random=0.5)
    state, effects = step(state, TimePassed(), moment)
    assert isinstance(state.role, Resigned)
    assert {effect.to for effect in effects if isinstance(effect, SendRequest)} == {2, 3}
    state, _ = step(state, LogFlushed(Offset(7), 0), moment)
    state, _ = step(state, TimePassed(), Moment(now_ms=moment.now_ms + 2_000, random=0.5))
    assert state.role_name == "prospective"


def test_a_leader_with_a_blocked_disk_stays_if_it_is_needed_for_commits() -> None:
    """One follower is still catching up."""
    state = fetched(proposed(leader()), 2, 7)
    assert state.high_watermark == 6
    state, _ = later(state, TIMEOUT_MS)
    assert isinstance(state.role, Leader)
    assert due_ms(state) == NOW.now_ms + 2 * TIMEOUT_MS


def test_a_leader_with_a_blocked_disk_resigns_if_a_follower_may_only_be_cut_off() -> None:
    """The two followers could commit, but the one that hears the leader refuses to vote."""
    state = fetched(proposed(leader()), 2, 7)
    state, _ = later(state, TIMEOUT_MS, silent=3)
    assert isinstance(state.role, Resigned)


def test_a_leader_with_a_blocked_disk_resigns_if_a_follower_does_not_hear_it() -> None:
    """That follower's fetches still arrive, so it is not silent."""
    state = fetched(proposed(leader()), 2, 7)
    state = asked_for_pre_vote(state, 3, after_ms=TIMEOUT_MS // 2)
    state, _ = later(state, TIMEOUT_MS)
    assert isinstance(state.role, Resigned)


def test_a_leader_with_a_blocked_disk_forgets_an_old_pre_vote() -> None:
    state = asked_for_pre_vote(leader(), 3, after_ms=0)
    state = fetched(proposed(state), 2, 7)
    state, _ = later(state, TIMEOUT_MS)
    assert isinstance(state.role, Leader)


def test_a_leader_stays_if_a_follower_is_catching_up_after_its_pre_vote() -> None:
    """The other follower is down."""
    state, _ = step(proposed(leader()), LogFlushed(Offset(7), 0), NOW)
    state = asked_for_pre_vote(state, 2, after_ms=1)
    state = fetched(state, 2, 6)
    state, _ = later(state, TIMEOUT_MS, silent=3)
    assert isinstance(state.role, Leader)


def test_a_leader_stays_if_one_follower_is_down_and_the_other_is_slow() -> None:
    state, _ = step(proposed(leader()), LogFlushed(Offset(7), 0), NOW)
    state, _ = later(state, TIMEOUT_MS, silent=3)
    assert isinstance(state.role, Leader)


def test_a_leader_with_a_slow_disk_stays_as_long_as_fsyncs_end() -> None:
    state = fetched(fetched(proposed(proposed(leader())), 2, 8), 3, 8)
    moment = Moment(now_ms=NOW.now_ms + 500, random=0.5)
    state, _ = step(state, LogFlushed(Offset(7), 0), moment)
    assert due_ms(state) == moment.now_ms + TIMEOUT_MS
    state, _ = step(state, LogFlushed(Offset(8), 0), moment)
    assert due_ms(state) == NEVER_MS


def test_the_timeout_does_not_begin_again_with_each_append() -> None:
    state = proposed(leader())
    due = due_ms(state)
    moment = Moment(now_ms=NOW.now_ms + 300, random=0.5)
    event = ProposalMade(call=1, epoch=EPOCH, base_offset=Offset(7), count=1, records=("y",))
    state, _ = step(state, event, moment)
    assert due_ms(state) == due


def test_after_a_restart_the_former_leader_can_become_a_candidate() -> None:
    state = replace(voter(Resigned(deadline_ms=NOW.now_ms - 1)), flushed=Offset(5))
    state, _ = step(state, TimePassed(), NOW)
    assert state.role_name == "prospective"
    assert NodeId(1) == state.config.me
