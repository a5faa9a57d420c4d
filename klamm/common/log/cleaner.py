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

Source: Kafka's Cleaner, KIP-534.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import NamedTuple

from klamm.common.ids import Epoch, Offset
from klamm.common.log.record_batch import (
    NO_PRODUCER_ID,
    OFFSET_MAX,
    PURGED_HORIZON_MS,
    BatchHeader,
    empty_batch,
    iter_batches,
    peek_header,
    walk_records,
    with_records,
)
from klamm.common.log.records import INT64_MAX, CorruptBatchError, Record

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


class Expiry(NamedTuple):
    """When the tombstones of a batch, or its marker, may be purged."""

    horizon_ms: int
    """Milliseconds since the Unix epoch."""
    end_offset: Offset
    """The batch's end offset."""


class _Run(NamedTuple):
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
        purge_before: int = OFFSET_MAX,
        last_of_producers: frozenset[Offset] = frozenset(),
        is_aborted: IsAborted = _never_aborted,
    ) -> None:
        """
        Args:
            latest: The last offset of each key. Batches beyond its range are left unchanged.
            now_ms: The current time, in milliseconds since the Unix epoch.
            delete_retention_ms: How long tombstones and markers are kept.
            purge_before: Expired tombstones and markers are removed only below this offset.
            last_of_producers: The base offsets of batches to keep even if they have no records
                left, because replicas use them to detect duplicates from idempotent producers.
            is_aborted: See `IsAborted`.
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
        self._horizon_ms = min(now_ms + delete_retention_ms, INT64_MAX)
        self._purge_before = purge_before
        self._last_of_producers = last_of_producers
        self._is_aborted = is_aborted
        self._with_records: set[int] = set()
        """The producers whose current transaction still has records. Used only for membership
        tests."""
        self._run: _Run | None = None

    @property
    def cleaned_end(self) -> Offset:
        """The offset up to which batches were compacted so far."""
        return min(self.end, self._latest.end)

    def clean(self, data: bytes) -> bytes:
        """Compact whole batches. Fillers at their end may be returned by the next call."""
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
        """Return the last fillers, if there are any."""
        run = self._run
        self._run = None
        return b"" if run is None else run.fillers

    def _pass_over(self, header: BatchHeader) -> bytes:
        """Remove a batch: extend the current run of empty batches, or begin another."""
        run = self._run
        before = b""
        if (
            run is None
            or run.leader_epoch != header.leader_epoch
            or header.last_offset - run.start > OFFSET_DELTA_MAX
        ):
            before = self.finish()
            start = Offset(header.base_offset)
            run = _Run(start, start, start, Epoch(header.leader_epoch))
        purged_end = header.next_offset if self._is_purged(header) else run.purged_end
        self._run = run._replace(purged_end=purged_end, end=header.next_offset)
        return before

    def _cleaned(self, header: BatchHeader, batch: memoryview) -> bytes:
        """The batch with its remaining records; empty if it can be removed."""
        if header.base_offset >= self._latest.end:
            # Its keys were not looked up, so the values that its tombstones delete are still there.
            return bytes(batch)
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
        if self._is_expired(header):
            self.purged_end = header.next_offset
            return b""
        horizon_ms = self._keep_until_expiry(header)
        if horizon_ms == header.delete_horizon_ms:
            return bytes(batch)
        return with_records(header, list(walk_records(batch)), horizon_ms)

    def _cleaned_records(self, header: BatchHeader, batch: memoryview) -> bytes:
        found = [] if self._is_aborted(header) else _records(batch)
        if found is None:
            return bytes(batch)
        kept = [record for record in found if not self._latest.supersede(record)]
        horizon_ms = PURGED_HORIZON_MS if header.is_purged else None
        if any(record.value is None for record in kept):
            if self._is_expired(header):
                kept = [record for record in kept if record.value is not None]
                self.purged_end = header.next_offset
                horizon_ms = PURGED_HORIZON_MS
            else:
                horizon_ms = self._keep_until_expiry(header)
        is_last = header.producer_id != NO_PRODUCER_ID and (
            header.base_offset in self._last_of_producers
        )
        if not kept and not is_last:
            return b""
        if len(kept) == header.records_count and horizon_ms == header.delete_horizon_ms:
            return bytes(batch)
        return with_records(header, kept, horizon_ms)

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


def _records(batch: memoryview) -> list[Record] | None:
    """Returns None if the records cannot be decoded. Clients can produce such batches; they are
    kept unchanged."""
    if peek_header(batch).records_count > RECORDS_MAX:
        return None
    try:
        return list(walk_records(batch, BATCH_BYTES_MAX))
    except CorruptBatchError:
        return None
