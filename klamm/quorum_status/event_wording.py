"""Describes Raft events and election causes, for controller logs, commands and the console.

The text states only what a controller observed, such as a closed connection. It never guesses what
happened to the other process.
"""

from collections.abc import Callable
from typing import assert_never

from klamm.common.formatting import join_names
from klamm.common.ids import NO_NODE
from klamm.quorum_status.events import (
    ElectionCause,
    EventKind,
    LossReason,
    RaftEvent,
    VoteRefusal,
)
from klamm.quorum_status.wording import NO_NAMES, Names

_LOSSES = {
    LossReason.UNSPECIFIED: "the reason is unknown",
    LossReason.NO_EARLIER_LEADER: "it had not known a leader since it started",
    LossReason.CONNECTION_CLOSED: "the connection to {leader} closed",
    LossReason.PINGS_ENDED: "{leader} fell silent, and its pings ended",
    LossReason.FETCH_TIMEOUT: "{leader} fell silent, and a fetch timed out",
    LossReason.FETCH_FAILED: "a fetch from {leader} failed",
    LossReason.NOT_LEADER: "{leader} responded that it no longer leads",
    LossReason.LATER_EPOCH: "a later epoch began while {leader} was the leader",
    LossReason.TRANSFER: "{leader} transferred its leadership",
    LossReason.SHUTDOWN: "{leader} resigned to shut down",
    LossReason.NO_MAJORITY: "{leader} resigned because no majority fetched from it",
    LossReason.DISK_FULL: "{leader} resigned because its disk was full",
    LossReason.SLOW_DISK: "{leader} resigned because a slow disk kept it from committing",
    LossReason.REMOVED: "{leader} resigned because it was removed from the voters",
    LossReason.RESIGNED: "{leader} resigned",
}

_REFUSALS = {
    VoteRefusal.UNSPECIFIED: "the reason is unknown",
    VoteRefusal.OLD_EPOCH: "the candidate is in an earlier epoch",
    VoteRefusal.LOG_BEHIND: "the candidate's log is behind",
    VoteRefusal.HAS_LEADER: "this epoch has a leader",
    VoteRefusal.ALREADY_VOTED: "this voter has already voted in this epoch",
    VoteRefusal.OWN_CANDIDACY: "this voter is standing for election itself",
    VoteRefusal.RECOVERING: "this voter's own log may be incomplete",
    VoteRefusal.NOT_A_VOTER: "the candidate is not a voter",
    VoteRefusal.BEHIND_BROKER: "the candidate's log lacks records that a broker has applied",
    VoteRefusal.JUST_STARTED: "this voter has just started, and another may have a later log",
}


def describe_event(event: RaftEvent, name: Names = NO_NAMES) -> str:
    """Describe an event as a clause without a subject, such as "voted for controller 2 …".

    Args:
        name: Returns a controller's name, given its id.
    """
    epoch = f"epoch {event.epoch}"
    peer = name(event.peer_id)
    vote = "pre-vote" if event.pre_vote else "vote"
    voters = join_names([name(voter) for voter in event.granting_voters]) or "nobody"
    match event.kind:
        case EventKind.UNSPECIFIED:
            return f"had an event in {epoch} that this version of Klamm does not recognize"
        case EventKind.LOST_LEADER:
            return f"lost the leader of {epoch}: {describe_loss(event.loss, peer)}"
        case EventKind.ASKED_FOR_VOTES if event.pre_vote:
            return f"asked for pre-votes in {epoch}"
        case EventKind.ASKED_FOR_VOTES if event.granting_voters:
            return f"asked for votes in {epoch}, with the pre-votes of {voters}"
        case EventKind.ASKED_FOR_VOTES:
            return f"asked for votes in {epoch} without a pre-vote, as the successor of {peer}"
        case EventKind.TOO_FEW_VOTES:
            return f"got too few {vote}s in {epoch}: granted by {voters}"
        case EventKind.GRANTED_VOTE if event.pre_vote:
            return f"granted a pre-vote to {peer} in {epoch}"
        case EventKind.GRANTED_VOTE:
            return f"voted for {peer} in {epoch}"
        case EventKind.REFUSED_VOTE:
            return f"refused a {vote} to {peer} in {epoch}: {_REFUSALS[event.refusal]}"
        case EventKind.BECAME_LEADER:
            return f"became leader of {epoch}, elected by {voters}"
        case EventKind.BECAME_FOLLOWER:
            return f"became follower of {peer} in {epoch}"
        case EventKind.STOPPED_LEADING:
            successor = "" if event.peer_id == NO_NODE else f", and named {peer} as its successor"
            return f"stopped leading {epoch}: {describe_loss(event.loss, 'it')}{successor}"
        case EventKind.TRUNCATED:
            records = f"{event.record_count} uncommitted record{'s' * (event.record_count != 1)}"
            return (
                f"truncated its log to offset {event.offset}, removing {records} that {peer}, the "
                f"leader of {epoch}, does not have"
            )
    assert_never(event.kind)


def describe_loss(reason: LossReason, leader: str) -> str:
    """Describe how the leader named `leader` was lost, as a clause."""
    return _LOSSES[reason].format(leader=leader)


def describe_cause(cause: ElectionCause, name: Callable[[int], str]) -> str:
    """Describe why a leader stood for election, as a clause, or "" if the cause is unknown.

    Args:
        name: Returns the name of a controller.
    """
    if cause.reason is LossReason.UNSPECIFIED:
        return ""
    previous = "the leader" if cause.previous_leader == NO_NODE else name(cause.previous_leader)
    clause = describe_loss(cause.reason, previous)
    if cause.last_heard_ms_ago is None:
        return clause
    return f"{clause} (last heard {cause.last_heard_ms_ago} ms before the election)"
