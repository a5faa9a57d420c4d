"""Tracks each producer's latest batches in a partition, so that retries are not appended twice.

    sequences   … [s0 s1 s2] [s3] [s4 s5] ▸ next must be s6
                  └──── the last five batches: if one of them is sent again, it is a duplicate,
                        and the response has the offset that it got the first time

    transactions  … data data ··· data MARKER ▸ the next batch begins another transaction, if
                    └ first offset     └ last marker   the coordinator knows of it (KIP-890)

The table is immutable and is derived from the log. Leaders, followers and restarted brokers
therefore compute the same table, and duplicates are detected even after a leader change. However,
each replica decides for itself when to forget idle producers (see `without_expired`). As in Kafka,
an idempotent producer may have five batches in flight (`max.in.flight.requests.per.connection`).
Source: KIP-98, KIP-360, KIP-890, KIP-1228.
"""

from dataclasses import dataclass, replace
from typing import NamedTuple

from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_OFFSET, Offset
from klamm.common.persistent_map import Map
from klamm.storage.record_batch import NO_SEQUENCE

SEQUENCE_MAX = (1 << 31) - 1
"""The largest sequence number; the next one is 0."""

EPOCH_MAX = 32_767
"""The largest producer epoch. Only markers have it: the producer gets a new producer id."""

TRANSACTION_V2 = 2
"""The first transaction version in which the epoch is bumped at the end of every transaction."""


REMEMBERED_BATCHES_MAX = 5

PRODUCERS_MAX = 100_000
"""The maximum number of producers per partition. Beyond it, the longest-idle ones are removed,
unless they are recent."""

PRODUCERS_MIN = 1_000
"""The lowest that this limit goes when a broker has too many producers in total."""

ALL_PRODUCERS_MAX = 300_000
"""The maximum number of producers across all of a broker's partitions. Each takes about 1 KB."""

RECENT_MS = 300_000
"""A producer that has written within this time may still retry, so no limit removes it. Clients
give up after two to five minutes."""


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
    last_append_ms: int
    """When this broker last appended a batch of the producer, by its monotonic clock. Used only for
    expiry."""
    txn_first_offset: Offset = NO_OFFSET
    """First offset of its open transaction in this partition; NO_OFFSET if none is open."""
    last_marker_offset: Offset = NO_OFFSET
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


def follows(sequence: int, earlier: int) -> bool:
    """Whether a sequence number comes after another one. They wrap around."""
    return 0 < (sequence - earlier) % (SEQUENCE_MAX + 1) <= SEQUENCE_MAX // 2


def skips_sequences(producers: Producers, batch: IncomingBatch) -> bool:
    """Whether the partition knows nothing of some batches before this one; see `sequence_gaps`."""
    producer = producers.get(batch.producer_id)
    if producer is None or batch.epoch > producer.epoch:
        return batch.first_sequence != 0
    last_sequence = producer.batches[-1].last_sequence if producer.batches else NO_SEQUENCE
    return batch.epoch == producer.epoch and follows(batch.first_sequence, last_sequence + 1)


def check(
    producers: Producers, batch: IncomingBatch, *, is_new: bool = False
) -> Duplicate | ErrorCode:
    """Decide whether this batch may be appended, given that no earlier one is on its way. `is_new`
    means that its producer cannot have written to this partition before in the batch's epoch.

    Returns:
        NONE: It may.
        Duplicate: It is in the log already.
        OUT_OF_ORDER_SEQUENCE_NUMBER: Batches before it are missing, or it is older than the last
            five, or its sequence numbers were used in a transaction that has ended.
        INVALID_PRODUCER_EPOCH: There is a newer epoch of the producer.
    """
    producer = producers.get(batch.producer_id)
    if producer is None:
        # Its state may have expired, so any sequence number is accepted. If it has never written
        # here, the batches before this one are missing.
        is_gap = is_new and batch.first_sequence != 0
        return ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER if is_gap else ErrorCode.NONE
    if batch.epoch < producer.epoch:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    if batch.epoch > producer.epoch:
        starts_at_zero = batch.first_sequence == 0
        return ErrorCode.NONE if starts_at_zero else ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    for previous_batch in producer.batches:
        if (
            previous_batch.first_sequence == batch.first_sequence
            and previous_batch.last_sequence == batch.last_sequence
            # Nobody waits for a batch of an ended transaction, so these are other records. KafkaJS
            # reuses sequence numbers after a failed send, and would take them for stored.
            and previous_batch.last_offset > producer.last_marker_offset
        ):
            return Duplicate(previous_batch.base_offset, previous_batch.last_offset)
    last_sequence = producer.batches[-1].last_sequence if producer.batches else NO_SEQUENCE
    if batch.first_sequence != (last_sequence + 1) % (SEQUENCE_MAX + 1):
        return ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    return ErrorCode.NONE


