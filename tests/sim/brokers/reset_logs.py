"""A scenario in which the last complete replica loses power while its log is empty, and has no
leader epoch: it was reset to the start of a leader that had deleted all records. A shorter log must
not win the recovery, or offsets would go back, and deleted records would return.

Faults at random times hardly ever lead there, so the steps have a fixed order.
"""

import asyncio

from klamm.common.ids import NO_EPOCH
from tests.sim.brokers import released
from tests.sim.brokers.ledgers import KNOWN_S
from tests.sim.brokers.mismatches import Mismatches
from tests.sim.brokers.world import BROKERS


class ResetLogs(Mismatches):
    def create_topics(self) -> None:
        self._create_topic("emptied", BROKERS)

    async def judge(self) -> None:
        emptied, reset, shorter = self.world.rng.sample(list(self.world.brokers.values()), 3)
        await self._until_in_sync()
        await self._write()
        await self._end(shorter)
        await self._end(reset)
        leader = await self._next_leader()
        await self._write()
        end_offset = leader.high_watermark
        leader.delete_before(end_offset)

        await self._start(reset)
        await self._until("it is in sync", lambda: self.world.controllers.is_in_an_isr(reset.id))
        await self._end(emptied)
        leader = await self._next_leader()
        assert leader.log.epochs.last_epoch == NO_EPOCH, "the run proves nothing"
        await asyncio.sleep(KNOWN_S)  # So the recovery does not await the first leader.

        reset.end(power_lost=True)
        released.mark(reset)
        await self._start(shorter)
        await self._start(reset)
        leader = await self._next_leader()
        assert leader.log.end_offset == end_offset, f"offsets went back: {self.describe()}"
        self.world.check()
