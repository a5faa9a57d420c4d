"""Compaction: keeps only the last record of each key. Pure.

    offset      0  1  2    3  4    5     6  7              0 … 4      5     6  7
    before    [ a  b  a ][ b  a ][ c ][  a  b ]    after  [ empty ][ c ][  a  b ]

First, `LatestOffsets` finds the last offset of each key in the part of the log that was never
compacted. Then a `Cleaner` rewrites all batches from the beginning of the log. Records keep their
offsets and stay in their batches. One empty batch replaces batches that have no records left, so
that there are no gaps between offsets, and the start offsets of leader epochs do not change.

A record without a value (a tombstone) says that its key is deleted. It is removed
`delete.retention.ms` after it was first compacted. The same applies to the marker of a transaction
without remaining records. Records of aborted transactions are removed at once.

Source: Kafka's Cleaner, KIP-534.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import NamedTuple

from klamm.common.ids import Epoch, Offset
from klamm.common.log.record_batch import (
    NO_PRODUCER_ID,
    BatchHeader,
    empty_batch,
    iter_batches,
    peek_header,
    walk_records,
    with_records,
)
from klamm.common.log.records import CorruptBatchError, Record

DIGEST_BYTES = 16
KEY_BYTES = 160
"""Memory for one key: its digest, its offset, and the overhead of the dict."""

OFFSET_DELTA_MAX = 2**31 - 1

RECORDS_MAX = 200_000
BATCH_BYTES_MAX = 64 * 1024 * 1024
"""Limits for one batch, decompressed. A batch over a limit is not compacted, to save memory."""


IsAborted = Callable[[BatchHeader], bool]
"""Returns whether the batch belongs to an aborted transaction."""


def _never_aborted(_: BatchHeader) -> bool:
    return False


def _digest(key: bytes) -> bytes:
    return blake2b(key, digest_size=DIGEST_BYTES).digest()


class LatestOffsets:
    """The last offset of each key within a range of the log."""

    def __init__(
        self, start: Offset, keys_max: int, is_aborted: IsAborted = _never_aborted
    ) -> None:
        self.end = start
        """The end of the range that was read so far."""
        self._keys_max = keys_max
        self._is_aborted = is_aborted
        self._offsets: dict[bytes, Offset] = {}

    @property
    def is_full(self) -> bool:
        return len(self._offsets) >= self._keys_max

    def take(self, data: bytes) -> None:
        """Read further batches, until the limit of keys is reached."""
        for header, batch in iter_batches(data):
            if self.is_full:
                return
            if not header.is_control and not self._is_aborted(header):
                for record in _records(batch) or ():
                    if record.key is not None:
                        self._offsets[_digest(record.key)] = record.offset
            self.end = header.next_offset

    def supersede(self, record: Record) -> bool:
        """Whether there is a later record with the same key in the range."""
        if record.offset >= self.end:
            return False
        if record.key is None:
            return True  # It was written before the topic was compacted.
        return self._offsets.get(_digest(record.key), -1) > record.offset


class _Run(NamedTuple):
    """Consecutive batches without records, in one leader epoch."""

    start: Offset
    next_offset: Offset
    leader_epoch: Epoch

    @property
    def batch(self) -> bytes:
        return empty_batch(self.start, Offset(self.next_offset - 1), self.leader_epoch)


class Cleaner:
    """Rewrites one segment, or several consecutive ones into one."""

    def __init__(
        self,
        latest: LatestOffsets,
        *,
        now_ms: int,
        delete_retention_ms: int,
        last_of_producers: frozenset[Offset] = frozenset(),
        is_aborted: IsAborted = _never_aborted,
    ) -> None:
        """
        Args:
            latest: The last offset of each key.
            now_ms: Since 1970.
            delete_retention_ms: How long tombstones are kept.
            last_of_producers: Base offsets of batches that are kept, even without records: from
            them, a
                replica recognises duplicates of idempotent producers.
            is_aborted: See `IsAborted`.
        """
        self.end = Offset(0)
        """The end offset of the last batch that was read."""
        self._latest = latest
        self._now_ms = now_ms
        self._horizon_ms = now_ms + delete_retention_ms
        self.added_ms = 0
        """See `Segment.added_ms`."""
        self._last_of_producers = last_of_producers
        self._is_aborted = is_aborted
        self._with_records: set[int] = set()
        """Producers of which the current transaction still has records. For membership only."""
        self._run: _Run | None = None

    def clean(self, data: bytes) -> bytes:
        """Compact whole batches. An empty batch at their end may be returned by the next call."""
        kept: list[bytes] = []
        for header, batch in iter_batches(data):
            cleaned = self._cleaned(header, batch)
            if cleaned:
                kept += (self.finish(), cleaned)
            else:
                kept.append(self._pass_over(header))
            self.end = header.next_offset
        return b"".join(kept)

    def finish(self) -> bytes:
        """Return the last empty batch, if there is one."""
        run, self._run = self._run, None
        return b"" if run is None else run.batch

    def _pass_over(self, header: BatchHeader) -> bytes:
        """Remove a batch: extend the current run of empty batches, or begin another."""
        run, start = self._run, Offset(header.base_offset)
        goes_on = (
            run is not None
            and run.leader_epoch == header.leader_epoch
            and header.last_offset - run.start <= OFFSET_DELTA_MAX
        )
        if run is not None and goes_on:
            self._run = run._replace(next_offset=header.next_offset)
            return b""
        before = self.finish()
        self._run = _Run(start, header.next_offset, Epoch(header.leader_epoch))
        return before

    def _cleaned(self, header: BatchHeader, batch: memoryview) -> bytes:
        """The batch with its remaining records; empty if it can be removed."""
        if header.producer_id != NO_PRODUCER_ID and header.is_control:
            return self._cleaned_marker(header, batch)
        stays = bytes(batch) if header.is_control else self._cleaned_records(header, batch)
        if stays and header.is_transactional:
            self._with_records.add(header.producer_id)
        return stays

    def _cleaned_marker(self, header: BatchHeader, batch: memoryview) -> bytes:
        has_records = header.producer_id in self._with_records
        self._with_records.discard(header.producer_id)
        if has_records or header.base_offset in self._last_of_producers:
            return bytes(batch)
        if header.delete_horizon_ms is None:
            return with_records(header, list(walk_records(batch)), self._horizon_ms)
        return b"" if self._is_over(header.delete_horizon_ms) else bytes(batch)

    def _is_over(self, horizon_ms: int) -> bool:
        return self._now_ms + self.added_ms >= horizon_ms

    def _emptied(self, header: BatchHeader) -> bytes:
        """The batch without records if it is needed for its producer's state, otherwise nothing."""
        stays = header.base_offset in self._last_of_producers
        if header.producer_id == NO_PRODUCER_ID or not stays:
            return b""
        return with_records(header, ())

    def _cleaned_records(self, header: BatchHeader, batch: memoryview) -> bytes:
        if self._is_aborted(header):
            return self._emptied(header)
        found = _records(batch)
        if found is None:
            return bytes(batch)
        horizon_ms = header.delete_horizon_ms
        is_over = horizon_ms is not None and self._is_over(horizon_ms)
        kept = [
            record
            for record in found
            if not self._latest.supersede(record) and not (is_over and record.value is None)
        ]
        if not kept:
            return self._emptied(header)
        has_tombstones = any(record.value is None for record in kept)
        if has_tombstones and horizon_ms is None:
            horizon_ms = self._horizon_ms
        elif len(kept) == len(found):
            return bytes(batch)
        return with_records(header, kept, horizon_ms if has_tombstones else None)


def _records(batch: memoryview) -> list[Record] | None:
    """Returns None if the records cannot be decoded. Clients can produce such batches; they are
    kept unchanged."""
    if peek_header(batch).records_count > RECORDS_MAX:
        return None
    try:
        return list(walk_records(batch, BATCH_BYTES_MAX))
    except CorruptBatchError:
        return None
