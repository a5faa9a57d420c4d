"""The types of the model: a replica's state, the events that it handles, and its actions."""

from bisect import bisect_right
from typing import NamedTuple

NOBODY = -1
"""No leader is known."""

UNATTACHED = "Unattached"
FOLLOWER = "Follower"
PROSPECTIVE = "Prospective"
CANDIDATE = "Candidate"
LEADER = "Leader"
RESIGNED = "Resigned"

Disk = object
"""A directory id, or None if it is not known."""


class Key(NamedTuple):
    """A replica: a node with a certain disk. With another disk, the node is another replica
    (KIP-853)."""

    id: int
    disk: Disk | None


Voters = tuple[Key, ...]
"""A voter without a directory id is the first replica with its node id that sends a message."""


class End(NamedTuple):
    """The end of a log, compared as in Raft 5.4.1: first the epoch of the last record, then the
    offset."""

    epoch: int
    offset: int


class Log(NamedTuple):
    """The epochs of a log's records. Successive records with the same epoch are one entry."""

    start: End
    """The offset of the first record, and the epoch of the record before it."""
    epochs: tuple[int, ...]
    firsts: tuple[int, ...]
    """Offset of the first record of each of `epochs`."""
    end: int
    """The offset after the last record."""

    @property
    def last(self) -> End:
        return End(self.epochs[-1] if self.epochs else self.start.epoch, self.end)

    def epoch_before(self, end: int) -> int:
        """The epoch of the record before the offset `end`."""
        if end <= self.start.offset:
            return self.start.epoch
        return self.epochs[bisect_right(self.firsts, end - 1) - 1]

    def has(self, end: End) -> bool:
        """Whether a log that ends there is a prefix of this one (Raft 5.3). False below this log's
        start, where that is not known."""
        if not self.start.offset <= end.offset <= self.end:
            return False
        return self.epoch_before(end.offset) == end.epoch

    def end_of(self, epoch: int) -> End:
        """The end of the largest epoch in this log that is not above `epoch` (KIP-101,
        endOffsetForEpoch)."""
        later = bisect_right(self.epochs, epoch)
        end = self.firsts[later] if later < len(self.firsts) else self.end
        return End(self.epochs[later - 1] if later else self.start.epoch, end)

    def cut(self, to: int) -> "Log":
        """The log without the records from `to` on."""
        left = bisect_right(self.firsts, to - 1)
        return Log(self.start, self.epochs[:left], self.firsts[:left], to)

    def plus(self, epoch: int, count: int) -> "Log":
        """The log with `count` more records."""
        end = self.end + count
        if self.epochs and self.epochs[-1] == epoch:
            return Log(self.start, self.epochs, self.firsts, end)
        return Log(self.start, (*self.epochs, epoch), (*self.firsts, self.end), end)

    def from_(self, start: End) -> "Log":
        """The log without the records below `start`."""
        first = bisect_right(self.firsts, start.offset) - 1
        if start.offset == self.end:
            return Log(start, (), (), self.end)
        return Log(start, self.epochs[first:], (start.offset, *self.firsts[first + 1 :]), self.end)


VotersRecord = tuple[int, Voters]
"""The offset of a Voters record, and its voters. Configured voters have the offset -1."""


class Replica(NamedTuple):
    """The state of a replica between two steps."""

    me: Key
    epoch: int
    vote: Key | None
    role: str
    leader: int
    """The leader that a follower follows, or that a prospective candidate has lost."""
    hears: bool
    """Whether a follower still hears from its leader."""
    log: Log
    durable: int
    """The end of the durable part of the log."""
    committed: int
    """The high watermark."""
    records: tuple[VotersRecord, ...]
    """All Voters records, including those in the snapshot at the log's start."""
    snapshots: tuple[End, ...]
    distrusted: bool
    """Whether the disk has, or may have, lost something that was acknowledged."""

    @property
    def voters(self) -> Voters:
        """The voters in force: those of the last record, committed or not (KIP-853)."""
        return self.records[-1][1]


# ── events ───────────────────────────────────────────────────────────────────────────────────────

VOTE = "Vote"
PRE_VOTE = "PreVote"
BEGIN = "BeginQuorumEpoch"
GOODBYE = "EndQuorumEpoch"
FETCH = "Fetch"
FETCH_SNAPSHOT = "FetchSnapshot"


class Asked(NamedTuple):
    """A request was received."""

    what: str
    who: Key
    epoch: int
    call: int
    end: End | None = None
    """The end of the sender's log."""
    successors: tuple[int, ...] = ()
    round: int = 0
    """The last round of read confirmations that the follower has seen."""
    doubted: bool = False
    """Whether the follower's disk may have lost something that it acknowledged."""


class Answered(NamedTuple):
    """A response was received."""

    what: str
    who: Key
    """With the directory id, if the response contains it."""
    asked: int
    """The epoch of the request."""
    end: End | None
    """The end of the replica's log in the request."""
    epoch: int
    leader: int
    granted: bool = False
    empty: bool = False
    """Whether the sender's log is empty."""
    good: bool = True
    """Whether the request was accepted."""
    successors: tuple[int, ...] = ()
    batches: tuple[tuple[int, int, int], ...] = ()
    """Base offset, epoch and number of records of each batch."""
    records: tuple[VotersRecord, ...] = ()
    diverging: End | None = None
    committed: int = 0
    log_end: int = -1
    snapshot: End | None = None
    position: int = 0
    length: int = 0
    """The size of a snapshot's chunk in bytes."""


class Flushed(NamedTuple):
    """An fsync has completed, which covers the log up to `end`."""

    end: int
    valid: bool
    """Whether the log was not truncated since the fsync began."""


class Named(NamedTuple):
    """Any other event, such as a timer, a request of the state machine, or a broken stream."""

    what: str
    call: int = 0
    end: End | None = None
    voters: Voters = ()


PROPOSED = "propose"
CHANGE = "change voters"
READ = "read"
TRANSFER = "transfer"
WRITTEN = "snapshot written"
TRIM = "trim"
VERIFIED = "snapshot verified"
OTHER = "other"
NO_ROOM = "no room"

Cause = Asked | Answered | Flushed | Named


# ── actions ──────────────────────────────────────────────────────────────────────────────────────


class Saves(NamedTuple):
    """Save epoch and vote, before any later action."""

    epoch: int
    vote: Key | None


class Asks(NamedTuple):
    what: str
    end: End | None
    epoch: int
    position: int = 0


class Answers(NamedTuple):
    call: int
    granted: bool = False
    fetched: bool = False
    """Whether this is the response to a fetch that was accepted."""
    records_from: int | None = None
    diverging: End | None = None
    round: int = 0


class Claims(NamedTuple):
    epoch: int


class Reads(NamedTuple):
    """Allow a linearizable read of the state at the offset `up_to`."""

    call: int
    up_to: int


class HandsOver(NamedTuple):
    to: int


class Keeps(NamedTuple):
    """Cancel the transfer of the leadership."""


Action = Saves | Asks | Answers | Claims | Reads | HandsOver | Keeps
