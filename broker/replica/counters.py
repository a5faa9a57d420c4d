"""Per-partition counters, used by waiting fetches and by metrics."""

from collections import deque
from dataclasses import dataclass

from klamm.common.ids import Offset

CHANGE_BYTES = 1 << 40
"""The byte count for any change other than an append. It exceeds any fetch's `min.bytes`, so every
waiting fetch is answered."""


class ReadableBytes:
    """Monotonic byte counters. The difference between two values is how much has arrived since a
    fetch started waiting."""

    def __init__(self) -> None:
        self.appended = 0
        """For followers: all records."""
        self.committed = 0
        """For consumers: only records below the high watermark."""
        self.loaded = 0
        """For all readers: grows whenever data has been loaded from the disk for one of them."""
        self._uncommitted: deque[tuple[Offset, int]] = deque()
        """For each batch above the high watermark: its end offset, and `appended` after it."""
        self._segment_base_offset = Offset(0)

    def on_appended(self, size_bytes: int, end_offset: Offset, segment_base_offset: Offset) -> None:
        """`segment_base_offset` is the active segment's base offset. A new segment counts as a
        change, because a fetch in the previous one has nothing more to wait for."""
        if segment_base_offset != self._segment_base_offset:
            self._segment_base_offset = segment_base_offset
            self.appended += CHANGE_BYTES
        self.appended += size_bytes
        self._uncommitted.append((end_offset, self.appended))

    def on_high_watermark(self, high_watermark: Offset) -> None:
        while self._uncommitted and self._uncommitted[0][0] <= high_watermark:
            self.committed = self._uncommitted.popleft()[1]

    def on_released(self) -> None:
        """A quota no longer holds records back from a follower."""
        self.appended += CHANGE_BYTES

    def on_loaded(self) -> None:
        self.loaded += CHANGE_BYTES

    def on_changed(self) -> None:
        """Record any other change that all readers need to know about, such as a new leader."""
        self.appended += CHANGE_BYTES
        self.committed = self.appended
        self._uncommitted.clear()


@dataclass(slots=True)
class PartitionCounters:
    """For metrics."""

    bytes_produced: int = 0
    records_produced: int = 0
    bytes_consumed: int = 0
    appends: int = 0
    reads: int = 0
    refused_appends: int = 0
    refused_reads: int = 0
    isr_shrinks: int = 0
    isr_expands: int = 0
