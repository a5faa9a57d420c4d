"""One segment of a log: a file of batches, named by its base offset, and its two indexes.

    00000000000000000170.log        consecutive batches
    00000000000000000170.index      offset index, extended at checkpoints, rolls and the shutdown
    00000000000000000170.timeindex  time index, extended at the same times

    Segment ──▶ indexes: SegmentIndexes    finds a batch by offset or timestamp
       │           ▼ reads
       └──────▶ file: SegmentFile          reads and writes batches by byte position

`Segment` provides the operations that involve both the file and the indexes, such as appending. For
anything else, callers use `file` or `indexes` directly.

A segment's memory use does not grow with its size, because only the latest index entries stay in
memory. A segment is *sealed* when a newer one becomes active. From then on, its file stays open
only if it was read recently (`open_segments`).

The log makes sure that batches are consecutive. Methods raise OSError if the disk fails, and
CorruptLogError if data is damaged.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from pathlib import Path

from klamm.common.errors import CorruptLogError
from klamm.common.ids import Epoch, Offset
from klamm.storage.disk_errors import Operation, classify
from klamm.storage.files import Buffer, Files, FileSlice, SliceGuard
from klamm.storage.index import (
    NO_TIMESTAMP,
    POSITION_MAX,
    RELATIVE_OFFSET_MAX,
)
from klamm.storage.log_config import SEGMENT_MS_MAX, LogConfig
from klamm.storage.open_segments import OpenSegments
from klamm.storage.record_batch import (
    HEADER_BYTES,
    OFFSET_MAX,
    BatchHeader,
    peek_header,
)
from klamm.storage.records import CorruptBatchError
from klamm.storage.segment_file import FileState, SegmentFile
from klamm.storage.segment_indexes import SegmentIndexes

FIRST_HEADERS_MAX = 1_000
"""How many batches are searched for the first timestamp."""

CLEANED_SUFFIX = ".cleaned"
"""Suffix of files that compaction is writing."""


def log_path(directory: Path, base_offset: Offset) -> Path:
    return directory / f"{base_offset:020d}.log"


def base_offset_of(name: str) -> Offset | None:
    """The base offset in a segment file's name, or None for any other file."""
    match = re.fullmatch(r"([0-9]{20})\.log", name)
    return Offset(int(match[1])) if match and int(match[1]) < OFFSET_MAX else None


