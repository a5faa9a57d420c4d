"""A scenario: the active controller reports a broker that has stopped following the metadata log,
and no broker that is idle, slow or busy."""

import asyncio
from itertools import count

from klamm.common.ids import NodeId
from klamm.metadata.records import ResourceType
from tests.sim.brokers.outages import TOPIC, Outages
from tests.sim.brokers.world import BrokersWorld

REPORTED_S = 3.5
"""How soon a stuck broker must be reported."""

CHECK_S = 0.01


class StuckMetadata(Outages):
    KINDS = ("stuck", "idle", "slow", "busy")

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world)
        self._retentions_ms = count(1_000_000)

    def _change_metadata(self) -> None:
        config = {"retention.ms": str(next(self._retentions_ms))}
        self.world.controllers.configure(ResourceType.TOPIC, TOPIC, config)

    def _reported(self) -> tuple[NodeId, ...]:
        return self.world.quorum.active.progress.stuck(self.world.controllers.image.brokers)

    async def _expect_no_report(self, duration_s: float) -> None:
        for _ in range(round(duration_s / CHECK_S)):
            await asyncio.sleep(CHECK_S)
            assert not self._reported(), f"brokers {self._reported()} are reported as stuck"

    async def _stuck(self) -> None:
        """The broker is reported again after an election, and never fenced."""
        broker = self._any_broker()
        broker.hears_metadata = False
        self._change_metadata()
        await self._wait_for(lambda: self._reported() == (broker.id,), REPORTED_S)
        self.world.quorum.elect()
        await self._wait_for(lambda: self._reported() == (broker.id,), REPORTED_S)
        assert not self.world.controllers.image.brokers[broker.id].fenced
        broker.hears_metadata = True
        await self._wait_for(lambda: not self._reported(), 0.5)

    async def _idle(self) -> None:
        await self._expect_no_report(4)

    async def _slow(self) -> None:
        """The metadata keeps changing, and the broker reads it only now and then."""
        broker = self._any_broker()
        for _ in range(3):
            broker.hears_metadata = False
            self._change_metadata()
            await self._expect_no_report(self.world.rng.uniform(1, 2.5))
            broker.hears_metadata = True
            await self._expect_no_report(0.1)

    async def _busy(self) -> None:
        """The broker's event loop is blocked while it is behind. When it resumes, it sends a
        heartbeat before it reads the log."""
        world = self.world
        broker = self._any_broker()
        broker.hears_metadata = False
        self._change_metadata()
        await self._expect_no_report(0.3)
        world.busy.add(broker.process)
        world.loop.pause(broker.process)
        await self._expect_no_report(world.rng.uniform(3, 5))
        world.loop.resume(broker.process)
        await self._expect_no_report(0.3)
        broker.hears_metadata = True
        await self._expect_no_report(1)
