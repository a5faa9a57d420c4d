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
    NO_OFFSET,
    NO_PRODUCER_ID,
    NO_PRODUCERS,
    PRODUCERS_MAX,
    IncomingBatch,
    Marker,
    ProducedBatch,
    Producer,
    Producers,
    appended,
    ended,
    expired,
    last_seen_before,
)
from klamm.common.errors import CorruptLogError, LostRecordsError
from klamm.common.ids import NO_EPOCH, Offset, OffsetAndEpoch
from klamm.storage.checksummed_text import join_with_checksum, verify_json
from klamm.storage.epochs import EpochChain
from klamm.storage.log import Log
from klamm.storage.record_batch import BatchHeader, iter_batches

SAVE_INTERVAL_BATCHES = 512
"""Number of producers' batches between two saved tables."""

SAVED_TABLES_MAX = 16
"""An ordinary truncation removes only uncommitted batches, of which a producer has at most five, so
this is enough for 1,500 busy producers. With 100 of them, each saved table takes 0.1 MB."""

REPLAY_READ_BYTES = 1024 * 1024
NEAR_RECORDS = 1_000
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
        self.first_skipped: Offset | None = None
        """The first damaged batch that a replay has skipped, and that another replica may have. The
        state lacks whatever that batch said about its producer."""
        self._unstable: deque[Offset] = deque()
        """First offsets of unstable transactions, in ascending order."""
        self._ended: dict[Offset, Offset] = {}
        """For each unstable transaction that has ended: its first offset, and the offset of its
        marker."""
        self._open_since_ms: dict[Offset, int] = {}
        """For each open transaction, by first offset: when this process learned of it."""
        self._saved_tables: list[tuple[Offset, Producers]] = []
        self._since_saved = 0

    @property
    def has_state(self) -> bool:
        """Whether there is any state. If not, no snapshot is needed."""
        return bool(self.table or self.aborted)

    @property
    def first_unstable(self) -> Offset | None:
        """The first offset of the oldest unstable transaction; None if there is none."""
        return self._unstable[0] if self._unstable else None

    def has_transaction_begun_before(self, time_ms: int) -> bool:
        """Whether a transaction has been open since before this monotonic time. One that was found
        in the log at startup counts from then."""
        return any(since_ms < time_ms for since_ms in self._open_since_ms.values())

    def on_high_watermark(self, high_watermark: Offset) -> None:
        """Transactions whose markers are below the high watermark are no longer unstable."""
        unstable = self._unstable
        ended_at = self._ended
        while unstable and ended_at.get(unstable[0], high_watermark) < high_watermark:
            del ended_at[unstable.popleft()]

    def aborted_between(self, start: Offset, end: Offset) -> list[AbortedTxn]:
        """Aborted transactions with records between these offsets."""
        return self.aborted.between(start, end)

    def aborted_predicate(self) -> Callable[[BatchHeader], bool]:
        """Return a function that tells whether a batch belongs to an aborted transaction. It
        captures the current state, and may be called from any thread."""
        return aborted_batch_filter(self.aborted.copy())

    def take(self, header: BatchHeader, batch: bytes | memoryview, now_ms: int) -> None:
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
        self.table = appended(self.table, incoming(header), base_offset, now_ms)
        if header.is_transactional and self.table[header.producer_id].began_at == base_offset:
            self._unstable.append(base_offset)
            self._open_since_ms[base_offset] = now_ms

    def on_marker(self, marker: Marker, offset: Offset, now_ms: int) -> None:
        """Update the state with a transaction marker."""
        self._save_table(offset)
        known = self.table.get(marker.producer_id)
        began_at = NO_OFFSET if known is None else known.began_at
        self.table = ended(self.table, marker, offset, now_ms)
        if began_at == NO_OFFSET:
            return
        self._ended[began_at] = offset
        self._open_since_ms.pop(began_at, None)
        if not marker.is_commit:
            is_open = (start for start in self._unstable if start not in self._ended)
            open_from = next(is_open, Offset(offset + 1))
            self.aborted.append(AbortedTxn(marker.producer_id, began_at, offset, open_from))

    def _save_table(self, offset: Offset) -> None:
        if self._since_saved % SAVE_INTERVAL_BATCHES == 0:
            self._saved_tables.append((offset, self.table))
            del self._saved_tables[:-SAVED_TABLES_MAX]
        self._since_saved += 1

    def truncated(self, offset: Offset, log: Log, now_ms: int) -> "ProducerStateManager":
        """The state that the log will have once it is truncated to `offset`. This one is not
        changed.

        Raises:
            StorageError: As `replay`.
        """
        if not self.has_state:  # Otherwise a log without producers would be read from its start.
            return ProducerStateManager()
        manager, start = self.before(offset, log)
        for _ in manager.replay_in_pieces(log, start, now_ms, REPLAY_READ_BYTES, up_to=offset):
            pass
        return manager

    def before(self, offset: Offset, log: Log) -> "tuple[ProducerStateManager, Offset]":
        """The last state that was saved before `offset`, and the offset from which the log must be
        replayed."""
        manager = ProducerStateManager()
        manager.table = self.table
        manager._saved_tables = self._saved_tables.copy()
        manager.aborted = self.aborted.copy()
        start = manager._restore_saved_table(offset, log)
        if self.first_skipped is not None and self.first_skipped < start:
            manager.first_skipped = self.first_skipped
        return manager, start

    def is_near(self, offset: Offset, log: Log) -> bool:
        """Whether only a few records have to be replayed after a truncation to `offset`."""
        if not self.has_state:
            return True
        saved = (at for at, _ in reversed(self._saved_tables) if at <= offset)
        return offset - next(saved, log.log_start_offset) <= NEAR_RECORDS

    def _restore_saved_table(self, offset: Offset, log: Log) -> Offset:
        """Go back to the last table that was saved before `offset`. Returns the offset from which
        the log must be replayed."""
        start = log.log_start_offset
        # An earlier table cannot be brought up to date, because the batches after it are deleted.
        self._saved_tables = [saved for saved in self._saved_tables if start <= saved[0] <= offset]
        if self._saved_tables:
            start, self.table = self._saved_tables.pop()
        else:
            self.table = last_seen_before(self.table, start, offset)
        self._since_saved = 0
        self.aborted.remove_from(start)
        self._find_open()
        return start

    def _find_open(self) -> None:
        """Derive the unstable transactions from the table."""
        self._open_since_ms = {
            producer.began_at: producer.seen_ms
            for producer in self.table.values()
            if producer.began_at != NO_OFFSET
        }
        self._unstable = deque(sorted(self._open_since_ms))
        self._ended = {}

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
        at = start
        while at < (log.end_offset if up_to is None else up_to):
            if at < log.log_start_offset:  # Batches were deleted before they were replayed.
                at = start = self._reset(log)
                continue
            before = at
            try:
                data = log.read_verified(at, piece_bytes, up_to)
            except CorruptLogError as error:
                if self.first_skipped is None and not isinstance(error, LostRecordsError):
                    self.first_skipped = at
                at = log.mark_and_skip_damage(at)
                yield
                continue
            for header, batch in iter_batches(data):
                if header.is_purged and self._is_open_before(start):
                    at = start = self._reset(log)
                    before = NO_OFFSET
                    break
                self.take(header, batch, now_ms)
                if header.is_control:
                    # Otherwise the list of unstable transactions could grow to millions.
                    self.on_high_watermark(header.next_offset)
                at = header.next_offset
            if at == before:  # The next batch ends after `up_to`.
                return
            yield

    def _is_open_before(self, offset: Offset) -> bool:
        return self.first_unstable is not None and self.first_unstable < offset

    def _reset(self, log: Log) -> Offset:
        """Forget everything, because the marker of a transaction that seems open may no longer be
        in the log. Returns the offset from which the log must be replayed."""
        self.table = NO_PRODUCERS
        self.aborted = AbortedTransactions()
        self._saved_tables = []
        self._since_saved = 0
        self._find_open()
        return log.log_start_offset

    def make_older(self, by_ms: int) -> None:
        """Add to every producer's idle time."""
        self.table = self.table.update(
            {
                id_: replace(producer, seen_ms=producer.seen_ms - by_ms)
                for id_, producer in self.table.items()
            }
        )

    def expire(
        self, now_ms: int, expiration_ms: int, log_start_offset: Offset, limit: int = PRODUCERS_MAX
    ) -> None:
        """Remove producers that have expired or exceed the limit, and aborted transactions whose
        records were deleted."""
        self.table = expired(self.table, now_ms, expiration_ms, limit)
        self.forget_aborted(log_start_offset)

    def forget_aborted(self, before: Offset) -> None:
        """Remove aborted transactions that ended before this offset."""
        self.aborted.remove_before(before)

    def snapshot(self, log: EpochChain) -> bytes:
        """The state as bytes, with the end offset and the last epoch of the log."""
        return self.snapshot_encoder(log)()

    def snapshot_encoder(self, log: EpochChain) -> Callable[[], bytes]:
        """Return a function that encodes the current state. Encoding takes seconds for a hundred
        thousand producers, and can run in any thread."""
        end = {"end_offset": log.end_offset, "epoch": log.last_epoch}
        return partial(_encoded, self.table, self.aborted.copy(), end)

    def restore(self, data: bytes, log: EpochChain, now_ms: int) -> Offset:
        """Load a snapshot. Returns the offset from which the log must be replayed: its start, if
        the snapshot is damaged or does not fit the log."""
        try:
            fields_end = verify_json(data)
            aborted_start = data.index(_ABORTED_KEY)
            read: Any = json.loads(data[:aborted_start] + b"}")
            end_offset = Offset(_number(read["end_offset"]))
            end = OffsetAndEpoch(epoch=_number(read["epoch"]), offset=end_offset)
            if read["version"] != SNAPSHOT_VERSION or not _fits(log, end):
                return log.start_offset
            table = {
                int(id_): Producer(
                    epoch=_number(fields["epoch"]),
                    batches=tuple(_produced(one) for one in fields["batches"]),
                    seen_ms=now_ms,
                    **dict(zip(_TRANSACTION, map(_number, fields["transaction"]), strict=True)),
                )
                for id_, fields in read["producers"].items()
            }
            aborted = AbortedTransactions.from_json(
                data, aborted_start + len(_ABORTED_KEY), fields_end
            )
        except (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError):
            return log.start_offset
        self.table = NO_PRODUCERS.update(table)
        self.aborted = aborted
        self._find_open()
        self.begin_at(end_offset)
        return end_offset

    def begin_at(self, end_offset: Offset) -> None:
        """The current state is that of the log up to this offset."""
        self._saved_tables = [(end_offset, self.table)]
        self._since_saved = 1


