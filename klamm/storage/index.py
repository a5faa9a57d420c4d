"""The offset index and the time index of a segment, in Kafka's file formats.

    .index      8 bytes per entry:  last offset of a batch, relative to the base offset   int32
                                    position of that batch in the .log file               int32
    .timeindex  12 bytes per entry: the largest timestamp so far, in ms                   int64
                                    last offset of its batch, relative to the base offset int32

Numbers are big-endian. Both indexes are sparse: an entry is added for a batch when
`index.interval.bytes` were appended since the last entry.

    ├──────────── saved: in the file ────────────┤
    ├──── unloaded: searched in the file ────┼──────── in memory ────────┤

New entries are added in memory, and `save` appends them to the file. The formats have no checksum.
So readers compare each entry that they use with the batch, and rebuild the index from the log if it
is wrong.
"""

import struct
import sys
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Self

from klamm.common.ids import Offset
from klamm.storage.files import File, Files

POSITION_MAX = 2**31 - 1
"""The largest position in an entry, and therefore of a segment."""
RELATIVE_OFFSET_MAX = 2**31 - 1
NO_TIMESTAMP = -1

assert array("i").itemsize == 4


class CorruptIndexError(Exception):
    """An index file is damaged, or does not belong to this log. It has to be rebuilt."""


@dataclass(frozen=True, slots=True)
class OffsetEntry:
    last_offset: Offset
    """The last offset of the batch at `position`."""
    position: int


@dataclass(frozen=True, slots=True)
class TimeEntry:
    timestamp_ms: int
    """The largest timestamp of all batches up to the one that ends with `last_offset`."""
    last_offset: Offset