class Segment:
    """The file and indexes for the batches from `base_offset` up to, but excluding,
    `end_offset`."""

    def __init__(
        self,
        files: Files,
        directory: Path,
        base_offset: Offset,
        index_interval_bytes: int,
        suffix: str = "",
        size_bytes: int | None = None,
        open_segments: OpenSegments | None = None,
    ) -> None:
        """
        Args:
            suffix: Added to the names of the files, until `swap_in` removes it.
            size_bytes: If given, the file exists with this size, and is opened when it is needed.
            open_segments: Shared by the segments of a log. If None, the file stays open and the
                indexes stay in memory.
        """
        path = directory / f"{base_offset:020d}.log{suffix}"
        self.base_offset = base_offset
        self.file = SegmentFile(files, path, base_offset, size_bytes)
        self.indexes = SegmentIndexes(
            files, self.file, index_interval_bytes, stays_loaded=open_segments is None
        )
        self.open_segments = open_segments
        self.opened_ms: int | None = None
        """The Unix time at which the first batch was appended. The log's owner sets it."""
        self.added_ms = 0
        """How much a test has added to the segment's age."""
        self._files = files
        self._first_timestamp_ms: int | None = None

    @property
    def path(self) -> Path:
        return self.file.path

    @property
    def size_bytes(self) -> int:
        return self.file.size_bytes

    @property
    def end_offset(self) -> Offset:
        return self.indexes.end_offset

    @property
    def first_timestamp_ms(self) -> int:
        """The timestamp of the first batch that has one, or NO_TIMESTAMP. If too many batches lack
        one, the largest timestamp is used instead."""
        if self._first_timestamp_ms is None and self.indexes.max_timestamp_ms != NO_TIMESTAMP:
            headers = (header for _, header in islice(self.file.walk(0), FIRST_HEADERS_MAX))
            times = (header.max_timestamp_ms for header in headers if header.max_timestamp_ms >= 0)
            self._first_timestamp_ms = next(times, self.indexes.max_timestamp_ms)
        return NO_TIMESTAMP if self._first_timestamp_ms is None else self._first_timestamp_ms

    # Writes.

    def can_append(self, headers: list[BatchHeader], size_bytes: int, config: LogConfig) -> bool:
        """Whether these batches, of `size_bytes` together, belong in this segment, and not in a new
        one."""
        if headers and headers[-1].last_offset - self.base_offset > RELATIVE_OFFSET_MAX:
            return False
        used_bytes = self.file.size_bytes
        if not used_bytes and len(headers) == 1:
            return True
        if used_bytes + size_bytes > min(config.segment_bytes, POSITION_MAX):
            return False
        try:
            if config.segment_ms != SEGMENT_MS_MAX and self._exceeds_span(
                headers, config.segment_ms
            ):
                return False
            return self.indexes.offset_index_bytes < config.index_bytes_max
        except CorruptLogError:
            return False  # Reads report the damage, and no more is written to this segment.

    def _exceeds_span(self, headers: list[BatchHeader], span_ms: int) -> bool:
        """Whether one of these batches would be more than `span_ms` newer than the segment's
        first."""
        first_ms = self.first_timestamp_ms
        for header in headers:
            if first_ms < 0:
                first_ms = header.max_timestamp_ms
            elif header.max_timestamp_ms - first_ms > span_ms:
                return True
        return False

    def append(self, data: Buffer, headers: Sequence[BatchHeader]) -> None:
        """Append whole batches with these headers, in a single write."""
        self.indexes.load()
        position = self.file.append(data)
        for header in headers:
            self.indexes.note_batch(header, position)
            position += header.size_bytes

    @property
    def was_just_written(self) -> bool:
        """Whether this process has appended since the last sync, so that the next append has
        nothing to read."""
        return self.file.end_unsynced and self.indexes.is_loaded

    def trial_read_for_append(self) -> None:
        """Do the reads that the next append needs: the ends of the indexes, the first timestamp,
        and the last page, which the kernel needs in order to extend the file."""
        if self.size_bytes:
            self.indexes.load()
            _ = self.first_timestamp_ms
            self.file.read_some(self.size_bytes - 1, 1)

    def overwrite(self, position: int, header: bytes) -> None:
        """Give the batch at `position` another header. Durable once the file is synced."""
        self.file.overwrite(position, header)
        self.indexes.forget_positions()

    def rewrite_from(self, offset: Offset) -> None:
        """Write the batches from `offset` on again. Durable once the file is synced."""
        position = 0
        if offset > self.base_offset:
            with suppress(CorruptLogError):
                position = self.indexes.position_of(offset)
        self.file.rewrite_from(position)

    def hide_from(self, position: int, to: Offset) -> None:
        """End the segment at `position`, where the batch with offset `to` begins. The caller then
        has to truncate the file.

        Raises:
            CorruptLogError: The segment ends there, but what remains is damaged.
        """
        is_index_right = self.indexes.is_time_index_right_at(to)
        self.file.hide_from(position)
        self._first_timestamp_ms = None
        self.indexes.truncate(position, to, is_index_right=is_index_right)

    # Reads.

    def read_batches(self, start: int, end: int, offset: Offset, epoch: Epoch) -> bytes:
        """Read the batches between two positions. The first must contain `offset` and have this
        leader epoch. Every read checks this, because no checksum covers those fields."""
        data = self.file.read(start, end)
        self._check_first(data, start, end, offset, epoch)
        return data

    def slice_batches(
        self, start: int, end: int, offset: Offset, epoch: Epoch, guard: SliceGuard
    ) -> bytes | FileSlice:
        """As `read_batches`, for a socket; see `File.slice`."""
        self._check_first(self.file.read(start, start + HEADER_BYTES), start, end, offset, epoch)
        return self.file.slice(start, end, guard)

    def _check_first(self, data: bytes, start: int, end: int, offset: Offset, epoch: Epoch) -> None:
        """Check that `data`, read from `start` on, begins with the whole batch that contains
        `offset`, and that this batch has the leader epoch `epoch`."""
        try:
            header = peek_header(data) if len(data) >= HEADER_BYTES else None
        except CorruptBatchError as error:
            raise CorruptLogError(str(self.path), start, str(error)) from error
        reason = ""
        if header is None or start + header.size_bytes > end:
            reason = f"no complete batch at offset {offset}"
        elif not header.base_offset <= offset <= header.last_offset or (
            header.base_offset < offset and self.indexes.remembers(offset)
        ):
            reason = f"a batch starts at offset {header.base_offset}, expected {offset}"
        elif header.leader_epoch != epoch:
            reason = f"offset {offset} has epoch {header.leader_epoch}, expected {epoch}"
        if reason:
            self.indexes.forget_positions()
            raise CorruptLogError(str(self.path), start, reason)

    # Sealing, replacing and removing.

    def seal(self) -> None:
        """Release this segment's resources, because a newer segment now receives the appends."""
        if self.open_segments is not None and self.file.state is FileState.ACTIVE:
            self.file.seal(on_use=partial(self.open_segments.use, self))
            self.release()

    def release(self) -> None:
        """Give up the file descriptor and the memory of the indexes, if the segment is sealed."""
        if self.file.state is FileState.SEALED:
            self.indexes.release()
            self.file.release()

    def create_cleaned(self) -> "Segment":
        """Create a segment for what compaction keeps of this one, and perhaps of later ones. The
        caller fills it, syncs it, and passes it to `Log.replace`."""
        cleaned = Segment(
            self._files,
            self.path.parent,
            self.base_offset,
            self.indexes.interval_bytes,
            CLEANED_SUFFIX,
            open_segments=self.open_segments,
        )
        cleaned.file.truncate(0)  # A failed attempt may have left data.
        cleaned.indexes.begin()
        return cleaned

    def swap_in(self) -> None:
        """Rename the files without their suffix, so that they replace the segment with that name.

        The .log file is renamed last. A crash in between leaves indexes that do not belong to it,
        which is detected when their entries are used.
        """
        for path in (self.indexes.time_index_path, self.indexes.offset_index_path):
            self._files.rename(path, path.with_suffix(""))
        self.file.rename(self.path.with_suffix(""))

    def remove(self) -> None:
        """Delete the segment's files, the .log file last, because the others belong to it."""
        self.file.close()
        for path in (self.indexes.offset_index_path, self.indexes.time_index_path, self.path):
            if self._files.exists(path):
                self._files.remove(path)


@contextmanager
def reading(segment: Segment) -> Iterator[None]:
    """Convert OSError of a read into StorageError. The log does not count as failed, since the read
    may succeed later.

    Raises:
        NoSpaceError: Too many files are open: files are opened when they are first needed.
    """
    try:
        yield
    except OSError as error:
        raise classify(error, Operation.READ, "read", segment.path) from error
