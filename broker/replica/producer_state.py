"""Tracks each producer's latest batches in a partition, so that retries are not appended twice.

    sequences   … [s0 s1 s2] [s3] [s4 s5] ▸ next must be s6
                  └──── the last five batches: if one of them is sent again, it is a duplicate,
                        and the response has the offset that it got the first time

    transactions  … data data ··· data MARKER ▸ the next batch begins another transaction, if
                    └ began_at         └ ended_at   the coordinator knows of it (KIP-890)

The table is immutable and is derived from the log. Leaders, followers and restarted brokers
therefore compute the same table, and duplicates are detected even after a leader change. However,
each replica decides for itself when to forget idle producers (see `expired`). As in Kafka, an
idempotent producer may have five batches in flight (`max.in.flight.requests.per.connection`).
Source: KIP-98, KIP-360, KIP-890, KIP-1228.
"""

from dataclasses import dataclass, replace
from typing import NamedTuple

from klamm.common.errors import ErrorCode
from klamm.common.ids import Offset
from klamm.common.persistent_map import Map

NO_PRODUCER_ID = -1
"""The producer is not idempotent."""

NO_SEQUENCE = -1

SEQUENCE_MAX = (1 << 31) - 1
"""The largest sequence number; the next one is 0."""

EPOCH_MAX = 32_767
"""The largest producer epoch. Only markers have it: the producer gets a new producer id."""

TRANSACTION_V2 = 2
"""The first transaction version in which the epoch is bumped at the end of every transaction."""

NO_OFFSET = Offset(-1)

REMEMBERED_BATCHES_MAX = 5

PRODUCERS_MAX = 100_000
"""The maximum number of producers per partition. Beyond it, the longest-idle ones are removed."""

PRODUCERS_MIN = 1_000
"""The lowest that this limit goes when a broker has too many producers in total."""

ALL_PRODUCERS_MAX = 300_000
"""The maximum number of producers across all of a broker's partitions. Each takes about 1 KB."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProducedBatch:
    """Sequence numbers and offsets of a batch. All four are inclusive."""

    first_sequence: int
    last_sequence: int
    base_offset: Offset
    last_offset: Offset


@dataclass(frozen=True, slots=True, kw_only=True)
class Producer:
    """The state of one producer id, in its latest epoch."""

    epoch: int
    batches: tuple[ProducedBatch, ...]
    """The last batches, the oldest first. Empty if the epoch was raised by a transaction marker."""
    seen_ms: int
    """When this broker last appended a batch of the producer, by its monotonic clock. Used only for
    expiry."""
    began_at: Offset = NO_OFFSET
    """First offset of its open transaction in this partition; NO_OFFSET if none is open."""
    ended_at: Offset = NO_OFFSET
    """Offset of the marker that ended its last transaction; NO_OFFSET if none has ended."""
    coordinator_epoch: int = -1
    """Epoch of the transaction coordinator that wrote the last marker."""
    timestamp_ms: int = -1
    """The largest timestamp in its last batch, in milliseconds since the Unix epoch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class IncomingBatch:
    """The fields of a batch header that concern the producer."""

    producer_id: int
    epoch: int
    first_sequence: int
    last_offset_delta: int
    is_transactional: bool = False
    timestamp_ms: int = -1

    @property
    def last_sequence(self) -> int:
        return (self.first_sequence + self.last_offset_delta) % (SEQUENCE_MAX + 1)


class ProducerEpoch(NamedTuple):
    """A producer id and epoch. Batches with an older epoch of the same id are refused."""

    producer_id: int
    epoch: int


class Marker(NamedTuple):
    """A transaction marker: the coordinator's decision to commit or abort."""

    producer_id: int
    epoch: int
    is_commit: bool
    coordinator_epoch: int
    transaction_version: int = 0
    """From TRANSACTION_V2 on, the marker's epoch is one higher than that of its transaction. The
    log does not store this, and admin clients do not send it."""


@dataclass(frozen=True, slots=True)
class Duplicate:
    """The batch is in the log already, at these offsets."""

    base_offset: Offset
    last_offset: Offset


Producers = Map[int, Producer]

