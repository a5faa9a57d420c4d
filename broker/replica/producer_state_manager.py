"""The state of idempotent and transactional producers of one partition, rebuilt from its log.

        log   ├──────────┼───────────────┼───────────────▶ end
              │          └ saved table   └ saved table, as it was at that offset
              └ start

The producer table (`producer_state`) is immutable, so the manager can keep earlier versions in
memory without copying them. After a truncation, the manager takes the last version saved before the
new log end, and replays the batch headers from there. After a restart, it does the same from the
latest snapshot on disk. If a truncation finds no usable saved version, the manager replays the
whole log. Records before the log start offset cannot be replayed, so it keeps what the current
table says about them.

For transactions, two lists are kept beside the table:

- unstable transactions: open, or ended by a marker above the high watermark, which could still be
  lost. read_committed consumers read only up to the first of them (the last stable offset).
- aborted transactions: read_committed consumers skip their records.
"""

import json
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Any

from broker.replica.aborted_transactions import (
    AbortedTransactions,
    AbortedTxn,
    aborted_batch_filter,
)
from broker.replica.markers import read_marker
from broker.replica.producer_state import (
    NO_PRODUCERS,
    PRODUCERS_MAX,
    IncomingBatch,
    Marker,
    ProducedBatch,
    Producer,
    Producers,
    producers_before,
    with_batch,
    with_marker,
    without_expired,
)
from klamm.common.errors import CorruptLogError, LostRecordsError
from klamm.common.ids import NO_EPOCH, NO_OFFSET, Offset, OffsetAndEpoch
from klamm.storage.checksummed_text import join_with_checksum, verify_json
from klamm.storage.epochs import EpochChain
from klamm.storage.log import Log
from klamm.storage.record_batch import NO_PRODUCER_ID, BatchHeader, iter_batches

SAVE_INTERVAL_BATCHES = 512
"""Number of producers' batches between two saved tables."""

SAVED_TABLES_MAX = 16
"""An ordinary truncation removes only uncommitted batches, of which a producer has at most five, so
this is enough for 1,500 busy producers. With 100 of them, each saved table takes 0.1 MB."""

REPLAY_READ_BYTES = 1024 * 1024
QUICK_REPLAY_RECORDS_MAX = 1_000
"""The most records that are replayed in one step after a truncation."""

PIECE_BYTES = 64 * 1024
"""How many bytes are replayed per event loop iteration. With 100-byte batches, that takes 10 ms."""

SNAPSHOT_VERSION = 3

_ABORTED_KEY = b',"aborted":'
"""Starts the last field of a snapshot. It can be large, so it is encoded and decoded separately."""


