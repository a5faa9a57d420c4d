"""Directed scenarios for transactions: fixed steps into states that random faults rarely reach.

Each is a `Story`, so in the end a read_committed consumer must get exactly the committed records.
"""

import asyncio

from klamm.common.ids import NO_OFFSET
from klamm.metadata.records import ResourceType
from klamm.storage.records import NewRecord
from tests.sim.brokers.applications import OUT
from tests.sim.brokers.copies import COMPACTED
from tests.sim.brokers.stories import Story
from tests.sim.brokers.world import BROKERS, BrokersWorld


class UndelayedStory(Story):
    """A story in which no message is held back."""

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world, before_step=lambda: asyncio.sleep(0))


class LostCoordinator(UndelayedStory):
    """The transaction coordinator dies with a commit that it could not replicate."""

    async def tell(self) -> tuple[list[bytes], int]:
        *followers, coordinator = BROKERS
        await self.first.write(b"committed")
        self.world.network.cuts.update((coordinator, follower) for follower in followers)
        commit = await self.step_in_background(lambda: self.first.finish(is_commit=True))
        self.world.brokers[coordinator].end()
        await commit
        return [b"committed"], NO_OFFSET


class CompactedTransaction(UndelayedStory):
    """A replica copies a transaction from a log that is already compacted, and then leads."""

    async def tell(self) -> tuple[list[bytes], int]:
        world = self.world
        leader, newcomer, _ = world.brokers.values()
        world.controllers.configure(ResourceType.TOPIC, OUT, COMPACTED)
        await self.first.write(b"committed")
        await self.first.finish(is_commit=True)
        fillers = [b"filler %d" % number for number in range(12)]
        for value in fillers:
            await asyncio.sleep(0.3)  # Together, several times `delete.retention.ms`.
            await self.second.append(0, OUT, [NewRecord(value, key=value)])

        world.controllers.move(OUT, 0, (leader.id,))
        await self._until("the replica is deleted", lambda: newcomer.replica(OUT) is None)
        world.controllers.move(OUT, 0, BROKERS[1:])
        await self._until("the partition has moved", lambda: leader.replica(OUT) is None)
        return [b"committed", *fillers], NO_OFFSET
