"""Keeps an idempotent producer's batch from overtaking an earlier one. This module does no I/O.

A batch that skips sequence numbers can mean two things. The earlier batches may still be on their
way, for example to the former leader. Or they will never come, because the partition has forgotten
the producer. Clients resend in order, so the leader finds out by refusing the batch once:

    batch 2 ─▶ refused ─▶ batch 1 ─▶ batch 2     the earlier batch was on its way
    batch 2 ─▶ refused ─▶ batch 2                there is none: `producer_state.check` decides

See docs/decisions/078-a-gap-is-refused-once.md.
"""

from collections import OrderedDict
from typing import NamedTuple

from broker.moments import Moment
from broker.replica.producer_state import IncomingBatch, follows
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Epoch, TopicId

PRODUCERS_MAX = 50_000
"""The limit per broker, counting a producer once for each partition. Each takes under 500 bytes.
The one that was refused the longest ago is forgotten, and has to retry once more."""

BATCHES_MAX = 16
"""The refused batches that are remembered for each. A client has at most five in flight."""


class SequenceGapError(ApiError):
    """A batch skips sequence numbers, and has to be sent again. Every client retries this error
    code, whereas OUT_OF_ORDER_SEQUENCE_NUMBER makes librdkafka fail, or renumber its batches."""

    def __init__(self, message: str) -> None:
        super().__init__(ErrorCode.NOT_ENOUGH_REPLICAS, message)


class LedPartition(NamedTuple):
    """A partition in one leader epoch. A refusal in an earlier epoch proves nothing, because the
    producer may have sent the earlier batch to another leader since."""

    topic_id: TopicId
    partition: int
    leader_epoch: Epoch


class _Refusals(NamedTuple):
    connection: Moment
    """When the producer's newest connection was accepted."""
    sequences: tuple[int, ...]
    """The first sequence numbers of the batches that were refused for a gap, and that no earlier
    batch has followed."""


class SequenceGaps:
    """The batches that one broker has refused with `SequenceGapError`."""

    def __init__(self) -> None:
        self._refusals = OrderedDict[tuple[LedPartition, int, int], _Refusals]()
        """By partition, producer id and producer epoch."""

    def __len__(self) -> int:
        return len(self._refusals)

    def on_batch(self, partition: LedPartition, batch: IncomingBatch, connection: Moment) -> bool:
        """Note that a batch has arrived, whatever becomes of it. Returns whether it is resent after
        a refusal, with no earlier batch in between.

        A batch on an older connection is no answer to a refusal: its client has given it up.
        """
        key = partition, batch.producer_id, batch.epoch
        refusals = self._refusals.get(key)
        if refusals is None or connection < refusals.connection:
            return False
        sequence = batch.first_sequence
        kept = tuple(other for other in refusals.sequences if not follows(other, sequence))
        self._refusals[key] = _Refusals(connection, kept)
        return sequence in kept

    def on_gap(self, partition: LedPartition, batch: IncomingBatch, connection: Moment) -> None:
        """Note that the batch of the last `on_batch` was refused for a gap."""
        key = partition, batch.producer_id, batch.epoch
        refusals = self._refusals.get(key, _Refusals(connection, ()))
        if connection < refusals.connection:
            return
        sequences = (*refusals.sequences, batch.first_sequence)
        self._refusals[key] = _Refusals(connection, sequences[-BATCHES_MAX:])
        self._refusals.move_to_end(key)
        if len(self._refusals) > PRODUCERS_MAX:
            self._refusals.popitem(last=False)

    def on_appended(self, partition: LedPartition, batch: IncomingBatch) -> None:
        """Forget a producer whose gap is closed."""
        self._refusals.pop((partition, batch.producer_id, batch.epoch), None)
