"""Recovery of a voter whose log has lost records that it had acknowledged. It follows the leader
without a vote until it has them again.

    restore(recovery_reason="…") ──▶ Recovering(reason)
        gives no votes or pre-votes, and is never a candidate. It fetches, and its fetches
        acknowledge what it has
    a leader responds to a fetch of this process ──▶ target = the end of that leader's log
    everything up to the target is durable, and a record of the leader's epoch is committed
        ──▶ a normal voter

Why this is safe. Let A be the recovering voter, s the epoch in its vote file (which is intact), and
r a record that A had acknowledged to the leader of epoch e, e ≤ s, and has lost. If r is committed
with the help of that acknowledgement, now or later, A must have r again before it votes. Let A
finish its recovery under B, the leader of epoch b ≥ s.

    b = e   B itself had sent r to A, so r was in B's log before A restarted. A leader never
            truncates its log, so r is below the log end in B's first response to the restarted A,
            which is the target. This holds even if B notices the loss late.
    b > e   Some voter X both acknowledged r in epoch e and voted for B in epoch b. If X had r when
            it voted, B has r too (Raft, section 5.4), from before the start of its epoch. If X = A,
            it voted before the loss, since it gives no votes while it recovers, and had r at that
            time. Any other X that lost r in between had finished its own recovery before it voted,
            under a leader of an earlier epoch than b, so by induction over epochs it had r again.
            So r is in B's log below the start of B's epoch, and below the target.

So after the recovery, A's log has every acknowledged record that matters. The condition that a
record of the leader's epoch is committed shows in addition that a majority still follows this
leader. If the vote file itself is lost, see `controller/quorum/disk/startup_recovery.py`: the voter
continues in an epoch in which it has never voted.

A voter with an empty log may have a new disk in place of one that was wiped. With statically
configured voters, the two cannot be told apart. Two such voters, or one and a voter that is far
behind, could elect a leader without the committed records (KAFKA-14077). So a voter with an empty
log has no vote either, until it has recovered from a leader, or all other voters have responded
that their logs are empty too:

    no leader heard ──▶ pre-vote to all others ── all logs are empty ──▶ first start: a normal voter

Why this is safe too. If a record was committed with this voter's help, it is in the log of the
leader that sent it, or of a later leader. One of the others would have responded that its log is
not empty, unless it had lost its disk as well. Votes that the old disk had given do not count
either. By the pre-vote, the others have learned the new disk's id, and ignore votes of the old
disk; a voter that knew the old disk before does not respond that its log is empty. Since the vote
file is lost as well, this voter may have forgotten votes for later leaders. Therefore its fetches
do not count as acknowledgements until a Voters record names its new disk; see `voters`.

If a majority has lost records, an administrator must decide, because nobody knows what was
committed.
"""

from controller.raft.effects import Effects, SendRequest
from controller.raft.events import Moment
from controller.raft.messages import FetchResponse, VoteRequest, VoteResponse
from controller.raft.state import END_UNKNOWN, Follower, RaftState, Recovering, Unattached
from controller.raft.voters import ReplicaKey
from klamm.common.frozen import replace
from klamm.common.ids import LOG_START, Epoch, Offset

FIRST_START_DELAY_MS = (10, 30)
"""Shortest and longest delay before the first election, so that the other voters can find out too
that all logs are empty."""


def on_fetch_response(state: RaftState, response: FetchResponse) -> RaftState:
    """Set the target of the recovery from a leader's response to a fetch of this process.

    The smallest log end counts that the leader has sent in its epoch: its log only grows, so the
    smallest is the first, unless a wrong response named an end that is too high. A response that
    contradicts itself, with a log end below what it contains, is ignored.
    """
    recovering = state.recovering
    end = response.log_end_offset
    if recovering is None or end == END_UNKNOWN or end < _least_log_end(state, response):
        return state
    if recovering.epoch == state.epoch and recovering.target <= end:
        return state
    target = Recovering(reason=recovering.reason, epoch=state.epoch, target=end)
    return replace(state, recovering=target)


def _least_log_end(state: RaftState, response: FetchResponse) -> Offset:
    """The smallest possible end of the leader's log, according to the rest of its response."""
    shown = [state.high_watermark, response.high_watermark]
    if response.diverging is None and response.snapshot_id is None:
        # The leader has everything that we have; the batches follow it.
        shown.append(state.log.end_offset)
    shown += [Offset(batch.base_offset + batch.count) for batch in response.batches]
    return max(shown)


def finish_recovery(state: RaftState) -> RaftState:
    """End the recovery if its conditions are met."""
    recovering = state.recovering
    if recovering is None or recovering.epoch != state.epoch:
        return state
    complete = (
        isinstance(state.role, Follower)
        and state.flushed >= recovering.target
        and _has_committed(state, state.epoch)
    )
    return replace(state, recovering=None) if complete else state


def ask_for_empty_logs(state: RaftState) -> Effects:
    """Ask all others whether their logs are empty. This is a pre-vote, since any voter answers it,
    and it changes nothing."""
    if not _has_nothing(state):
        return ()
    request = VoteRequest(epoch=state.epoch, log_end=state.log.end, pre_vote=True)
    return tuple(SendRequest(voter, request) for voter in state.others)


def on_pre_vote_request(
    state: RaftState, sender: ReplicaKey, request: VoteRequest, moment: Moment
) -> RaftState:
    """Ask the others again soon whether their logs are empty, if ours and the sender's are."""
    role = state.role
    if not _has_nothing(state) or not isinstance(role, Unattached):
        return state
    assert state.recovering is not None
    if request.log_end.offset > LOG_START or sender.node_id in state.recovering.empty_logs:
        return state
    deadline_ms = min(role.deadline_ms, moment.within(*FIRST_START_DELAY_MS))
    return replace(state, role=replace(role, deadline_ms=deadline_ms))


def on_vote_response(
    state: RaftState, disk: ReplicaKey, response: VoteResponse, moment: Moment
) -> RaftState:
    """End the recovery once all other voters have responded that their logs are empty."""
    if not _has_nothing(state):
        return state
    assert state.recovering is not None
    says_so = response.log_is_empty and state.admits(disk)
    empty = state.recovering.empty_logs - {disk.node_id}
    empty |= {disk.node_id} if says_so else frozenset()
    if not empty.issuperset(state.others):
        return replace(state, recovering=replace(state.recovering, empty_logs=empty))
    role = state.role
    if isinstance(role, Unattached):
        role = replace(role, deadline_ms=moment.within(*FIRST_START_DELAY_MS))
    return replace(state, recovering=None, role=role)


def _has_nothing(state: RaftState) -> bool:
    doubted = state.recovering is not None and state.is_voter
    return doubted and state.log.end_offset == LOG_START


def _has_committed(state: RaftState, epoch: Epoch) -> bool:
    """Whether a record of this epoch is known to be committed."""
    if state.log.start.epoch == epoch:
        # The log begins at a snapshot, whose last record is committed and of this epoch.
        return True
    start = state.log.start_of(epoch)
    return start is not None and state.high_watermark > start
