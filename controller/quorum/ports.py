"""The interface of the state machine of the quorum, and the values and errors of `Quorum`.

    active controller ──propose(epoch, base_offset, records)──▶ Quorum ──▶ the log, on a majority
                      ◀──on_commit, on_claim, on_renounce──────        StateMachine

    on_snapshot(id, …)     replaces all batches below its end: after a restart, or if this
                           controller is far behind
    on_commit(batches)     on every controller, all committed batches, in order, each once
    on_claim(epoch, end)   this controller leads, and has received everything committed before
    on_renounce(epoch)     it does not lead any more

Errors are definite (nothing was appended) or indefinite (it may still be committed); see
`klamm/common/errors.py`.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Protocol

from controller.raft.effects import ChangeRefusal
from controller.raft.voters import VoterSet
from klamm.common.errors import DefiniteError
from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch

PROPOSAL_BYTES_MAX = 8 * 1024 * 1024
"""The most bytes in one proposal, which is one batch and must fit into one fetch."""

PROPOSAL_RECORDS_MAX = 10_000
"""The most records in one proposal."""


class LogMovedError(DefiniteError):
    """The proposal's base offset is not the end of the log. Nothing was appended.

    Decide again with the present state, and propose at `end_offset`.
    """

    def __init__(self, end_offset: Offset) -> None:
        super().__init__(f"the log ends at {end_offset}, not at the proposal's base offset")
        self.end_offset = end_offset


class VotersUnchangedError(DefiniteError):
    """A change of the voters was refused, and nothing was appended."""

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
class Transferred:
    """The result of a transfer of leadership."""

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
    """Raft's state machine: it receives the committed records. `DecisionLog` implements it. Its
    methods are called one after the other, in the order of the log, and must not block."""

    async def on_snapshot(
        self, snapshot_id: OffsetAndEpoch, pieces: Iterator[tuple[memoryview, ...]]
    ) -> None:
        """Replace the state by this snapshot. `on_commit` continues at its end.

        Never called while this controller leads. The new state must take effect only at the end of
        `pieces`. If they raise an error, the old state stays.

        Args:
            snapshot_id: End of the snapshot.
            pieces: Its batches, including header and footer, with verified checksums. Iterating
                reads the disk, so let other tasks run in between.
        """
        ...

    def on_commit(self, batches: tuple[memoryview, ...]) -> None:
        """Apply committed batches, including control batches. Each batch is passed once, without
        gaps."""
        ...

    def on_claim(self, epoch: Epoch, end_offset: Offset) -> None:
        """Become the leader of `epoch`. `on_commit` has had the whole log, up to `end_offset`.

        The first proposal of the epoch has `end_offset` as its base offset.
        """
        ...

    def on_renounce(self, epoch: Epoch) -> None:
        """Stop leading `epoch`. Called once for each `on_claim`, before the next one."""
        ...