NO_PRODUCERS: Producers = Map()


def check(
    producers: Producers, batch: IncomingBatch, *, is_new: bool = False
) -> Duplicate | ErrorCode:
    """Decide whether this batch may be appended. `is_new` means that its producer cannot have
    written to this partition before in the batch's epoch.

    Returns:
        NONE: It may.
        Duplicate: It is in the log already.
        OUT_OF_ORDER_SEQUENCE_NUMBER: Batches before it are missing, or it is older than the last
            five.
        INVALID_PRODUCER_EPOCH: There is a newer epoch of the producer.
    """
    known = producers.get(batch.producer_id)
    if known is None:
        # Its state may have expired, so any sequence number is accepted. If it has never written
        # here, the batches before this one are missing (KAFKA-15591).
        is_gap = is_new and batch.first_sequence != 0
        return ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER if is_gap else ErrorCode.NONE
    if batch.epoch < known.epoch:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    if batch.epoch > known.epoch:
        fresh = batch.first_sequence == 0
        return ErrorCode.NONE if fresh else ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    for known_batch in known.batches:
        if (
            known_batch.first_sequence == batch.first_sequence
            and known_batch.last_sequence == batch.last_sequence
        ):
            return Duplicate(known_batch.base_offset, known_batch.last_offset)
    last_sequence = known.batches[-1].last_sequence if known.batches else NO_SEQUENCE
    if batch.first_sequence != (last_sequence + 1) % (SEQUENCE_MAX + 1):
        return ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    return ErrorCode.NONE


def in_transaction(producers: Producers, producer_id: int, epoch: int) -> bool:
    """Whether this producer has an open transaction with records in this partition."""
    known = producers.get(producer_id)
    return known is not None and known.began_at != NO_OFFSET and known.epoch == epoch


def last_end(producers: Producers, producer_id: int) -> Offset:
    """Offset of the marker that ended the producer's last transaction; NO_OFFSET if none has
    ended."""
    known = producers.get(producer_id)
    return NO_OFFSET if known is None else known.ended_at


def check_transaction(
    producers: Producers, batch: IncomingBatch, verified_at: Offset | None
) -> ErrorCode:
    """Whether this batch may be appended as part of a transaction, or outside of one. Returns NONE
    or INVALID_TXN_STATE.

    Args:
        producers: The partition's table.
        batch: The batch's producer fields.
        verified_at: The value of `last_end` just before the coordinator confirmed that the
            partition belongs to the open transaction, or None if it was not asked. If the value has
            changed, that transaction has since ended, and the batch would open another one that
            nobody would end.
    """
    if not batch.is_transactional:
        known = producers.get(batch.producer_id)
        is_open = known is not None and known.began_at != NO_OFFSET
        return ErrorCode.INVALID_TXN_STATE if is_open else ErrorCode.NONE
    if in_transaction(producers, batch.producer_id, batch.epoch):
        return ErrorCode.NONE
    is_in_time = verified_at == last_end(producers, batch.producer_id)
    return ErrorCode.NONE if is_in_time else ErrorCode.INVALID_TXN_STATE


def check_marker(producers: Producers, marker: Marker) -> Duplicate | ErrorCode:
    """Whether this marker may be appended.

    Returns:
        NONE: It may.
        Duplicate: It is in the log already.
        INVALID_PRODUCER_EPOCH: There is a newer epoch of the producer, or the open transaction
            began after the one that this marker ends (KIP-1228).
        TRANSACTION_COORDINATOR_FENCED: A newer coordinator has written a marker.
    """
    known = producers.get(marker.producer_id)
    if known is None:
        return ErrorCode.NONE
    if marker.epoch < known.epoch:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    if marker.coordinator_epoch < known.coordinator_epoch:
        return ErrorCode.TRANSACTION_COORDINATOR_FENCED
    if marker.transaction_version < TRANSACTION_V2 or marker.epoch > known.epoch:
        return ErrorCode.NONE
    if known.began_at != NO_OFFSET:
        # No transaction follows the last epoch, so one that is open in it must be able to end.
        return ErrorCode.NONE if marker.epoch == EPOCH_MAX else ErrorCode.INVALID_PRODUCER_EPOCH
    if known.ended_at != NO_OFFSET:
        return Duplicate(known.ended_at, known.ended_at)
    return ErrorCode.NONE


