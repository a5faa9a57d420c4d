"""Selects the batches in a partition that a ShareFetch request can acquire.

    log         [ released ][ acquired ][ marker ][ new ][ aborted ][ new ][ new ] ...
    selected    [ released ]                      [ new ]           [ new ] enough

The log is read in chunks that double in size until enough records are found. The cost of a fetch is
therefore proportional to what it returns, however long the backlog is.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from broker.shares.deliveries import AcquiredRange, BatchRange
from klamm.common.ids import Offset
from klamm.storage.record_batch import BatchHeader, iter_batches
from klamm.storage.records import CorruptBatchError
from klamm.storage.verify import find_damage

RECORD_BYTES_GUESS = 128
"""The first read fetches this many bytes per wanted record."""


class FetchBudget(NamedTuple):
    """What a fetch may still take."""

    records: int
    size_bytes: int
    batches: int
    """Like `size_bytes`, this also counts the batches that are examined and left out."""
    loads: int = 1
    """The partitions whose records may be loaded from the disk. Cached records need no load."""

    @property
    def is_exhausted(self) -> bool:
        return min(self.records, self.size_bytes, self.batches) <= 0

    def minus(self, selection: "Selection") -> "FetchBudget":
        """What is left for other partitions."""
        return FetchBudget(
            self.records - selection.record_count,
            self.size_bytes - selection.examined_bytes,
            self.batches - selection.examined_batches,
            self.loads - selection.is_loading,
        )


class LogChunk(NamedTuple):
    """The result of one read of the log."""

    records: bytes
    is_aborted: Callable[[BatchHeader], bool]
    high_watermark: int
    may_have_gaps: bool
    """Whether compaction has removed batches."""


class Selection:
    """The batches that have been selected so far."""

    def __init__(self, available: Iterator[tuple[int, int]], budget: FetchBudget) -> None:
        """`available` comes from `Deliveries.available`, and must not be empty."""
        self._available = available
        self._budget = budget
        self.next_offset, self._last_available = next(available)
        """The next chunk has to begin at this offset."""
        self.first = self.next_offset
        self.last = self.first - 1
        """From `first` to `last`, all available records are in `batches`."""
        self.batches: dict[BatchRange, memoryview] = {}
        self.record_count = 0
        self.examined_bytes = 0
        self.examined_batches = 0
        self.is_out_of_locks = False
        """Whether the group may not acquire any later record yet."""
        self.may_load = budget.loads > 0
        self.is_loading = False
        """Whether the next chunk is not in the page cache."""
        self._is_full = False

    @property
    def is_complete(self) -> bool:
        return self._is_full or self.is_out_of_locks

    @property
    def next_bytes(self) -> int:
        """The size of the next chunk."""
        size_bytes = max(self._budget.records * RECORD_BYTES_GUESS, self.examined_bytes)
        return max(1, min(size_bytes, self._budget.size_bytes - self.examined_bytes))

    def add(self, chunk: LogChunk) -> None:
        """Select from the chunk that was read at `next_offset`.

        Raises:
            CorruptBatchError: A bit on the disk has flipped since the log verified a batch, and
                could make the group skip records. The batches before that one remain selected.
        """
        budget = self._budget
        expected_offset = start_offset = self.next_offset
        for header, batch in iter_batches(chunk.records):
            is_after_gap = header.base_offset > expected_offset and not chunk.may_have_gaps
            if is_after_gap or not expected_offset < header.next_offset <= chunk.high_watermark:
                raise CorruptBatchError(
                    f"the batch at offset {expected_offset} has an invalid offset"
                )
            expected_offset = header.next_offset
            if self.examined_batches and self.examined_bytes + len(batch) > budget.size_bytes:
                self._is_full = True
                return
            is_hidden = header.is_control or chunk.is_aborted(header)
            has_records = header.records_count > 0 and not is_hidden
            if not has_records:
                _verify(header, batch)
            self._examine(header.base_offset, expected_offset - 1, batch, has_records=has_records)
            self._is_full = (
                self.record_count >= budget.records or self.examined_batches >= budget.batches
            )
            if self.is_complete:
                return
        if expected_offset == start_offset:
            raise CorruptBatchError(f"the batch at offset {expected_offset} has an invalid length")

    def _examine(self, first: int, last: int, batch: memoryview, *, has_records: bool) -> None:
        self.examined_batches += 1
        self.examined_bytes += len(batch)
        self._advance_to(first)
        if self.is_out_of_locks:
            return
        available = self._advance_to(last + 1)
        if available and has_records:
            self.batches[first, last] = batch
            self.record_count += available

    def _advance_to(self, end: int) -> int:
        """Pass all offsets before `end`. Returns how many of them are available."""
        self.last = max(self.last, end - 1)
        count = 0
        while self._last_available < end:
            count += self._last_available - self.next_offset + 1
            next_range = next(self._available, None)
            if next_range is None:
                self.is_out_of_locks = True
                return count
            self.next_offset, self._last_available = next_range
        if self.next_offset < end:
            count += end - self.next_offset
            self.next_offset = end
        return count

    def records_of(self, acquired: Sequence[AcquiredRange]) -> memoryview:
        """The batches that contain the offsets that were acquired from this selection."""
        last = acquired[-1].last
        batches = [batch for (first, _), batch in self.batches.items() if first <= last]
        return memoryview(b"".join(batches))


def _verify(header: BatchHeader, batch: memoryview) -> None:
    """Verify a batch that is left out, because no member can do that.

    Raises:
        CorruptBatchError: The batch is damaged.
    """
    damage = find_damage(bytes(batch), Offset(header.base_offset), epochs_checksummed=False)
    if damage is not None:
        raise CorruptBatchError(f"the batch at offset {header.base_offset}: {damage[1]}")
