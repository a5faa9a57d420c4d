"""Offsets that were committed in transactions that are still open. Pure.

They become valid when the transaction is committed, unless the group has committed a later one
without a transaction. Until then, clients that ask for stable offsets (`require_stable`, KIP-447)
have to retry.
"""

from broker.groups.group_records import Committed, TopicOffset


class PendingOffsets:
    """Pending offsets of all groups of one partition of `__consumer_offsets`."""

    def __init__(self) -> None:
        self._of_producer: dict[int, dict[TopicOffset, Committed]] = {}
        self._producers: dict[TopicOffset, set[int]] = {}
        """For each offset, the producer ids with open transactions that have written it. Sets are
        never empty."""

    def of(self, group_id: str) -> list[tuple[str, int]]:
        """Topics and partitions for which the group has pending offsets. Takes time in proportion
        to all pending offsets."""
        of_group = (producer for producer in self._producers if producer.group_id == group_id)
        return [(row.topic, row.partition) for row in of_group]

    def add(self, producer_id: int, offset: TopicOffset, value: Committed) -> None:
        """An offset was written in the producer's open transaction."""
        self._of_producer.setdefault(producer_id, {})[offset] = value
        self._producers.setdefault(offset, set()).add(producer_id)

    def supersede(self, offset: TopicOffset) -> None:
        """An offset was committed without a transaction, later than the pending ones: they are
        void."""
        for producer_id in self._producers.pop(offset, ()):
            self._drop(producer_id, offset)

    def end(self, producer_id: int) -> dict[TopicOffset, Committed]:
        """The producer's transaction has ended. Returns the offsets that were pending in it."""
        ended = self._of_producer.pop(producer_id, {})
        for offset in ended:
            producers = self._producers[offset]
            producers.discard(producer_id)
            if not producers:
                del self._producers[offset]
        return ended

    def _drop(self, producer_id: int, offset: TopicOffset) -> None:
        of_producer = self._of_producer[producer_id]
        del of_producer[offset]
        if not of_producer:
            del self._of_producer[producer_id]
