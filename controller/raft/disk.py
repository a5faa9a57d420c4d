"""How a voter handles a full disk or an fsync that hangs.

When the disk is full, the driver drops the event whose effects it could not write, returns an error
to the caller, and reports `DiskFull`. Dropping the event is safe as long as only requests were sent
for it, because any request may be lost anyway. A leader then resigns so that a voter with free
space can take over. A follower pauses and fetches smaller amounts, and a candidate waits.

A hanging fsync causes two problems. A leader with such a disk could not save its vote if an
election needed it. Also, a leader that is cut off from some voters may depend on the slow disk (its
own or a follower's) for every commit. That leader still hears from a majority, so those voters will
not elect a replacement. The leader therefore monitors its own progress:

    records are appended ──▶ progress_due_ms = now + disk_timeout_ms
    more records are both committed and durable locally ──▶ the deadline restarts
    the deadline passes, and the other voters might manage without this leader ──▶ resign

If a majority of the disks are slow, a new leader would not help, so the leader stays. A leader that
resigns does not run for election again until everything it appended is durable.
"""

from controller.raft import resign
from controller.raft.effects import Effect, Effects, SendRequest
from controller.raft.events import Moment
from controller.raft.state import Follower, Leader, Progress, RaftState, Step
from klamm.common.frozen import replace
from klamm.common.ids import NEVER_MS, Offset
from klamm.quorum_status.events import LossReason

DISK_FULL_MS = 3_000
"""How long a voter avoids running for election after finding its disk full."""

DISK_FULL_RETRY_MS = (250, 500)
"""Shortest and longest pause before a follower fetches again after its disk was full."""


def can_drop_event(effects: Effects, failed: Effect) -> bool:
    """Whether an event can be dropped after one of its effects, `failed`, hit a full disk.

    This is safe if all the effects before `failed` were requests, because the protocol already
    tolerates losing a request or its response.
    """
    done = effects[: effects.index(failed)]
    return all(isinstance(effect, SendRequest) for effect in done)


def on_disk_full(state: RaftState, moment: Moment) -> Step:
    """Handle a full disk: a leader resigns, and the other roles wait before they write again."""
    state = replace(state, disk_full_until_ms=moment.now_ms + DISK_FULL_MS)
    role = state.role
    match role:
        case Leader():
            if not state.others:
                return state, ()
            return resign.step_down(state, role, LossReason.DISK_FULL, moment)
        case Follower():
            deadline_ms = max(role.deadline_ms, moment.now_ms + state.config.fetch_timeout_ms)
            retry_ms = moment.random_deadline_ms(*DISK_FULL_RETRY_MS)
            role = replace(role, fetch=None, deadline_ms=deadline_ms, retry_ms=retry_ms)
            return replace(state, role=role), ()
    timeout_ms = state.config.election_timeout_ms
    deadline_ms = moment.random_deadline_ms(timeout_ms, 2 * timeout_ms)
    return replace(state, role=replace(role, deadline_ms=deadline_ms)), ()


def watch_progress(before: RaftState, after: RaftState, moment: Moment) -> RaftState:
    """Update the deadline for the leader's next fsync and commit. Called after each step."""
    role = after.role
    if not isinstance(role, Leader):
        return after
    due_ms = role.progress_due_ms
    settled = _settled_offset(after)
    if settled == after.log.end_offset or not after.others:
        due_ms = NEVER_MS
    elif due_ms == NEVER_MS or settled != _settled_offset(before) or moment.now_ms >= due_ms:
        due_ms = moment.now_ms + after.config.disk_timeout_ms
    if due_ms == role.progress_due_ms:
        return after
    return replace(after, role=replace(role, progress_due_ms=due_ms))


def should_resign(state: RaftState, role: Leader, moment: Moment) -> bool:
    """Whether this leader should resign because a slow disk is blocking its progress.

    Once the progress deadline has passed, the leader resigns if the other voters are committing
    without it, or if enough of them to form a majority might be able to. A voter counts as able if
    it has already flushed records that are still uncommitted, or if it may be healthy and merely
    cut off from this leader.
    """
    if moment.now_ms < role.progress_due_ms:
        return False
    if state.high_watermark > state.flushed:
        return True
    stalled_offset = max(state.high_watermark, role.epoch_start)
    since_ms = moment.now_ms - state.config.fetch_timeout_ms
    able_voters = [
        replica
        for replica in role.progress
        if state.vote_counts(replica.node_id)
        and not replica.recovering
        and (replica.end_offset > stalled_offset or _may_be_cut_off(replica, since_ms))
    ]
    return len(able_voters) >= state.voters.majority


def _may_be_cut_off(replica: Progress, since_ms: int) -> bool:
    """Whether a voter has been silent since `since_ms`, or has asked for a pre-vote since then.

    If only the leader's messages are lost, the voter keeps fetching between its pre-votes, because
    the other voters tell it who the leader is.
    """
    is_silent = replica.fetched_ms <= since_ms
    has_lost_leader = replica.pre_vote_ms is not None and replica.pre_vote_ms > since_ms
    return is_silent or has_lost_leader


def _settled_offset(state: RaftState) -> Offset:
    """Return the offset up to which the log is both committed and durable on this disk."""
    return min(state.flushed, state.high_watermark)
