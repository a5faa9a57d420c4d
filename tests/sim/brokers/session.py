"""The heartbeats and pings of a broker's process, with the real `LeaderLease`."""

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from broker.control.lease import LeaderLease
from klamm.common.ids import Offset
from klamm.common.rpc import liveness
from tests.sim.brokers.quorum import Pings, SimController

if TYPE_CHECKING:
    from tests.sim.brokers.broker import SimBroker
    from tests.sim.brokers.world import BrokersWorld

SILENCE_S = 4.0
"""A broker gives up its stream of heartbeats after this time without a response."""
RECONNECT_S = 0.03, 0.08
RETRY_S = 0.1, 2.4
"""After a failed attempt to connect. It varies, since TCP backs off for each connection."""


class SimSession:
    """Does what `BrokerSession` does, over the simulated network."""

    def __init__(self, world: "BrokersWorld", broker: "SimBroker") -> None:
        self.lease = LeaderLease()
        self.is_ready = False
        self._world, self._broker = world, broker
        self._controller = world.quorum.active
        self._changed = asyncio.Event()

    def now_ms(self) -> int:
        return self._world.clock.monotonic_ms()

    def in_session(self) -> bool:
        return self.lease.is_in_session(self.now_ms())

    def use_lease(self) -> bool:
        if not self.lease.is_wanted(self.now_ms()):
            self._changed.set()
        self.lease.on_needed(self.now_ms())
        return self.lease.is_held(self.now_ms())

    def on_ready(self) -> None:
        self.is_ready = True
        self._changed.set()

    def on_applied(self, offset: Offset) -> None:
        self.lease.on_applied(offset)
        self._on_lease_changed()
        if self.lease.is_fenced:
            self._changed.set()

    def check(self) -> None:
        """No other broker leads a partition for which this one may acknowledge alone."""
        if not self.lease.is_held(self.now_ms()):
            return
        me, topics = self._broker.id, self._world.controllers.image.topics.by_id
        for topic_id, known in self._broker.image.topics.by_id.items():
            now = topics.get(topic_id, known)
            for before, row in zip(known.partitions, now.partitions, strict=True):
                if before.leader == me != row.leader:
                    why = f"{row.leader} leads {now.name}-{row.partition}, while {me} has a lease"
                    self._world.found(AssertionError(why))

    async def run(self) -> None:
        """Send heartbeats and hold pings, after the registration."""
        async with asyncio.TaskGroup() as tasks:
            for controller in self._world.quorum.all:
                tasks.create_task(self._keep_pinged(controller))
            while True:
                self._changed.clear()
                sent_s = self._world.loop.time()
                pause_s = await self._heartbeat()
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(sent_s + pause_s):
                        await self._changed.wait()

    async def _heartbeat(self) -> float:
        """Send one heartbeat. Returns the seconds between it and the next one."""
        world, sent_ms = self._world, self.now_ms()
        if self._is_replaced():
            self._controller = world.quorum.active
        wants_lease = self.lease.is_wanted(sent_ms)
        exchange = asyncio.ensure_future(self._exchange(self._controller, wants_lease))
        for _ in range(round(SILENCE_S / 0.1)):
            await asyncio.wait([exchange], timeout=0.1)
            if exchange.done() or self._is_replaced():
                break
        response = exchange.result() if exchange.done() else None
        exchange.cancel()
        if response is None:
            self.lease.on_controller_lost(self.now_ms())
            return 0.05
        self.lease.on_response(sent_ms, is_fenced=response[0], lease_offset=response[1])
        self._on_lease_changed()
        return liveness.HEARTBEAT_INTERVAL_MS / 1_000

    def _is_replaced(self) -> bool:
        quorum = self._world.quorum
        return self._controller is not quorum.active and quorum.is_heard_by(self._broker)

    async def _exchange(
        self, controller: SimController, wants_lease: bool
    ) -> tuple[bool, Offset | None] | None:
        world, me, applied = self._world, self._broker.id, self.lease.applied
        known = self._broker.image.brokers.get(me)
        if known is None or known.broker_epoch != self._broker.uptime:
            known = world.controllers.image.brokers[me]
        await world.network.carry(me, controller.id)
        if not controller.is_up:
            return None
        handle = controller.heartbeat(known, applied, ready=self.is_ready, lease=wants_lease)
        task: asyncio.Task[tuple[bool, Offset | None] | None]
        task = world.loop.spawn(controller.process, handle)
        response = await asyncio.shield(task)
        await world.network.carry(controller.id, me)
        return response

    def _on_lease_changed(self) -> None:
        self.check()
        if self.lease.is_held(self.now_ms()) and self._broker.replicas is not None:
            self._broker.replicas.on_lease()

    async def _keep_pinged(self, controller: SimController) -> None:
        world = self._world
        while True:
            await asyncio.sleep(world.rng.uniform(*RECONNECT_S))
            if not world.connects(self._broker, controller):
                await asyncio.sleep(world.rng.uniform(*RETRY_S))
                continue
            pings = Pings(world, self._broker, controller)
            self._changed.set()
            await asyncio.shield(pings.closed_at_broker)
            self._changed.set()
            if controller is self._controller:
                self.lease.on_controller_lost(self.now_ms())