def appended(
    producers: Producers, batch: IncomingBatch, base_offset: Offset, now_ms: int
) -> Producers:
    """The table after the batch was appended at `base_offset`.

    It checks nothing: a follower appends what the leader has accepted.
    """
    entry = ProducedBatch(
        first_sequence=batch.first_sequence,
        last_sequence=batch.last_sequence,
        base_offset=base_offset,
        last_offset=Offset(base_offset + batch.last_offset_delta),
    )
    known = producers.get(batch.producer_id)
    if known is None:
        known = Producer(epoch=batch.epoch, batches=(), seen_ms=now_ms)
    batches = known.batches if known.epoch == batch.epoch else ()
    began_at = known.began_at
    if batch.is_transactional and began_at == NO_OFFSET:
        began_at = base_offset
    updated = Producer(
        epoch=batch.epoch,
        batches=(*batches[1 - REMEMBERED_BATCHES_MAX :], entry),
        seen_ms=now_ms,
        began_at=began_at,
        ended_at=known.ended_at,
        coordinator_epoch=known.coordinator_epoch,
        timestamp_ms=batch.timestamp_ms,
    )
    return producers.set(batch.producer_id, updated)


def ended(producers: Producers, marker: Marker, offset: Offset, now_ms: int) -> Producers:
    """The table after the marker was appended at `offset`."""
    known = producers.get(marker.producer_id)
    if known is None:
        known = Producer(epoch=marker.epoch, batches=(), seen_ms=now_ms)
    updated = replace(
        known,
        epoch=marker.epoch,
        batches=known.batches if known.epoch == marker.epoch else (),
        seen_ms=now_ms,
        began_at=NO_OFFSET,
        ended_at=offset,
        coordinator_epoch=marker.coordinator_epoch,
    )
    return producers.set(marker.producer_id, updated)


def last_seen_before(producers: Producers, start: Offset, end: Offset) -> Producers:
    """Return the producers whose last batch is before `start` once the log is truncated to `end`,
    as far as their remembered batches show."""
    earlier: dict[int, Producer] = {}
    for producer_id, producer in producers.items():
        batches = tuple(batch for batch in producer.batches if batch.last_offset < end)
        if batches and batches[-1].last_offset >= start:
            continue
        if batches == producer.batches and producer.ended_at < start:
            earlier[producer_id] = producer
        elif batches:
            earlier[producer_id] = Producer(
                epoch=producer.epoch,
                batches=batches,
                seen_ms=producer.seen_ms,
                began_at=producer.began_at if producer.began_at < start else NO_OFFSET,
            )
    return NO_PRODUCERS.update(earlier)


def adapted_limit(limit: int, count: int) -> int:
    """Return the next per-partition producer limit. If there are too many producers in total, it
    makes the partitions with the most producers drop some.

    Args:
        limit: The current limit.
        count: The number of producers in all of the broker's partitions.
    """
    if count > ALL_PRODUCERS_MAX:
        return max(PRODUCERS_MIN, limit // 2)
    return min(PRODUCERS_MAX, limit * 2) if count < ALL_PRODUCERS_MAX // 2 else limit


def expired(
    producers: Producers, now_ms: int, expiration_ms: int, limit: int = PRODUCERS_MAX
) -> Producers:
    """The table without producers that were idle for too long, or exceed the limit. Takes time in
    proportion to their number.

    Producers with an open transaction are kept, since otherwise nobody would know that it is open.
    """
    idle = [
        (producer.seen_ms, id_)
        for id_, producer in producers.items()
        if producer.began_at == NO_OFFSET
    ]
    gone = [id_ for seen_ms, id_ in idle if now_ms - seen_ms >= expiration_ms]
    surplus = len(producers) - len(gone) - limit
    if surplus > 0:
        silent = sorted(idle)
        gone = [id_ for _, id_ in silent[: len(gone) + surplus]]
    return producers.update({}, gone) if gone else producers
