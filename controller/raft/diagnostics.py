"""Derives diagnostic events and the cause of an election from Raft steps.

    derive_events(last leader, step) ──▶ (last leader, events)
    cause(last leader)         ──▶ for the LeaderChange record

This module only observes. Its memory (`LastLeader`) is kept outside the Raft state, so that no
consensus rule can depend on it.
"""

from collections.abc import Iterator
from typing import NamedTuple

from controller.raft import vote
from controller.raft.effects import Effects, SendResponse, Truncate
from controller.raft.events import (
    Event,
    RequestReceived,
    ResponseReceived,
    StreamLost,
    TimePassed,
)
from controller.raft.messages import (
    BeginQuorumEpochRequest,
    EndQuorumEpochRequest,
    FetchResponse,
    Refusal,
    VoteRequest,
    VoteResponse,
)
from controller.raft.state import Candidate, Leader, Prospective, RaftState, Resigned
from klamm.common.ids import NO_EPOCH, NO_NODE, Epoch, NodeId
from klamm.quorum_status.events import (
    ElectionCause,
    EventKind,
    LossReason,
    RaftEvent,
    VoteRefusal,
)

BACKLOG_MS = 1_000
"""A message read within this time after a process pause may have arrived during the pause."""


class LastLeader(NamedTuple):
    """The most recent leader known to this process, which may be this node itself."""

    node_id: NodeId = NO_NODE
    epoch: Epoch = NO_EPOCH
    heard_ms: int | None = None
    """When we last received a message from that node as leader, or None if we never did."""
    loss: LossReason = LossReason.NO_EARLIER_LEADER
    """Why the leader was lost, or UNSPECIFIED if it is still the leader."""


def derive_events(
    last: LastLeader,
    before: RaftState,
    event: Event,
    after: RaftState,
    effects: Effects,
    now_ms: int,
) -> tuple[LastLeader, tuple[RaftEvent, ...]]:
    """Derive diagnostic events from one Raft step.

    Args:
        last: The result of the previous call, or `LastLeader()` for the first call.
        before, event, after, effects: The input and output of `step`.
        now_ms: The monotonic time of the step.

    Returns:
        The updated `LastLeader` and the events, in order. Routine replication produces no events.
    """
    leader = after.leader
    is_same_leader = leader == before.leader and after.epoch == before.epoch
    events: list[RaftEvent] = []
    if leader == NO_NODE or not is_same_leader:
        if before.leader != NO_NODE:
            heard_ms = last.heard_ms if last.epoch == before.epoch else None
            last = LastLeader(
                before.leader, before.epoch, heard_ms, _loss_reason(before, event, after)
            )
            events.append(_leader_lost_event(before, after, last.loss))
        last, resignation_events = _on_resignation(last, before, event, now_ms)
        events += resignation_events
        events += _campaign_events(before, event, after)
        if leader not in (NO_NODE, after.config.me):
            events.append(
                RaftEvent(kind=EventKind.BECAME_FOLLOWER, epoch=after.epoch, peer_id=leader)
            )
    if isinstance(event, RequestReceived) and isinstance(event.request, VoteRequest):
        events += _vote_events(before, event, after, effects, now_ms)
    if after.truncations != before.truncations:
        events += _truncation_events(before, after, effects)
    if leader not in (NO_NODE, after.config.me) and _is_from_leader(event, leader):
        last = LastLeader(leader, after.epoch, now_ms, LossReason.UNSPECIFIED)
    return last, tuple(events)


def cause(last: LastLeader, now_ms: int, resumed_ms: int | None = None) -> ElectionCause:
    """Return why this node ran in the election that it just won.

    Args:
        last: The result of `derive_events` for the winning step.
        now_ms: The time of that step, on a clock that stops while this process is paused.
        resumed_ms: When the process last resumed from a long pause, if ever. The age of a message
            that arrived before or during the pause is unknown.
    """
    heard_ms = last.heard_ms
    if heard_ms is not None and resumed_ms is not None and heard_ms < resumed_ms + BACKLOG_MS:
        heard_ms = None
    return ElectionCause(
        reason=last.loss,
        previous_leader=last.node_id,
        last_heard_ms_ago=None if heard_ms is None else now_ms - heard_ms,
    )


def _is_from_leader(event: Event, leader: NodeId) -> bool:
    """Whether the event is a message from `leader` in which it claims to be the leader."""
    if isinstance(event, ResponseReceived):
        return event.sender == leader == event.response.leader
    return (
        isinstance(event, RequestReceived)
        and isinstance(event.request, BeginQuorumEpochRequest)
        and event.sender.node_id == leader
    )


def _resignation(event: Event) -> LastLeader | None:
    """Return the resigning leader if this event announces a resignation."""
    match event:
        case RequestReceived(sender=sender, request=EndQuorumEpochRequest() as request):
            return LastLeader(sender.node_id, request.epoch, loss=request.reason)
        case ResponseReceived(response=FetchResponse(successors=(_, *_)) as response):
            return LastLeader(event.sender, response.epoch, loss=response.resign_reason)
    return None


def _on_resignation(
    last: LastLeader, before: RaftState, event: Event, now_ms: int
) -> tuple[LastLeader, tuple[RaftEvent, ...]]:
    """Record the reason that a leader gave for resigning.

    It overrides any reason that we inferred earlier, for example from a rejected fetch.
    """
    resigned = _resignation(event)
    if resigned is None or resigned.epoch < before.epoch:
        return last, ()
    resigned = resigned._replace(heard_ms=now_ms)
    # A resignation arrives twice: in EndQuorumEpoch and in a fetch response.
    if (last.epoch, last.loss) == (resigned.epoch, resigned.loss):
        return resigned, ()
    raft_event = RaftEvent(
        kind=EventKind.LOST_LEADER,
        epoch=resigned.epoch,
        peer_id=resigned.node_id,
        loss=resigned.loss,
    )
    return resigned, (raft_event,)


