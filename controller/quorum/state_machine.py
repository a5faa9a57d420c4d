"""The interface that a replicated state machine implements, and the types that `Quorum` uses.

    active controller ──propose(epoch, base_offset, records)──▶ Quorum ──▶ the log, on a majority
                      ◀──on_commit, on_claim, on_renounce──────        StateMachine

    on_snapshot(id, …)     replaces the state after a restart, or if this controller is far behind
    on_commit(batches)     delivers each committed batch once, in order, on every controller
    on_claim(epoch, end)   this controller is now the leader and has applied the whole log
    on_renounce(epoch)     this controller is no longer the leader

An error is either definite (nothing was appended) or indefinite (the records may still be
committed); see `klamm/common/errors.py`.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Protocol

from controller.raft.effects import ChangeRefusal
from controller.raft.voters import VoterSet
from klamm.common.errors import DefiniteError
from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch

PROPOSAL_BYTES_MAX = 8 * 1024 * 1024
"""Maximum size of a proposal. It is written as one batch, which must fit in one fetch response."""

PROPOSAL_RECORDS_MAX = 10_000
"""Maximum number of records in a proposal."""


class LogMovedError(DefiniteError):
    """The proposal's base offset does not match the log end offset, so nothing was appended.

    Recompute the records from the current state, and propose them at `end_offset`.
    """

    def __init__(self, end_offset: Offset) -> None:
        super().__init__(f"the log ends at {end_offset}, not at the proposal's base offset")
        self.end_offset = end_offset


class VotersUnchangedError(DefiniteError):
    """A voter change was rejected, and nothing was appended."""

    def __init__(self, why: ChangeRefusal, message: str) -> None:
        super().__init__(message)
        self.why = why


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """A voter, with the endpoint from the log or the configuration."""

    node_id: NodeId
    address: str
    """`host:port` of its gRPC server."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TransferResult:
    """The result of a leadership transfer."""

    former: NodeId
    leader: NodeId
    epoch: Epoch
    took_ms: int
    """Time from the request until the new leader's first record was committed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotPoint:
    """An offset at which a snapshot may be written."""

    snapshot_id: OffsetAndEpoch
    voters: VoterSet
    """The voters at that offset, for the snapshot's header."""


class StateMachine(Protocol):
    """Raft's state machine, which receives the committed records. `MetadataStateMachine` implements
    it.

    Its methods are called one at a time, in log order, and must not block.
    """

    async def on_snapshot(
        self, snapshot_id: OffsetAndEpoch, batch_groups: Iterator[tuple[memoryview, ...]]
    ) -> None:
        """Replace the state with this snapshot. `on_commit` then continues from its end offset.

        This is never called on the leader. Switch to the new state only after consuming all of
        `batch_groups`, and keep the old state if iterating raises an error.

        Args:
            snapshot_id: End of the snapshot.
            batch_groups: Its batches, including header and footer, with verified checksums.
                Iterating reads the disk, so let other tasks run in between.
        """
        ...

    def on_commit(self, batches: tuple[memoryview, ...]) -> None:
        """Apply committed batches, including control batches. Each is delivered once, in order."""
        ...

    def on_claim(self, epoch: Epoch, end_offset: Offset) -> None:
        """Start acting as the leader of `epoch`.

        `on_commit` has already delivered the whole log up to `end_offset`, which is the base offset
        to use for the first proposal.
        """
        ...

    def on_renounce(self, epoch: Epoch) -> None:
        """Stop leading `epoch`. Called once for each `on_claim`, before the next one."""
        ...
