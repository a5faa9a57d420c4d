"""What a controller has seen and done in Raft; see RaftEvent in quorum.proto.

These values only describe. No rule of the quorum reads them.
"""

from dataclasses import dataclass
from enum import IntEnum

from klamm.common.ids import NO_NODE


class LossReason(IntEnum):
    """What a controller has observed when it lost its leader; the numbers are those of
    klamm.v1.LossReason."""

    UNSPECIFIED = 0
    NO_EARLIER_LEADER = 1
    """It has known no leader since it started."""
    CONNECTION_CLOSED = 2
    PINGS_ENDED = 3
    FETCH_TIMEOUT = 4
    FETCH_FAILED = 5
    """The response to a fetch was invalid, or came from another node."""
    NOT_LEADER = 6
    """The leader has refused a fetch, because it no longer leads."""
    LATER_EPOCH = 7
    TRANSFER = 8
    SHUTDOWN = 9
    NO_MAJORITY = 10
    DISK_FULL = 11
    SLOW_DISK = 12
    REMOVED = 13
    RESIGNED = 14
    """The leader has resigned, and has given no reason that this version knows."""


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
"""The reasons that a leader itself gives."""


class VoteRefusal(IntEnum):
    """Why a voter has refused a vote or a pre-vote; the numbers are those of
    klamm.v1.VoteRefusal."""

    UNSPECIFIED = 0
    OLD_EPOCH = 1
    LOG_BEHIND = 2
    HAS_LEADER = 3
    ALREADY_VOTED = 4
    OWN_CANDIDACY = 5
    RECOVERING = 6
    NOT_A_VOTER = 7


class EventKind(IntEnum):
    """The numbers are those of klamm.v1.RaftEventKind, which says what fields each kind has."""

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
    """One thing that a controller has seen or done. It has no time, so repetitions are equal."""

    kind: EventKind
    epoch: int
    peer_id: int = NO_NODE
    """The leader, the candidate or the successor."""
    pre_vote: bool = False
    loss: LossReason = LossReason.UNSPECIFIED
    refusal: VoteRefusal = VoteRefusal.UNSPECIFIED
    granting_voters: tuple[int, ...] = ()
    offset: int = 0
    """For a truncation: the first offset that was removed."""
    record_count: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class EventEntry:
    """An event and its repetitions. Times are in ms since the Unix epoch, on the clock of the
    controller that has recorded it."""

    event: RaftEvent
    count: int
    first_ms: int
    last_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ElectionCause:
    """Why a leader stood for election; see LeaderChangeRecord in records.proto."""

    reason: LossReason
    previous_leader: int = NO_NODE
    """The last leader that it has known, which may be itself."""
    last_heard_ms_ago: int | None = None
    """The time from that leader's last message to the election; None if it has had none."""
