"""Manages a segment's offset and time indexes, and uses them to find batches.

    not loaded ── first use ──▶ read the files ── they match the batches ──▶ loaded ──▶ save, sync
                                      │ they do not                           ▲  │ an entry is wrong
                                      └──────▶ rebuild from the batches ──────┴──┘

A new segment starts with `begin` instead, and recovery with `begin` or `resume`. The files have no
checksums (see `index`), so each entry is compared with its batch when it is used. The .log file is
only read here.

Methods raise OSError if the disk fails, and CorruptLogError if batches are damaged.
"""

from collections.abc import Callable, Iterator
from contextlib import closing, nullcontext, suppress
from itertools import chain, islice
from pathlib import Path
from typing import NamedTuple

from klamm.common.errors import CorruptLogError
from klamm.common.ids import Offset
from klamm.storage.files import Files, read_last_byte
from klamm.storage.index import (
    NO_TIMESTAMP,
    CorruptIndexError,
    OffsetEntry,
    OffsetIndex,
    TimeEntry,
    TimeIndex,
)
from klamm.storage.page_cache import NotCachedError, waiting_for_disk
from klamm.storage.record_batch import (
    OFFSET_MAX,
    BatchHeader,
    verify_checksum,
)
from klamm.storage.segment_file import FileState, SegmentFile

REBUILD_WALK_BYTES = 256 * 1024
"""Bytes that are read at a time to rebuild the indexes."""
CONFIRMED_HEADERS_MAX = 1_000
"""Batches that one call of `confirm_timestamp` examines."""
MEMO_MAX = 16
"""Limit for cached positions, for readers that continue where they stopped."""
INDEX_ENTRIES_KEPT = 256
"""Entries of each index of the active segment that stay in memory after they were written. By
default they cover the last megabyte, where most readers are. A sealed segment keeps one entry."""

SAVE_INTERVAL_RECORDS = 64
SAVE_INTERVAL_BYTES = 64 * 1024
"""See `Log.coarse_end`. Startup reads this much in about a millisecond."""


class _Indexes(NamedTuple):
    offset_index: OffsetIndex
    time_index: TimeIndex


