"""Effects: what the caller of `step` must do, in the order in which they are returned.

The order matters for safety. For example, SaveQuorumState comes before the SendResponse that grants
the vote, so that no vote is sent before it is durable.
"""

from dataclasses import dataclass
from enum import Enum

from controller.raft.messages import FetchResponse, FetchSnapshotResponse, Request, Response
from controller.raft.voters import ReplicaKey, VoterSet
from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.quorum_status.events import ElectionCause


@dataclass(frozen=True, slots=True, kw_only=True)
class SaveQuorumState:
    """Write the quorum-state file. It must be durable before the next effect."""

    epoch: Epoch
    voted_for: ReplicaKey | None
    leader: NodeId
    """The current leader, if known. It is only a hint; safety depends on the epoch and the vote."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AppendRecords:
    """Append the records of a proposal as one batch."""

    base_offset: Offset
    epoch: Epoch
    records: object


@dataclass(frozen=True, slots=True, kw_only=True)
class AppendControl:
    """Append a control batch with a LeaderChange record, and a Voters record if `voters` is set."""

    base_offset: Offset
    epoch: Epoch
    leader: NodeId
    voter_ids: tuple[NodeId, ...]
    granting_voters: tuple[NodeId, ...]
    voters: VoterSet | None
    cause: ElectionCause | None = None
    """Why the leader ran for election. The caller of `step` fills this in from
    `diagnostics.cause`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AppendVoters:
    """Append a control batch with a Voters record. The new voter set takes effect immediately."""

    base_offset: Offset
    epoch: Epoch
    voters: VoterSet


@dataclass(frozen=True, slots=True, kw_only=True)
class AppendFetched:
    """Append fetched batches to the log, exactly as the leader sent them."""

    base_offset: Offset
    data: object


@dataclass(frozen=True, slots=True)
class Truncate:
    """Remove all records from offset `to` onwards."""

    to: Offset


@dataclass(frozen=True, slots=True, kw_only=True)
class AppendChunk:
    """Write a chunk of a snapshot that is being downloaded. Position 0 begins a new file."""

    snapshot_id: OffsetAndEpoch
    position: int
    data: object


@dataclass(frozen=True, slots=True)
class AbandonDownload:
    """Delete this snapshot's downloaded chunks, and ignore any pending verification result."""

    snapshot_id: OffsetAndEpoch


@dataclass(frozen=True, slots=True)
class VerifySnapshot:
    """Verify and fsync a completely downloaded snapshot, in the background.

    The result is SnapshotVerified or SnapshotDamaged.
    """

    snapshot_id: OffsetAndEpoch


@dataclass(frozen=True, slots=True)
class InstallSnapshot:
    """Install the downloaded snapshot, and reset the log to start at the snapshot's end offset.

    This must be atomic and durable: a crash leaves either the old log and its snapshots, or the new
    snapshot.
    """

    snapshot_id: OffsetAndEpoch


@dataclass(frozen=True, slots=True)
class TrimLog:
    """Advance the log start to this snapshot. Older snapshots and segments may be deleted."""

    to: OffsetAndEpoch


@dataclass(frozen=True, slots=True)
class DeleteSnapshot:
    snapshot_id: OffsetAndEpoch


@dataclass(frozen=True, slots=True)
class SendRequest:
    to: NodeId
    request: Request


@dataclass(frozen=True, slots=True)
class SendResponse:
    call: int
    response: Response


@dataclass(frozen=True, slots=True, kw_only=True)
class SendRecords:
    """Send `response` together with the log's batches starting at `start_offset`."""

    call: int
    response: FetchResponse
    start_offset: Offset
    max_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SendChunk:
    """Send `response` together with the snapshot's bytes starting at `response.position`."""

    call: int
    response: FetchSnapshotResponse
    max_bytes: int


@dataclass(frozen=True, slots=True)
class LoadSnapshot:
    """Tell the state machine to replace its state with this snapshot.

    Later commits continue from the snapshot's end offset. This never happens on a leader.
    """

    snapshot_id: OffsetAndEpoch


@dataclass(frozen=True, slots=True)
class Commit:
    """Tell the state machine that all records below the new high watermark are committed."""

    high_watermark: Offset


@dataclass(frozen=True, slots=True)
class Claim:
    """Tell the state machine that it leads `epoch`, with a log committed up to `end_offset`."""

    epoch: Epoch
    end_offset: Offset