def in_transaction(producers: Producers, producer_id: int, epoch: int) -> bool:
    """Whether this producer has an open transaction with records in this partition."""
    producer = producers.get(producer_id)
    return (
        producer is not None and producer.txn_first_offset != NO_OFFSET and producer.epoch == epoch
    )


def last_marker_offset(producers: Producers, producer_id: int) -> Offset:
    """Offset of the marker that ended the producer's last transaction; NO_OFFSET if none has
    ended."""
    producer = producers.get(producer_id)
    return NO_OFFSET if producer is None else producer.last_marker_offset


def check_transaction(
    producers: Producers, batch: IncomingBatch, verification_guard: Offset | None
) -> ErrorCode:
    """Whether this batch may be appended as part of a transaction, or outside of one. Returns NONE
    or INVALID_TXN_STATE.

    Args:
        producers: The partition's table.
        batch: The batch's producer fields.
        verification_guard: The value of `last_marker_offset` just before the coordinator confirmed
            that the partition belongs to the open transaction, or None if it was not asked. If the
            value has changed, that transaction has since ended, and the batch would open another
            one that nobody would end.
    """
    if not batch.is_transactional:
        producer = producers.get(batch.producer_id)
        is_open = producer is not None and producer.txn_first_offset != NO_OFFSET
        return ErrorCode.INVALID_TXN_STATE if is_open else ErrorCode.NONE
    if in_transaction(producers, batch.producer_id, batch.epoch):
        return ErrorCode.NONE
    is_verified = verification_guard == last_marker_offset(producers, batch.producer_id)
    return ErrorCode.NONE if is_verified else ErrorCode.INVALID_TXN_STATE


def check_marker(producers: Producers, marker: Marker) -> Duplicate | ErrorCode:
    """Whether this marker may be appended.

    Returns:
        NONE: It may.
        Duplicate: It is in the log already.
        INVALID_PRODUCER_EPOCH: There is a newer epoch of the producer, or the open transaction
            began after the one that this marker ends (KIP-1228).
        TRANSACTION_COORDINATOR_FENCED: A newer coordinator has written a marker.
    """
    producer = producers.get(marker.producer_id)
    if producer is None:
        return ErrorCode.NONE
    if marker.epoch < producer.epoch:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    if marker.coordinator_epoch < producer.coordinator_epoch:
        return ErrorCode.TRANSACTION_COORDINATOR_FENCED
    if marker.transaction_version < TRANSACTION_V2 or marker.epoch > producer.epoch:
        return ErrorCode.NONE
    if producer.txn_first_offset != NO_OFFSET:
        # No transaction follows the last epoch, so one that is open in it must be able to end.
        return ErrorCode.NONE if marker.epoch == EPOCH_MAX else ErrorCode.INVALID_PRODUCER_EPOCH
    if producer.last_marker_offset != NO_OFFSET:
        return Duplicate(producer.last_marker_offset, producer.last_marker_offset)
    return ErrorCode.NONE


def with_batch(
    producers: Producers, batch: IncomingBatch, base_offset: Offset, now_ms: int
) -> Producers:
    """The table after the batch was appended at `base_offset`.

    It checks nothing: a follower appends what the leader has accepted.
    """
    produced_batch = ProducedBatch(
        first_sequence=batch.first_sequence,
        last_sequence=batch.last_sequence,
        base_offset=base_offset,
        last_offset=Offset(base_offset + batch.last_offset_delta),
    )
    producer = producers.get(batch.producer_id)
    if producer is None:
        producer = Producer(epoch=batch.epoch, batches=(), last_append_ms=now_ms)
    batches = producer.batches if producer.epoch == batch.epoch else ()
    txn_first_offset = producer.txn_first_offset
    if batch.is_transactional and txn_first_offset == NO_OFFSET:
        txn_first_offset = base_offset
    updated_producer = Producer(
        epoch=batch.epoch,
        batches=(*batches[1 - REMEMBERED_BATCHES_MAX :], produced_batch),
        last_append_ms=now_ms,
        txn_first_offset=txn_first_offset,
        last_marker_offset=producer.last_marker_offset,
        coordinator_epoch=producer.coordinator_epoch,
        timestamp_ms=batch.timestamp_ms,
    )
    return producers.set(batch.producer_id, updated_producer)


