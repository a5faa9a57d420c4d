"""A log of record batches, with appends, reads, truncation and crash recovery.

    00000000000000000000.log ┐
    00000000000000000170.log ┤ segments, named by their base offsets    leader-epoch-checkpoint
    00000000000000000340.log ┘ the last one is the active segment

    log_start_offset ────────────────────────────────▶ end_offset (exclusive)

`Segments` manages the files, `SegmentReader` reads them, and `Log` keeps the offsets, epochs and
files consistent. The log's *owner* is the code that uses it, such as a broker's partition, and may
keep its own files in the same directory.

A log is used from a single thread or event loop. Only `flush`, `checkpoint` and file deletion may
run in another thread, concurrently with appends and reads. To avoid waiting for them, an event loop
uses `between_flushes` before it detaches or replaces segments, and only begins its truncations.

After a write or sync fails, the contents of the disk are unknown, so every call raises StorageError
until the log is reopened (see `failure`).
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from klamm.common.errors import ApiError, CorruptLogError, DefiniteError, ErrorCode
from klamm.common.ids import LOG_START, NO_EPOCH, Epoch, Offset, OffsetAndEpoch
from klamm.storage.disk_errors import Operation, classify, is_resource_shortage
from klamm.storage.epochs import EpochChain
from klamm.storage.failure import Failure
from klamm.storage.files import Buffer, Files, FileSlice
from klamm.storage.flushed import FlushedLog, describe, reopen
from klamm.storage.log_config import LogConfig as LogConfig
from klamm.storage.log_config import OnCorruption
from klamm.storage.page_cache import waiting_for_disk
from klamm.storage.record_batch import BatchHeader, headers_in_order
from klamm.storage.recovery import RecoveredLog, Recoverer, RecoveryTruncation
from klamm.storage.segment import Segment, reading
from klamm.storage.segment_indexes import SAVE_INTERVAL_BYTES, SAVE_INTERVAL_RECORDS
from klamm.storage.segment_reader import SegmentReader
from klamm.storage.segments import Segments
from klamm.storage.truncation import OnTruncation, Truncation, UnfinishedTruncation

Version = tuple[int, Offset]

SLICE_BYTES_MIN = 64 * 1024
"""Slices below this size are copied into memory, which is faster than sending from the file."""


class CoarseEnd(NamedTuple):
    """The approximate position of the log's end (see `Log.coarse_end`)."""

    change_count: int
    base_offset: Offset
    by_records: int
    by_bytes: int


class LogBusyError(DefiniteError):
    """Another thread is flushing the log, so nothing was done. Try again later."""


class _FailedAppend(NamedTuple):
    """An append that ran out of space and left partial data in the files."""

    segment: Segment
    """The active segment before the append."""
    size_bytes: int
    """The size of that segment before the append."""
    error: OSError


class ValidityToken:
    """Detects truncation or closing. Save `Log.validity_token` before waiting, and check it
    afterwards."""

    __slots__ = ("is_current",)

    def __init__(self) -> None:
        self.is_current = True
        """True until the log is closed or truncated, after which offsets may be reused.

        Appends, retention and compaction do not affect it.
        """


