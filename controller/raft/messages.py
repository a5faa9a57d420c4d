"""Messages between replicas. Every response includes the responder's epoch and known leader.

    Vote                candidate → voters      requests a vote or a pre-vote (KIP-996)
    BeginQuorumEpoch    leader → voters         announces the leader of an epoch
    EndQuorumEpoch      leader → voters         the leader resigns, and names its successors
    Fetch               follower → leader       replication (KIP-595)
    FetchSnapshot       follower → leader       a chunk of a snapshot (KIP-630)

The caller of `step` checks that a request comes from the same cluster, and is meant for this node.
"""

from dataclasses import dataclass, field
from enum import IntEnum
from typing import assert_never

from controller.raft.voters import VoterSet
from klamm.common.ids import DirectoryId, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.quorum_status.events import LossReason


class Refusal(IntEnum):
    """Why a request was rejected. The values match klamm.v1.QuorumError."""

    NONE = 0
    FENCED_LEADER_EPOCH = 1
    UNKNOWN_LEADER_EPOCH = 2
    NOT_LEADER_OR_FOLLOWER = 3
    INCONSISTENT_CLUSTER_ID = 4
    INVALID_VOTER_KEY = 5
    INVALID_REQUEST = 6
    SNAPSHOT_NOT_FOUND = 7
    POSITION_OUT_OF_RANGE = 8
    BROKER_NOT_AVAILABLE = 9
    OVERLOADED = 10
    DUPLICATE_VOTER = 20


WRONG_PEER = frozenset(
    {Refusal.INCONSISTENT_CLUSTER_ID, Refusal.INVALID_VOTER_KEY, Refusal.DUPLICATE_VOTER}
)
"""Errors that mean we reached the wrong node: it belongs to another cluster, is not the voter we
expected, or shares our id. The epoch and leader in such a response are ignored."""


@dataclass(frozen=True, kw_only=True)
class VoteRequest:
    epoch: Epoch
    """The epoch that the candidate wants to lead or, for a pre-vote, the sender's current epoch."""
    log_end: OffsetAndEpoch
    pre_vote: bool = False


@dataclass(frozen=True, kw_only=True)
class VoteResponse:
    refusal: Refusal = Refusal.NONE
    epoch: Epoch
    leader: NodeId
    vote_granted: bool = False
    directory_id: DirectoryId | None = None
    """The responder's directory id."""
    log_is_empty: bool = False
    """Whether the responder's log has no records."""
    log_end: OffsetAndEpoch | None = None
    """The end of the responder's log; None if it runs a release that does not say."""


@dataclass(frozen=True, kw_only=True)
class BeginQuorumEpochRequest:
    epoch: Epoch


@dataclass(frozen=True, kw_only=True)
class BeginQuorumEpochResponse:
    refusal: Refusal = Refusal.NONE
    epoch: Epoch
    leader: NodeId


@dataclass(frozen=True, kw_only=True)
class EndQuorumEpochRequest:
    epoch: Epoch
    successors: tuple[NodeId, ...]
    """The other voters, in the order in which they should start elections: most complete log
    first."""
    reason: LossReason = field(default=LossReason.RESIGNED, compare=False)
    """Why the leader resigned. Used only for diagnostics, by `diagnostics`."""


@dataclass(frozen=True, kw_only=True)
class EndQuorumEpochResponse:
    refusal: Refusal = Refusal.NONE
    epoch: Epoch
    leader: NodeId


@dataclass(frozen=True, kw_only=True)
class FetchRequest:
    epoch: Epoch
    log_end: OffsetAndEpoch
    """The end of the follower's log. All records before it are durable."""
    high_watermark: Offset
    max_bytes: int
    max_wait_ms: int
    read_round: int = 0
    """The latest read round that the follower has received in this epoch; see `reads`."""
    recovering: bool = False
    """Whether the follower has lost records and does not vote; see `log_recovery`."""


@dataclass(frozen=True, kw_only=True)
class FetchedBatch:
    """Offsets and epoch of a batch; its bytes are in `FetchResponse.data`."""

    base_offset: Offset
    epoch: Epoch
    count: int
    voters: tuple[tuple[Offset, VoterSet], ...] = ()
    """The batch's Voters records, with their offsets."""


@dataclass(frozen=True, kw_only=True)
class FetchResponse:
    refusal: Refusal = Refusal.NONE
    epoch: Epoch
    leader: NodeId
    high_watermark: Offset = Offset(0)  # noqa: RUF009 - an int
    log_start_offset: Offset = Offset(0)  # noqa: RUF009
    log_end_offset: Offset = Offset(-1)  # noqa: RUF009
    """End of the leader's log at the time of the response; -1 if not given."""
    diverging: OffsetAndEpoch | None = None
    """Set if the follower's log diverges from the leader's. The follower must truncate to this
    offset or earlier."""
    snapshot_id: OffsetAndEpoch | None = None
    """The snapshot to download, if the follower's log is empty or ends before the leader's
    starts."""
    successors: tuple[NodeId, ...] = ()
    """The successors that a resigned leader names, as in EndQuorumEpoch."""
    resign_reason: LossReason = field(default=LossReason.RESIGNED, compare=False)
    """Why the leader resigned. Meaningful only if `successors` is set."""
    read_round: int = 0
    batches: tuple[FetchedBatch, ...] = ()
    data: object = None
    """The bytes of the batches, which are written to disk unchanged."""


@dataclass(frozen=True, kw_only=True)
class FetchSnapshotRequest:
    """A request for the chunk of a snapshot that starts at byte `position`."""

    epoch: Epoch
    snapshot_id: OffsetAndEpoch
    position: int
    max_bytes: int


@dataclass(frozen=True, kw_only=True)
class FetchSnapshotResponse:
    refusal: Refusal = Refusal.NONE
    epoch: Epoch
    leader: NodeId
    snapshot_id: OffsetAndEpoch
    size_bytes: int = 0
    """Size of the whole snapshot."""
    position: int = 0
    length: int = 0
    """Size of this chunk."""
    data: object = None
    """The bytes of the chunk, which are written to disk unchanged."""


def refused(request: "Request", refusal: Refusal, epoch: Epoch, leader: NodeId) -> "Response":
    """Build an error response of the type that matches `request`."""
    match request:
        case VoteRequest():
            return VoteResponse(refusal=refusal, epoch=epoch, leader=leader)
        case BeginQuorumEpochRequest():
            return BeginQuorumEpochResponse(refusal=refusal, epoch=epoch, leader=leader)
        case EndQuorumEpochRequest():
            return EndQuorumEpochResponse(refusal=refusal, epoch=epoch, leader=leader)
        case FetchRequest():
            return FetchResponse(refusal=refusal, epoch=epoch, leader=leader)
        case FetchSnapshotRequest(snapshot_id=snapshot_id):
            return FetchSnapshotResponse(
                refusal=refusal, epoch=epoch, leader=leader, snapshot_id=snapshot_id
            )
    assert_never(request)


Request = (
    VoteRequest
    | BeginQuorumEpochRequest
    | EndQuorumEpochRequest
    | FetchRequest
    | FetchSnapshotRequest
)
Response = (
    VoteResponse
    | BeginQuorumEpochResponse
    | EndQuorumEpochResponse
    | FetchResponse
    | FetchSnapshotResponse
)
