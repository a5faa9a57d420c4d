"""Diagnostic events that record a controller's Raft activity (see RaftEvent in quorum.proto).

The events are informational. The Raft algorithm never bases a decision on them.
"""

from dataclasses import dataclass
from enum import IntEnum

from klamm.common.ids import NO_NODE


class LossReason(IntEnum):
    """What a controller observed when it lost its leader. Values match klamm.v1.LossReason."""

    UNSPECIFIED = 0
    NO_EARLIER_LEADER = 1
    """The controller has not known any leader since it started."""
    CONNECTION_CLOSED = 2
    PINGS_ENDED = 3
    FETCH_TIMEOUT = 4
    FETCH_FAILED = 5
    """The response to a fetch was invalid, or came from another node."""
    NOT_LEADER = 6
    """The former leader rejected a fetch because it no longer leads."""
    LATER_EPOCH = 7
    TRANSFER = 8
    SHUTDOWN = 9
    NO_MAJORITY = 10
    DISK_FULL = 11
    SLOW_DISK = 12
    REMOVED = 13
    RESIGNED = 14
    """The leader resigned without giving a reason that this version recognizes."""


RESIGNATIONS = frozenset(
    {
        LossReason.TRANSFER,
        LossReason.SHUTDOWN,
        LossReason.NO_MAJORITY,
        LossReason.DISK_FULL,
        LossReason.SLOW_DISK,
        LossReason.REMOVED,
        LossReason.RESIGNED,
    }
)
"""The reasons that a leader can give when it resigns."""


class VoteRefusal(IntEnum):
    """Why a voter rejected a vote or pre-vote request. Values match klamm.v1.VoteRefusal."""

    UNSPECIFIED = 0
    OLD_EPOCH = 1
    LOG_BEHIND = 2
    HAS_LEADER = 3
    ALREADY_VOTED = 4
    OWN_CANDIDACY = 5
    RECOVERING = 6
    NOT_A_VOTER = 7
    BEHIND_BROKER = 8
    JUST_STARTED = 9


class EventKind(IntEnum):
    """The type of a Raft event. klamm.v1.RaftEventKind lists the fields that each type uses."""

    UNSPECIFIED = 0
    LOST_LEADER = 1
    ASKED_FOR_VOTES = 2
    TOO_FEW_VOTES = 3
    GRANTED_VOTE = 4
    REFUSED_VOTE = 5
    BECAME_LEADER = 6
    BECAME_FOLLOWER = 7
    STOPPED_LEADING = 8
    TRUNCATED = 9


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftEvent:
    """Something that a controller saw or did. It has no timestamp, so repeats compare equal."""

    kind: EventKind
    epoch: int
    peer_id: int = NO_NODE
    """The other controller involved: the leader, the candidate or the successor."""
    pre_vote: bool = False
    loss: LossReason = LossReason.UNSPECIFIED
    refusal: VoteRefusal = VoteRefusal.UNSPECIFIED
    granting_voters: tuple[int, ...] = ()
    offset: int = 0
    """For a truncation: the first offset that was removed."""
    record_count: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class EventEntry:
    """An event, how often it occurred, and when it first and last occurred.

    Times are in milliseconds since the Unix epoch, by the clock of the controller that recorded it.
    """

    event: RaftEvent
    count: int
    first_ms: int
    last_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ElectionCause:
    """Why a leader stood for election; see LeaderChangeRecord in records.proto."""

    reason: LossReason
    previous_leader: int = NO_NODE
    """The last leader that the new leader knew of, which may be the same controller."""
    last_heard_ms_ago: int | None = None
    """The time from the previous leader's last message to the election, if there was a message."""
