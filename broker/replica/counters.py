"""Per-partition counters, used by waiting fetches and by metrics."""

from collections import deque
from dataclasses import dataclass

from klamm.common.ids import Offset

CHANGE_BYTES = 1 << 40
"""Stands for changes other than appended records: more than the `min.bytes` of any fetch, so that
every waiting fetch is answered."""


class ReadableBytes:
    """Counts that only grow. How much has arrived since a fetch began to wait is the difference
    between two values."""

    def __init__(self) -> None:
        self.appended = 0
        """For followers: all records."""
        self.committed = 0
        """For consumers: only records below the high watermark."""
        self.loaded = 0
        """For all readers: grows whenever data has been loaded from the disk for one of them."""
        self._uncommitted: deque[tuple[Offset, int]] = deque()
        """For each batch above the high watermark: its end offset, and `appended` after it."""
        self._segment = Offset(0)

    def on_appended(self, size_bytes: int, end_offset: Offset, segment: Offset) -> None:
        """`segment` is the base offset of the active segment. A new one is a change, because a
        fetch in the former one has nothing more to wait for."""
        if segment != self._segment:
            self._segment = segment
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
        """Something else has changed, of which all readers have to know, such as the leader."""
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