class _Index:
    """A sequence of pairs of numbers, both of which increase from one entry to the next.

    Methods that need unloaded entries raise CorruptIndexError if the file no longer has them, and
    OSError if it cannot be read.
    """

    __slots__ = ("_base_offset", "_columns", "_saved_count", "_source", "_unloaded_count")

    _ENTRY: ClassVar[struct.Struct]

    def __init__(self, base_offset: Offset) -> None:
        self._base_offset = base_offset
        self._columns = self._empty_columns()
        """The entries in memory. The last entry is always among them."""
        self._saved_count = 0
        """The file begins with this many of the entries. Anything after them is obsolete."""
        self._unloaded_count = 0
        """This many of the first entries are only in the file."""
        self._source: tuple[Files, Path] | None = None
        """The file, once entries were unloaded."""

    def __len__(self) -> int:
        return self._unloaded_count + len(self._columns[0])

    @property
    def size_bytes(self) -> int:
        return (self._unloaded_count + len(self._columns[0])) * self._ENTRY.size

    @property
    def is_saved(self) -> bool:
        """Whether the file has all entries."""
        return self._saved_count == len(self)

    @classmethod
    def decode(cls, base_offset: Offset, data: bytes) -> Self:
        """Decode the content of an index file.

        Raises:
            CorruptIndexError: It is truncated or not in order.
        """
        index = cls(base_offset)
        index._columns = cls._decode_columns(data)
        index._saved_count = len(index)
        return index

    @classmethod
    def read(cls, base_offset: Offset, files: Files, path: Path, kept: int | None) -> Self:
        """Read the last `kept` entries of an index file, or all if it is None. The others stay
        unloaded, so they are checked only when they are used. A missing file counts as empty.

        Raises:
            CorruptIndexError: As `decode`.
        """
        index = cls(base_offset)
        file = files.open_existing(path)
        if file is None:
            return index
        with closing(file):
            skipped = 0 if kept is None else max(0, file.size // cls._ENTRY.size - kept)
            start = skipped * cls._ENTRY.size
            index._columns = cls._decode_columns(file.read_at(start, file.size - start))
        index._unloaded_count = skipped
        index._saved_count = len(index)
        index._source = files, path
        return index

    @classmethod
    def _decode_columns(cls, data: bytes) -> "list[array[int]]":
        if len(data) % cls._ENTRY.size:
            raise CorruptIndexError(f"{len(data)} bytes are not a whole number of entries")
        columns = cls._empty_columns()
        start = 0
        for column in columns:
            # Byte by byte with a stride: unpacking each entry in Python is much slower.
            packed = bytearray(len(data) // cls._ENTRY.size * column.itemsize)
            for byte in range(column.itemsize):
                packed[byte :: column.itemsize] = data[start + byte :: cls._ENTRY.size]
            column.frombytes(packed)
            if sys.byteorder == "little":
                column.byteswap()
            if not all(map(int.__lt__, column, column[1:])):
                raise CorruptIndexError("the entries are not in ascending order")
            start += column.itemsize
        return columns

    @classmethod
    def _empty_columns(cls) -> "list[array[int]]":
        return [array(code) for code in cls._ENTRY.format.removeprefix(">")]

    def encode(self, first: int = 0) -> bytes:
        """Encode the entries in memory in the file format, skipping the `first` ones."""
        return b"".join(map(self._ENTRY.pack, *(column[first:] for column in self._columns)))

    def save(self, files: Files, path: Path) -> None:
        """Append the entries that the file lacks, after cutting off obsolete ones. The file is
        created if necessary, and not synced. After an OSError, the call can be repeated."""
        with closing(files.open(path)) as file:
            in_file = file.size // self._ENTRY.size
            if in_file < self._unloaded_count:
                raise CorruptIndexError(f"{path} has lost entries")
            self._saved_count = min(self._saved_count, in_file)
            if file.size > self._saved_count * self._ENTRY.size:
                file.truncate(self._saved_count * self._ENTRY.size)
            if not self.is_saved:
                file.append(self.encode(self._saved_count - self._unloaded_count))
        self._saved_count = len(self)

    def unload(self, files: Files, path: Path, kept: int) -> None:
        """Free the memory of saved entries, except for the last `kept` entries of the index, which
        must be at least one."""
        count = min(self._saved_count, len(self) - kept) - self._unloaded_count
        if count > 0:
            self._columns = [column[count:] for column in self._columns]
            self._unloaded_count += count
            self._source = files, path

    def _last(self) -> tuple[int, int] | None:
        left, right = self._columns
        return (left[-1], right[-1]) if left else None

    def _last_up_to(self, column: int, limit: int) -> tuple[int, int] | None:
        """The last entry whose number in this column is at most `limit`. If the file is damaged,
        it may be any such entry."""
        at = bisect_right(self._columns[column], limit) - 1
        if at >= 0:
            return self._columns[0][at], self._columns[1][at]
        if not self._unloaded_count:
            return None
        with self._open_file() as file:

            def entry(number: int) -> tuple[int, int]:
                return self._ENTRY.unpack(file.read_at(number * self._ENTRY.size, self._ENTRY.size))

            at = (
                bisect_right(range(self._unloaded_count), limit, key=lambda at: entry(at)[column])
                - 1
            )
            return entry(at) if at >= 0 else None

    def _count_below(self, column: int, limit: int) -> int:
        """Count the entries in memory whose number in this column is below `limit`. This first
        loads the index's last such entry and all later ones."""
        if self._unloaded_count and limit <= self._columns[column][0]:
            # Check them all, because a search in a damaged file could find the wrong entries.
            with self._open_file() as file:
                data = file.read_at(0, self._unloaded_count * self._ENTRY.size)
            self._columns = self._decode_columns(data + self.encode())
            self._unloaded_count = 0
        return bisect_left(self._columns[column], limit)

    def _remove_from(self, column: int, limit: int) -> None:
        """Remove the entries whose number in this column is at least `limit`."""
        kept = self._count_below(column, limit)
        for values in self._columns:
            del values[kept:]
        self._saved_count = min(self._saved_count, len(self))

    @contextmanager
    def _open_file(self) -> Iterator[File]:
        """The file with the unloaded entries. It is open only during a search, so that an index
        holds no file descriptor."""
        assert self._source is not None, "entries were unloaded"
        files, path = self._source
        file = files.open_existing(path)
        if file is None:
            raise CorruptIndexError(f"{path} is missing")
        with closing(file):
            if file.size < self._unloaded_count * self._ENTRY.size:
                raise CorruptIndexError(f"{path} has lost entries")
            yield file


class OffsetIndex(_Index):
    """Finds a batch at or before an offset or position."""

    __slots__ = ()

    _ENTRY = struct.Struct(">ii")
    _OFFSETS = 0
    _POSITIONS = 1

    def add(self, entry: OffsetEntry) -> None:
        offsets, positions = self._columns
        offsets.append(entry.last_offset - self._base_offset)
        positions.append(entry.position)

    def last(self) -> OffsetEntry | None:
        return self._entry(self._last())

    def at_or_before(self, offset: Offset) -> OffsetEntry | None:
        """The last entry whose batch ends at or before `offset`."""
        return self._entry(self._last_up_to(self._OFFSETS, offset - self._base_offset))

    def at_or_before_position(self, position: int) -> OffsetEntry | None:
        """The last entry whose batch starts at or before `position`."""
        return self._entry(self._last_up_to(self._POSITIONS, position))

    def truncate(self, size_bytes: int) -> None:
        """Remove entries of batches that start at or after this position of the log file."""
        self._remove_from(self._POSITIONS, size_bytes)

    def check_within(self, log_bytes: int) -> None:
        """Check an index that was just read against the size of its log file.

        Raises:
            CorruptIndexError: It refers to positions outside of the log.
        """
        positions = self._columns[self._POSITIONS]
        if positions and not 0 < positions[0] <= positions[-1] < log_bytes:
            raise CorruptIndexError(f"an entry points beyond the log's {log_bytes} bytes")

    def _entry(self, numbers: tuple[int, int] | None) -> OffsetEntry | None:
        if numbers is None:
            return None
        offset, position = numbers
        if position <= 0:  # The first batch never has an entry.
            raise CorruptIndexError(f"an entry has the invalid position {position}")
        return OffsetEntry(Offset(self._base_offset + offset), position)


class TimeIndex(_Index):
    """Finds a batch at or before a timestamp."""

    __slots__ = ()

    _ENTRY = struct.Struct(">qi")
    _TIMESTAMPS = 0
    _OFFSETS = 1

    def add(self, entry: TimeEntry) -> None:
        """Add an entry if its timestamp is larger than the last one: the index is in ascending
        order."""
        timestamps, offsets = self._columns
        if entry.timestamp_ms > (timestamps[-1] if timestamps else NO_TIMESTAMP):
            timestamps.append(entry.timestamp_ms)
            offsets.append(entry.last_offset - self._base_offset)

    def last(self) -> TimeEntry | None:
        return self._entry(self._last())

    def at_or_before(self, timestamp_ms: int) -> TimeEntry | None:
        """The last entry with this timestamp or an earlier one. All batches before its own are
        older."""
        return self._entry(self._last_up_to(self._TIMESTAMPS, timestamp_ms))

    def around(self, offset: Offset) -> list[TimeEntry]:
        """The last entry that `truncate` would keep, and the first that it would remove."""
        kept = self._count_below(self._OFFSETS, offset - self._base_offset)
        timestamps, offsets = self._columns
        return [
            TimeEntry(timestamps[at], Offset(self._base_offset + offsets[at]))
            for at in (kept - 1, kept)
            if 0 <= at < len(timestamps)
        ]

    def truncate(self, to: Offset) -> None:
        """Remove entries of batches that end at or after `to`."""
        self._remove_from(self._OFFSETS, to - self._base_offset)

    def _entry(self, numbers: tuple[int, int] | None) -> TimeEntry | None:
        if numbers is None:
            return None
        timestamp_ms, offset = numbers
        return TimeEntry(timestamp_ms, Offset(self._base_offset + offset))