def _loss_reason(before: RaftState, event: Event, after: RaftState) -> LossReason:
    """Return the reason why this node lost its leader during this step."""
    if isinstance(after.role, Resigned) and after.role.end_request is not None:
        return after.role.end_request.reason
    resigned = _resignation(event)
    if resigned is not None and resigned.epoch == before.epoch:
        return resigned.loss
    match event:
        case StreamLost(reason=reason):
            return reason
        case TimePassed():
            return LossReason.FETCH_TIMEOUT
        case _ if after.epoch > before.epoch:
            return LossReason.LATER_EPOCH
        case ResponseReceived() if event.response.refusal is Refusal.NOT_LEADER_OR_FOLLOWER:
            return LossReason.NOT_LEADER
    return LossReason.FETCH_FAILED


def _leader_lost_event(before: RaftState, after: RaftState, loss: LossReason) -> RaftEvent:
    if not isinstance(before.role, Leader):
        return RaftEvent(
            kind=EventKind.LOST_LEADER, epoch=before.epoch, peer_id=before.leader, loss=loss
        )
    successors = after.role.unacked if isinstance(after.role, Resigned) else ()
    return RaftEvent(
        kind=EventKind.STOPPED_LEADING,
        epoch=before.epoch,
        peer_id=successors[0] if successors else NO_NODE,
        loss=loss,
    )


def _campaign_events(before: RaftState, event: Event, after: RaftState) -> Iterator[RaftEvent]:
    """Yield the events that describe this node's own election attempt."""
    granted = _granting_voters(before, event)
    if _has_failed(before, event, after):
        assert isinstance(before.role, Prospective | Candidate)
        yield RaftEvent(
            kind=EventKind.TOO_FEW_VOTES,
            epoch=before.epoch,
            pre_vote=isinstance(before.role, Prospective),
            # `granted` would be wrong here. If this response ended the attempt, its vote did not
            # count, for example because it came from a new disk.
            granting_voters=tuple(sorted(before.role.granted)),
        )
    match after.role:
        case Prospective() if not isinstance(before.role, Prospective):
            yield RaftEvent(kind=EventKind.ASKED_FOR_VOTES, epoch=after.epoch, pre_vote=True)
        case Candidate() if after.epoch > before.epoch:
            resigned = _resignation(event)
            yield RaftEvent(
                kind=EventKind.ASKED_FOR_VOTES,
                epoch=after.epoch,
                peer_id=NO_NODE if resigned is None else resigned.node_id,
                granting_voters=granted if resigned is None else (),
            )
        case Leader():
            # A single voter enters its epoch and wins in one step.
            voters = granted if after.epoch == before.epoch else tuple(after.own_vote)
            yield RaftEvent(kind=EventKind.BECAME_LEADER, epoch=after.epoch, granting_voters=voters)


def _granting_voters(before: RaftState, event: Event) -> tuple[NodeId, ...]:
    """Return the voters that granted our vote or pre-vote request, including in this event."""
    if not isinstance(before.role, Prospective | Candidate):
        return ()
    match event:
        case ResponseReceived(sender=sender, response=VoteResponse(vote_granted=True)):
            return tuple(sorted(before.role.granted | {sender}))
    return tuple(sorted(before.role.granted))


def _has_failed(before: RaftState, event: Event, after: RaftState) -> bool:
    """Whether this step ended an election or pre-vote for lack of a majority."""
    if after.epoch != before.epoch or after.leader != NO_NODE or isinstance(event, RequestReceived):
        return False
    match before.role:
        case Prospective():
            return not isinstance(after.role, Prospective)
        case Candidate(has_lost=False):
            return not isinstance(after.role, Candidate) or after.role.has_lost
    return False


def _vote_events(
    before: RaftState, event: RequestReceived, after: RaftState, effects: Effects, now_ms: int
) -> Iterator[RaftEvent]:
    """Yield an event that describes how this voter answered a vote or pre-vote request."""
    request = event.request
    assert isinstance(request, VoteRequest)
    responses = (effect.response for effect in effects if isinstance(effect, SendResponse))
    response = next((found for found in responses if isinstance(found, VoteResponse)), None)
    if response is None or response.refusal is Refusal.DUPLICATE_VOTER:
        return
    refusal = VoteRefusal.UNSPECIFIED
    if not response.vote_granted:
        # Try `after` first, because the voter decided after entering the candidate's epoch. Fall
        # back to `before` in case log recovery finished later in the same step.
        found = vote.why_refused(after, event.sender, request, now_ms)
        refusal = found or vote.why_refused(before, event.sender, request, now_ms) or refusal
    yield RaftEvent(
        kind=EventKind.GRANTED_VOTE if response.vote_granted else EventKind.REFUSED_VOTE,
        epoch=after.epoch,
        peer_id=event.sender.node_id,
        pre_vote=request.pre_vote,
        refusal=refusal,
    )


def _truncation_events(
    before: RaftState, after: RaftState, effects: Effects
) -> Iterator[RaftEvent]:
    """Yield an event for each Truncate effect.

    The state's truncation count is not enough, because it also counts installed snapshots.
    """
    for effect in effects:
        if isinstance(effect, Truncate):
            yield RaftEvent(
                kind=EventKind.TRUNCATED,
                epoch=after.epoch,
                peer_id=after.leader,
                offset=effect.to,
                record_count=before.log.end_offset - effect.to,
            )
