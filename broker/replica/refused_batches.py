"""Keeps an idempotent producer's later batches from overtaking a batch that was rejected.

If a partition already knows a producer, it detects gaps in the sequence numbers (`producer_state`).
If it does not, it must accept any sequence number, because the producer's state may have expired.
Suppose that it rejects a new producer's first batch and appends the second. The first could then
never be appended, yet librdkafka would report both as delivered.

The broker therefore remembers the rejected batch, and rejects later batches until one of these
happens:

- The partition appends or replicates a batch from the producer.
- The producer's epoch changes.
- The producer evidently gives up on the rejected batch, by retrying only later batches for
  `GIVE_UP_AFTER_MS`. Clients always retry in order.

The broker remembers at most `REFUSALS_MAX` rejections. This state is broker-wide, because a batch
can be rejected before its partition has a local replica. It need not survive a restart, because
in-flight requests are lost with their connection.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace

from broker.replica.producer_state import SEQUENCE_MAX, IncomingBatch
from klamm.common.errors import ErrorCode
from klamm.common.ids import TopicId, TopicPartition
from klamm.metadata.topic_names import NAME_CHARACTERS_MAX

GIVE_UP_AFTER_MS = 5_000
"""Several times the longest retry backoff that common clients use by default."""

REFUSALS_MAX = 50_000
"""The limit per broker. Beyond it, the longest-idle partition's rejections are forgotten. Each
takes less than a kilobyte."""

RETRIABLE_ERRORS = frozenset(
    {
        ErrorCode.BROKER_NOT_AVAILABLE,
        ErrorCode.CONCURRENT_TRANSACTIONS,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.CORRUPT_MESSAGE,
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.INCONSISTENT_TOPIC_ID,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.NETWORK_EXCEPTION,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,  # If an earlier batch is in flight.
        ErrorCode.REPLICA_NOT_AVAILABLE,
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.THROTTLING_QUOTA_EXCEEDED,
        ErrorCode.UNKNOWN_LEADER_EPOCH,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    }
)
"""The errors after which at least some clients resend the same batch."""


@dataclass(frozen=True, slots=True)
class Successor:
    """The earliest batch that was rejected after the awaited one."""

    sequence: int
    since_ms: int


@dataclass(frozen=True, slots=True)
class Refusal:
    """The batch that the broker expects a producer to resend."""

    epoch: int
    sequence: int
    successor: Successor | None = None
    """None if no later batch has arrived since this one did."""


def must_wait(refusal: Refusal, batch: IncomingBatch, now_ms: int) -> bool:
    """Whether the batch would overtake a rejected one that its producer has not given up on."""
    if batch.epoch != refusal.epoch or not _follows(batch.first_sequence, refusal.sequence):
        return False
    successor = refusal.successor
    if successor is None or successor.sequence != batch.first_sequence:
        return True
    return now_ms - successor.since_ms < GIVE_UP_AFTER_MS


def next_refusal(refusal: Refusal | None, batch: IncomingBatch, now_ms: int) -> Refusal:
    """Return which batch is awaited after this one was rejected, for whatever reason."""
    if refusal is not None and batch.epoch < refusal.epoch:
        return refusal
    if refusal is None or not must_wait(refusal, batch, now_ms):
        return Refusal(batch.epoch, batch.first_sequence)
    successor = refusal.successor
    if (
        successor is None
        or _follows(successor.sequence, batch.first_sequence)
        or now_ms - successor.since_ms >= GIVE_UP_AFTER_MS  # It may have been given up, too.
    ):
        return replace(refusal, successor=Successor(batch.first_sequence, now_ms))
    return refusal


def _follows(sequence: int, earlier: int) -> bool:
    """Sequence numbers wrap around."""
    return 0 < (sequence - earlier) % (SEQUENCE_MAX + 1) <= SEQUENCE_MAX // 2


PartitionRef = tuple[str | TopicId, int]
"""A partition. Its topic is given by id if the broker did not know the name."""


class RefusedBatches:
    """The refusals of one broker, for producers that the partitions do not know."""

    def __init__(self) -> None:
        self._refusals: dict[PartitionRef, dict[int, Refusal]] = {}
        """Keyed by partition and then by producer id, with the most recently used partition
        last."""
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def on_refused(
        self, partition: PartitionRef, batch: IncomingBatch, code: ErrorCode, now_ms: int
    ) -> None:
        """Record that a batch was rejected with `code`, and that the partition does not know its
        producer."""
        topic, _ = partition
        if code not in RETRIABLE_ERRORS or (
            isinstance(topic, str) and len(topic) > NAME_CHARACTERS_MAX
        ):
            return
        refusals = self._pop(partition)
        refusals[batch.producer_id] = next_refusal(refusals.get(batch.producer_id), batch, now_ms)
        self._put(partition, refusals)
        if self._count > REFUSALS_MAX:
            self._forget_one()

    def expected_sequence(
        self, name: TopicPartition, topic_id: TopicId, batch: IncomingBatch, now_ms: int
    ) -> int | None:
        """Return the sequence number that has to be appended before this batch from an unknown
        producer, or None if there is none."""
        refusal = self._refusals_for(name, topic_id).get(batch.producer_id)
        if refusal is None or not must_wait(refusal, batch, now_ms):
            return None
        return refusal.sequence

    def on_appended(
        self, name: TopicPartition, topic_id: TopicId, producer_ids: Iterable[int]
    ) -> None:
        """Note that the partition has appended or replicated batches with these producer ids. The
        ids are read only if the partition has rejections."""
        if self._refusals and self._refusals_for(name, topic_id):
            refusals = self._pop(name)
            for producer_id in producer_ids:
                refusals.pop(producer_id, None)
            self._put(name, refusals)

    def _refusals_for(self, name: TopicPartition, topic_id: TopicId) -> dict[int, Refusal]:
        if by_topic_id := self._pop((topic_id, name.partition)):
            self._put(name, self._pop(name) | by_topic_id)
        return self._refusals.get(name, {})

    def _forget_one(self) -> None:
        partition, refusals = next(iter(self._refusals.items()))
        del refusals[next(iter(refusals))]
        self._count -= 1
        if not refusals:
            del self._refusals[partition]

    def _pop(self, partition: PartitionRef) -> dict[int, Refusal]:
        refusals = self._refusals.pop(partition, {})
        self._count -= len(refusals)
        return refusals

    def _put(self, partition: PartitionRef, refusals: dict[int, Refusal]) -> None:
        if refusals:
            self._refusals[partition] = refusals
            self._count += len(refusals)
