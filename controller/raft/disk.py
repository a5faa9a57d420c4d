"""What a voter does if its disk is full, or does not finish an fsync.

Full disk: the event whose effects could not be written is dropped. That is safe if only requests
were sent before, since any message may be lost. The caller gets an error, and `DiskFull` is
stepped. Then a leader resigns, so that a voter with free space can lead; a follower fetches less,
after a pause; a candidate waits.

Fsync that does not finish: such a leader could not save its vote when that is needed. And a leader
that is cut off from some voters may need a sick disk for each commit, its own or a follower's. It
still hears a majority, whose members refuse to elect another leader.

    append ──▶ progress_due_ms = now + disk_timeout_ms ──▶ more is durable here, and committed:
                                                           a new deadline
    the deadline has passed, and a majority of the others might do without this leader ──▶ resign

If a majority waits for slow disks, another leader would not help, so this one stays. After it has
resigned, it does not become a candidate until everything that it appended is durable.
"""

from controller.raft import resign
from controller.raft.effects import Effect, Effects, SendRequest
from controller.raft.events import Moment
from controller.raft.state import NEVER_MS, Follower, Leader, RaftState, Step
from klamm.common.frozen import replace
from klamm.common.ids import Offset
from klamm.common.quorum.events import LossReason

DISK_FULL_MS = 3_000
"""How long a voter does not become a candidate after its disk was full."""

DISK_FULL_RETRY_MS = (250, 500)
"""Shortest and longest pause before a follower fetches again after its disk was full."""


def can_drop_event(effects: Effects, failed: Effect) -> bool:
    """Whether the event that caused `effects` may be dropped after `failed` found the disk full.

    True if only requests were sent before it: these, and their responses, may be lost anyway.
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
            return resign.give_up(state, role, LossReason.DISK_FULL, moment)
        case Follower():
            deadline_ms = max(role.deadline_ms, moment.now_ms + state.config.fetch_timeout_ms)
            retry_ms = moment.within(*DISK_FULL_RETRY_MS)
            role = replace(role, fetch=None, deadline_ms=deadline_ms, retry_ms=retry_ms)
            return replace(state, role=role), ()
    timeout_ms = state.config.election_timeout_ms
    deadline_ms = moment.within(timeout_ms, 2 * timeout_ms)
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


def stands_in_the_way(state: RaftState, role: Leader, moment: Moment) -> bool:
    """Whether this leader should resign because a disk has kept it from making progress.

    That is so if the others commit without it, or if they might: a majority of the voters has
    records on disk that the leader still waits for, or is not heard, and may only be cut off.
    """
    if moment.now_ms < role.progress_due_ms:
        return False
    if state.high_watermark > state.flushed:
        return True
    waited_for = max(state.high_watermark, role.epoch_start)
    silent_before_ms = moment.now_ms - state.config.fetch_timeout_ms
    able = [
        replica
        for replica in role.progress
        if state.vote_counts(replica.node_id)
        and not replica.recovering
        and (replica.end_offset > waited_for or replica.fetched_ms <= silent_before_ms)
    ]
    return len(able) >= state.voters.majority


def _settled_offset(state: RaftState) -> Offset:
    """The end of the records that are both committed and durable on this disk."""
    return min(state.flushed, state.high_watermark)