class ProducerStateManager:
    """The producer state of one `Partition`."""

    def __init__(self) -> None:
        self.table: Producers = NO_PRODUCERS
        self.aborted = AbortedTransactions()
        self.first_skipped_offset: Offset | None = None
        """The first damaged batch that a replay has skipped, and that another replica may have. The
        state lacks whatever that batch said about its producer."""
        self._unstable: deque[Offset] = deque()
        """First offsets of unstable transactions, in ascending order."""
        self._marker_offsets: dict[Offset, Offset] = {}
        """For each unstable transaction that has ended: its first offset, and the offset of its
        marker."""
        self._open_since_ms: dict[Offset, int] = {}
        """For each open transaction, by first offset: when this process learned of it."""
        self._saved_tables: list[tuple[Offset, Producers]] = []
        self._batches_since_save = 0

    @property
    def has_state(self) -> bool:
        """Whether there is any state. If not, no snapshot is needed."""
        return bool(self.table or self.aborted)

    @property
    def first_unstable_offset(self) -> Offset | None:
        """The first offset of the oldest unstable transaction; None if there is none."""
        return self._unstable[0] if self._unstable else None

    def has_transaction_begun_before(self, time_ms: int) -> bool:
        """Whether a transaction has been open since before this monotonic time. One that was found
        in the log at startup counts from then."""
        return any(since_ms < time_ms for since_ms in self._open_since_ms.values())

    def on_high_watermark(self, high_watermark: Offset) -> None:
        """Transactions whose markers are below the high watermark are no longer unstable."""
        unstable = self._unstable
        marker_offsets = self._marker_offsets
        while unstable and marker_offsets.get(unstable[0], high_watermark) < high_watermark:
            del marker_offsets[unstable.popleft()]

    def aborted_between(self, start: Offset, end: Offset) -> list[AbortedTxn]:
        """Aborted transactions with records between these offsets."""
        return self.aborted.overlapping(start, end)

    def aborted_predicate(self) -> Callable[[BatchHeader], bool]:
        """Return a function that tells whether a batch belongs to an aborted transaction. It
        captures the current state, and may be called from any thread."""
        return aborted_batch_filter(self.aborted.copy())

    def apply_batch(self, header: BatchHeader, batch: bytes | memoryview, now_ms: int) -> None:
        """Update the state with a batch of the log: a producer's, or a transaction marker."""
        if header.producer_id == NO_PRODUCER_ID:
            return
        if not header.is_control:
            self.on_appended(header, Offset(header.base_offset), now_ms)
        elif (marker := read_marker(header, batch)) is not None:
            self.on_marker(marker, Offset(header.base_offset), now_ms)

    def on_appended(self, header: BatchHeader, base_offset: Offset, now_ms: int) -> None:
        """Update the state with a producer's batch. Batches without a producer id do not change
        it."""
        if header.producer_id == NO_PRODUCER_ID:
            return
        self._save_table(base_offset)
        self.table = with_batch(self.table, incoming_batch(header), base_offset, now_ms)
        if (
            header.is_transactional
            and self.table[header.producer_id].txn_first_offset == base_offset
        ):
            self._unstable.append(base_offset)
            self._open_since_ms[base_offset] = now_ms

    def on_marker(self, marker: Marker, offset: Offset, now_ms: int) -> None:
        """Update the state with a transaction marker."""
        self._save_table(offset)
        producer = self.table.get(marker.producer_id)
        first_offset = NO_OFFSET if producer is None else producer.txn_first_offset
        self.table = with_marker(self.table, marker, offset, now_ms)
        if first_offset == NO_OFFSET:
            return
        self._marker_offsets[first_offset] = offset
        self._open_since_ms.pop(first_offset, None)
        if not marker.is_commit:
            open_offsets = (start for start in self._unstable if start not in self._marker_offsets)
            last_stable_offset = next(open_offsets, Offset(offset + 1))
            self.aborted.append(
                AbortedTxn(marker.producer_id, first_offset, offset, last_stable_offset)
            )

    def _save_table(self, offset: Offset) -> None:
        if self._batches_since_save % SAVE_INTERVAL_BATCHES == 0:
            self._saved_tables.append((offset, self.table))
            del self._saved_tables[:-SAVED_TABLES_MAX]
        self._batches_since_save += 1

    def truncated(self, offset: Offset, log: Log, now_ms: int) -> "ProducerStateManager":
        """The state that the log will have once it is truncated to `offset`. This one is not
        changed.

        Raises:
            StorageError: As `replay`.
        """
        if not self.has_state:  # Otherwise a log without producers would be read from its start.
            return ProducerStateManager()
        manager, start = self.saved_state_before(offset, log)
        for _ in manager.replay_in_pieces(log, start, now_ms, REPLAY_READ_BYTES, up_to=offset):
            pass
        return manager

    def saved_state_before(self, offset: Offset, log: Log) -> "tuple[ProducerStateManager, Offset]":
        """The last state that was saved before `offset`, and the offset from which the log must be
        replayed."""
        manager = ProducerStateManager()
        manager.table = self.table
        manager._saved_tables = self._saved_tables.copy()
        manager.aborted = self.aborted.copy()
        start = manager._restore_saved_table(offset, log)
        if self.first_skipped_offset is not None and self.first_skipped_offset < start:
            manager.first_skipped_offset = self.first_skipped_offset
        return manager, start

    def is_quick_to_replay(self, offset: Offset, log: Log) -> bool:
        """Whether only a few records have to be replayed after a truncation to `offset`."""
        if not self.has_state:
            return True
        saved_offsets = (
            saved_offset
            for saved_offset, _ in reversed(self._saved_tables)
            if saved_offset <= offset
        )
        return offset - next(saved_offsets, log.log_start_offset) <= QUICK_REPLAY_RECORDS_MAX

    def _restore_saved_table(self, offset: Offset, log: Log) -> Offset:
        """Go back to the last table that was saved before `offset`. Returns the offset from which
        the log must be replayed."""
        start = log.log_start_offset
        # An earlier table cannot be brought up to date, because the batches after it are deleted.
        self._saved_tables = [
            saved_table for saved_table in self._saved_tables if start <= saved_table[0] <= offset
        ]
        if self._saved_tables:
            start, self.table = self._saved_tables.pop()
        else:
            self.table = producers_before(self.table, start, offset)
        self._batches_since_save = 0
        self.aborted.remove_from(start)
        self._rebuild_unstable()
        return start

    def _rebuild_unstable(self) -> None:
        """Derive the unstable transactions from the table."""
        self._open_since_ms = {
            producer.txn_first_offset: producer.last_append_ms
            for producer in self.table.values()
            if producer.txn_first_offset != NO_OFFSET
        }
        self._unstable = deque(sorted(self._open_since_ms))
        self._marker_offsets = {}

    def replay(self, log: Log, start: Offset, now_ms: int) -> None:
        """Update the state with all batches from `start` to the end of the log.

        Raises:
            StorageError: They cannot be read.
        """
        for _ in self.replay_in_pieces(log, start, now_ms, REPLAY_READ_BYTES):
            pass

    def replay_in_pieces(
        self,
        log: Log,
        start: Offset,
        now_ms: int,
        piece_bytes: int = PIECE_BYTES,
        up_to: Offset | None = None,
    ) -> Iterator[None]:
        """As `replay`, but yields after each piece of the log. Records may be appended meanwhile,
        and the first ones deleted, but the log must not be truncated. With `up_to`, later batches
        are omitted. Damaged batches are skipped."""
        offset = start
        while offset < (log.end_offset if up_to is None else up_to):
            if offset < log.log_start_offset:  # Batches were deleted before they were replayed.
                offset = start = self._reset(log)
                continue
            previous_offset = offset
            try:
                data = log.read_verified(offset, piece_bytes, up_to)
            except CorruptLogError as error:
                if self.first_skipped_offset is None and not isinstance(error, LostRecordsError):
                    self.first_skipped_offset = offset
                offset = log.mark_and_skip_damage(offset)
                yield
                continue
            for header, batch in iter_batches(data):
                if header.is_purged and self._is_open_before(start):
                    offset = start = self._reset(log)
                    previous_offset = NO_OFFSET
                    break
                self.apply_batch(header, batch, now_ms)
                if header.is_control:
                    # Otherwise the list of unstable transactions could grow to millions.
                    self.on_high_watermark(header.next_offset)
                offset = header.next_offset
            if offset == previous_offset:  # The next batch ends after `up_to`.
                return
            yield

    def _is_open_before(self, offset: Offset) -> bool:
        return self.first_unstable_offset is not None and self.first_unstable_offset < offset

    def _reset(self, log: Log) -> Offset:
        """Forget everything, because the marker of a transaction that seems open may no longer be
        in the log. Returns the offset from which the log must be replayed."""
        self.table = NO_PRODUCERS
        self.aborted = AbortedTransactions()
        self._saved_tables = []
        self._batches_since_save = 0
        self._rebuild_unstable()
        return log.log_start_offset

    def make_older(self, by_ms: int) -> None:
        """Add to every producer's idle time."""
        self.table = self.table.update(
            {
                producer_id: replace(producer, last_append_ms=producer.last_append_ms - by_ms)
                for producer_id, producer in self.table.items()
            }
        )

    def expire(
        self, now_ms: int, expiration_ms: int, log_start_offset: Offset, limit: int = PRODUCERS_MAX
    ) -> None:
        """Remove producers that have expired or exceed the limit, and aborted transactions whose
        records were deleted."""
        self.table = without_expired(self.table, now_ms, expiration_ms, limit)
        self.forget_aborted(log_start_offset)

    def forget_aborted(self, offset: Offset) -> None:
        """Remove aborted transactions that ended before this offset."""
        self.aborted.remove_before(offset)

    def snapshot(self, log: EpochChain) -> bytes:
        """The state as bytes, with the end offset and the last epoch of the log."""
        return self.snapshot_encoder(log)()

    def snapshot_encoder(self, log: EpochChain) -> Callable[[], bytes]:
        """Return a function that encodes the current state. Encoding takes seconds for a hundred
        thousand producers, and can run in any thread."""
        end = {"end_offset": log.end_offset, "epoch": log.last_epoch}
        return partial(_encode_snapshot, self.table, self.aborted.copy(), end)

    def restore(self, data: bytes, log: EpochChain, now_ms: int) -> Offset:
        """Load a snapshot. Returns the offset from which the log must be replayed: its start, if
        the snapshot is damaged or does not fit the log."""
        try:
            fields_end = verify_json(data)
            aborted_start = data.index(_ABORTED_KEY)
            snapshot: Any = json.loads(data[:aborted_start] + b"}")
            end_offset = Offset(_decode_int(snapshot["end_offset"]))
            end = OffsetAndEpoch(epoch=_decode_int(snapshot["epoch"]), offset=end_offset)
            if snapshot["version"] != SNAPSHOT_VERSION or not _matches_log(log, end):
                return log.start_offset
            table = {
                int(producer_id): Producer(
                    epoch=_decode_int(fields["epoch"]),
                    batches=tuple(_decode_batch(batch) for batch in fields["batches"]),
                    last_append_ms=now_ms,
                    **dict(
                        zip(
                            _TRANSACTION_FIELDS,
                            map(_decode_int, fields["transaction"]),
                            strict=True,
                        )
                    ),
                )
                for producer_id, fields in snapshot["producers"].items()
            }
            aborted = AbortedTransactions.from_json(
                data, aborted_start + len(_ABORTED_KEY), fields_end
            )
        except (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError):
            return log.start_offset
        self.table = NO_PRODUCERS.update(table)
        self.aborted = aborted
        self._rebuild_unstable()
        self.begin_at(end_offset)
        return end_offset

    def begin_at(self, end_offset: Offset) -> None:
        """The current state is that of the log up to this offset."""
        self._saved_tables = [(end_offset, self.table)]
        self._batches_since_save = 1


