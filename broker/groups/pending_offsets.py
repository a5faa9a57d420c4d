"""Tracks offset commits that are written to the log but have not taken effect yet.

    appended ──▶ UncommittedChanges ──high watermark──▶ valid
                                                    └─▶ PendingOffsets ──commit marker──▶ valid

For each partition, the last commit in the log wins, unless its transaction is open or aborted. This
matches the record that compaction keeps (KAFKA-14505), and does not depend on the order of the
transaction markers. While a commit is part of an open transaction, clients that set
`require_stable` must retry (KIP-447).
"""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from broker.groups.group_records import CommittedOffset, OffsetChange, OffsetKey
from broker.replica.producer_state import Marker
from klamm.common.ids import Offset


class TransactionalOffset(NamedTuple):
    """An offset that was committed in a transaction."""

    key: OffsetKey
    value: CommittedOffset
    producer_id: int


class _Write(NamedTuple):
    end_offset: Offset
    group_id: str | None
    changes: Sequence[OffsetChange | TransactionalOffset | Marker]


class UncommittedChanges:
    """The offsets, their tombstones and the markers above the high watermark, in log order."""

    def __init__(self) -> None:
        self._writes: deque[_Write] = deque()
        self._by_group: dict[str, deque[Sequence[OffsetChange | TransactionalOffset]]] = {}

    def add(
        self,
        group_id: str,
        changes: Sequence[OffsetChange | TransactionalOffset],
        end_offset: Offset,
    ) -> None:
        """Add one group's changes, which were appended in a batch that ends at `end_offset`."""
        self._writes.append(_Write(end_offset, group_id, changes))
        self._by_group.setdefault(group_id, deque()).append(changes)

    def add_marker(self, marker: Marker, end_offset: Offset) -> None:
        """Add a marker that was appended, and ends at `end_offset`."""
        self._writes.append(_Write(end_offset, None, (marker,)))

    def for_group(self, group_id: str) -> Iterator[OffsetChange | TransactionalOffset]:
        """The changes of one group."""
        for changes in self._by_group.get(group_id, ()):
            yield from changes

    def pop_committed(
        self, high_watermark: Offset
    ) -> list[OffsetChange | TransactionalOffset | Marker]:
        """Remove the changes below the high watermark, and return them."""
        committed: list[OffsetChange | TransactionalOffset | Marker] = []
        while self._writes and self._writes[0].end_offset <= high_watermark:
            _, group_id, changes = self._writes.popleft()
            committed += changes
            if group_id is not None:
                self._by_group[group_id].popleft()
                if not self._by_group[group_id]:
                    del self._by_group[group_id]
        return committed


class PendingOffsets:
    """The offsets in open transactions, for all groups in one `__consumer_offsets` partition. Its
    methods must be called in log order."""

    def __init__(self) -> None:
        self._by_producer: dict[int, dict[OffsetKey, CommittedOffset]] = {}
        self._by_group: dict[str, dict[OffsetKey, list[int]]] = {}
        """For each offset, the producer ids that have it pending, in the order of their records."""

    def for_group(self, group_id: str) -> list[TransactionalOffset]:
        """The pending offsets of a group."""
        return [
            TransactionalOffset(key, self._by_producer[producer_id][key], producer_id)
            for key, producer_ids in self._by_group.get(group_id, {}).items()
            for producer_id in producer_ids
        ]

    def add(self, key: OffsetKey, value: CommittedOffset, producer_id: int) -> None:
        """Add an offset that was written in the producer's open transaction."""
        if key in self._by_producer.get(producer_id, ()):
            self._remove(producer_id, key)
        self._by_producer.setdefault(producer_id, {})[key] = value
        self._by_group.setdefault(key.group_id, {}).setdefault(key, []).append(producer_id)

    def supersede(self, key: OffsetKey) -> None:
        """Drop the pending values of an offset that was deleted, or committed outside a
        transaction."""
        if group_offsets := self._by_group.get(key.group_id):
            for producer_id in list(group_offsets.get(key, ())):
                self._remove(producer_id, key)

    def commit(self, producer_id: int) -> dict[OffsetKey, CommittedOffset]:
        """Commit the producer's transaction, and return the offsets that take effect. They
        supersede any values that other transactions wrote earlier."""
        committed = dict(self._by_producer.get(producer_id, {}))
        for key in committed:
            producer_ids = self._by_group[key.group_id][key]
            for earlier_id in producer_ids[: producer_ids.index(producer_id) + 1]:
                self._remove(earlier_id, key)
        return committed

    def abort(self, producer_id: int) -> None:
        """Drop the offsets of the producer's aborted transaction."""
        for key in list(self._by_producer.get(producer_id, ())):
            self._remove(producer_id, key)

    def _remove(self, producer_id: int, key: OffsetKey) -> None:
        """Leaves no empty dict or list behind."""
        producer_offsets = self._by_producer[producer_id]
        del producer_offsets[key]
        if not producer_offsets:
            del self._by_producer[producer_id]
        group_offsets = self._by_group[key.group_id]
        group_offsets[key].remove(producer_id)
        if not group_offsets[key]:
            del group_offsets[key]
        if not group_offsets:
            del self._by_group[key.group_id]