class Log:
    """A segmented log in one directory. Create it with `Log.open` or `Log.reopen`."""

    def __init__(
        self, files: Files, directory: Path, config: LogConfig, recovered: RecoveredLog
    ) -> None:
        self.directory = directory
        self.config = config
        self.recovery = recovered.report
        """What recovery found and repaired when the log was opened."""
        self.files = files
        segments = Segments(files, directory, recovered.segments)
        self._segments = segments
        self.epochs = recovered.epochs
        """The start offsets of leader epochs, and the end offset."""
        self._failure = Failure(lambda: segments.active.path)  # No reference cycle with `self`.
        self._closed = False
        self._disk_lock = threading.RLock()
        """Held while syncing, truncating or replacing files. Appends and reads do not take it."""
        self._failed_append: _FailedAppend | None = None
        """A failed append that cannot be rolled back until the current flush finishes."""
        self._checkpoint = recovered.checkpoint
        self._missing_from = recovered.report.missing_from
        self._change_count = 0
        """Counts file changes and truncations, which the end offset alone would not reveal."""
        self._saved_version: Version | None = None
        self._coarse_end_at_save: CoarseEnd | None = None
        self._snapshot_end = LOG_START
        self.on_truncation: OnTruncation = lambda _: lambda: None
        """Set by an owner that saves anything about the log's records."""
        self._unfinished: list[UnfinishedTruncation] = []
        self.validity_token = ValidityToken()

    @classmethod
    def open(
        cls,
        files: Files,
        directory: Path,
        config: LogConfig | None = None,
        *,
        recovery_point: Offset = LOG_START,
        clean_shutdown: bool = False,
        known_durable: Offset | None = None,
        on_checked: Callable[[int], None] = lambda _: None,
        before_recovery_truncation: Callable[[RecoveryTruncation], None] = lambda _: None,
    ) -> "Log":
        """Open or create the log in `directory`, running crash recovery if needed.

        The recovered records may exist only in the page cache until the next `flush`.

        Args:
            files: The file system.
            directory: A directory that contains only this log.
            config: The log's settings. Defaults to Kafka's defaults.
            recovery_point: The last result of `checkpoint`. Earlier batches are not rechecked if
                their indexes are intact. Pass 0 to check every batch.
            clean_shutdown: Whether the log was last closed with `close`. If so, only the end of
                each segment is checked.
            known_durable: The offset below which batches were durable. After a power failure, any
                later data may have holes.
            on_checked: Called periodically with the number of bytes checked since the last call.
            before_recovery_truncation: Called before recovery removes data. If it raises OSError,
                the data is kept.

        Raises:
            CorruptLogError: There is damage other than a torn tail, and the log is configured with
                OnCorruption.REFUSE.
            NoSpaceError: The disk is full, or too many files are open.
            StorageError: The disk failed.
        """
        config = config or LogConfig()
        try:
            files.make_directory(directory)
            recoverer = Recoverer(
                files,
                directory,
                config,
                recovery_point,
                known_durable,
                on_checked,
                before_recovery_truncation,
            )
            log = cls(files, directory, config, recoverer.run(clean_shutdown=clean_shutdown))
        except OSError as error:
            raise classify(error, Operation.WRITE, "open the log in", directory) from error
        if log.end_offset < SAVE_INTERVAL_RECORDS and log.size_bytes < SAVE_INTERVAL_BYTES:
            log.note_derived_files_saved(log.coarse_end)  # The whole log is a short tail.
        return log

    @classmethod
    def reopen(
        cls, files: Files, directory: Path, config: LogConfig, flushed: FlushedLog
    ) -> "Log | None":
        """Open a log without reading it.

        Args:
            flushed: What `describe_flushed` returned after the log was last flushed.

        Returns:
            The log, or None if the files have changed since then and `open` must be used.

        Raises:
            OSError: The disk failed.
        """
        recovered = reopen(files, directory, config, flushed)
        if recovered is None:
            return None
        log = cls(files, directory, config, recovered)
        log._segments.mark_synced(log.end_offset)
        log.note_saved()
        log.note_derived_files_saved(log.coarse_end)
        return log

    def describe_flushed(self) -> FlushedLog | None:
        """Describe a fully flushed log so that `reopen` can open it without reading it.

        Returns None if the log cannot be reopened that way (see `describe`).

        Raises:
            OSError: The files could not be examined.
        """
        if self._failed_append is not None or self._unfinished:
            return None
        return describe(self.files, self.directory, self._segments, self.epochs)

    @property
    def end_offset(self) -> Offset:
        """The log end offset: the offset of the next record."""
        return self.epochs.end_offset

    @property
    def log_start_offset(self) -> Offset:
        return self._segments.start_offset

    @property
    def flushed_offset(self) -> Offset:
        """The offset below which all records and their leader epochs are known to be durable."""
        return self._segments.durable_end

    @property
    def is_flushed(self) -> bool:
        """Whether all records and truncations are known to be durable."""
        return self.end_offset <= self.flushed_offset and not self._unfinished

    @property
    def is_truncating(self) -> bool:
        """Whether a truncation waits for the next `flush`. Nothing can be appended until then."""
        return bool(self._unfinished)

    @property
    def active_segment(self) -> Segment:
        return self._segments.active

    @property
    def is_closed(self) -> bool:
        return self._closed

    @property
    def has_failed(self) -> bool:
        """Whether a write or a sync has failed, so that the contents of the disk are unknown."""
        return self._failure.reason is not None

    @property
    def damaged_from(self) -> Offset | None:
        """The base offset of the first segment known to be damaged or missing, if any."""
        if self._missing_from is not None:
            return self._missing_from
        damaged = (one for one in self._segments if one.file.is_damaged and one.size_bytes)
        return next((segment.base_offset for segment in damaged), None)

    def note_damage(self, error: CorruptLogError) -> bool:
        """Mark the segment named in `error` as damaged. Returns whether it is newly marked."""
        for segment in self._segments:
            if str(segment.path) == error.path and not segment.file.is_damaged:
                segment.file.is_damaged = True
                return True
        return False

    @property
    def is_start_offset_unsaved(self) -> bool:
        """Whether segments were deleted since the last `checkpoint`.

        Until the next checkpoint, `open` would mistake those segments for lost data.
        """
        if self._checkpoint is None or self._missing_from is not None:
            return False
        saved_offset = self._checkpoint.log_start_offset
        return saved_offset is not None and saved_offset < self.log_start_offset

    @property
    def size_bytes(self) -> int:
        return sum(segment.file.size_bytes for segment in self._segments)

    @property
    def version(self) -> Version:
        """A value that changes whenever there is something new to flush or checkpoint."""
        return self._change_count, self.end_offset

    @property
    def coarse_end(self) -> CoarseEnd:
        """A coarse position of the log's end, which determines when to save derived files.

        It changes when the end passes a multiple of SAVE_INTERVAL_RECORDS or SAVE_INTERVAL_BYTES,
        and on any change other than an append. Indexes and snapshots need saving only then, because
        startup can quickly rebuild them for the short tail that follows.
        """
        active = self._segments.active
        by_records = self.end_offset // SAVE_INTERVAL_RECORDS
        return CoarseEnd(
            self._change_count,
            active.base_offset,
            by_records,
            active.size_bytes // SAVE_INTERVAL_BYTES,
        )

    @property
    def are_derived_files_recent(self) -> bool:
        """Whether the saved indexes and snapshot are recent enough that they need no sync."""
        return self.coarse_end == self._coarse_end_at_save

    def note_derived_files_saved(self, coarse_end: CoarseEnd) -> None:
        """Note that the indexes and the owner's snapshot are on disk as of this `coarse_end`."""
        self._coarse_end_at_save = coarse_end

    @property
    def is_saved(self) -> bool:
        """Whether nothing has changed since `note_saved`."""
        return self._saved_version == self.version

    def note_saved(self) -> None:
        """Note that both the log and its owner's files are fully on disk."""
        self._saved_version = self.version

    def has_snapshot_up_to(self, offset: Offset) -> bool:
        """Whether the owner's snapshot is known to cover the records before `offset`."""
        return self._snapshot_end >= offset

    def note_snapshot(self, end_offset: Offset) -> None:
        """Note that the owner's snapshot on disk covers the records before `end_offset`."""
        self._snapshot_end = end_offset

    # Appends.

    def append(self, batches: Buffer, headers: list[BatchHeader] | None = None) -> Offset:
        """Append batches whose offsets and epochs are assigned, and return the new end offset.

        The batches become durable at the next `flush`. Their checksums are not verified. The append
        is a single write unless it starts a new segment. Pass `headers` if they are already
        decoded.

        Raises:
            CorruptBatchError: The batches are incomplete or do not continue the log; nothing was
                written.
            NoSpaceError: The disk is full, or too many files are open; nothing was written.
            StorageError: The disk has failed, now or before.
        """
        self._ensure_usable()
        assert not self._unfinished, "the deleted records are still in the files"
        if headers is None:
            headers = headers_in_order(batches, self.end_offset, self.epochs.last_epoch)
        assert not headers or headers[0].base_offset == self.epochs.end_offset, "they come next"
        active = self._segments.active
        size_bytes = active.file.size_bytes
        try:
            if self._checkpoint is not None:
                self._checkpoint.note_epochs(headers)
            if active.can_append(headers, len(batches), self.config):
                active.append(batches, headers)
            else:
                self._append_with_rolls(memoryview(batches), headers)
        except OSError as error:
            if not is_resource_shortage(error, Operation.WRITE):
                raise self._failure.record("append to", error) from error
            self._undo_or_defer(_FailedAppend(active, size_bytes, error))
            raise classify(
                error, Operation.WRITE, "append to", active.path, len(batches)
            ) from error
        self.epochs = self.epochs.extend(headers)
        return self.epochs.end_offset

    def may_read_to_append(self, epoch: Epoch) -> bool:
        """Whether appending a batch with this leader epoch might require a disk read."""
        return not self._segments.active.was_just_written or epoch != self.epochs.last_epoch

    def trial_read_for_append(self, epoch: Epoch) -> None:
        """Perform the reads that an append in this leader epoch will need (see `page_cache`).

        Raises:
            OSError, StorageError: The data could not be read.
        """
        self._ensure_usable()
        self._segments.active.trial_read_for_append()
        if self._checkpoint is not None:
            self._checkpoint.trial_read_for_append(epoch)

    def append_placeholder(self, batch: Buffer) -> None:
        """Append a placeholder for a batch that no replica has (`damaged_batch.lost_batch`)."""
        self.append(batch)
        active = self._segments.active
        active.file.verified.cut(active.size_bytes - len(batch))

    def roll(self) -> None:
        """Begin a new segment, unless the active one is empty or the log `is_truncating`.

        Raises:
            NoSpaceError, StorageError: See `append`.
        """
        self._ensure_usable()
        if self._segments.active.size_bytes and not self._unfinished:
            with self._failure.attempting("roll", Operation.WRITE):
                self._roll()
            self._segments.seal_closed()

    def _append_with_rolls(self, batches: memoryview, headers: list[BatchHeader]) -> None:
        """Append batch by batch, and begin a new segment whenever one is full."""
        position = 0
        for header in headers:
            batch = batches[position : position + header.size_bytes]
            if not self._segments.active.can_append([header], len(batch), self.config):
                self._roll()
            self._segments.active.append(batch, [header])
            position += header.size_bytes
        self._segments.seal_closed()  # Seal last, because a failed append must be rolled back.

    def _roll(self) -> None:
        """Begin a new segment after the active one."""
        active = self._segments.active
        durably = self.config.on_corruption is OnCorruption.REFUSE
        with suppress(CorruptLogError):
            active.indexes.save()
        if durably:
            # Even a full disk is fatal here: a later sync would not rewrite the pages that this one
            # dropped.
            with self._disk_lock, self._failure.writing("sync", Operation.SYNC):
                self._segments.sync(active.end_offset)
        self._segments.begin(active.end_offset, self.config.index_interval_bytes)
        self._change_count += 1
        if durably:
            with self._failure.writing("sync", Operation.SYNC):
                self.files.sync_directory(self.directory)

    def _undo_or_defer(self, failed: _FailedAppend) -> None:
        """Roll back a failed append now, or leave it to `_ensure_usable` if a flush is in
        progress."""
        active = self._segments.active
        if active is failed.segment and active.size_bytes == failed.size_bytes:
            return
        self._failed_append = failed
        self._change_count += 1
        if self.config.on_corruption is OnCorruption.REFUSE:
            self.undo_failed_append()  # Wait for the flush: a controller's log must stay readable.
        else:
            self._try_to_undo()

    def _try_to_undo(self) -> bool:
        """Undo the failed append, unless another thread is flushing. Returns whether it did."""
        if not self._disk_lock.acquire(blocking=False):
            return False
        try:
            self.undo_failed_append()
        finally:
            self._disk_lock.release()
        return True

    def undo_failed_append(self) -> None:
        """Remove any data and new segments left by an append that ran out of space.

        Blocks while another thread is flushing.

        Raises:
            StorageError: The disk failed.
        """
        if self._failed_append is None or self.has_failed:
            return
        active, size_bytes, _ = self._failed_append
        self._failed_append = None
        self._change_count += 1
        segments = self._segments
        end = self.end_offset
        with (
            self._disk_lock,
            waiting_for_disk(),
            self._failure.writing("roll back a partial append to"),
        ):
            segments.remove_files(segments.take_after(active))
            segments.durable_end = min(segments.durable_end, end)
            if active.end_offset == end:
                active.file.rollback_append(size_bytes)
            else:
                try:
                    active.hide_from(size_bytes, end)
                finally:
                    active.file.truncate(size_bytes)

    # Reads.

    def read(
        self,
        start: Offset,
        max_bytes: int,
        up_to: Offset | None = None,
        min_one_batch: bool = True,
    ) -> bytes:
        """Read whole batches of one segment, beginning with the one that contains `start`.

        Checksums, offsets and epochs are verified, unless the batches were written or verified in
        the last ten seconds (see `trust`). If a batch is damaged, a partition's log returns the
        intact batches before it, whereas the metadata log raises an error.

        Args:
            start: The first batch may begin earlier; the caller has to skip those records.
            max_bytes: Limit for the result, except for the first batch.
            up_to: Batches that end after this offset are omitted. None: the end of the log.
            min_one_batch: Return the first batch even if it exceeds `max_bytes`.

        Raises:
            ApiError: OFFSET_OUT_OF_RANGE: `start` is not in the log.
            CorruptLogError: A batch is damaged.
            StorageError: The disk failed.
        """
        return self.reader_at(start).read(start, max_bytes, up_to, min_one_batch)

    def read_verified(self, start: Offset, max_bytes: int, up_to: Offset | None = None) -> bytes:
        """Read like `read`, but verify the batches even if they are trusted.

        This does not make them trusted. Otherwise the background scan would keep a small log
        trusted for ever, and its readers would never check it.
        """
        return self.reader_at(start).read(start, max_bytes, up_to, verify=True)

    def slice(
        self,
        start: Offset,
        max_bytes: int,
        up_to: Offset | None = None,
        min_one_batch: bool = True,
        bytes_min: int = SLICE_BYTES_MIN,
    ) -> bytes | FileSlice:
        """Read like `read`, but return a lazy FileSlice for `bytes_min` bytes or more.

        It verifies at most SLICE_BATCHES_MAX batches, so it may return fewer than `read`. If
        sending the slice later fails, the next call verifies it again and reports the damage.
        """
        return self.reader_at(start).slice(start, max_bytes, up_to, min_one_batch, bytes_min)

    def reader_at(self, start: Offset) -> SegmentReader:
        """Return a reader for the segment that contains `start`.

        Raises:
            ApiError, StorageError: See `read`.
        """
        self._ensure_usable()
        if not self.log_start_offset <= start <= self.end_offset:
            where = f"{self.log_start_offset} to {self.end_offset}"
            raise ApiError(ErrorCode.OFFSET_OUT_OF_RANGE, f"offset {start} is not in {where}")
        return SegmentReader(self._segments.find(start), self.epochs, self.config)

    def readers(self) -> tuple[SegmentReader, ...]:
        """Return a reader for each segment, oldest first."""
        self._ensure_usable()
        return tuple(SegmentReader(segment, self.epochs, self.config) for segment in self._segments)

    def end_of_slice(self, start: Offset, size_bytes: int) -> Offset:
        """Return the end offset of the `size_bytes` that `slice` returned for `start`."""
        segment = self._segments.find(start)
        with reading(segment):
            return segment.indexes.offset_at(segment.indexes.position_of(start) + size_bytes)

    def bytes_between(self, start: Offset, end: Offset) -> int | None:
        """Return the size of the batches from `start` to `end`.

        Returns None if the range reaches the end of a closed segment. Raises the same errors as
        `read`.
        """
        segment = self._segments.find(start)
        if segment is not self._segments.active and end >= segment.end_offset:
            return None
        with reading(segment):
            return segment.indexes.position_of(end) - segment.indexes.position_of(start)

    def mark_and_skip_damage(self, offset: Offset) -> Offset:
        """Return the end of the damaged batch containing `offset`, or `offset` if it is intact.

        The damaged batch is given a header that lets readers skip it.

        Raises:
            CorruptLogError: The end of the batch cannot be determined.
            StorageError: The disk failed.
        """
        self._change_count += 1
        return self.reader_at(offset).mark_and_skip_damage(offset)

    # Flushes and checkpoints.

    def flush(self) -> Offset:
        """Make all appended batches and truncations durable. May be called in another thread.

        Returns:
            The offset up to which the log is durable, which is its end offset when the flush began.
            If the log is already closed, nothing is flushed.

        Raises:
            UnflushedError: Too many files are open, or the disk is too full to finish a
                truncation; the next flush tries again.
            StorageError: The disk has failed, now or before. It is unknown what is durable.
        """
        with self._disk_lock:
            if self._closed:
                return self._segments.durable_end
            self._failure.check()
            if self._unfinished:
                self._finish_truncations()
            end = self.end_offset
            with self._failure.attempting("sync", Operation.SYNC):
                if self._checkpoint is not None:
                    self._checkpoint.sync()
                self._segments.sync(end)
            return end

    @asynccontextmanager
    async def between_flushes(self) -> AsyncIterator[None]:
        """Wait for any background flush to finish, and hold off new flushes during the block.

        The block must not await. By the time it starts, the log may have changed or been closed.

        There is no deadline, since an fsync cannot be interrupted. The caller may be cancelled.
        """
        while not self._disk_lock.acquire(blocking=False):
            await asyncio.to_thread(self._wait_for_flush)
        try:
            yield
        finally:
            self._disk_lock.release()

    def _wait_for_flush(self) -> None:
        with self._disk_lock:
            pass

    def rewrite_unflushed(self, durable_end: Offset) -> None:
        """Rewrite the batches from `durable_end` onward, and their epochs. Call after `open`.

        If an fsync failed in an earlier process, the kernel may have marked pages as clean without
        writing them. Rewriting them ensures that the next `flush` makes them durable. Index entries
        need no rewriting, because an index that has lost some is rebuilt when it is used.

        Raises:
            NoSpaceError: The disk is full, or too many files are open.
            StorageError: The disk failed.
        """
        self._ensure_usable()
        start = max(durable_end, self.log_start_offset)
        with self._failure.attempting("write again", Operation.WRITE):
            if self._checkpoint is not None:
                self._checkpoint.rewrite()
            for segment in self._segments:
                if start < segment.end_offset:
                    segment.rewrite_from(start)

    def write_indexes(self) -> None:
        """Write the active segment's new index entries to disk, and drop them from memory.

        This saves recovery from scanning the whole segment. Call it on the event loop, before
        `checkpoint`.

        Raises:
            UnflushedError, StorageError: See `checkpoint`.
        """
        self._ensure_usable()
        active = self._segments.active
        if active.size_bytes:
            with self._failure.attempting("write the indexes of", Operation.CHECKPOINT):
                active.indexes.save()
            active.indexes.unload()

    def checkpoint(self) -> Offset:
        """Flush, save the log start offset, sync the indexes, and return the recovery point.

        The metadata log is only flushed, because it is read in full at every startup.

        Raises:
            UnflushedError: The disk is full, or too many files are open.
            StorageError: The disk failed.
        """
        with self._disk_lock:
            end = self.flush()
            if self._closed or self._checkpoint is None:  # The topic may have been deleted.
                return end
            with self._failure.attempting("write a checkpoint of", Operation.CHECKPOINT):
                self._checkpoint.note_log_start(self.log_start_offset)
            with self._failure.attempting("sync", Operation.SYNC):
                self._checkpoint.sync()
                # Finish any cleanup for which compaction had no file descriptor.
                self._segments.remove_replaced()
                self._segments.sync_indexes()
            self._checkpoint.recovery_point = max(self._checkpoint.recovery_point, end)
        return end

    # Truncations and deletions.

    def truncate_to(self, offset: Offset) -> Offset:
        """Like `begin_truncation_to`, but waits for any flush, and is durable once it returns."""
        with self._disk_lock:
            try:
                return self.begin_truncation_to(offset)
            finally:
                self._finish_truncations()

    def truncate_fully_and_start_at(self, offset: Offset, epoch: Epoch = NO_EPOCH) -> None:
        """Like `begin_full_truncation`, but waits for any flush, and is durable once it returns."""
        with self._disk_lock:
            self.begin_full_truncation(offset, epoch)
            self._finish_truncations()

    def begin_truncation_to(self, offset: Offset) -> Offset:
        """Delete all records at or after `offset`. The next `flush` deletes them from the files.

        If `offset` is below the log start offset, the log becomes empty at its start offset, and
        the epoch before that offset becomes unknown.

        Returns:
            The new end offset. If `offset` falls inside a batch, the whole batch is deleted, so the
                result is less than `offset`.

        Raises:
            LogBusyError: The log is unchanged.
            CorruptLogError: The log is damaged. It is unchanged, or truncated if `validity_token`
                has changed.
            NoSpaceError: Too many files are open; the log is unchanged.
            StorageError: The disk failed.
        """
        with self._unless_busy(), self._failure.writing("truncate"):
            if offset >= self.end_offset:
                return self.end_offset
            if offset <= self.log_start_offset:
                epoch = self.epochs.start.epoch if offset == self.log_start_offset else NO_EPOCH
                self.begin_full_truncation(self.log_start_offset, epoch)
                return self.end_offset
            segment = self._segments.find(Offset(offset - 1))
            with reading(segment):
                position = segment.indexes.position_of(offset)
                for _, header in segment.file.walk(position):
                    offset = Offset(header.base_offset)
                    break
            truncation = Truncation(kept_up_to=offset, end_offset=offset)
            unfinished = UnfinishedTruncation(
                kept_up_to=truncation.kept_up_to,
                invalidate_owner_files=self.on_truncation(truncation),
                removed=self._segments.take_after(segment),
                last=segment,
                position=position,
            )
            self._unfinished.append(unfinished)
            try:
                segment.hide_from(position, offset)
            finally:
                self._on_truncated(self.epochs.truncate(offset))
        return offset

    def begin_full_truncation(self, offset: Offset, epoch: Epoch = NO_EPOCH) -> None:
        """Delete all records, and continue at `offset`. The next `flush` changes the files.

        A crash during that flush leaves a part of the old log, or an empty one that starts at 0.

        Args:
            epoch: The epoch of the record before `offset`, if known, for example from a snapshot
                id. A partition's log accepts only the epoch that precedes its current start.

        Raises:
            LogBusyError: The log is unchanged.
            StorageError: The disk has failed.
        """
        with self._unless_busy():
            truncation = Truncation(kept_up_to=LOG_START, end_offset=offset)
            removed = self._segments.take_all(offset, self.config.index_interval_bytes)
            unfinished = UnfinishedTruncation(
                kept_up_to=truncation.kept_up_to,
                invalidate_owner_files=self.on_truncation(truncation),
                removed=removed,
                last=self._segments.active,
                position=None,
                clears_epochs=epoch == NO_EPOCH,
            )
            self._unfinished.append(unfinished)
            self._missing_from = None
            self._on_truncated(EpochChain().begin_at(OffsetAndEpoch(epoch=epoch, offset=offset)))

    @contextmanager
    def _unless_busy(self) -> Iterator[None]:
        """Hold the lock of a usable log, without waiting for it."""
        if not self._disk_lock.acquire(blocking=False):
            raise LogBusyError(f"{self.directory} is being flushed")
        try:
            self._ensure_usable()
            yield
        finally:
            self._disk_lock.release()

    def _finish_truncations(self) -> None:
        """Call this with the lock held."""
        with self._failure.writing("truncate"):
            while self._unfinished and not self.has_failed:
                self._unfinished[0].finish(self._segments, self._checkpoint)
                del self._unfinished[0]

    def _on_truncated(self, epochs: EpochChain) -> None:
        self.epochs = epochs
        self._segments.durable_end = min(self._segments.durable_end, epochs.end_offset)
        self._change_count += 1
        self.validity_token.is_current = False
        self.validity_token = ValidityToken()
        self._snapshot_end = LOG_START

    def delete_before(self, offset: Offset) -> None:
        """Delete the segments whose records are all before `offset`, except for the active one."""
        self.detach_before(offset)
        with self._disk_lock:
            self.remove_detached()

    def detach_before(self, offset: Offset) -> tuple[Segment, ...]:
        """Remove and return the segments that `delete_before` would, but keep their files.

        Call `remove_detached` afterwards. Until then, `flush` still covers these segments, because
        recovery would truncate the log at the first incomplete one.
        """
        self._ensure_usable()
        expired = self._segments.before(offset)
        if expired:
            with self._disk_lock:
                start = expired[-1].end_offset
                epoch = self.epochs.epoch_at(Offset(start - 1))
                self._segments.detach(expired)
                self.epochs = self.epochs.start_at(OffsetAndEpoch(epoch=epoch, offset=start))
                self._change_count += 1
        return expired

    def remove_detached(self) -> None:
        """Delete the remaining files of detached segments. May be called in another thread.

        Raises:
            StorageError: The disk failed.
        """
        with self._failure.writing("remove segments of"):
            self._segments.remove_detached()

    # Compaction.

    def closed_segments(self, up_to: Offset) -> tuple[Segment, ...]:
        """Return the inactive segments that end at or before `up_to`."""
        self._ensure_usable()
        return self._segments.before(up_to)

    def replace(self, old: Sequence[Segment], new: Segment) -> bool:
        """Replace consecutive segments with one durable segment that covers the same offsets.

        Call `remove_replaced` afterwards, in a thread.

        Returns:
            False if nothing was done because the old segments have since changed or been deleted.

        Raises:
            OSError: The disk failed.
        """
        self._ensure_usable()
        with self._disk_lock:
            is_replaced = self._segments.replace(old, new)
            self._change_count += is_replaced
        return is_replaced

    def unless_truncated(self, token: ValidityToken, write: Callable[[], None]) -> None:
        """Call `write` if `token` is still current. May be called in another thread.

        Truncation is blocked during the call, so `on_truncation` always sees what was written.
        """
        with self._disk_lock:
            if token.is_current:
                write()

    def save_snapshot(
        self, token: ValidityToken, end_offset: Offset, write: Callable[[], None]
    ) -> None:
        """As `unless_truncated`, for the owner's snapshot of the records before `end_offset`. It is
        skipped if another thread has written a later one."""
        with self._disk_lock:
            if token.is_current and end_offset >= self._snapshot_end:
                write()
                self._snapshot_end = end_offset

    def remove_replaced(self) -> None:
        """Delete the files of segments that were replaced.

        Raises:
            UnflushedError, StorageError: See `flush`.
        """
        with self._disk_lock, self._failure.writing("replace segments of", Operation.SYNC):
            if not self._closed:  # The topic may have been deleted.
                self._segments.remove_replaced()

    # Closing.

    def close(self, *, durably: bool = True) -> None:
        """Flush, write indexes and the checkpoint, and close the files.

        If the log has failed, the files are only closed. For an empty log, at most its start offset
        is written.

        Args:
            durably: If False, the new index entries of the active segment are not synced. That is
                safe if `are_derived_files_recent`.

        Raises:
            StorageError: The log could not be saved, so the shutdown is not clean.
        """
        if self._closed:
            return
        self._saved_version = None  # The index files may change.
        try:
            self.undo_failed_append()
            if self._failure.reason is None and self._unfinished:
                self.flush()
            if self._failure.reason is None and self.end_offset > self.log_start_offset:
                if not durably:
                    self.checkpoint()  # Recovery may have written the indexes of other segments.
                with self._failure.writing("write the indexes of"):
                    self._segments.active.indexes.save()
                if durably:
                    self.checkpoint()
            if self._failure.reason is None and self.is_start_offset_unsaved:
                self.checkpoint()
        finally:
            with self._disk_lock:
                self.abandon()

    def abandon(self) -> None:
        """Close the files without writing anything, for a log that is about to be deleted.

        Safe to call more than once. It does not wait for a background flush, which may then fail.
        """
        self._closed = True
        self.validity_token.is_current = False
        self._segments.close()

    def _ensure_usable(self) -> None:
        """Check that the log is usable, and roll back any failed append. Not thread-safe.

        Raises:
            NoSpaceError: A flush is still under way, so the append cannot be undone yet.
            StorageError: The disk has failed.
        """
        self._failure.check()
        assert not self._closed, "the log is closed"
        failed = self._failed_append
        if failed is not None and not self._try_to_undo():
            raise classify(failed.error, Operation.WRITE, "append to", failed.segment.path)
