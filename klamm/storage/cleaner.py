"""The compaction algorithm, which keeps only the last record for each key. It does no I/O.

    offset      0  1  2    3  4    5     6  7              0 … 4      5     6  7
    before    [ a  b  a ][ b  a ][ c ][  a  b ]    after  [ empty ][ c ][  a  b ]

First, `LatestOffsets` finds the last offset of each key in the part of the log that was never
compacted. Then a `Cleaner` rewrites all batches from the beginning of the log to the end of that
part. Records keep their offsets and stay in their batches. One empty batch, a filler, replaces
batches that have no records left, so that there are no gaps between offsets, and the start offsets
of leader epochs do not change.

A record with a null value (a tombstone) marks its key as deleted. The tombstone itself is purged
`delete.retention.ms` after it is first compacted, and so is the marker of a transaction that has no
records left. The batches they were in are flagged (`BatchHeader.is_purged`). Records from aborted
transactions are removed immediately.

For speed, neither step decodes values or headers (`spans.py`), and the second step does not scan a
batch again if the first has shown that all its records are superseded.

Source: Kafka's Cleaner, KIP-534.
"""

from collections.abc import Callable, Iterable
from hashlib import blake2b
from typing import NamedTuple

from klamm.common.ids import Epoch, Offset
from klamm.storage.record_batch import (
    NO_PRODUCER_ID,
    OFFSET_MAX,
    PURGED_HORIZON_MS,
    BatchHeader,
    empty_batch,
    iter_batches,
    scan_batch,
    with_records,
)
from klamm.storage.records import INT64_MAX, CorruptBatchError
from klamm.storage.spans import Span

DIGEST_BYTES = 47
"""A key of this size or more is remembered by its digest, and a shorter key as it is, which is
faster. A key therefore never equals another key's digest."""
KEY_BYTES = 176
"""Memory for one key: the key or its digest, its offset, and the overhead of the dict."""

SLICES_MAX = 1024 * 1024
"""Limit for the size of an `_OffsetFilter`, in bytes."""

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


class _OffsetFilter:
    """Tells which parts of a range contain none of the given offsets, using bounded memory.

    It divides the range into equal slices, and marks each slice that contains one of the offsets.
    """

    def __init__(self, start: Offset, end: Offset, offsets: Iterable[int]) -> None:
        self._start = start
        self._slice_size = (end - start) // SLICES_MAX + 1
        self._marks = bytearray(self._slice_of(end) + 1)
        for offset in offsets:
            if offset >= start:
                self._marks[self._slice_of(offset)] = True

    def may_contain(self, first: int, last: int) -> bool:
        """False only if none of the offsets is from `first` to `last`, which are in the range."""
        return self._marks.find(True, self._slice_of(first), self._slice_of(last) + 1) >= 0

    def _slice_of(self, offset: int) -> int:
        return (offset - self._start) // self._slice_size


class LatestOffsets:
    """The last offset of each key within a range of the log."""

    def __init__(
        self, start: Offset, keys_max: int, is_aborted: IsAborted = _never_aborted
    ) -> None:
        self.end = start
        """The end of the range that was read so far."""
        self._keys_max = keys_max
        self._is_aborted = is_aborted
        self._offsets: dict[bytes, int] = {}
        self._known_start = start
        self._known_end = start
        """Between these offsets, no batch was skipped because it was damaged or invalid."""
        self._filter: _OffsetFilter | None = None
        """The latest offsets in that range. It is built when it is first needed."""

    @property
    def is_full(self) -> bool:
        return len(self._offsets) >= self._keys_max

    def take(self, data: bytes) -> None:
        """Read further batches, until the limit of keys is reached."""
        self._filter = None
        for header, batch in iter_batches(data):
            if self.is_full:
                return
            if header.is_control or self._is_aborted(header) or self._add_keys(header, batch):
                if header.base_offset != self._known_end:
                    self._known_start = Offset(header.base_offset)
                self._known_end = header.next_offset
            self.end = header.next_offset

    def _add_keys(self, header: BatchHeader, batch: memoryview) -> bool:
        """Returns whether the batch could be scanned."""
        scanned = _scan(header, batch)
        if scanned is None:
            return False
        _, spans = scanned
        for offset, key, _, _, _, _ in spans:
            if key is not None:
                self._offsets[key if len(key) < DIGEST_BYTES else _digest(key)] = offset
        return True

    def may_have_survivors(self, header: BatchHeader) -> bool:
        """False only if `take` has read this batch, and none of its records is the last of its
        key."""
        if header.base_offset < self._known_start or header.next_offset > self._known_end:
            return True
        if self._filter is None:
            self._filter = _OffsetFilter(self._known_start, self._known_end, self._offsets.values())
        return self._filter.may_contain(header.base_offset, header.last_offset)

    def survivors(self, spans: list[Span]) -> list[Span]:
        """The records for which the range has no later record with the same key."""
        kept = []
        for span in spans:
            offset, key, _, _, _, _ = span
            if key is None:  # It was written before the topic was compacted.
                if offset >= self.end:
                    kept.append(span)
            elif offset >= self._offsets.get(key if len(key) < DIGEST_BYTES else _digest(key), -1):
                kept.append(span)
        return kept