def with_marker(producers: Producers, marker: Marker, offset: Offset, now_ms: int) -> Producers:
    """The table after the marker was appended at `offset`."""
    producer = producers.get(marker.producer_id)
    if producer is None:
        producer = Producer(epoch=marker.epoch, batches=(), last_append_ms=now_ms)
    updated_producer = replace(
        producer,
        epoch=marker.epoch,
        batches=producer.batches if producer.epoch == marker.epoch else (),
        last_append_ms=now_ms,
        txn_first_offset=NO_OFFSET,
        last_marker_offset=offset,
        coordinator_epoch=marker.coordinator_epoch,
    )
    return producers.set(marker.producer_id, updated_producer)


def producers_before(producers: Producers, start: Offset, end: Offset) -> Producers:
    """Return the producers whose last batch is before `start` once the log is truncated to `end`,
    as far as their remembered batches show."""
    earlier_producers: dict[int, Producer] = {}
    for producer_id, producer in producers.items():
        batches = tuple(batch for batch in producer.batches if batch.last_offset < end)
        if batches and batches[-1].last_offset >= start:
            continue
        if batches == producer.batches and producer.last_marker_offset < start:
            earlier_producers[producer_id] = producer
        elif batches:
            earlier_producers[producer_id] = Producer(
                epoch=producer.epoch,
                batches=batches,
                last_append_ms=producer.last_append_ms,
                txn_first_offset=producer.txn_first_offset
                if producer.txn_first_offset < start
                else NO_OFFSET,
            )
    return NO_PRODUCERS.update(earlier_producers)


class ProducerLimits(NamedTuple):
    """The current limits for the producers of a broker's partitions."""

    per_partition: int = PRODUCERS_MAX
    is_broker_full: bool = False
    """Whether there are ALL_PRODUCERS_MAX recent producers."""

    def has_room(self, producers: Producers, producer_id: int) -> bool:
        """Whether a partition may take a batch of this producer. One that is within its limit
        always may, or a few producers that write to thousands of partitions would lock out all
        others."""
        is_full = self.is_broker_full and len(producers) >= self.per_partition
        return not is_full or producer_id in producers


def next_producer_limit(limit: int, count: int) -> int:
    """Return the next per-partition producer limit. If there are too many producers in total, it
    makes the partitions with the most producers drop some.

    Args:
        limit: The current limit.
        count: The number of producers in all of the broker's partitions.
    """
    if count > ALL_PRODUCERS_MAX:
        return max(PRODUCERS_MIN, limit // 2)
    return min(PRODUCERS_MAX, limit * 2) if count < ALL_PRODUCERS_MAX // 2 else limit


def is_recent(producer: Producer, now_ms: int) -> bool:
    return now_ms - producer.last_append_ms < RECENT_MS


def without_expired(
    producers: Producers, now_ms: int, expiration_ms: int, limit: int = PRODUCERS_MAX
) -> Producers:
    """The table without producers that were idle for too long, or that exceed the limit and are not
    recent. Takes time in proportion to their number.

    Producers with an open transaction are kept, since otherwise nobody would know that it is open.
    """
    candidates = [
        (producer.last_append_ms, producer_id)
        for producer_id, producer in producers.items()
        if producer.txn_first_offset == NO_OFFSET
    ]
    expired_ids = [
        producer_id
        for last_append_ms, producer_id in candidates
        if now_ms - last_append_ms >= expiration_ms
    ]
    surplus = len(producers) - len(expired_ids) - limit
    if surplus > 0:
        idle_ms = min(expiration_ms, RECENT_MS)
        oldest_first = sorted(one for one in candidates if now_ms - one[0] >= idle_ms)
        expired_ids = [producer_id for _, producer_id in oldest_first[: len(expired_ids) + surplus]]
    return producers.update({}, expired_ids) if expired_ids else producers
