"""One segment of a log: a file of batches, named by its base offset, and its two indexes.

    00000000000000000170.log        consecutive batches
    00000000000000000170.index      offset index, extended at checkpoints, rolls and the shutdown
    00000000000000000170.timeindex  time index, extended at the same times

What a segment holds does not depend on its size. Of its indexes, only the last entries stay in
memory. Once it is sealed, because another one has become the active segment, it keeps its file open
only while it is among those that were read last (`open_segments`).

The log makes sure that batches are consecutive. Methods raise OSError if the disk fails, and
CorruptLogError if data is damaged.

Long because finding a batch takes the file and both indexes.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from itertools import chain, islice
from pathlib import Path
from typing import Protocol

from klamm.common.errors import CorruptLogError
from klamm.common.ids import Epoch, Offset
from klamm.common.log.damaged_batch import is_placeholder
from klamm.common.log.disk_errors import Operation, classify, lacks_room
from klamm.common.log.files import Buffer, File, Files, FileSlice, read_last_byte
from klamm.common.log.index import (
    NO_TIMESTAMP,
    POSITION_MAX,
    RELATIVE_OFFSET_MAX,
    CorruptIndexError,
    OffsetEntry,
    OffsetIndex,
    TimeEntry,
    TimeIndex,
)
from klamm.common.log.log_config import SEGMENT_MS_MAX, LogConfig
from klamm.common.log.open_segments import OpenSegments
from klamm.common.log.page_cache import NotCachedError, waiting_for_disk
from klamm.common.log.ranges import Ranges
from klamm.common.log.record_batch import (
    HEADER_BYTES,
    OFFSET_MAX,
    BatchHeader,
    peek_header,
    verify_checksum,
)
from klamm.common.log.records import CorruptBatchError

WALK_BYTES = 4_096 + HEADER_BYTES
"""Bytes that are read at a time from an index entry on; about the distance of two entries."""
REBUILD_WALK_BYTES = 256 * 1024
"""Bytes that are read at a time to check for zeros."""
FIRST_HEADERS_MAX = 1_000
"""Batches among which the first timestamp is searched."""
CONFIRMED_HEADERS_MAX = 1_000
"""Batches that one call of `confirm_timestamp` examines."""
MEMO_MAX = 16
"""Limit for cached positions, for readers that continue where they stopped."""
INDEX_ENTRIES_KEPT = 256
"""Entries of each index of the active segment that stay in memory after they were written. By
default they cover the last megabyte, where most readers are. A sealed segment keeps one entry."""

BLOCK_RECORDS = 64
BLOCK_BYTES = 64 * 1024
"""See `Log.block`. A start reads so much in about a millisecond."""

CLEANED_SUFFIX = ".cleaned"
"""Suffix of files that compaction is writing."""


def log_path(directory: Path, base_offset: Offset) -> Path:
    return directory / f"{base_offset:020d}.log"


def base_offset_of(name: str) -> Offset | None:
    """The base offset in the name of a segment's file; None if it is the name of another file."""
    match = re.fullmatch(r"([0-9]{20})\.log", name)
    return Offset(int(match[1])) if match and int(match[1]) < OFFSET_MAX else None


class SegmentBytes(Protocol):
    """What is needed of a segment to check its batches, without indexes and without changing it."""

    @property
    def base_offset(self) -> Offset: ...

    @property
    def size_bytes(self) -> int: ...

    def read_some(self, start: int, size: int) -> bytes: ...


