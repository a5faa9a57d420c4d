"""New partitions whose creation is deferred: those of a large change, and those for which there was
no disk space.

    a decision ── the first MADE_AT_ONCE ──▶ created immediately
          └────── the others ──▶ queue ──▶ created one by one, in turns with other work
                                   ▲                            │ disk full
                                   └──── look_for_room ◀── waiting

Creating a partition takes several file operations, so thousands take seconds. If that were part of
applying the metadata, a failover would have to wait for it. The queue has only names: a partition
is created as the metadata are at that time.
"""

import asyncio
from collections.abc import Iterable

from klamm.common.ids import TopicPartition

MADE_AT_ONCE = 100
"""New partitions of one decision that are created immediately, which takes some 50 ms."""


class PendingPartitions:
    """The queue of one broker."""

    def __init__(self) -> None:
        self._names: dict[TopicPartition, None] = {}
        self._waiting: dict[TopicPartition, None] = {}
        self._any = asyncio.Event()

    def __len__(self) -> int:
        """The number of queued partitions, without those that wait for disk space."""
        return len(self._names)

    def add(self, names: Iterable[TopicPartition]) -> None:
        self._names.update(dict.fromkeys(names))
        if self._names:
            self._any.set()

    def found_no_room(self, name: TopicPartition) -> None:
        """There was no disk space for this partition: keep it until `look_for_room`."""
        self._waiting[name] = None

    def look_for_room(self) -> None:
        """Queue those again for which there was no disk space."""
        if self._waiting:
            waiting, self._waiting = self._waiting, {}
            self.add(waiting)

    async def wait(self) -> None:
        """Return when there are queued partitions."""
        await self._any.wait()

    def take(self) -> TopicPartition:
        """Remove and return the first partition of the queue, which must not be empty. It may have
        been deleted or created meanwhile."""
        name = next(iter(self._names))
        del self._names[name]
        if not self._names:
            self._any.clear()
        return name
