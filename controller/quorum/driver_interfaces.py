"""The driver's interfaces to its disk and its peers.

`disk/` and `wire/` provide the real implementations, and the simulator has its own.
"""

from collections.abc import Callable
from typing import Protocol

from controller.raft.effects import (
    AppendChunk,
    AppendControl,
    AppendRecords,
    AppendVoters,
    SaveQuorumState,
    SendRequest,
)
from controller.raft.events import Event
from controller.raft.voters import VoterSet
from klamm.common.ids import Offset, OffsetAndEpoch
from klamm.storage.files import Buffer
from klamm.storage.snapshot import CorruptSnapshotError

OnFlushed = Callable[[Offset | BaseException], None]
"""The callback for a finished fsync. It receives the offset up to which the log is now durable, or
the error."""


class Store(Protocol):
    """The interface to a voter's disk.

    Appends only write to the page cache, and `flush` makes them durable. The async methods wait for
    the disk.
    """

    async def save(self, effect: SaveQuorumState) -> None: ...

    def append_records(self, effect: AppendRecords) -> None: ...

    def append_control(self, effect: AppendControl | AppendVoters) -> None: ...

    def append_fetched(self, data: Buffer) -> None: ...

    async def truncate(self, to: Offset) -> None: ...

    def read(self, start: Offset, max_bytes: int, up_to: Offset) -> bytes: ...

    def ends_batch(self, offset: Offset) -> bool: ...

    def flush(self, done: OnFlushed) -> None:
        """Start an fsync. The event loop calls `done` exactly once, after this returns."""
        ...

    async def keep_bounds_updated(self) -> None: ...

    async def scrub(self) -> None: ...

    async def scrub_snapshots(self, on_damaged: Callable[[CorruptSnapshotError], None]) -> None: ...

    async def mark_recovered(self) -> None: ...

    def append_chunk(self, effect: AppendChunk) -> bool:
        """Write a downloaded chunk. On a full disk, delete the download and return False."""
        ...

    def abandon(self, snapshot_id: OffsetAndEpoch) -> None: ...

    async def verify(self, snapshot_id: OffsetAndEpoch) -> VoterSet | None:
        """Verify a download and make it durable. Returns its voters, or None if it is damaged."""
        ...

    async def install(self, snapshot_id: OffsetAndEpoch) -> None: ...

    def trim(self, to: OffsetAndEpoch) -> None: ...

    def delete(self, snapshot_id: OffsetAndEpoch) -> None: ...

    def read_chunk(self, snapshot_id: OffsetAndEpoch, position: int, max_bytes: int) -> bytes:
        """Read bytes from a snapshot. The result is empty at end of file or if the file is gone."""
        ...


class Peers(Protocol):
    """The interface for sending requests to other voters. Results come back as events."""

    def bind(self, post: Callable[[Event], None]) -> None:
        """Set the callback that receives ResponseReceived, RequestFailed and StreamLost events."""
        ...

    def use(self, voters: VoterSet) -> None:
        """Set the voters and their endpoints."""
        ...

    def send(self, effect: SendRequest) -> None:
        """Send a request, without waiting for the response."""
        ...
