"""Writes the metadata log, the vote and the snapshots of a voter.

    <metadata.log.dir>/
        quorum-bounds                       see bounds.py
        __cluster_metadata-0/
            00000000000000000000.log …      record batches, see klamm/storage
            …-….checkpoint                  snapshots, see installs.py
            quorum-state                    see quorum_state.py; replaced as a whole

Appends write to the page cache from the event loop's thread. `flush` and `save`, which wait for the
disk, run in worker threads.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from aiofiles.os import wrap

from controller.quorum.control_records import build_control_batch, describe_batches
from controller.quorum.disk.installs import SnapshotInstaller, voter_entry, voters_of
from controller.quorum.disk.known_voters import HasPeers, IsVoter, always_voter
from controller.quorum.disk.log_outline import LogOutline
from controller.quorum.disk.quorum_state import QUORUM_STATE, format_state
from controller.quorum.disk.recent_batches import RecentBatches
from controller.quorum.disk.reserved_space import ReservedSpace
from controller.quorum.disk.scrub import SCRUB_BYTES, SCRUB_EVERY_MS, SnapshotScrub
from controller.quorum.disk.startup_recovery import (
    RecoveredDisk,
    open_disk,
    refuse_incomplete_restore,
)
from controller.quorum.driver_interfaces import OnFlushed
from controller.raft.effects import (
    AppendChunk,
    AppendControl,
    AppendRecords,
    AppendVoters,
    SaveQuorumState,
)
from controller.raft.state import LocalSnapshot, SavedState
from controller.raft.voters import VoterHistory, VoterSet
from klamm.common.clock import Clock
from klamm.common.errors import StartError, StorageError, StorageFailedError
from klamm.common.ids import Offset, OffsetAndEpoch
from klamm.storage.checkpoint import rename_temporary, write_temporary
from klamm.storage.disk_errors import Operation, classify, is_resource_shortage
from klamm.storage.epochs import EpochChain
from klamm.storage.files import FSYNC_THREADS, Buffer, Files
from klamm.storage.log import LogConfig
from klamm.storage.record_batch import build_batch, iter_batches
from klamm.storage.records import CorruptBatchError, NewRecord
from klamm.storage.snapshot import CorruptSnapshotError, format_name

_SCAN_BYTES = 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadedState:
    """The state on disk after a restart, all of it durable."""

    saved: SavedState
    log: EpochChain
    voters: VoterHistory
    snapshots: tuple[LocalSnapshot, ...]
    recovery_reason: str | None
    """Why this voter must recover its log before voting, or None if the log is complete."""


class LogStore:
    """The file-based `driver_interfaces.Store`. Create it with `open`, and use it on one event
    loop."""

    def __init__(self, files: Files, recovered: RecoveredDisk, clock: Clock) -> None:
        self._files = files
        self._recovered = recovered
        self._log = recovered.log
        self.snapshots = recovered.snapshots
        self._installs = SnapshotInstaller(recovered.snapshots)
        self.snapshot_scrub = SnapshotScrub(recovered.snapshots)
        self._reserved_space = ReservedSpace(files, recovered.log.directory, recovered.snapshots)
        self._bounds = recovered.bounds
        self._epoch = recovered.saved.epoch
        self._path = recovered.log.directory / QUORUM_STATE
        self._clock = clock
        self._replace = partial(wrap(_replace), executor=FSYNC_THREADS)
        self._tail = RecentBatches()
        self.outline = LogOutline()
        self._is_installing = False
        """True while a snapshot is being installed, or if that failed. `close` then leaves the
        bounds alone, because the next start may finish the installation and shorten the log."""

    @classmethod
    def open(
        cls,
        files: Files,
        metadata_log_dir: Path,
        clock: Clock,
        config: LogConfig,
        *,
        has_peers: HasPeers,
        is_voter: IsVoter = always_voter,
    ) -> "LogStore":
        """Open the store, running startup recovery on the disk (see `open_disk`)."""
        refuse_incomplete_restore(files, metadata_log_dir)
        recovered = open_disk(
            files, metadata_log_dir, config, has_peers=has_peers, is_voter=is_voter
        )
        return cls(files, recovered, clock)

    @property
    def notices(self) -> tuple[str, ...]:
        """Messages about what was lost, truncated or replaced on this disk."""
        return self._recovered.notices

    @property
    def damaged(self) -> bool:
        """Whether the log was damaged, or had lost records."""
        return self._recovered.damaged

    def load(self) -> LoadedState:
        """The recovered vote, log and voters.

        Raises:
            StartError: A Voters record is invalid.
        """
        return LoadedState(
            saved=self._recovered.saved,
            log=self._recovered.reconciled.log,
            voters=self._voters(),
            snapshots=self._recovered.reconciled.snapshots,
            recovery_reason=self._recovered.recovery_reason,
        )

    def append_records(self, effect: AppendRecords) -> None:
        """Write a proposal as one batch. Durable after the next `flush`."""
        records = effect.records
        assert isinstance(records, tuple)
        proposal: tuple[NewRecord, ...] = records
        batch = build_batch(
            proposal,
            base_offset=effect.base_offset,
            leader_epoch=effect.epoch,
            timestamp_ms=self._clock.wall_ms(),
            base_sequence=effect.epoch,
        )
        self._append(batch)

    def append_control(self, effect: AppendControl | AppendVoters) -> None:
        """Write the control batch that begins an epoch or changes the voters."""
        self._append(build_control_batch(effect, self._clock.wall_ms()))

    def append_fetched(self, data: Buffer) -> None:
        """Append fetched batches to the log, exactly as the leader sent them."""
        self._append(data)

    async def truncate(self, to: Offset) -> None:
        """Remove all records from offset `to` onwards. Durable on return."""
        await self._await_write(self._bounds.lower_end(to), Operation.WRITE)
        end = self._log.truncate_to(to)
        assert end == to, f"cannot truncate to {to}, within the batch that begins at {end}"
        self._tail.clear()
        self.outline.truncate(to)

    def read(self, start: Offset, max_bytes: int, up_to: Offset) -> bytes:
        """Read whole batches between `start` and `up_to`. The first one may exceed `max_bytes`."""
        cached = self._tail.read(start, max_bytes, up_to)
        return cached or self._log.read_verified(start, max_bytes, up_to)

    async def scrub(self) -> None:
        """Slowly reread the whole log in a loop, until cancelled.

        The aim is to detect corruption while the other voters still have the records.

        Raises:
            CorruptLogError: The log is damaged.
            StorageError: The log cannot be read.
        """
        at = self._log.log_start_offset
        while True:
            await asyncio.sleep(SCRUB_EVERY_MS / 1_000)
            end = self._log.end_offset
            at = max(at, self._log.log_start_offset)
            if at >= end:
                at = self._log.log_start_offset
            for header, _ in iter_batches(self._log.read_verified(at, SCRUB_BYTES, end)):
                at = header.next_offset

    async def scrub_snapshots(self, on_damaged: Callable[[CorruptSnapshotError], None]) -> None:
        """Verify the snapshots in a loop, and call `on_damaged` once for each damaged snapshot.

        Raises:
            StorageError: A snapshot cannot be read.
        """
        try:
            await self.snapshot_scrub.run(on_damaged)
        except OSError as error:
            raise StorageFailedError(f"cannot read {self._log.directory}: {error}") from error

    @property
    def size_bytes(self) -> int:
        """Size of the log's segments."""
        return self._log.size_bytes

    def is_full(self) -> bool:
        """Whether the disk has no space for the log to grow.

        Raises:
            StorageError: The free space could not be determined.
        """
        with _storage_errors("check", "the free space"):
            return self._reserved_space.is_full()

    def ends_batch(self, offset: Offset) -> bool:
        """Whether a batch of the log ends at `offset`."""
        data = self._log.read_verified(Offset(offset - 1), 1)
        return any(header.next_offset == offset for header, _ in iter_batches(data))

    # Snapshots.

    def append_chunk(self, effect: AppendChunk) -> bool:
        """Write a downloaded snapshot chunk, without fsync. Returns False if the disk is full."""
        assert isinstance(effect.data, bytes)
        with _storage_errors("write", effect.snapshot_id):
            return self._installs.append(effect.snapshot_id, effect.position, effect.data)

    def abandon(self, snapshot_id: OffsetAndEpoch) -> None:
        """Delete a partly downloaded snapshot."""
        with _storage_errors("remove", snapshot_id):
            self._installs.abandon(snapshot_id)

    async def verify(self, snapshot_id: OffsetAndEpoch) -> VoterSet | None:
        """Verify a download and make it durable. Returns its voters, or None if it is damaged."""
        return await self._installs.verify(snapshot_id)

    async def install(self, snapshot_id: OffsetAndEpoch) -> None:
        """Replace the log with a downloaded snapshot. Durable on return.

        If the node crashes after the snapshot file is renamed, the next start completes the
        installation.
        """
        self._is_installing = True
        await self._await_write(self._bounds.lower_end(snapshot_id.offset))
        with _storage_errors("install", snapshot_id):
            self._installs.finish(snapshot_id)
            self._log.truncate_fully_and_start_at(snapshot_id.offset, snapshot_id.epoch)
            self._delete_before(snapshot_id)
        self._is_installing = False
        self._bounds.on_reached(snapshot_id.offset, self._epoch)
        self._tail.clear()
        self.outline.clear()

    def trim(self, to: OffsetAndEpoch) -> None:
        """Trim the log to a snapshot: delete older snapshots, and whole segments below it."""
        with _storage_errors("trim to", to):
            self._delete_before(to)
            self._log.delete_before(to.offset)

    def delete(self, snapshot_id: OffsetAndEpoch) -> None:
        with _storage_errors("remove", snapshot_id):
            self.snapshots.delete(snapshot_id)

    def read_chunk(self, snapshot_id: OffsetAndEpoch, position: int, max_bytes: int) -> bytes:
        """Read bytes from a snapshot. The result is empty at end of file or if the file is gone."""
        with _storage_errors("read", snapshot_id):
            return self.snapshots.read(snapshot_id, position, max_bytes)

    def _delete_before(self, snapshot_id: OffsetAndEpoch) -> None:
        for older in self.snapshots.list():
            if older.offset < snapshot_id.offset:
                self.snapshots.delete(older)

    def flush(self, done: OnFlushed) -> None:
        """Start an fsync that covers everything appended so far, and call `done` when it ends."""
        flush = asyncio.get_running_loop().run_in_executor(FSYNC_THREADS, self._log.flush)
        flush.add_done_callback(partial(self._on_flushed, done))

    def _on_flushed(self, done: OnFlushed, flush: asyncio.Future[Offset]) -> None:
        if flush.cancelled():
            return
        error = flush.exception()
        if error is None:
            self._bounds.on_reached(flush.result(), self._epoch)
        done(flush.result() if error is None else error)

    async def keep_bounds_updated(self) -> None:
        """Update quorum-bounds regularly, until cancelled."""
        await self._bounds.keep_updated()

    async def mark_recovered(self) -> None:
        """Record that the log is complete again."""
        await self._await_write(self._bounds.mark_recovered())

    async def save(self, effect: SaveQuorumState) -> None:
        """Save epoch and vote. Durable on return.

        Raises:
            NoSpaceError: The disk is full, or too many files are open. Nothing has changed.
            StorageError: The disk failed. It may contain the old or the new vote.
        """
        data = format_state(effect)
        await self._await_write(
            self._bounds.raise_ceiling(effect.epoch), Operation.WRITE, len(data)
        )
        await self._await_write(
            self._replace(self._files, self._path, data), Operation.WRITE, len(data)
        )
        self._epoch = effect.epoch

    def close(self) -> None:
        """Flush and close the log.

        Raises:
            StorageError: The disk failed, so this is not a clean shutdown.
        """
        with _storage_errors("remove", "downloads"):
            self._installs.close()
        self._log.close()
        if self._log.has_failed or self._is_installing:
            return
        bounds = self._bounds.bounds
        try:
            self._bounds.write_now(
                replace(bounds, end_offset=self._log.end_offset, epoch=self._epoch)
            )
        except OSError as error:
            if is_resource_shortage(error, Operation.WRITE):
                # The old bounds are still valid lower bounds, just as they are after a crash.
                return
            raise StorageFailedError(
                f"cannot write the quorum-bounds file for {self._log.directory}: {error}"
            ) from error

    async def _await_write(
        self, what: Awaitable[None], operation: Operation = Operation.OTHER, needed_bytes: int = 0
    ) -> None:
        """Await a write, and convert any OSError to a storage error.

        Raises:
            NoSpaceError: `operation` is WRITE and the disk is full. Nothing has changed.
            StorageError: The disk failed.
        """
        try:
            await what
        except OSError as error:
            directory = self._log.directory
            raise classify(error, operation, "write to", directory, needed_bytes) from error

    def _append(self, batches: Buffer) -> None:
        with _storage_errors("check", "the free space"):
            self._reserved_space.take(len(batches))
        self._log.append(batches)
        self._tail.append(batches)
        self.outline.append(batches)

    def _voters(self) -> VoterHistory:
        """Read the voter history from the latest snapshot and the log that follows it.

        This also builds the log outline, to avoid reading the same batches twice.
        """
        self.outline.clear()
        found: VoterHistory = ()
        at = self._log.log_start_offset
        end = self._log.end_offset
        try:
            for latest in self._recovered.reconciled.snapshots[-1:]:
                voters = voters_of(partial(self.read_chunk, latest.snapshot_id))
                found = (voter_entry(latest.snapshot_id, voters),)
                at = latest.snapshot_id.offset
            while at < end:
                batches = self._log.read_verified(at, _SCAN_BYTES)
                self.outline.append(batches)
                for batch in describe_batches(batches):
                    found += batch.voters
                    at = Offset(batch.base_offset + batch.count)
        except (CorruptBatchError, ValueError, StorageError) as error:
            raise StartError(f"the metadata log cannot be read at offset {at}: {error}.") from error
        return found


def _replace(files: Files, path: Path, data: bytes) -> None:
    """Atomically replace a file. Runs in a worker thread.

    All the steps are in one call because every election waits for them, and a thread switch takes
    as long as a write to a fast disk.

    Raises:
        OSError: The new file was not put in place: nothing has changed.
        StorageError: The directory may contain the old or the new file.
    """
    write_temporary(files, path, data)
    with _storage_errors("replace", path.name):
        rename_temporary(files, path)


@contextmanager
def _storage_errors(verb: str, what: OffsetAndEpoch | str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        name = what if isinstance(what, str) else format_name(what)
        raise StorageFailedError(f"cannot {verb} {name}: {error}") from error
