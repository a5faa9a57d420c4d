"""Creates partitions in the background, after a large metadata change or a failed attempt.

    a decision ── the first IMMEDIATE_CREATIONS_MAX ──▶ created immediately
          └────── the others ──▶ queue ──▶ created one by one, in turns with other work

Creating a partition takes several file operations, so creating thousands takes seconds. If that
happened while the metadata was being applied, it would delay any failover that followed. The queue
holds only names, so each partition is created from the metadata that is current when its turn
comes.
"""

import asyncio
from collections.abc import Iterable

from klamm.common.ids import TopicPartition

IMMEDIATE_CREATIONS_MAX = 100
"""How many of a decision's new partitions are created immediately, which takes about 50 ms."""


class PendingPartitions:
    """The queue of one broker."""

    def __init__(self) -> None:
        self._names: dict[TopicPartition, None] = {}
        self._not_empty = asyncio.Event()

    def __len__(self) -> int:
        return len(self._names)

    def add(self, names: Iterable[TopicPartition]) -> None:
        self._names.update(dict.fromkeys(names))
        if self._names:
            self._not_empty.set()

    async def wait(self) -> None:
        """Return when there are queued partitions."""
        await self._not_empty.wait()

    def pop(self) -> TopicPartition:
        """Remove and return the first partition of the queue, which must not be empty. It may have
        been deleted or created meanwhile."""
        name = next(iter(self._names))
        del self._names[name]
        if not self._names:
            self._not_empty.clear()
        return name
