"""A scenario: a copy of a broker's directory keeps trying to register while the original runs.

The copy must always be rejected, but a broker that really restarts must not have to wait for its
old session to expire. Only the copy's requests are simulated, not its process.
"""

import asyncio
from contextlib import suppress
from uuid import UUID

from controller.plan.brokers import Registration
from klamm.common.errors import ApiError
from klamm.metadata.features import supported
from tests.sim.brokers.broker import SimBroker
from tests.sim.brokers.controllers import LeaseHeldError
from tests.sim.brokers.outages import TOPIC, Outages
from tests.sim.brokers.world import BROKERS

RETRY_S = 0.02
"""The copy retries far more often than a real broker, so that it hits even short windows."""

KILLED_S = 0.2
LOST_S = 1.5
"""How soon a restarted broker must register after a kill, and after the loss of its machine."""


class Clones(Outages):
    KINDS = ("reconnect", "election", "busy", "restart_controllers", "kill", "lose_power")

    async def _beside_clone(self, original: SimBroker, duration_s: float = 2) -> None:
        """Let a clone try to register for this long, and check that it never succeeds."""
        world = self.world
        registered = world.controllers.image.brokers[original.id]
        clone = Registration(
            broker_id=original.id,
            incarnation_id=UUID(int=world.rng.getrandbits(128)),
            endpoints=registered.endpoints,
            log_dirs=registered.log_dirs,
            features=supported(),
            previous_broker_epoch=registered.broker_epoch,
        )
        end_s = world.loop.time() + duration_s
        while world.loop.time() < end_s:
            if world.quorum.commits(world.quorum.active):
                with suppress(ApiError, LeaseHeldError):
                    world.quorum.active.register(clone)
            broker_epoch = world.controllers.image.brokers[original.id].broker_epoch
            assert broker_epoch == registered.broker_epoch, f"a clone evicted broker {original.id}"
            await asyncio.sleep(RETRY_S)

    async def _reconnect(self) -> None:
        original = self._any_broker()
        self._reset(original, at_broker=True, at_controller=True)
        await self._beside_clone(original)

    async def _election(self) -> None:
        self.world.quorum.elect()
        await self._beside_clone(self._any_broker())

    async def _busy(self) -> None:
        original = self._any_broker()
        self.world.busy.add(original.process)
        self.world.loop.pause(original.process)
        await self._beside_clone(original, 4)

    async def _restart_controllers(self) -> None:
        """The new active controller has not heard from any broker. The original leads nothing, so
        no lease delays the clone."""
        world = self.world
        original = self._any_broker()
        index = BROKERS.index(original.id)
        await world.operate(lambda: world.controllers.move_leader(TOPIC, index, BROKERS[index - 1]))
        for controller in world.quorum.all:
            controller.end()
        await asyncio.sleep(world.rng.uniform(0.1, 2))
        for controller in world.quorum.all:
            controller.start()
        world.quorum.elect()
        await self._beside_clone(original, 4)

    async def _kill(self) -> None:
        await self._restart(KILLED_S, power_lost=False)

    async def _lose_power(self) -> None:
        """The machine is back before the controller has noticed that its pings ended."""
        await self._restart(LOST_S, power_lost=True)

    async def _restart(self, limit_s: float, *, power_lost: bool) -> None:
        world = self.world
        broker = self._any_broker()
        old_epoch = broker.uptime
        broker.end(power_lost=power_lost)
        await asyncio.sleep(0.01)
        broker.start()
        await self._wait_for(
            lambda: world.controllers.image.brokers[broker.id].broker_epoch > old_epoch, limit_s
        )
