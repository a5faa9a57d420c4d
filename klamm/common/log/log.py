"""A log of record batches: appends, reads, truncates, and recovers after a crash.

    00000000000000000000.log ┐
    00000000000000000170.log ┤ segments, named by their base offsets    leader-epoch-checkpoint
    00000000000000000340.log ┘ the last one is the active segment

    log_start_offset ────────────────────────────────▶ end_offset (exclusive)

`Segments` has the files, `SegmentReader` reads them, and `Log` keeps offsets, epochs and files in
agreement.

A log belongs to one thread or event loop. Only `flush`, `checkpoint` and the deletion of files may
be called in another thread during appends and reads; a truncation waits for them. An event loop
awaits them with `between_flushes` before it detaches or replaces segments.

After a failed write or sync, all calls raise StorageError until the log is opened again, because
the contents of the disk are unknown. See `failure`.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from klamm.common.errors import ApiError, CorruptLogError, ErrorCode
from klamm.common.ids import LOG_START, NO_EPOCH, Epoch, Offset, OffsetAndEpoch
from klamm.common.log.disk_errors import Operation, classify, lacks_room
from klamm.common.log.epochs import EpochChain
from klamm.common.log.failure import Failure
from klamm.common.log.files import Buffer, Files, FileSlice, unless_disk_is_full
from klamm.common.log.flushed import FlushedLog, describe, reopen
from klamm.common.log.log_config import LogConfig as LogConfig
from klamm.common.log.log_config import OnCorruption
from klamm.common.log.page_cache import waiting_for_disk
from klamm.common.log.record_batch import BatchHeader, headers_in_order
from klamm.common.log.recovery import Cut, Recovered, Recoverer
from klamm.common.log.segment import Segment, reading
from klamm.common.log.segment_indexes import BLOCK_BYTES, BLOCK_RECORDS
from klamm.common.log.segment_reader import SegmentReader
from klamm.common.log.segments import Segments

Version = tuple[int, Offset]

SLICE_BYTES_MIN = 64 * 1024
"""Smaller slices are read into memory: that is faster than sending them from the file."""


class Block(NamedTuple):
    """See `Log.block`."""

    changes: int
    base_offset: Offset
    by_records: int
    by_bytes: int


class Truncation(NamedTuple):
    """A truncation that is about to begin."""

    kept_up_to: Offset
    """If a crash interrupts it, the log ends at or after this offset."""
    end_offset: Offset
    """Where the log ends afterwards."""


class _FailedAppend(NamedTuple):
    """An append that has lacked room, and has left something in the files."""

    segment: Segment
    """The active segment before the append."""
    size_bytes: int
    """The size of that segment before the append."""
    error: OSError


class LogStamp:
    """A token for "unchanged since". Take `Log.stamp` before a wait, and check it later."""

    __slots__ = ("is_current",)

    def __init__(self) -> None:
        self.is_current = True
        """Whether the log is still open, and was not truncated, so that no offset has passed to
        another record. Records may have been appended, have expired, or have been compacted."""


class Log:
    """One log. Created by `Log.open` or `Log.reopen`."""

    def __init__(
        self, files: Files, directory: Path, config: LogConfig, recovered: Recovered
    ) -> None:
        self.directory = directory
        self.config = config
        self.recovery = recovered.report
        """What recovery has done."""
        self.files = files
        segments = Segments(files, directory, recovered.segments)
        self._segments = segments
        self.epochs = recovered.epochs
        """The start offsets of leader epochs, and the end offset."""
        self._failure = Failure(lambda: segments.active.path)  # No reference cycle with `self`.
        self._closed = False
        self._disk = threading.RLock()
        """Held while files are synced, cut or replaced. `append` and `read` do not wait for it."""
        self._failed_append: _FailedAppend | None = None
        """Set until the append is undone, which has to wait for a flush that is under way."""
        self._checkpoint = recovered.checkpoint
        self._missing_from = recovered.report.missing_from
        self._changes = 0
        """Counts changes of files, and truncations: after these, the same end offset may belong to
        other records."""
        self.saved_version: Version | None = None
        """The last version for which everything is on the disk, including the owner's files, so
        that it does not have to be written again. The owner sets it."""
        self.derived_block: Block | None = None
        """The block up to whose beginning the indexes and the owner's snapshot are on the disk;
        None if that is unknown. The owner sets it."""
        self.snapshot_end = LOG_START
        """The offset up to which the owner's snapshot is known to go. The owner raises it."""
        self.before_truncation: Callable[[Truncation], None] = lambda _: None
        """Lets the owner durably withdraw what its files say about the records that are about to be
        deleted. If it raises, the log is not truncated."""
        self.stamp = LogStamp()
        self.rewritten_records = 0
        """How many records an earlier process may have left unflushed; see `rewrite_end`."""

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
        before_cut: Callable[[Cut], None] = lambda _: None,
    ) -> "Log":
        """Open the log in `directory`, and recover it after a crash. The directory is created if it
        does not exist.

        The records may be only in the page cache; they are durable after the next `flush`.

        Args:
            files: The file system.
            directory: Has only this log.
            config: Kafka's defaults if not given.
            recovery_point: The last result of `checkpoint`: earlier batches are not checked again,
                as far as the indexes are intact. 0 checks every batch.
            clean_shutdown: The log was closed by `close`, and not opened since. Only the ends of
                segments are checked.
            known_durable: Batches before this offset were durable. Later ones may have any gaps
                after a power failure.
            on_checked: Called now and then with the number of bytes that were checked since.
            before_cut: Called before recovery removes data. If it raises OSError, that stays.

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
                files, directory, config, recovery_point, known_durable, on_checked, before_cut
            )
            return cls(files, directory, config, recoverer.run(clean_shutdown=clean_shutdown))
        except OSError as error:
            raise classify(error, Operation.WRITE, "open the log in", directory) from error

    @classmethod
    def reopen(
        cls, files: Files, directory: Path, config: LogConfig, flushed: FlushedLog
    ) -> "Log | None":
        """Open a log without reading it.

        Args:
            flushed: The result of `flushed` when the log was flushed last.

        Returns:
            None: The files have changed since. Use `open`.

        Raises:
            OSError: The disk failed.
        """
        recovered = reopen(files, directory, config, flushed)
        if recovered is None:
            return None
        log = cls(files, directory, config, recovered)
        log._segments.take_as_synced(log.end_offset)
        log.saved_version = log.version
        log.derived_block = log.block
        return log

    def flushed(self) -> FlushedLog | None:
        """The argument for `reopen`, if everything is flushed now. None: see `describe`.

        Raises:
            OSError.
        """
        if self._failed_append is not None:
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
        """All records below this offset are known to be durable, with their leader epochs."""
        return self._segments.durable_end

    @property
    def is_flushed(self) -> bool:
        """Whether all records are known to be durable."""
        return self.end_offset <= self.flushed_offset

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
        """Where the first segment begins, or began, that is known to be damaged or missing; None if
        there is none."""
        if self._missing_from is not None:
            return self._missing_from
        damaged = (one for one in self._segments if one.file.is_damaged and one.size_bytes)
        return next((segment.base_offset for segment in damaged), None)

    def note_damage(self, error: CorruptLogError) -> bool:
        """Remember the segment that an error of this log names. Returns whether that is news."""
        for segment in self._segments:
            if str(segment.path) == error.path and not segment.file.is_damaged:
                segment.file.is_damaged = True
                return True
        return False

    @property
    def has_unwritten_start(self) -> bool:
        """Whether segments were deleted since the last `checkpoint`, so that `open` would take them
        for lost."""
        if self._checkpoint is None or self._missing_from is not None:
            return False
        written = self._checkpoint.log_start_offset
        return written is not None and written < self.log_start_offset

    @property
    def size_bytes(self) -> int:
        return sum(segment.file.size_bytes for segment in self._segments)

    @property
    def version(self) -> Version:
        """Changes whenever there is something new to flush or checkpoint."""
        return self._changes, self.end_offset

    @property
    def block(self) -> Block:
        """Changes when the log's end passes a multiple of BLOCK_RECORDS or BLOCK_BYTES, and with
        any change but an append. Files that are derived from the log only have to be written then:
        a start derives the rest from a tail that stays short however often the log is reopened."""
        active = self._segments.active
        by_records = self.end_offset // BLOCK_RECORDS
        return Block(
            self._changes, active.base_offset, by_records, active.size_bytes // BLOCK_BYTES
        )

    @property
    def is_tail_short(self) -> bool:
        """Whether the derived files on the disk lack only a tail, so that they need no sync."""
        return self.block == self.derived_block

    # Appends.

    def append(self, batches: Buffer, headers: list[BatchHeader] | None = None) -> Offset:
        """Append whole batches, which already have their offsets and epochs. Returns the new end
        offset.

        They are durable after the next `flush`. Checksums are not verified. This is a single write,
        unless a new segment begins within the batches. `headers` are the batches' headers, if the
        caller has them.

        Raises:
            CorruptBatchError: The batches are incomplete or do not continue the log; nothing was
                written.
            NoSpaceError: The disk is full, or too many files are open; nothing was written.
            StorageError: The disk has failed, now or before.
        """
        self._check()
        if headers is None:
            headers = headers_in_order(batches, self.end_offset, self.epochs.last_epoch)
        assert not headers or headers[0].base_offset == self.epochs.end_offset, "they come next"
        active = self._segments.active
        size_bytes = active.file.size_bytes
        try:
            if self._checkpoint is not None:
                self._checkpoint.note_epochs(headers)
            if active.has_room(headers, len(batches), self.config):
                active.append(batches, headers)
            else:
                self._append_with_rolls(memoryview(batches), headers)
        except OSError as error:
            if not lacks_room(error, Operation.WRITE):
                raise self._failure.record("append to", error) from error
            self._take_back(_FailedAppend(active, size_bytes, error))
            raise classify(
                error, Operation.WRITE, "append to", active.path, len(batches)
            ) from error
        self.epochs = self.epochs.extend(headers)
        return self.epochs.end_offset

    def may_read_to_append(self, epoch: Epoch) -> bool:
        """Whether `append` may have to read something first, for batches of this leader epoch."""
        return not self._segments.active.was_just_written or epoch != self.epochs.last_epoch

    def rehearse_append(self) -> None:
        """Read all that `append` reads first, and change nothing; see `page_cache`.

        Raises:
            OSError, StorageError: As `append` would.
        """
        self._check()
        self._segments.active.rehearse_append()
        if self._checkpoint is not None:
            self._checkpoint.rehearse_append()

    def append_lost(self, batch: Buffer) -> None:
        """As `append`, for a batch that no replica has; see `damaged_batch.lost_batch`."""
        self.append(batch)
        active = self._segments.active
        active.file.verified.cut(active.size_bytes - len(batch))

    def roll(self) -> None:
        """Begin a new segment, unless the active one is empty.

        Raises:
            As `append`.
        """
        self._check()
        if self._segments.active.size_bytes:
            with self._failure.attempting("roll", Operation.WRITE):
                self._roll()
            self._segments.seal_closed()

    def _append_with_rolls(self, batches: memoryview, headers: list[BatchHeader]) -> None:
        """Append batch by batch, and begin a new segment whenever one is full."""
        position = 0
        for header in headers:
            batch = batches[position : position + header.size_bytes]
            if not self._segments.active.has_room([header], len(batch), self.config):
                self._roll()
            self._segments.active.append(batch, [header])
            position += header.size_bytes
        self._segments.seal_closed()  # Only now: after an error, the append is taken back.

    def _roll(self) -> None:
        """Begin a new segment after the active one."""
        active = self._segments.active
        durably = self.config.on_corruption is OnCorruption.REFUSE
        with suppress(CorruptLogError):
            active.indexes.save()
        if durably:
            # A full disk is a failure here: what this sync has lost, the next one would not write.
            with self._disk, self._failure.writing("sync", Operation.SYNC):
                self._segments.sync(active.end_offset)
        self._segments.begin(active.end_offset, self.config.index_interval_bytes)
        self._changes += 1
        if durably:
            with self._failure.writing("sync", Operation.SYNC):
                self.files.sync_directory(self.directory)

    def _take_back(self, failed: _FailedAppend) -> None:
        """Undo an append now. If another thread is flushing, leave that to `_check`."""
        active = self._segments.active
        if active is failed.segment and active.size_bytes == failed.size_bytes:
            return
        self._failed_append = failed
        self._changes += 1
        if self.config.on_corruption is OnCorruption.REFUSE:
            self.undo_failed_append()  # A controller cannot do without reading its log.
        else:
            self._try_to_undo()

    def _try_to_undo(self) -> bool:
        """Undo the failed append, unless another thread is flushing. Returns whether it did."""
        if not self._disk.acquire(blocking=False):
            return False
        try:
            self.undo_failed_append()
        finally:
            self._disk.release()
        return True

    def undo_failed_append(self) -> None:
        """Remove what an append without room has left, if anything, including new segments. Waits
        for a flush in another thread.

        Raises:
            StorageError: The disk failed.
        """
        if self._failed_append is None or self.has_failed:
            return
        active, size_bytes, _ = self._failed_append
        self._failed_append = None
        self._changes += 1
        segments = self._segments
        end = self.end_offset
        with self._disk, waiting_for_disk(), self._failure.writing("roll back a partial append to"):
            segments.remove_after(active)
            segments.durable_end = min(segments.durable_end, end)
            if active.end_offset == end:
                active.file.rollback_append(size_bytes)
            else:
                active.truncate(size_bytes, end)

    # Reads.

    def read(
        self,
        start: Offset,
        max_bytes: int,
        up_to: Offset | None = None,
        min_one_batch: bool = True,
    ) -> bytes:
        """Read whole batches of one segment, beginning with the one that contains `start`.

        Their checksums, offsets and epochs are verified when they are first read after `open`. The
        log of a partition returns those before the first damaged batch; the metadata log, none.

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
        """As `read`, but always verifies the batches."""
        return self.reader_at(start).read(start, max_bytes, up_to, verify=True)

    def slice(
        self,
        start: Offset,
        max_bytes: int,
        up_to: Offset | None = None,
        min_one_batch: bool = True,
        bytes_min: int = SLICE_BYTES_MIN,
    ) -> bytes | FileSlice:
        """As `read`, but results of at least `bytes_min` bytes are not read until they are sent.

        If reading fails then, the segment's batches are verified again by the next `read` or
        `slice`, which reports the damage.
        """
        return self.reader_at(start).slice(start, max_bytes, up_to, min_one_batch, bytes_min)

    def reader_at(self, start: Offset) -> SegmentReader:
        """For the segment that contains `start`.

        Raises:
            As `read`.
        """
        self._check()
        if not self.log_start_offset <= start <= self.end_offset:
            where = f"{self.log_start_offset} to {self.end_offset}"
            raise ApiError(ErrorCode.OFFSET_OUT_OF_RANGE, f"offset {start} is not in {where}")
        return SegmentReader(self._segments.find(start), self.epochs, self.config)

    def readers(self) -> tuple[SegmentReader, ...]:
        """For all segments, the oldest first."""
        self._check()
        return tuple(SegmentReader(segment, self.epochs, self.config) for segment in self._segments)

    def end_of_slice(self, start: Offset, size_bytes: int) -> Offset:
        """The end offset of the batches that `slice` has returned for `start`, with this size."""
        segment = self._segments.find(start)
        with reading(segment):
            return segment.indexes.offset_at(segment.indexes.position_of(start) + size_bytes)

    def bytes_between(self, start: Offset, end: Offset) -> int | None:
        """The size of the batches from the one that contains `start` up to `end`; None if they
        reach the end of a closed segment. Raises as `read`."""
        segment = self._segments.find(start)
        if segment is not self._segments.active and end >= segment.end_offset:
            return None
        with reading(segment):
            return segment.indexes.position_of(end) - segment.indexes.position_of(start)

    def skip_damage(self, offset: Offset) -> Offset:
        """The end offset of the damaged batch that contains `offset`; or `offset`, if the batch is
        whole. Afterwards, the batch has a header with which readers can step over it.

        Raises:
            CorruptLogError: Nobody can tell where it ends.
            StorageError: The disk failed.
        """
        self._changes += 1
        return self.reader_at(offset).skip_damage(offset)

    # Flushes and checkpoints.

    def flush(self) -> Offset:
        """Make all appended batches durable. May be called in another thread.

        Returns:
            The offset up to which the log is durable: its end offset when the flush began. If the
            log was closed before, nothing is flushed.

        Raises:
            UnflushedError: Too many files are open to sync the directory; the next flush repeats
                that.
            StorageError: The disk has failed, now or before. It is unknown what is durable.
        """
        with self._disk:
            if self._closed:
                return self._segments.durable_end
            self._failure.check()
            end = self.end_offset
            with self._failure.attempting("sync", Operation.SYNC):
                if self._checkpoint is not None:
                    self._checkpoint.sync()
                self._segments.sync(end)
            return end

    @asynccontextmanager
    async def between_flushes(self) -> AsyncIterator[None]:
        """Await the end of a flush in another thread, and let none begin during the block, which
        must not await anything. The log may have changed, or be closed, when the block begins.

        There is no deadline, since an fsync cannot be interrupted. The caller may be cancelled.
        """
        while not self._disk.acquire(blocking=False):
            await asyncio.to_thread(self._wait_for_flush)
        try:
            yield
        finally:
            self._disk.release()

    def _wait_for_flush(self) -> None:
        with self._disk:
            pass

    def rewrite_end(self, durable_end: Offset) -> None:
        """Write the batches from `durable_end` on again, and their epochs, after `open`.

        If an fsync has failed in an earlier process, data may be only in the page cache, marked as
        written. After this, the next `flush` really makes it durable. The index entries of these
        batches need nothing, because recovery replaces them.

        Raises:
            NoSpaceError: The disk is full, or too many files are open.
            StorageError: The disk failed.
        """
        self._check()
        start = max(durable_end, self.log_start_offset)
        self.rewritten_records = max(0, self.end_offset - start)
        with self._failure.attempting("write again", Operation.WRITE):
            if self._checkpoint is not None:
                self._checkpoint.rewrite()
            for segment in self._segments:
                if start < segment.end_offset:
                    segment.rewrite_from(start)

    def write_indexes(self) -> None:
        """Write the new index entries of the active segment, so that recovery does not have to
        begin with its first batch, and they need no memory. To be called on the event loop, before
        `checkpoint`.

        Raises:
            As `checkpoint`.
        """
        self._check()
        active = self._segments.active
        if active.size_bytes:
            with self._failure.attempting("write the indexes of", Operation.CHECKPOINT):
                active.indexes.save()
            active.indexes.unload()

    def checkpoint(self) -> Offset:
        """Flush, write down where the log begins, and sync the indexes. Returns the recovery point
        for `open`. The metadata log is only flushed, because each start reads all of it.

        Raises:
            UnflushedError: The disk is full, or too many files are open.
            StorageError: As `flush`.
        """
        end = self.flush()
        with self._disk:
            if self._closed or self._checkpoint is None:  # A topic may be deleted meanwhile.
                return end
            self._failure.check()
            with self._failure.attempting("write a checkpoint of", Operation.CHECKPOINT):
                self._checkpoint.note_log_start(self.log_start_offset)
            with self._failure.attempting("sync", Operation.SYNC):
                self._checkpoint.sync()
                self._segments.remove_replaced()  # Compaction may have lacked a descriptor.
                self._segments.sync_indexes()
            self._checkpoint.recovery_point = max(self._checkpoint.recovery_point, end)
        return end

    # Truncations and deletions.

    def truncate_to(self, offset: Offset) -> Offset:
        """Delete all records from `offset` on. Durable once it returns. If `offset` is below the
        log's start, the log continues at its start, and the epoch before that becomes unknown.

        Returns:
            The new end offset. It is less than `offset` if that is within a batch, which is deleted
            as a whole.

        Raises:
            CorruptLogError: The log is damaged. It is unchanged, or truncated if `stamp` has
                changed.
            NoSpaceError: The disk is full, or too many files are open; the log is unchanged.
            StorageError: The disk failed.
        """
        self.undo_failed_append()
        self._check()
        if offset >= self.end_offset:
            return self.end_offset
        if offset <= self.log_start_offset:
            epoch = self.epochs.start.epoch if offset == self.log_start_offset else NO_EPOCH
            self.truncate_fully_and_start_at(self.log_start_offset, epoch)
            return self.end_offset
        segment = self._segments.find(Offset(offset - 1))
        with self._disk, self._failure.writing("truncate"):
            with reading(segment):
                position = segment.indexes.position_of(offset)
                for _, header in segment.file.walk(position):
                    offset = Offset(header.base_offset)
                    break
            self.before_truncation(Truncation(kept_up_to=offset, end_offset=offset))
            self._segments.remove_replaced()
            self._segments.remove_after(segment)
            try:
                segment.truncate(position, offset)
            finally:
                self._on_truncated(self.epochs.truncate(offset))
        return offset

    def truncate_fully_and_start_at(self, offset: Offset, epoch: Epoch = NO_EPOCH) -> None:
        """Delete all records, and continue at `offset`. Durable once it returns.

        A crash in the meantime leaves a part of the old log, or an empty one that starts at 0.

        Args:
            epoch: The epoch of the record before `offset`, if it is known, for instance from a
                snapshot's id. The log of a partition accepts only the one before its present start.
        """
        self.undo_failed_append()
        self._check()
        with self._disk, self._failure.writing("truncate"):
            self.before_truncation(Truncation(kept_up_to=LOG_START, end_offset=offset))
            self._segments.remove_replaced()
            self._segments.remove_all()
            if self._checkpoint is not None:  # First, or recovery would miss earlier segments.
                if epoch == NO_EPOCH:
                    self._checkpoint.clear()
                with unless_disk_is_full():
                    self._checkpoint.note_log_start(offset)
                self._checkpoint.sync()
            self._segments.begin_anew(offset, self.config.index_interval_bytes)
            self.files.sync_directory(self.directory)
            self._missing_from = None
            self._on_truncated(EpochChain().begin_at(OffsetAndEpoch(epoch=epoch, offset=offset)))

    def _on_truncated(self, epochs: EpochChain) -> None:
        self.epochs = epochs
        self._segments.durable_end = min(self._segments.durable_end, epochs.end_offset)
        self._changes += 1
        self.stamp.is_current = False
        self.stamp = LogStamp()
        self.snapshot_end = LOG_START

    def delete_before(self, offset: Offset) -> None:
        """Delete the segments whose records are all before `offset`, except for the active one."""
        self.detach_before(offset)
        with self._disk:
            self.remove_detached()

    def detach_before(self, offset: Offset) -> tuple[Segment, ...]:
        """As `delete_before`, but only removes the segments from the log. Returns them.

        Afterwards, `remove_detached` has to be called. Until then, `flush` includes them: recovery
        would cut the log at the end of one that is incomplete.
        """
        self._check()
        expired = self._segments.before(offset)
        if expired:
            with self._disk:
                start = expired[-1].end_offset
                epoch = self.epochs.epoch_at(Offset(start - 1))
                self._segments.detach(expired)
                self.epochs = self.epochs.start_at(OffsetAndEpoch(epoch=epoch, offset=start))
                self._changes += 1
        return expired

    def remove_detached(self) -> None:
        """Delete the files of the segments that `detach_before` has returned, unless a truncation
        has done that. May be called in another thread.

        Raises:
            StorageError: The disk failed.
        """
        with self._failure.writing("remove segments of"):
            self._segments.remove_detached()

    # Compaction.

    def closed_segments(self, up_to: Offset) -> tuple[Segment, ...]:
        """Segments other than the active one that end at or before `up_to`."""
        self._check()
        return self._segments.before(up_to)

    def replace(self, old: Sequence[Segment], new: Segment) -> bool:
        """Replace consecutive segments by a durable one with the same offsets.

        Afterwards, `remove_replaced` has to be called, in a thread.

        Returns:
            False: The old segments were changed or deleted in the meantime; nothing was done.

        Raises:
            OSError: The disk failed.
        """
        self._check()
        with self._disk:
            is_replaced = self._segments.replace(old, new)
            self._changes += is_replaced
        return is_replaced

    def unless_truncated(self, stamp: LogStamp, write: Callable[[], None]) -> None:
        """Call `write` if this stamp is still current. No truncation begins meanwhile,
        so `before_truncation` finds what was written. May be called in another thread."""
        with self._disk:
            if stamp.is_current:
                write()

    def remove_replaced(self) -> None:
        """Delete the files of segments that were replaced.

        Raises:
            As `flush`.
        """
        with self._disk, self._failure.writing("replace segments of", Operation.SYNC):
            if not self._closed:  # A topic may be deleted meanwhile.
                self._segments.remove_replaced()

    # The end.

    def close(self, *, durably: bool = True) -> None:
        """Flush, write indexes and the checkpoint, and close the files.

        If the log has failed, the files are only closed. For an empty log, at most its start offset
        is written.

        Args:
            durably: If False, the new index entries of the active segment are not synced. That is
                safe if `is_tail_short`.

        Raises:
            StorageError: This is not a clean shutdown.
        """
        if self._closed:
            return
        try:
            self.undo_failed_append()
            if self._failure.reason is None and self.end_offset > self.log_start_offset:
                if not durably:
                    self.checkpoint()  # Recovery may have written the indexes of other segments.
                with self._failure.writing("write the indexes of"):
                    self._segments.active.indexes.save()
                if durably:
                    self.checkpoint()
            if self._failure.reason is None and self.has_unwritten_start:
                self.checkpoint()
        finally:
            with self._disk:
                self.abandon()

    def abandon(self) -> None:
        """Close the files without writing anything, because the log will be deleted. May be called
        repeatedly. A flush in another thread is not waited for, and may fail."""
        self._closed = True
        self.stamp.is_current = False
        self._segments.close()

    def _check(self) -> None:
        """Check that the log can be used, and undo a failed append first. Not for other threads.

        Raises:
            NoSpaceError: A flush is still under way, so the append cannot be undone yet.
            StorageError: The disk has failed.
        """
        self._failure.check()
        assert not self._closed, "the log is closed"
        failed = self._failed_append
        if failed is not None and not self._try_to_undo():
            raise classify(failed.error, Operation.WRITE, "append to", failed.segment.path)
