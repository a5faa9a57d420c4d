"""The offset index and the time index of a segment, in Kafka's file formats.

    .index      8 bytes per entry:  last offset of a batch, relative to the base offset   int32
                                    position of that batch in the .log file               int32
    .timeindex  12 bytes per entry: the largest timestamp so far, in ms                   int64
                                    last offset of its batch, relative to the base offset int32

Numbers are big-endian. Both indexes are sparse: an entry is added for a batch when
`index.interval.bytes` were appended since the last entry. They are kept in memory, and written when
the segment is rolled or closed. The formats have no checksum. So readers compare each entry that
they use with the batch, and rebuild the index from the log if it is wrong.
"""

import struct
import sys
from array import array
from bisect import bisect_left, bisect_right
from dataclasses import dataclass

from klamm.common.ids import Offset

OFFSET_ENTRY_BYTES = 8
TIME_ENTRY_BYTES = 12
POSITION_MAX = 2**31 - 1
"""The largest position in an entry, and therefore of a segment."""
RELATIVE_OFFSET_MAX = 2**31 - 1
NO_TIMESTAMP = -1

_TIME_ENTRY = struct.Struct(">qi")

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


class OffsetIndex:
    """Finds a batch at or before an offset or position."""

    __slots__ = ("_base_offset", "_offsets", "_positions")

    def __init__(self, base_offset: Offset) -> None:
        self._base_offset = base_offset
        self._offsets = array("i")
        self._positions = array("i")

    def __len__(self) -> int:
        return len(self._offsets)

    @property
    def size_bytes(self) -> int:
        return len(self._offsets) * OFFSET_ENTRY_BYTES

    def add(self, entry: OffsetEntry) -> None:
        self._offsets.append(entry.last_offset - self._base_offset)
        self._positions.append(entry.position)

    def last(self) -> OffsetEntry | None:
        return self._entry(len(self) - 1)

    def at_or_before(self, offset: Offset) -> OffsetEntry | None:
        """The last entry whose batch ends at or before `offset`."""
        return self._entry(bisect_right(self._offsets, offset - self._base_offset) - 1)

    def at_or_before_position(self, position: int) -> OffsetEntry | None:
        """The last entry whose batch starts at or before `position`."""
        return self._entry(bisect_right(self._positions, position) - 1)

    def truncate(self, size_bytes: int) -> None:
        """Remove entries of batches that start at or after this position of the log file."""
        kept = bisect_left(self._positions, size_bytes)
        del self._offsets[kept:], self._positions[kept:]

    def encode(self) -> bytes:
        entries = array("i", bytes(self.size_bytes))
        entries[0::2] = self._offsets
        entries[1::2] = self._positions
        if sys.byteorder == "little":
            entries.byteswap()
        return entries.tobytes()

    @classmethod
    def decode(cls, base_offset: Offset, data: bytes, log_bytes: int) -> "OffsetIndex":
        """Decode the index file of a log file with `log_bytes` bytes.

        Raises:
            CorruptIndexError: It is truncated, not in order, or refers to positions outside of the
                log.
        """
        if len(data) % OFFSET_ENTRY_BYTES:
            raise CorruptIndexError(f"{len(data)} bytes are not a whole number of entries")
        entries = array("i", data)
        if sys.byteorder == "little":
            entries.byteswap()
        index = cls(base_offset)
        index._offsets = entries[0::2]
        index._positions = entries[1::2]
        if not _ascends(index._offsets) or not _ascends(index._positions):
            raise CorruptIndexError("the entries are not in ascending order")
        if index._positions and not 0 <= index._positions[0] <= index._positions[-1] < log_bytes:
            raise CorruptIndexError(f"an entry points outside of {log_bytes} bytes")
        return index

    def _entry(self, at: int) -> OffsetEntry | None:
        if at < 0:
            return None
        return OffsetEntry(Offset(self._base_offset + self._offsets[at]), self._positions[at])


class TimeIndex:
    """Finds a batch at or before a timestamp."""

    __slots__ = ("_base_offset", "_offsets", "_timestamps")

    def __init__(self, base_offset: Offset) -> None:
        self._base_offset = base_offset
        self._timestamps = array("q")
        self._offsets = array("i")

    def __len__(self) -> int:
        return len(self._offsets)

    def add(self, entry: TimeEntry) -> None:
        """Add an entry if its timestamp is larger than the last one: the index is in ascending
        order."""
        last = self._timestamps[-1] if self._timestamps else NO_TIMESTAMP
        if entry.timestamp_ms <= last:
            return
        self._timestamps.append(entry.timestamp_ms)
        self._offsets.append(entry.last_offset - self._base_offset)

    def last(self) -> TimeEntry | None:
        return self._entry(len(self) - 1)

    def at_or_before(self, timestamp_ms: int) -> TimeEntry | None:
        """The last entry with this timestamp or an earlier one. All batches before its own are
        older."""
        return self._entry(bisect_right(self._timestamps, timestamp_ms) - 1)

    def truncate(self, to: Offset) -> None:
        """Remove entries of batches that end at or after `to`."""
        kept = bisect_left(self._offsets, to - self._base_offset)
        del self._offsets[kept:], self._timestamps[kept:]

    def encode(self) -> bytes:
        return b"".join(
            _TIME_ENTRY.pack(timestamp_ms, offset)
            for timestamp_ms, offset in zip(self._timestamps, self._offsets, strict=True)
        )

    @classmethod
    def decode(cls, base_offset: Offset, data: bytes) -> "TimeIndex":
        """Decode an index file.

        Raises:
            CorruptIndexError: It is truncated or not in order.
        """
        if len(data) % TIME_ENTRY_BYTES:
            raise CorruptIndexError(f"{len(data)} bytes are not a whole number of entries")
        index = cls(base_offset)
        for timestamp_ms, offset in _TIME_ENTRY.iter_unpack(data):
            index._timestamps.append(timestamp_ms)
            index._offsets.append(offset)
        if not _ascends(index._timestamps) or not _ascends(index._offsets):
            raise CorruptIndexError("the entries are not in ascending order")
        return index

    def _entry(self, at: int) -> TimeEntry | None:
        if at < 0:
            return None
        return TimeEntry(self._timestamps[at], Offset(self._base_offset + self._offsets[at]))


def _ascends(values: "array[int]") -> bool:
    return all(map(int.__lt__, values, values[1:]))
