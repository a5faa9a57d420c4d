"""Offsets that were committed in transactions that are still open. Pure.

They become valid when the transaction is committed, unless the offset was deleted meanwhile, or
committed without a transaction: compaction keeps only that later record (KAFKA-14505). Until then,
clients that ask for stable offsets (`require_stable`, KIP-447) have to retry.
"""

from broker.groups.group_records import Committed, TopicOffset


class PendingOffsets:
    """Pending offsets of all groups of one partition of `__consumer_offsets`."""

    def __init__(self) -> None:
        self._of_producer: dict[int, dict[TopicOffset, Committed]] = {}
        self._of_group: dict[str, dict[TopicOffset, set[int]]] = {}
        """For each offset, the producer ids with open transactions that have written it."""

    def of(self, group_id: str) -> list[tuple[str, int]]:
        """Topics and partitions for which the group has pending offsets."""
        return [(offset.topic, offset.partition) for offset in self._of_group.get(group_id, ())]

    def add(self, producer_id: int, offset: TopicOffset, value: Committed) -> None:
        """An offset was written in the producer's open transaction."""
        self._of_producer.setdefault(producer_id, {})[offset] = value
        self._of_group.setdefault(offset.group_id, {}).setdefault(offset, set()).add(producer_id)

    def supersede(self, offset: TopicOffset) -> None:
        """An offset was deleted, or committed without a transaction, later than the pending ones:
        they are void."""
        if of_group := self._of_group.get(offset.group_id):
            for producer_id in list(of_group.get(offset, ())):
                self._remove(producer_id, offset)

    def end(self, producer_id: int) -> dict[TopicOffset, Committed]:
        """The producer's transaction has ended. Returns the offsets that were pending in it."""
        ended = dict(self._of_producer.get(producer_id, {}))
        for offset in ended:
            self._remove(producer_id, offset)
        return ended

    def _remove(self, producer_id: int, offset: TopicOffset) -> None:
        """Leaves no empty dict or set behind."""
        of_producer = self._of_producer[producer_id]
        del of_producer[offset]
        if not of_producer:
            del self._of_producer[producer_id]
        of_group = self._of_group[offset.group_id]
        of_group[offset].remove(producer_id)
        if not of_group[offset]:
            del of_group[offset]
        if not of_group:
            del self._of_group[offset.group_id]