@dataclass(frozen=True, slots=True)
class Renounce:
    """Tell the state machine that it no longer leads `epoch`. This can occur without a Claim."""

    epoch: Epoch


@dataclass(frozen=True, slots=True)
class AcceptProposal:
    """Tell the caller that its proposal was appended, although it is not yet committed."""

    call: int
    end_offset: Offset


class ProposalRefusal(Enum):
    NOT_LEADER = "not leader"
    LOG_MOVED = "the log has moved on"
    OVERLOADED = "overloaded"
    HANDING_OVER = "leadership is being transferred"


@dataclass(frozen=True, slots=True)
class RefuseProposal:
    """Tell the caller that its proposal was rejected and nothing was appended."""

    call: int
    why: ProposalRefusal
    end_offset: Offset


class ChangeRefusal(Enum):
    """Why a voter change was rejected. The values are shown to users."""

    NOT_LEADER = "this controller is not the leader"
    NOT_CLAIMED = "the leader has not committed anything in its epoch yet"
    HANDING_OVER = "leadership is being transferred"
    CHANGE_IN_PROGRESS = "the previous voter change is not committed yet"
    INVALID = "the request is invalid"
    DUPLICATE_VOTER = "a voter with this id already exists"
    VOTER_NOT_FOUND = "no voter has this id and disk"
    LAST_VOTER = "it is the only voter"
    TOO_MANY_VOTERS = "the maximum number of voters has been reached"
    REMOVED_BEFORE = "this disk was removed from the voter set"
    NOT_FOLLOWING = "this disk is not following the leader"
    LAGGING = "its log is behind the leader's"
    UNHEALTHY = "the healthy voters would not form a majority"


@dataclass(frozen=True, slots=True)
class AcceptChange:
    """Tell the caller that the log now contains the requested voter set.

    The record can still be lost if this leader's epoch ends before it is committed.
    """

    call: int
    end_offset: Offset
    """The offset just after the Voters record."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RefuseChange:
    """Tell the caller that its voter change was rejected and nothing was appended."""

    call: int
    why: ChangeRefusal
    message: str
    """An explanation for the user, including the relevant ids and numbers."""


@dataclass(frozen=True, slots=True)
class AcceptRead:
    """Give the caller its read index: the offset to apply the log up to before serving the read."""

    call: int
    index: Offset


@dataclass(frozen=True, slots=True)
class RefuseRead:
    """Reject a read because this voter is not the leader or too many reads are pending."""

    call: int


class TransferRefusal(Enum):
    NOT_LEADER = "this controller is not the leader"
    IN_PROGRESS = "another transfer is in progress"
    NOT_A_VOTER = "there is no such voter"
    SILENT = "it is not responding"
    RECOVERING = "it has not recovered its log yet"
    LAGGING = "its log is too far behind"
    TIMED_OUT = "it did not catch up in time"


@dataclass(frozen=True, slots=True)
class RefuseTransfer:
    """Tell the caller that the leadership transfer failed.

    This voter remains the leader unless the reason is NOT_LEADER.
    """

    call: int
    why: TransferRefusal


@dataclass(frozen=True, slots=True)
class HandOver:
    """Tell the caller that this voter resigned in favour of `successor`.

    The successor has the whole log and now starts an election, which it could still lose.
    """

    call: int
    successor: NodeId


Write = (
    SaveQuorumState
    | AppendRecords
    | AppendControl
    | AppendVoters
    | AppendFetched
    | Truncate
    | AppendChunk
    | AbandonDownload
    | VerifySnapshot
    | InstallSnapshot
    | TrimLog
    | DeleteSnapshot
)
"""Effects on this voter's disk."""

Send = SendRequest | SendResponse | SendRecords | SendChunk
"""Messages to other replicas."""

Reply = (
    AcceptProposal
    | RefuseProposal
    | AcceptChange
    | RefuseChange
    | AcceptRead
    | RefuseRead
    | RefuseTransfer
    | HandOver
)
"""Results for callers in this process."""

Notification = LoadSnapshot | Commit | Claim | Renounce | Reply
"""Notifications to the state machine, and results for callers in this process."""

Effect = Write | Send | Notification
Effects = tuple[Effect, ...]