def _encode_snapshot(
    table: Producers, aborted: AbortedTransactions, end: Mapping[str, int]
) -> bytes:
    producers = {
        str(producer_id): {
            "epoch": producer.epoch,
            "batches": [
                [getattr(batch, name) for name in _BATCH_FIELDS] for batch in producer.batches
            ],
            "transaction": [getattr(producer, name) for name in _TRANSACTION_FIELDS],
        }
        for producer_id, producer in sorted(table.items())
    }
    fields = {"version": SNAPSHOT_VERSION, **end, "producers": producers}
    head = json.dumps(fields, separators=(",", ":")).encode().removesuffix(b"}")
    return join_with_checksum(chain((head, _ABORTED_KEY), aborted.json_pieces()))


def _matches_log(log: EpochChain, end: OffsetAndEpoch) -> bool:
    """Whether a snapshot with this end belongs to the log's history, meaning that its last record
    is in the log or just before the log's start. Without an epoch, this cannot be shown (Raft,
    section 5.3)."""
    return end.epoch != NO_EPOCH and log.holds(end)


_BATCH_FIELDS = ("first_sequence", "last_sequence", "base_offset", "last_offset")
_TRANSACTION_FIELDS = (
    "txn_first_offset",
    "last_marker_offset",
    "coordinator_epoch",
    "timestamp_ms",
)
"""Names of the fields, in the order that they have in a snapshot."""


def _decode_batch(numbers: list[object]) -> ProducedBatch:
    return ProducedBatch(**dict(zip(_BATCH_FIELDS, map(_decode_int, numbers), strict=True)))


# Any: offsets, epochs and sequences are numbers alike there.
def _decode_int(value: object) -> Any:
    """Accept any 64-bit number, because clients choose some of them, such as the timestamps."""
    if isinstance(value, bool) or not isinstance(value, int) or not -(2**63) <= value < 2**63:
        raise ValueError(f"{value!r} is not a number")
    return value


def incoming_batch(header: BatchHeader) -> IncomingBatch:
    return IncomingBatch(
        producer_id=header.producer_id,
        epoch=header.producer_epoch,
        first_sequence=header.base_sequence,
        last_offset_delta=header.last_offset_delta,
        is_transactional=header.is_transactional,
        timestamp_ms=header.max_timestamp_ms,
    )