def _encoded(table: Producers, aborted: AbortedTransactions, end: Mapping[str, int]) -> bytes:
    producers = {
        str(id_): {
            "epoch": producer.epoch,
            "batches": [[getattr(one, name) for name in _BATCH] for one in producer.batches],
            "transaction": [getattr(producer, name) for name in _TRANSACTION],
        }
        for id_, producer in sorted(table.items())
    }
    fields = {"version": SNAPSHOT_VERSION, **end, "producers": producers}
    head = json.dumps(fields, separators=(",", ":")).encode().removesuffix(b"}")
    return join_with_checksum(chain((head, _ABORTED_KEY), aborted.json_pieces()))


def _fits(log: EpochChain, end: OffsetAndEpoch) -> bool:
    """Whether a snapshot with this end belongs to the log's history, meaning that its last record
    is in the log or just before the log's start. Without an epoch, this cannot be shown (Raft,
    section 5.3)."""
    return end.epoch != NO_EPOCH and log.holds(end)


_BATCH = ("first_sequence", "last_sequence", "base_offset", "last_offset")
_TRANSACTION = ("began_at", "ended_at", "coordinator_epoch", "timestamp_ms")
"""Names of the fields, in the order that they have in a snapshot."""


def _produced(numbers: list[object]) -> ProducedBatch:
    return ProducedBatch(**dict(zip(_BATCH, map(_number, numbers), strict=True)))


# Any: offsets, epochs and sequences are numbers alike there.
def _number(value: object) -> Any:
    """Accept any 64-bit number, because clients choose some of them, such as the timestamps."""
    if isinstance(value, bool) or not isinstance(value, int) or not -(2**63) <= value < 2**63:
        raise ValueError(f"{value!r} is not a number")
    return value


def incoming(header: BatchHeader) -> IncomingBatch:
    return IncomingBatch(
        producer_id=header.producer_id,
        epoch=header.producer_epoch,
        first_sequence=header.base_sequence,
        last_offset_delta=header.last_offset_delta,
        is_transactional=header.is_transactional,
        timestamp_ms=header.max_timestamp_ms,
    )
