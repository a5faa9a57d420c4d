"""Recovery of a voter whose log lost records that it had acknowledged.

Such a voter follows the leader, but does not vote until it has the records again.

    restore(recovery_reason="…") ──▶ Recovering(reason)
        The voter grants no votes or pre-votes and never runs for election. It still fetches, and
        its fetches acknowledge the records that it has.
    a leader answers a fetch sent since the restart ──▶ target = that leader's log end offset
    the log is durable up to the target, and a record from the leader's epoch is committed
        ──▶ a normal voter again

To see why this is safe, suppose voter A acknowledged record r to the leader of epoch e, and then
lost r. If that acknowledgement helps to commit r, now or later, A must get r back before it votes.
Suppose A finishes recovering under B, the leader of epoch b. A's quorum-state file is intact, so
b ≥ e, which leaves two cases:

    b = e   B itself sent r to A, so r was in B's log before A restarted. A leader never truncates
            its log, so r is below the target, which is the log end offset in B's first response
            after the restart. This holds even if B notices the loss late.
    b > e   Majorities overlap, so some voter X both acknowledged r in epoch e and voted for B in
            epoch b. If X had r when it voted, B already had r when it was elected (Raft, section
            5.4), so r is below the target. And X did have r. If X is A, it voted before the loss,
            because it does not vote while recovering. If X is another voter that lost r, it
            finished recovering in an epoch before b, so by induction it had r again.

After recovery, A therefore has every acknowledged record that matters. Waiting for a commit in the
leader's epoch also confirms that a majority follows that leader. If the quorum-state file is lost
too, the voter continues in an epoch in which it has never voted; see
`controller/quorum/disk/startup_recovery.py`.

An empty log needs the same care. With statically configured voters, a brand-new voter looks exactly
like one whose disk was wiped. Two wiped voters, or a wiped voter and one that is far behind, could
elect a leader that lacks committed records (KAFKA-14077). So a voter with an empty log does not
vote until it has either recovered from a leader or heard from every other voter that their logs are
empty too:

    no leader heard ──▶ pre-vote to all others ── all logs are empty ──▶ first start: a normal voter

This is also safe. Any record that this voter helped to commit is in the log of the leader that sent
it, or of a later leader. That voter would have reported a non-empty log, unless it lost its disk as
well. Votes cast with the old disk do no harm either. The pre-vote tells the other voters the new
directory id, so they ignore votes from the old disk, and a voter that already knew the old disk
never reports an empty log to the new one. Finally, the wiped voter may have forgotten that it voted
for a later leader, so its fetches do not count as acknowledgements until a Voters record lists its
new disk; see `voters`.

If a majority of the voters lose records, nobody knows what was committed, and an administrator must
step in.
"""

from controller.raft.effects import Effects, SendRequest
from controller.raft.events import Moment
from controller.raft.messages import FetchResponse, VoteRequest, VoteResponse
from controller.raft.state import Follower, RaftState, Recovering, Unattached
from controller.raft.voters import ReplicaKey
from klamm.common.frozen import replace
from klamm.common.ids import END_UNKNOWN, LOG_START, Epoch, Offset

FIRST_START_DELAY_MS = (10, 30)
"""Minimum and maximum delay before a new cluster's first election. It gives the other voters time
to discover that all the logs are empty."""


def on_fetch_response(state: RaftState, response: FetchResponse) -> RaftState:
    """Set the recovery target to the log end offset in a leader's fetch response.

    The target is the smallest end offset that the leader has reported in its epoch. A leader's log
    only grows, so this is normally the first one, but taking the minimum also corrects a corrupt
    value that was too high. An end offset that is too low to agree with the rest of the response is
    ignored.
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
    """Return a lower bound on the leader's log end offset, based on the rest of its response."""
    lower_bounds = [state.high_watermark, response.high_watermark]
    if response.diverging is None and response.snapshot_id is None:
        # The logs agree, so the leader has at least everything that we have.
        lower_bounds.append(state.log.end_offset)
    lower_bounds += [Offset(batch.base_offset + batch.count) for batch in response.batches]
    return max(lower_bounds)


def finish_recovery(state: RaftState) -> RaftState:
    """End log recovery if the voter has all its records again.

    The log must be durable up to the recovery target, and a record from the leader's epoch must be
    committed.
    """
    recovering = state.recovering
    if recovering is None or recovering.epoch != state.epoch:
        return state
    complete = (
        isinstance(state.role, Follower)
        and state.flushed >= recovering.target
        and _has_committed(state, state.epoch)
    )
    return replace(state, recovering=None) if complete else state


def query_empty_logs(state: RaftState) -> Effects:
    """If our log is empty, ask the other voters whether their logs are empty too.

    The question is sent as a pre-vote, which every voter answers without changing its epoch or
    vote.
    """
    if not _is_recovering_empty_log(state):
        return ()
    request = VoteRequest(epoch=state.epoch, log_end=state.log.end, pre_vote=True)
    return tuple(SendRequest(voter, request) for voter in state.others)


def on_pre_vote_request(
    state: RaftState, sender: ReplicaKey, request: VoteRequest, moment: Moment
) -> RaftState:
    """Check again soon whether all logs are empty, if this pre-vote suggests that they are.

    This applies only while our own log is empty, and the sender's log is empty too. It does not
    apply to a voter's second disk: its response would never count, so the two nodes would keep
    prompting each other.
    """
    role = state.role
    if not _is_recovering_empty_log(state) or not isinstance(role, Unattached):
        return state
    if not state.has_voter(sender):
        return state
    assert state.recovering is not None
    if request.log_end.offset > LOG_START or sender.node_id in state.recovering.empty_logs:
        return state
    deadline_ms = min(role.deadline_ms, moment.random_deadline_ms(*FIRST_START_DELAY_MS))
    return replace(state, role=replace(role, deadline_ms=deadline_ms))


def on_vote_response(
    state: RaftState, disk: ReplicaKey, response: VoteResponse, moment: Moment
) -> RaftState:
    """End the recovery once all other voters have responded that their logs are empty."""
    if not _is_recovering_empty_log(state):
        return state
    assert state.recovering is not None
    reports_empty_log = response.log_is_empty and state.has_voter(disk)
    empty = state.recovering.empty_logs - {disk.node_id}
    empty |= {disk.node_id} if reports_empty_log else frozenset()
    if not empty.issuperset(state.others):
        return replace(state, recovering=replace(state.recovering, empty_logs=empty))
    role = state.role
    if isinstance(role, Unattached):
        role = replace(role, deadline_ms=moment.random_deadline_ms(*FIRST_START_DELAY_MS))
    return replace(state, recovering=None, role=role)


def _is_recovering_empty_log(state: RaftState) -> bool:
    is_recovering = state.recovering is not None and state.is_voter
    return is_recovering and state.log.end_offset == LOG_START


def _has_committed(state: RaftState, epoch: Epoch) -> bool:
    """Whether a record of this epoch is known to be committed."""
    if state.log.start.epoch == epoch:
        # The log starts at a snapshot whose last record is from this epoch, and snapshots contain
        # only committed records.
        return True
    start = state.log.start_of(epoch)
    return start is not None and state.high_watermark > start