class Segment:
    """A file of batches that starts at `base_offset` and ends before `end_offset`."""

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
            suffix: Added to the names of the files, until `take_place` removes it.
            size_bytes: If given, the file exists with this size, and is opened when it is needed.
            open_segments: Shared by the segments of a log. If None, the file stays open and the
                indexes stay in memory.
        """
        self.base_offset = base_offset
        self.end_offset = base_offset
        """The end offset; set by recovery and by `append`."""
        self.path = directory / f"{base_offset:020d}.log{suffix}"
        self.indexes_unsynced = False
        """The index files were written, but not synced."""
        self.end_unsynced = False
        """This process has changed the file, and has not synced that."""
        self.open_segments = open_segments
        self.is_closed = False
        self._is_sealed = False
        self._files = files
        self._file = (
            files.open(self.path) if size_bytes is None else files.open_later(self.path, size_bytes)
        )
        self._interval_bytes = index_interval_bytes
        self._bytes_since_entry = 0
        self._youngest = TimeEntry(NO_TIMESTAMP, base_offset)
        self._indexes: tuple[OffsetIndex, TimeIndex] | None = None
        """None after a start, until they are needed."""
        self.flushed_timestamp_ms: int | None = None
        """The largest timestamp according to `FlushedLog`, until the indexes are loaded."""
        self._confirmed_to = base_offset
        """No batch before this offset has a larger timestamp than `max_timestamp_ms`."""
        self._first_timestamp_ms: int | None = None
        self._memo: dict[Offset, int] = {}
        """Cached positions of batches, by their base offsets."""
        self.opened_ms: int | None = None
        """When the first batch was appended, since 1970; set by the log's owner."""
        self.may_have_fillers = False
        """False: there are no fillers among the batches that are `verified`."""
        self.added_ms = 0
        """A test has made the segment older by this."""
        self.verified = Ranges()
        """Positions of batches that this process has verified or written."""
        self.is_damaged = False
        """Whether this process has found a damaged batch in this segment. It stays true even if
        only the batch's header was damaged, and the header has been repaired."""

    @property
    def index_path(self) -> Path:
        return self.path.with_name(self.path.name.replace(".log", ".index"))

    @property
    def time_index_path(self) -> Path:
        return self.path.with_name(self.path.name.replace(".log", ".timeindex"))

    @property
    def first_timestamp_ms(self) -> int:
        """The timestamp of the first batch that has one; NO_TIMESTAMP if there is none. If very
        many lack one, the largest timestamp takes its place."""
        if self._first_timestamp_ms is None and self.max_timestamp_ms != NO_TIMESTAMP:
            headers = (header for _, header in islice(self.walk(0), FIRST_HEADERS_MAX))
            times = (header.max_timestamp_ms for header in headers if header.max_timestamp_ms >= 0)
            self._first_timestamp_ms = next(times, self.max_timestamp_ms)
        return NO_TIMESTAMP if self._first_timestamp_ms is None else self._first_timestamp_ms

    @property
    def has_records(self) -> bool:
        """False if the segment is empty, or compaction has left only empty batches."""
        return any(header.records_count for _, header in self.walk(0))

    @property
    def size_bytes(self) -> int:
        return self._file.size

    @property
    def modified_ms(self) -> int:
        """When the segment was written last.

        Raises:
            OSError.
        """
        found = self._files.stat(self.path)
        return NO_TIMESTAMP if found is None else found[1] // 1_000_000

    def set_modified(self, modified_ms: int) -> None:
        """Change `modified_ms`. Durable after the next `sync`."""
        self._files.set_modified(self.path, modified_ms * 1_000_000)

    @property
    def max_timestamp_ms(self) -> int:
        """NO_TIMESTAMP if there are no batches, or none with a timestamp."""
        known = self.known_timestamp_ms
        return self._youngest_entry().timestamp_ms if known is None else known

    @property
    def known_timestamp_ms(self) -> int | None:
        """`max_timestamp_ms` if it is known without reading the indexes, otherwise None."""
        return self.flushed_timestamp_ms if self._indexes is None else self._youngest.timestamp_ms

    @property
    def _offset_index(self) -> OffsetIndex:
        return (self._indexes or self._load_indexes())[0]

    @property
    def _time_index(self) -> TimeIndex:
        return (self._indexes or self._load_indexes())[1]

    def append(self, data: Buffer, headers: Sequence[BatchHeader]) -> None:
        """Append whole batches with these headers, in a single write."""
        if self._indexes is None:
            self._load_indexes()
        position = self._file.size
        self._file.append(data)
        self.end_unsynced = True
        self.verified.add(position, position + len(data))
        for header in headers:
            self.note_batch(header, position)
            position += header.size_bytes

    @property
    def was_just_written(self) -> bool:
        """Whether this process has appended since the last sync, so that the next append has
        nothing to read."""
        return self.end_unsynced and self._indexes is not None

    def rehearse_append(self) -> None:
        """Read what the next append reads first: the ends of the indexes, the first timestamp, and
        the last page, which the kernel needs in order to extend it."""
        if self.size_bytes:
            self._youngest_entry()
            _ = self.first_timestamp_ms
            self.read_some(self.size_bytes - 1, 1)

    def overwrite(self, position: int, header: bytes) -> None:
        """Give the batch at `position` another header. Durable after the next `sync`."""
        self._in_use().overwrite(position, header)
        self.end_unsynced = True
        self._memo.clear()

    def note_batch(self, header: BatchHeader, position: int) -> None:
        """Update the indexes with a batch at this position. To be called once for each batch, in
        order."""
        last_offset = header.last_offset
        if not header.records_count:
            self.may_have_fillers = True
        if header.max_timestamp_ms > self._youngest.timestamp_ms:
            self._youngest = TimeEntry(header.max_timestamp_ms, last_offset)
        if self._bytes_since_entry > self._interval_bytes:
            self._offset_index.add(OffsetEntry(last_offset, position))
            self._time_index.add(self._youngest)
            self._bytes_since_entry = 0
        self._bytes_since_entry += header.size_bytes
        self.end_offset = Offset(last_offset + 1)

    def begin_indexes(self) -> None:
        """Clear the indexes and the end offset. `note_batch` then builds them again."""
        self._indexes = (OffsetIndex(self.base_offset), TimeIndex(self.base_offset))
        self._bytes_since_entry = 0
        self._youngest = TimeEntry(NO_TIMESTAMP, self.base_offset)
        self._confirmed_to = Offset(OFFSET_MAX)
        self.end_offset = self.base_offset
        self._memo.clear()

    def position_of(self, offset: Offset) -> int:
        """The position of the batch that contains `offset`; the segment's size if it ends
        before."""
        if offset >= self.end_offset:
            return self.size_bytes
        known = self._memo.get(offset)
        if known is not None:
            return known
        walk = self._walk_from(lambda index: index.at_or_before(offset))
        for position, header in walk:
            if header.base_offset == offset:
                self.remember(offset, position)
                return position
            if header.last_offset >= offset:
                try:
                    next(walk, None)  # The next batch confirms where this one ends.
                except CorruptLogError as error:
                    if error.position == position:
                        raise
                return position
        raise CorruptLogError(str(self.path), self.size_bytes, f"no batch contains offset {offset}")

    def whole_batches_end(self, start: int, limit: int) -> int:
        """The end of the last batch that ends at or before `limit`, from the batch at `start` on.

        Returns `start` if that batch is longer.
        """
        end = start
        next_offset = None
        walk = self._walk_from(lambda index: index.at_or_before_position(limit), start)
        for position, header in walk:
            end = position
            next_offset = Offset(header.base_offset)
            if position + header.size_bytes > limit:
                break
            end = position + header.size_bytes
            next_offset = header.next_offset
        if next_offset is not None:
            self.remember(next_offset, end)
        return end

    def offset_at(self, position: int) -> Offset:
        """The offset of the batch at `position`, or the segment's end."""
        if position < self.size_bytes:
            for at, header in self._walk_from(lambda index: index.at_or_before_position(position)):
                if at >= position:
                    return Offset(header.base_offset)
        return self.end_offset

    def entry_before(self, position: int) -> OffsetEntry | None:
        """The last index entry for a batch that begins before `position`; None if there is none,
        or if the index is damaged."""
        with suppress(CorruptIndexError):
            return self._offset_index.at_or_before_position(position - 1) if position else None
        return None

    def header_at(self, position: int) -> BatchHeader:
        """The header of the batch at `position`.

        Raises:
            CorruptLogError: As `walk`, or the file ends before.
        """
        for _, header in self.walk(position):
            return header
        raise CorruptLogError(str(self.path), position, f"the file has {self.size_bytes} bytes")

    def header_of(self, entry: OffsetEntry) -> BatchHeader | None:
        """The header of the batch that an index entry describes; None if there is no such batch at
        its position. No checksum covers an entry, so it may point anywhere."""
        try:
            header = self.header_at(entry.position)
        except CorruptLogError:
            return None
        return header if header.last_offset == entry.last_offset else None

    def batch_end(self, position: int) -> int:
        """The position after the batch at `position`."""
        for _, header in self.walk(position):
            return position + header.size_bytes
        return position

    def read(self, start: int, end: int) -> bytes:
        """Bytes of the file between two positions."""
        data = self.read_some(start, end - start)
        if len(data) != end - start:
            raise CorruptLogError(
                str(self.path), start + len(data), f"the file ends before byte {end}"
            )
        return data

    def read_batches(self, start: int, end: int, offset: Offset, epoch: Epoch) -> bytes:
        """As `read`, for batches of which the first contains `offset` and has this leader epoch.
        That is checked at each read, since no checksum lets the reader do so.
        """
        data = self.read(start, end)
        self._check_first(data, start, end, offset, epoch)
        return data

    def slice_batches(
        self, start: int, end: int, offset: Offset, epoch: Epoch
    ) -> bytes | FileSlice:
        """As `read_batches`, for a socket; see `File.slice`."""
        self._check_first(self.read(start, start + HEADER_BYTES), start, end, offset, epoch)
        return self._in_use().slice(start, end - start, self.verified.clear)

    def read_some(self, start: int, size: int) -> bytes:
        """Up to `size` bytes from `start`; fewer only at the end of the file."""
        return self._in_use().read_at(start, size)

    def remember(self, offset: Offset, position: int) -> None:
        """Cache the position of the batch that begins at `offset`, because a reader will need it
        next."""
        if len(self._memo) >= MEMO_MAX:
            del self._memo[next(iter(self._memo))]
        self._memo[offset] = position

    def forget_positions(self) -> None:
        """Clear the cached positions, which may come from a damaged header."""
        self._memo.clear()

    def position_before(self, timestamp_ms: int) -> int:
        """A position before which all batches are older than `timestamp_ms`."""
        try:
            entry = self._time_index.at_or_before(timestamp_ms)
            if entry is not None and not self._is_true(entry):
                raise CorruptIndexError("an entry does not match the log")
        except CorruptIndexError:
            self.rebuild_indexes()
            entry = self._time_index.at_or_before(timestamp_ms)
        return 0 if entry is None else self.position_of(entry.last_offset)

    def confirm_timestamp(self) -> bool:
        """Compare `max_timestamp_ms` with some more of the batches after its own, and rebuild the
        indexes if one is younger: a time index that has lost its end looks whole. Returns whether
        all were compared. If timestamps ascend, or this process has seen all batches, they are."""
        if self._confirmed_to >= self.end_offset:
            return True
        youngest = self._youngest_entry()
        walk = self.walk(self.position_of(max(self._confirmed_to, youngest.last_offset)))
        for _, header in islice(walk, CONFIRMED_HEADERS_MAX):
            if header.max_timestamp_ms > youngest.timestamp_ms:
                self.rebuild_indexes()
                return True
            self._confirmed_to = header.next_offset
        return next(walk, None) is None

    def youngest_batch(self) -> int | None:
        """The position of the first batch with the largest timestamp; None if there is none."""
        youngest = self._youngest_entry()
        if youngest.timestamp_ms == NO_TIMESTAMP:
            return None
        return self.position_of(youngest.last_offset)

    def walk(
        self, position: int, window_bytes: int = WALK_BYTES
    ) -> Iterator[tuple[int, BatchHeader]]:
        """Yield the position and header of each batch from `position` on. Records are not read.

        Raises:
            CorruptLogError: A batch is truncated, or its header is damaged, or its base offset is
                not the end offset of the batch before it. The error has the position at which the
                damaged batch begins.
        """
        end = self.size_bytes
        expected = None if position else self.base_offset
        window = b""
        window_start = position
        before = position
        while position < end:
            at = position - window_start
            if len(window) < at + HEADER_BYTES:
                window = self.read_some(position, window_bytes)
                window_start = position
                at = 0
            if len(window) < HEADER_BYTES:
                raise self._damage_at(position, before, "a header is truncated")
            try:
                header = peek_header(window, at)
            except CorruptBatchError as error:
                raise self._damage_at(position, before, str(error)) from error
            if position + header.size_bytes > end:
                reason = f"the file contains only part of the batch's {header.size_bytes} bytes"
                raise self._damage_at(position, before, reason)
            if not 0 <= header.last_offset - self.base_offset <= RELATIVE_OFFSET_MAX:
                raise self._damage_at(position, before, f"unexpected offset {header.last_offset}")
            if expected is not None and header.base_offset != expected:
                reason = f"a batch starts at offset {header.base_offset}, expected {expected}"
                raise self._damage_at(position, before, reason)
            yield position, header
            before = position
            position = position + header.size_bytes
            expected = header.next_offset

    def _damage_at(self, position: int, before: int, reason: str) -> CorruptLogError:
        """The error for a header that is wrong. The batch at position `before` has led to it, with
        its length and its offsets. If its checksum does not confirm them, that batch is damaged."""
        data = self.read_some(before, position - before)
        if data and not verify_checksum(data) and not is_placeholder(data):
            return CorruptLogError(str(self.path), before, "the checksum does not match the data")
        return CorruptLogError(str(self.path), position, reason)

    def truncate(self, position: int, to: Offset) -> None:
        """Truncate the file at `position`, where the batch with offset `to` begins. Durable
        afterwards.

        Raises:
            CorruptLogError: The file was truncated, but what remains is damaged.
        """
        is_index_right = self._is_time_index_right_at(to)
        self._file.truncate(position)
        self._file.sync()
        self._memo.clear()
        self._first_timestamp_ms = None
        self.verified.cut(position)
        self.end_offset = to
        try:
            if is_index_right:
                self._offset_index.truncate(position)
                self._time_index.truncate(to)
        except CorruptIndexError:
            is_index_right = False
        if not is_index_right:
            self.rebuild_indexes()
            return
        # The time index has the largest timestamp up to the last entry of the offset index.
        self._youngest = self._time_index.last() or TimeEntry(NO_TIMESTAMP, self.base_offset)
        for _, header in self._walk_from(OffsetIndex.last):
            if header.max_timestamp_ms > self._youngest.timestamp_ms:
                self._youngest = TimeEntry(header.max_timestamp_ms, header.last_offset)
        entry = self._offset_index.last()
        self._bytes_since_entry = position - (0 if entry is None else entry.position)

    def _is_time_index_right_at(self, offset: Offset) -> bool:
        """Whether the entries before and after this offset match their batches. They decide what
        the largest timestamp is after a truncation."""
        try:
            for entry in self._time_index.around(offset):
                if not self.base_offset <= entry.last_offset < self.end_offset:
                    return False
                header = self.header_at(self.position_of(entry.last_offset))
                if entry != TimeEntry(header.max_timestamp_ms, header.last_offset):
                    return False
        except (CorruptIndexError, CorruptLogError):
            return False
        return True

    def rollback_append(self, size_bytes: int) -> None:
        """Delete what a failed `append` has left after `size_bytes`. Durable after the next
        `sync`."""
        self._file.truncate(size_bytes)
        self.verified.cut(size_bytes)
        self.end_unsynced = True

    def write_indexes(self) -> None:
        """Append the new entries to both index files. Durable after `sync_indexes`."""
        try:
            self._save_indexes()
        except CorruptIndexError:
            self.rebuild_indexes()
            self._save_indexes()

    def rehearse_write_indexes(self) -> None:
        """Read what `write_indexes` reads first, and the last pages of the files."""
        self._youngest_entry()
        read_last_byte(self._files, self.time_index_path)
        read_last_byte(self._files, self.index_path)

    def _save_indexes(self) -> None:
        youngest = self._youngest_entry()
        self._time_index.add(youngest)
        # The time index first: it is taken to cover all batches that the offset index covers.
        self._time_index.save(self._files, self.time_index_path)
        self._offset_index.save(self._files, self.index_path)
        self.indexes_unsynced = True

    def unload_indexes(self) -> None:
        """Free the memory of the index entries that are in the files, except for the last ones."""
        if self._indexes is not None and self.open_segments is not None:
            kept = 1 if self._is_sealed else INDEX_ENTRIES_KEPT
            self._offset_index.unload(self._files, self.index_path, kept)
            self._time_index.unload(self._files, self.time_index_path, kept)

    def seal(self) -> None:
        """Another segment follows this one, so nothing is appended any more: release what it
        holds."""
        if self.open_segments is not None and not self._is_sealed:
            self._is_sealed = True
            self.release()

    def unseal(self) -> None:
        """This segment is the active one again, because the log is being truncated."""
        self._is_sealed = False

    def release(self) -> None:
        """Give up the file descriptor and the memory of the indexes, if the segment is sealed.
        Indexes that were rebuilt are written first; if that fails, they stay in memory."""
        if not self._is_sealed:
            return
        if not all(index.is_saved for index in self._indexes or ()):
            with suppress(OSError, CorruptIndexError):
                self._save_indexes()
        self.unload_indexes()
        self._release_file()

    def _release_file(self) -> None:
        if self._is_sealed and not self.end_unsynced:
            # The file is not closed, since another thread or a slice may be using it. Its
            # descriptor is closed with the last reference.
            self._file = self._files.open_later(self.path, self._file.size)

    def _in_use(self) -> File:
        """The .log file, for an access in the log's own thread."""
        if self._is_sealed and self.open_segments is not None:
            self.open_segments.use(self)
        return self._file

    def rewrite_from(self, offset: Offset) -> None:
        """Write the batches from `offset` on again. Durable after the next `sync`."""
        position = 0
        if offset > self.base_offset:
            with suppress(CorruptLogError):
                position = self.position_of(offset)
        modified_ms = self.modified_ms
        self._in_use().rewrite(position, self.size_bytes - position)
        if self.modified_ms != modified_ms:  # It is the age of records without timestamps.
            with suppress(PermissionError):  # Only the file's owner may set it.
                self.set_modified(modified_ms)

    def has_room(self, headers: list[BatchHeader], size_bytes: int, config: LogConfig) -> bool:
        """Whether these batches, of `size_bytes` together, belong in this segment, and not in a new
        one."""
        if headers and headers[-1].last_offset - self.base_offset > RELATIVE_OFFSET_MAX:
            return False
        if not self._file.size and len(headers) == 1:
            return True
        if self._file.size + size_bytes > min(config.segment_bytes, POSITION_MAX):
            return False
        try:
            if config.segment_ms != SEGMENT_MS_MAX and self._spans(headers, config.segment_ms):
                return False
            return self._offset_index.size_bytes < config.index_bytes_max
        except CorruptLogError:
            return False  # Reads report the damage, and no more is written to this segment.

    def _spans(self, headers: list[BatchHeader], span_ms: int) -> bool:
        """Whether one of these batches would be more than `span_ms` younger than the first one."""
        first_ms = self.first_timestamp_ms
        for header in headers:
            if first_ms < 0:
                first_ms = header.max_timestamp_ms
            elif header.max_timestamp_ms - first_ms > span_ms:
                return True
        return False

    def sync(self) -> None:
        """Make all batches durable that were written so far, and the end of the file."""
        file = self._file
        self.end_unsynced = False
        file.sync()
        self._release_file()

    def sync_indexes(self) -> None:
        """Sync the index files. If too many files are open, that is done later: indexes can be
        rebuilt."""
        self.indexes_unsynced = False  # Entries that are written meanwhile set it again.
        for path in (self.index_path, self.time_index_path):
            try:
                file = self._files.open(path)
            except OSError as error:
                self.indexes_unsynced = True
                if lacks_room(error, Operation.SYNC):
                    return
                raise
            try:
                file.sync()
            finally:
                file.close()

    def close(self) -> None:
        self.is_closed = True
        self._is_sealed = False  # So that `release` does not open the file again.
        self._file.close()

    def remove(self) -> None:
        """Delete the segment's files, the .log file last, because the others belong to it."""
        self.close()
        for path in (self.index_path, self.time_index_path, self.path):
            if self._files.exists(path):
                self._files.remove(path)

    def rebuild_indexes(self) -> None:
        """Rebuild both indexes from the headers of the batches."""
        end_offset = self.end_offset
        position = 0
        # A segment that is only a tail may have no index files yet, and needs a single load.
        is_tail = self.size_bytes < BLOCK_BYTES
        try:
            self.begin_indexes()
            with nullcontext() if is_tail else waiting_for_disk():
                for position, header in self.walk(0, REBUILD_WALK_BYTES):
                    self.note_batch(header, position)
        except BaseException:
            self._indexes = None
            self._confirmed_to = self.base_offset
            self.end_offset = end_offset
            raise
        if self.end_offset != end_offset:
            found = self.end_offset
            self._indexes = None
            self.end_offset = end_offset
            raise CorruptLogError(
                str(self.path), position, f"ends at offset {found}, expected {end_offset}"
            )

    def cut_tail(self, position: int) -> None:
        """Delete everything from `position` on, which recovery has not accepted. Durable
        afterwards."""
        self._file.truncate(position)
        self._file.sync()

    def last_entry(self) -> OffsetEntry | None:
        """The last entry of the index file, without reading the others; None if there is none.

        Raises:
            CorruptIndexError: The entry is invalid.
        """
        return self._read_offset_index(kept=1).last()

    def resume_indexes(self, recovery_point: Offset) -> tuple[int, BatchHeader] | None:
        """Load the index files up to the last entry that was synced when the log was flushed up to
        `recovery_point`. Returns the position after that entry's batch, and its header; None if
        there is no entry or the files are damaged.
        """
        try:
            offset_index, time_index = self._read_indexes()
            entry = _last_entry_before_tail(offset_index, recovery_point)
            if entry is None or (header := self.header_of(entry)) is None:
                return None
            position = entry.position + header.size_bytes
            # With a damaged length, everything behind it would seem to be damaged.
            if not verify_checksum(self.read(entry.position, position)):
                return None
            offset_index.truncate(position)
            time_index.truncate(header.next_offset)
        except (CorruptIndexError, CorruptLogError):
            return None
        youngest = time_index.last() or TimeEntry(NO_TIMESTAMP, self.base_offset)
        if youngest.timestamp_ms < header.max_timestamp_ms:
            return None  # The time index lacks its end.
        self._indexes = offset_index, time_index
        self._youngest = youngest
        self._bytes_since_entry = header.size_bytes
        self.end_offset = header.next_offset
        self._memo.clear()
        return position, header

    def create_cleaned(self) -> "Segment":
        """Create a segment for what compaction keeps of this one, and perhaps of later ones. It is
        to be filled, synced, and passed to `Log.replace`."""
        cleaned = Segment(
            self._files, self.path.parent, self.base_offset, self._interval_bytes, CLEANED_SUFFIX
        )
        cleaned.open_segments = self.open_segments
        cleaned.cut_tail(0)  # A failed attempt may have left data.
        cleaned.begin_indexes()
        return cleaned

    def take_place(self) -> None:
        """Rename the files without their suffix, so that they replace the segment with that name.

        The .log file is renamed last. After a crash in between, the indexes do not belong to it,
        which is detected when their entries are used.
        """
        for path in (self.time_index_path, self.index_path, self.path):
            self._files.rename(path, path.with_suffix(""))
        self.path = self.path.with_suffix("")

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
            header.base_offset < offset and offset in self._memo
        ):
            reason = f"a batch starts at offset {header.base_offset}, expected {offset}"
        elif header.leader_epoch != epoch:
            reason = f"offset {offset} has epoch {header.leader_epoch}, expected {epoch}"
        if reason:
            self.forget_positions()
            raise CorruptLogError(str(self.path), start, reason)

    def _walk_from(
        self, find: Callable[[OffsetIndex], OffsetEntry | None], start: int = 0
    ) -> Iterator[tuple[int, BatchHeader]]:
        """Yield batches from the index entry on that `find` returns, or from the batch at `start`
        if that is later. If the entry is wrong, rebuild the indexes."""
        index = self._offset_index
        with suppress(CorruptLogError, CorruptIndexError):
            entry = find(index)
            if entry is None or entry.position <= start:
                return self.walk(start)
            walk = self.walk(entry.position)
            for first in walk:
                if first[1].last_offset == entry.last_offset:
                    return chain((first,), walk)
                break
        self.rebuild_indexes()
        entry = find(self._offset_index)
        return self.walk(start if entry is None else max(start, entry.position))

    def _is_true(self, entry: TimeEntry) -> bool:
        """Whether there is a batch with this offset and timestamp. If not, its checksum tells
        whether the batch or the index is damaged."""
        if not self.base_offset <= entry.last_offset < self.end_offset:
            return False
        for position, header in self.walk(self.position_of(entry.last_offset)):
            if entry == TimeEntry(header.max_timestamp_ms, header.last_offset):
                return True
            self.is_damaged |= not verify_checksum(
                self.read(position, position + header.size_bytes)
            )
            break
        return False

    def _youngest_with_tail(self, youngest: TimeEntry) -> TimeEntry:
        """The largest timestamp, given the last one in the time index. The batches after the last
        entry of the offset index may be newer than both files.

        Raises:
            CorruptIndexError: The batch of that entry is younger, so the time index lacks its end.
        """
        entry = self._offset_index.last()
        for position, header in self._walk_from(OffsetIndex.last):
            if header.max_timestamp_ms > youngest.timestamp_ms:
                if entry is not None and position <= entry.position:
                    raise CorruptIndexError("the time index ends before the offset index")
                youngest = TimeEntry(header.max_timestamp_ms, header.last_offset)
        return youngest

    def _youngest_entry(self) -> TimeEntry:
        if self._indexes is None:
            self._load_indexes()
        return self._youngest

    def _load_indexes(self) -> tuple[OffsetIndex, TimeIndex]:
        """Load the index files, or rebuild the indexes if that fails."""
        try:
            self._indexes = read = self._read_indexes()
            youngest = read[1].last()
            if youngest is None or not self._is_true(youngest):
                raise CorruptIndexError("the largest timestamp does not match the log")
            youngest = self._youngest_with_tail(youngest)
            if youngest.timestamp_ms < (self.flushed_timestamp_ms or NO_TIMESTAMP):
                raise CorruptIndexError("the time index lacks its end")
            if self._indexes is read:  # Otherwise they were rebuilt by the check.
                self._youngest = youngest
        except CorruptIndexError:
            self.rebuild_indexes()
        except (OSError, NotCachedError):
            self._indexes = None  # Otherwise the segment would seem to have no timestamps.
            raise
        assert self._indexes is not None
        entry = self._indexes[0].last()
        self._bytes_since_entry = self.size_bytes - (0 if entry is None else entry.position)
        self.unload_indexes()
        return self._indexes

    def _read_indexes(self) -> tuple[OffsetIndex, TimeIndex]:
        kept = None if self.open_segments is None else INDEX_ENTRIES_KEPT
        time_index = TimeIndex.read(self.base_offset, self._files, self.time_index_path, kept)
        return self._read_offset_index(kept), time_index

    def _read_offset_index(self, kept: int | None) -> OffsetIndex:
        index = OffsetIndex.read(self.base_offset, self._files, self.index_path, kept)
        index.check_within(self.size_bytes)
        return index


def _last_entry_before_tail(index: OffsetIndex, recovery_point: Offset) -> OffsetEntry | None:
    """The last entry before the block in which the recovery point is; see `Log.block`. Later
    entries were not synced with their records. They may be those of records that were lost, or the
    time index may lack their timestamps."""
    last = index.at_or_before(Offset(recovery_point - 1))
    if last is None:
        return None
    by_records = index.at_or_before(Offset(recovery_point - recovery_point % BLOCK_RECORDS - 1))
    by_bytes = index.at_or_before_position(last.position - last.position % BLOCK_BYTES - 1)
    entries = filter(None, (by_records, by_bytes))
    return max(entries, key=lambda entry: entry.position, default=None)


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