class Expiry(NamedTuple):
    """When the tombstones of a batch, or its marker, may be purged."""

    horizon_ms: int
    """Milliseconds since the Unix epoch."""
    end_offset: Offset
    """The batch's end offset."""


class _EmptyRange(NamedTuple):
    """Consecutive batches without records, in one leader epoch."""

    start: Offset
    purged_end: Offset
    """The end of the last purged batch, or `start` if there is none. The run is split there, so
    that a replica that still has that batch does not receive a purged filler."""
    end: Offset
    leader_epoch: Epoch

    @property
    def fillers(self) -> bytes:
        parts = (self.start, self.purged_end, True), (self.purged_end, self.end, False)
        return b"".join(
            empty_batch(start, Offset(end - 1), self.leader_epoch, is_purged=is_purged)
            for start, end, is_purged in parts
            if start < end
        )


class Cleaner:
    """One pass over a log, from its beginning."""

    def __init__(
        self,
        latest: LatestOffsets,
        *,
        now_ms: int,
        delete_retention_ms: int,
        stamp_ms: int = 0,
        purge_before: int = OFFSET_MAX,
        last_producer_batches: frozenset[Offset] = frozenset(),
        is_aborted: IsAborted = _never_aborted,
    ) -> None:
        """
        Args:
            latest: The last offset of each key. Batches beyond its range are left unchanged.
            now_ms: The current time, in milliseconds since the Unix epoch.
            delete_retention_ms: How long tombstones and markers are kept.
            stamp_ms: The time from which they are kept, if that is later than `now_ms`.
            purge_before: Expired tombstones and markers are removed only below this offset.
            last_producer_batches: The base offsets of batches to keep even if they have no records
                left, because replicas use them to detect duplicates from idempotent producers.
            is_aborted: The same `IsAborted` that `latest` has used.
        """
        self.end = Offset(0)
        """The end offset of the last batch that was read."""
        self.purged_end = Offset(0)
        """The end offset of the last batch that this pass has purged."""
        self.next_expiry: Expiry | None = None
        """The earliest expiry among the remaining tombstones and markers."""
        self.added_ms = 0
        """See `Segment.added_ms`."""
        self._latest = latest
        self._now_ms = now_ms
        self._horizon_ms = min(max(now_ms, stamp_ms) + delete_retention_ms, INT64_MAX)
        self._purge_before = purge_before
        self._last_producer_batches = last_producer_batches
        self._is_aborted = is_aborted
        self._producers_with_records: set[int] = set()
        """The producers whose current transaction still has records. Used only for membership
        tests."""
        self._empty_range: _EmptyRange | None = None

    @property
    def cleaned_end(self) -> Offset:
        """The offset up to which batches were compacted so far."""
        return min(self.end, self._latest.end)

    def clean(self, data: bytes) -> bytes:
        """Compact whole batches. Fillers at their end may be returned by the next call."""
        kept: list[bytes] = []
        for header, batch in iter_batches(data):
            cleaned = self._clean_batch(header, batch)
            if cleaned:
                kept += (self.finish(), cleaned)
            else:
                kept.append(self._drop_batch(header))
            self.end = header.next_offset
        return b"".join(kept)

    def finish(self) -> bytes:
        """Return the last fillers, if there are any."""
        empty_range = self._empty_range
        self._empty_range = None
        return b"" if empty_range is None else empty_range.fillers

    def _drop_batch(self, header: BatchHeader) -> bytes:
        """Remove a batch: extend the current run of empty batches, or begin another."""
        empty_range = self._empty_range
        fillers = b""
        if (
            empty_range is None
            or empty_range.leader_epoch != header.leader_epoch
            or header.last_offset - empty_range.start > OFFSET_DELTA_MAX
        ):
            fillers = self.finish()
            start = Offset(header.base_offset)
            empty_range = _EmptyRange(start, start, start, Epoch(header.leader_epoch))
        purged_end = header.next_offset if self._is_purged(header) else empty_range.purged_end
        self._empty_range = empty_range._replace(purged_end=purged_end, end=header.next_offset)
        return fillers

    def _clean_batch(self, header: BatchHeader, batch: memoryview) -> bytes:
        """The batch with its remaining records; empty if it can be removed."""
        if header.base_offset >= self._latest.end:
            # Its keys were not looked up, so the values that its tombstones delete are still there.
            return bytes(batch)
        if header.producer_id != NO_PRODUCER_ID and header.is_control:
            return self._clean_marker(header, batch)
        retained = bytes(batch) if header.is_control else self._clean_records(header, batch)
        if retained and header.is_transactional:
            self._producers_with_records.add(header.producer_id)
        return retained

    def _clean_marker(self, header: BatchHeader, batch: memoryview) -> bytes:
        has_records = header.producer_id in self._producers_with_records
        self._producers_with_records.discard(header.producer_id)
        if has_records or header.base_offset in self._last_producer_batches:
            return bytes(batch)
        if self._is_expired(header):
            self.purged_end = header.next_offset
            return b""
        horizon_ms = self._keep_until_expiry(header)
        if horizon_ms == header.delete_horizon_ms:
            return bytes(batch)
        data, spans = scan_batch(batch, header)
        return with_records(header, data, spans, horizon_ms)

    def _clean_records(self, header: BatchHeader, batch: memoryview) -> bytes:
        data = b""
        kept: list[Span] = []
        if not self._is_aborted(header) and self._latest.may_have_survivors(header):
            scanned = _scan(header, batch)
            if scanned is None:
                return bytes(batch)
            data, spans = scanned
            kept = self._latest.survivors(spans)
        horizon_ms = PURGED_HORIZON_MS if header.is_purged else None
        with_values = _without_tombstones(kept)
        if len(with_values) < len(kept):
            if self._is_expired(header):
                kept = with_values
                self.purged_end = header.next_offset
                horizon_ms = PURGED_HORIZON_MS
            else:
                horizon_ms = self._keep_until_expiry(header)
        is_last = header.producer_id != NO_PRODUCER_ID and (
            header.base_offset in self._last_producer_batches
        )
        if not kept and not is_last:
            return b""
        if len(kept) == header.records_count and horizon_ms == header.delete_horizon_ms:
            return bytes(batch)
        return with_records(header, data, kept, horizon_ms)

    def _is_expired(self, header: BatchHeader) -> bool:
        """Whether the batch's tombstones, or its marker, are to be purged."""
        horizon_ms = header.delete_horizon_ms
        is_over = horizon_ms is not None and self._now_ms + self.added_ms >= horizon_ms
        return is_over and header.next_offset <= self._purge_before

    def _is_purged(self, header: BatchHeader) -> bool:
        """Whether the present batch was purged, by this pass or an earlier one."""
        return header.is_purged or self.purged_end == header.next_offset

    def _keep_until_expiry(self, header: BatchHeader) -> int:
        """Keep the batch's tombstone or marker for now, and return its delete horizon."""
        # A producer may have set any horizon, but must not be able to choose the one that marks
        # purged batches.
        horizon_ms = header.delete_horizon_ms
        if horizon_ms is None or horizon_ms <= PURGED_HORIZON_MS:
            horizon_ms = self._horizon_ms
        expiry = Expiry(horizon_ms, header.next_offset)
        self.next_expiry = min(expiry, self.next_expiry or expiry)
        return horizon_ms


def _without_tombstones(spans: list[Span]) -> list[Span]:
    kept = []
    for span in spans:
        _, _, is_tombstone, _, _, _ = span
        if not is_tombstone:
            kept.append(span)
    return kept


def _scan(header: BatchHeader, batch: memoryview) -> tuple[bytes, list[Span]] | None:
    """As `scan_batch`, but returns None if the records are invalid or over a limit. Clients can
    produce such batches; they are kept unchanged."""
    if header.records_count > RECORDS_MAX:
        return None
    try:
        return scan_batch(batch, header, BATCH_BYTES_MAX)
    except CorruptBatchError:
        return None