class SegmentIndexes:
    """What is derived from the batches of one file: their positions by offset and by timestamp,
    their end offset, and their largest timestamp."""

    def __init__(
        self, files: Files, log_file: SegmentFile, interval_bytes: int, *, stays_loaded: bool
    ) -> None:
        """
        Args:
            log_file: The batches. The index files are named after this file.
            interval_bytes: The distance between the batches that get an entry.
            stays_loaded: Keep all entries in memory, not only the last ones.
        """
        self.interval_bytes = interval_bytes
        self.end_offset = log_file.base_offset
        """The offset after the last batch; set by recovery and by `note_batch`."""
        self.flushed_timestamp_ms: int | None = None
        """The largest timestamp according to `FlushedLog`, until the indexes are loaded."""
        self.may_have_fillers = False
        """If False, there are no fillers among the file's `verified` batches."""
        self.unsynced = False
        """The index files may have been written since they were synced."""
        self._files = files
        self._log_file = log_file
        self._base_offset = log_file.base_offset
        self._stays_loaded = stays_loaded
        self._loaded: _Indexes | None = None
        """None after a start, until the indexes are needed."""
        self._bytes_since_entry = 0
        self._max_entry = TimeEntry(NO_TIMESTAMP, self._base_offset)
        self._confirmed_to = self._base_offset
        """No batch before this offset has a larger timestamp than `max_timestamp_ms`."""
        self._memo: dict[Offset, int] = {}
        """Cached positions of batches, by their base offsets."""

    @property
    def offset_index_path(self) -> Path:
        return self._log_file.path.with_name(self._log_file.path.name.replace(".log", ".index"))

    @property
    def time_index_path(self) -> Path:
        return self._log_file.path.with_name(self._log_file.path.name.replace(".log", ".timeindex"))

    @property
    def is_loaded(self) -> bool:
        return self._loaded is not None

    @property
    def offset_index_bytes(self) -> int:
        """The size of the offset index, including entries that are not saved yet."""
        return (self._loaded or self._load()).offset_index.size_bytes

    @property
    def _offset_index(self) -> OffsetIndex:
        return (self._loaded or self._load()).offset_index

    @property
    def _time_index(self) -> TimeIndex:
        return (self._loaded or self._load()).time_index

    # Lookups by offset and position.

    def position_of(self, offset: Offset) -> int:
        """The position of the batch that contains `offset`; the segment's size if it ends
        before."""
        if offset >= self.end_offset:
            return self._log_file.size_bytes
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
        raise CorruptLogError(
            str(self._log_file.path),
            self._log_file.size_bytes,
            f"no batch contains offset {offset}",
        )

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
        if position < self._log_file.size_bytes:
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

    def remember(self, offset: Offset, position: int) -> None:
        """Cache the position of the batch that begins at `offset`, because a reader will need it
        next."""
        if len(self._memo) >= MEMO_MAX:
            del self._memo[next(iter(self._memo))]
        self._memo[offset] = position

    def remembers(self, offset: Offset) -> bool:
        """Whether a position is cached for `offset`, so that a batch must begin there."""
        return offset in self._memo

    def forget_positions(self) -> None:
        """Clear the cached positions, which may come from a damaged header."""
        self._memo.clear()

    def _walk_from(
        self, find: Callable[[OffsetIndex], OffsetEntry | None], start: int = 0
    ) -> Iterator[tuple[int, BatchHeader]]:
        """Yield batches starting at the index entry that `find` returns, or at `start` if that is
        later. Rebuild the indexes if the entry is wrong."""
        index = self._offset_index
        with suppress(CorruptLogError, CorruptIndexError):
            entry = find(index)
            if entry is None or entry.position <= start:
                return self._log_file.walk(start)
            walk = self._log_file.walk(entry.position)
            for first in walk:
                if first[1].last_offset == entry.last_offset:
                    return chain((first,), walk)
                break
        self.rebuild()
        entry = find(self._offset_index)
        return self._log_file.walk(start if entry is None else max(start, entry.position))

    # Lookups by timestamp.

    @property
    def max_timestamp_ms(self) -> int:
        """NO_TIMESTAMP if there are no batches, or none with a timestamp."""
        known = self.known_timestamp_ms
        return self._max_timestamp_entry().timestamp_ms if known is None else known

    @property
    def known_timestamp_ms(self) -> int | None:
        """`max_timestamp_ms` if it is known without reading the indexes, otherwise None."""
        return self.flushed_timestamp_ms if self._loaded is None else self._max_entry.timestamp_ms

    def position_before(self, timestamp_ms: int) -> int:
        """A position before which all batches are older than `timestamp_ms`."""
        try:
            entry = self._time_index.at_or_before(timestamp_ms)
            if entry is not None and not self._matches_log(entry):
                raise CorruptIndexError("an entry does not match the log")
        except CorruptIndexError:
            self.rebuild()
            entry = self._time_index.at_or_before(timestamp_ms)
        return 0 if entry is None else self.position_of(entry.last_offset)

    def max_timestamp_batch(self) -> int | None:
        """The position of the first batch with the largest timestamp; None if there is none."""
        max_entry = self._max_timestamp_entry()
        if max_entry.timestamp_ms == NO_TIMESTAMP:
            return None
        return self.position_of(max_entry.last_offset)

    def confirm_timestamp(self) -> bool:
        """Compare `max_timestamp_ms` with a few more of the batches that follow its own, and
        rebuild the indexes if one of them is newer. This is needed because a time index that has
        lost its end still looks intact.

        Returns whether all batches have been compared, which is always the case if timestamps
        increase or this process has seen every batch.
        """
        if self._confirmed_to >= self.end_offset:
            return True
        max_entry = self._max_timestamp_entry()
        walk = self._log_file.walk(self.position_of(max(self._confirmed_to, max_entry.last_offset)))
        for _, header in islice(walk, CONFIRMED_HEADERS_MAX):
            if header.max_timestamp_ms > max_entry.timestamp_ms:
                self.rebuild()
                return True
            self._confirmed_to = header.next_offset
        return next(walk, None) is None

    def _max_timestamp_entry(self) -> TimeEntry:
        if self._loaded is None:
            self._load()
        return self._max_entry

    def _matches_log(self, entry: TimeEntry) -> bool:
        """Whether there is a batch with this offset and timestamp. If not, its checksum tells
        whether the batch or the index is damaged."""
        if not self._base_offset <= entry.last_offset < self.end_offset:
            return False
        for position, header in self._log_file.walk(self.position_of(entry.last_offset)):
            if entry == TimeEntry(header.max_timestamp_ms, header.last_offset):
                return True
            self._log_file.check_batch(position, header)
            break
        return False

    # Building and truncating.

    def begin(self) -> None:
        """Clear the indexes and the end offset. `note_batch` then builds them again."""
        self._loaded = _Indexes(OffsetIndex(self._base_offset), TimeIndex(self._base_offset))
        self._bytes_since_entry = 0
        self._max_entry = TimeEntry(NO_TIMESTAMP, self._base_offset)
        self._confirmed_to = Offset(OFFSET_MAX)
        self.end_offset = self._base_offset
        self._memo.clear()

    def note_batch(self, header: BatchHeader, position: int) -> None:
        """Update the indexes with the batch at this position. Call it once for each batch, in
        order."""
        last_offset = header.last_offset
        if not header.records_count:
            self.may_have_fillers = True
        if header.max_timestamp_ms > self._max_entry.timestamp_ms:
            self._max_entry = TimeEntry(header.max_timestamp_ms, last_offset)
        if self._bytes_since_entry > self.interval_bytes:
            loaded = self._loaded or self._load()
            loaded.offset_index.add(OffsetEntry(last_offset, position))
            loaded.time_index.add(self._max_entry)
            self._bytes_since_entry = 0
        self._bytes_since_entry += header.size_bytes
        self.end_offset = Offset(last_offset + 1)

    def rebuild(self) -> None:
        """Rebuild both indexes from the headers of the batches."""
        end_offset = self.end_offset
        position = 0
        # A segment that is smaller than the save interval may have no index files yet, and takes a
        # single read.
        is_small = self._log_file.size_bytes < SAVE_INTERVAL_BYTES
        try:
            self.begin()
            with nullcontext() if is_small else waiting_for_disk():
                for position, header in self._log_file.walk(0, REBUILD_WALK_BYTES):
                    self.note_batch(header, position)
        except BaseException:
            self._loaded = None
            self._confirmed_to = self._base_offset
            self.end_offset = end_offset
            raise
        if self.end_offset != end_offset:
            found = self.end_offset
            self._loaded = None
            self.end_offset = end_offset
            raise CorruptLogError(
                str(self._log_file.path), position, f"ends at offset {found}, expected {end_offset}"
            )

    def is_time_index_right_at(self, offset: Offset) -> bool:
        """Whether the entries before and after this offset match their batches. They decide what
        the largest timestamp is after a truncation."""
        try:
            for entry in self._time_index.around(offset):
                if not self._base_offset <= entry.last_offset < self.end_offset:
                    return False
                header = self._log_file.header_at(self.position_of(entry.last_offset))
                if entry != TimeEntry(header.max_timestamp_ms, header.last_offset):
                    return False
        except (CorruptIndexError, CorruptLogError):
            return False
        return True

    def truncate(self, position: int, to: Offset, *, is_index_right: bool) -> None:
        """Update the indexes after the .log file was truncated at `position`, where offset `to`
        began.

        Args:
            is_index_right: What `is_time_index_right_at(to)` returned before the file was
                truncated. If false, the indexes are rebuilt.
        """
        self._memo.clear()
        self.end_offset = to
        try:
            if is_index_right:
                self._offset_index.truncate(position)
                self._time_index.truncate(to)
        except CorruptIndexError:
            is_index_right = False
        if not is_index_right:
            self.rebuild()
            return
        # The time index has the largest timestamp up to the last entry of the offset index.
        self._max_entry = self._time_index.last() or TimeEntry(NO_TIMESTAMP, self._base_offset)
        for _, header in self._walk_from(OffsetIndex.last):
            if header.max_timestamp_ms > self._max_entry.timestamp_ms:
                self._max_entry = TimeEntry(header.max_timestamp_ms, header.last_offset)
        entry = self._offset_index.last()
        self._bytes_since_entry = position - (0 if entry is None else entry.position)

    # Loading.

    def load(self) -> None:
        """Read and check the index files, unless the indexes are loaded. Rebuild the indexes if the
        files are missing or wrong."""
        if self._loaded is None:
            self._load()

    def resume(self, recovery_point: Offset) -> tuple[int, BatchHeader] | None:
        """Load the index files up to the last entry that was synced when the log was flushed up to
        `recovery_point`. Returns the position after that entry's batch, and its header; None if
        there is no entry or the files are damaged.
        """
        try:
            offset_index, time_index = self._read_files()
            entry = _last_entry_before_tail(offset_index, recovery_point)
            if entry is None or (header := self._log_file.header_of(entry)) is None:
                return None
            position = entry.position + header.size_bytes
            # If its length is damaged, everything after it would appear to be damaged.
            if not verify_checksum(self._log_file.read(entry.position, position)):
                return None
            offset_index.truncate(position)
            time_index.truncate(header.next_offset)
        except (CorruptIndexError, CorruptLogError):
            return None
        max_entry = time_index.last() or TimeEntry(NO_TIMESTAMP, self._base_offset)
        if max_entry.timestamp_ms < header.max_timestamp_ms:
            return None  # The end of the time index is missing.
        self._loaded = _Indexes(offset_index, time_index)
        self._max_entry = max_entry
        self._bytes_since_entry = header.size_bytes
        self.end_offset = header.next_offset
        self._memo.clear()
        return position, header

    def last_entry(self) -> OffsetEntry | None:
        """The last entry of the index file, without reading the others; None if there is none.

        Raises:
            CorruptIndexError: The entry is invalid.
        """
        return self._read_offset_index(kept=1).last()

    def _load(self) -> _Indexes:
        """Load the index files, or rebuild the indexes if that fails."""
        try:
            self._loaded = from_files = self._read_files()
            max_entry = from_files.time_index.last()
            if max_entry is None or not self._matches_log(max_entry):
                raise CorruptIndexError("the largest timestamp does not match the log")
            max_entry = self._max_entry_with_tail(max_entry)
            if max_entry.timestamp_ms < (self.flushed_timestamp_ms or NO_TIMESTAMP):
                raise CorruptIndexError("the time index is truncated")
            if self._loaded is from_files:  # Otherwise they were rebuilt by the check.
                self._max_entry = max_entry
        except CorruptIndexError:
            self.rebuild()
        except (OSError, NotCachedError):
            self._loaded = None  # Otherwise the segment would seem to have no timestamps.
            raise
        assert self._loaded is not None
        entry = self._loaded.offset_index.last()
        entry_position = 0 if entry is None else entry.position
        self._bytes_since_entry = self._log_file.size_bytes - entry_position
        self.unload()
        return self._loaded

    def _max_entry_with_tail(self, max_entry: TimeEntry) -> TimeEntry:
        """The largest timestamp, given the last one in the time index. The batches after the last
        entry of the offset index may be newer than both files.

        Raises:
            CorruptIndexError: That entry's batch is newer, so the end of the time index is missing.
        """
        entry = self._offset_index.last()
        for position, header in self._walk_from(OffsetIndex.last):
            if header.max_timestamp_ms > max_entry.timestamp_ms:
                if entry is not None and position <= entry.position:
                    raise CorruptIndexError("the time index ends before the offset index")
                max_entry = TimeEntry(header.max_timestamp_ms, header.last_offset)
        return max_entry

    def _read_files(self) -> _Indexes:
        kept = None if self._stays_loaded else INDEX_ENTRIES_KEPT
        time_index = TimeIndex.read(self._base_offset, self._files, self.time_index_path, kept)
        return _Indexes(self._read_offset_index(kept), time_index)

    def _read_offset_index(self, kept: int | None) -> OffsetIndex:
        index = OffsetIndex.read(self._base_offset, self._files, self.offset_index_path, kept)
        index.check_within(self._log_file.size_bytes)
        return index

    # Saving.

    def save(self) -> None:
        """Append the new entries to both index files. Durable after `sync`."""
        try:
            self._save()
        except CorruptIndexError:
            self.rebuild()
            self._save()

    def trial_read_for_save(self) -> None:
        """Do the reads that `save` needs, including the last pages of the files."""
        self.load()
        read_last_byte(self._files, self.time_index_path)
        read_last_byte(self._files, self.offset_index_path)

    def _save(self) -> None:
        max_entry = self._max_timestamp_entry()
        self._time_index.add(max_entry)
        try:
            # Save the time index first, because it is assumed to cover every batch that the offset
            # index covers.
            self._time_index.save(self._files, self.time_index_path)
            self._offset_index.save(self._files, self.offset_index_path)
        finally:
            # Even after a failure, the files may hold unsynced entries: some of this attempt's, or
            # those of a killed process.
            self.unsynced = True

    def sync(self) -> None:
        """Sync the index files."""
        self.unsynced = False  # Entries that are written meanwhile set it again.
        try:
            for path in (self.offset_index_path, self.time_index_path):
                file = self._files.open_existing(path)
                if file is not None:  # A full disk may have kept `save` from creating it.
                    with closing(file):
                        file.sync()
        except OSError:
            self.unsynced = True
            raise

    def unload(self) -> None:
        """Free the memory of the index entries that are in the files, except for the last ones."""
        if self._loaded is not None and not self._stays_loaded:
            kept = 1 if self._log_file.state is FileState.SEALED else INDEX_ENTRIES_KEPT
            self._offset_index.unload(self._files, self.offset_index_path, kept)
            self._time_index.unload(self._files, self.time_index_path, kept)

    def release(self) -> None:
        """As `unload`, but first save indexes that were rebuilt. If that fails, they stay in
        memory."""
        if not all(index.is_saved for index in self._loaded or ()):
            with suppress(OSError, CorruptIndexError):
                self._save()
        self.unload()


def _last_entry_before_tail(index: OffsetIndex, recovery_point: Offset) -> OffsetEntry | None:
    """The last entry before the save interval that contains the recovery point (see
    `Log.coarse_end`). Later entries were not synced with their records, so they may describe
    records that were lost, or the time index may lack their timestamps."""
    last = index.at_or_before(Offset(recovery_point - 1))
    if last is None:
        return None
    by_records = index.at_or_before(
        Offset(recovery_point - recovery_point % SAVE_INTERVAL_RECORDS - 1)
    )
    by_bytes = index.at_or_before_position(last.position - last.position % SAVE_INTERVAL_BYTES - 1)
    entries = filter(None, (by_records, by_bytes))
    return max(entries, key=lambda entry: entry.position, default=None)
