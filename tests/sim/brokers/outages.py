"""Scenarios for the promises of docs/explanation/failover.md. Each causes its faults itself, one
after the other in random order, on three machines with a controller and a broker each.

FalseAlarms   no healthy broker is fenced, and no node blames others for its own pause
LostMachines  a lost machine is replaced within 1.5 s, and a killed process at once
Falters       the same if that machine, or another one, has only just returned
Leases        no record is lost that a leader has acknowledged with acks=1 while brokers are healthy
LastingCuts   all partitions take records with acks=all while links of a controller stay cut

That no broker is elected while another one has a lease is checked in all scenarios, by
`LeaseChecks`.
"""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from itertools import count

from klamm.common.errors import ErrorCode
from klamm.common.ids import NodeId
from klamm.rpc import liveness
from klamm.storage.records import NewRecord
from tests.sim.brokers.broker import SimBroker
from tests.sim.brokers.client import PASSING, Client
from tests.sim.brokers.network import CLIENTS, CONTROLLERS
from tests.sim.brokers.quorum import SimController
from tests.sim.brokers.world import BROKERS, END_S, BrokersWorld, Scenario

TOPIC = "outages"

REPLACED_S = liveness.REPLACED_MS / 1_000
KILLED_S = 0.1
WRITABLE_S = 20.0

_OF_ACKS_ALL = {ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND}


class Writer(Client):
    """Writes to one partition with acks=1, until the end."""

    passing = PASSING - _OF_ACKS_ALL

    def __init__(self, world: BrokersWorld, index: int) -> None:
        super().__init__(world)
        self.index = index
        self.acked: list[bytes] = []

    async def run(self) -> None:
        for number in count():
            await self.append(self.index, TOPIC, [NewRecord(b"%d" % number)], acks=1)
            self.acked.append(b"%d" % number)
            await asyncio.sleep(self.world.rng.uniform(0, 0.5))


class Outages(Scenario):
    """The base of these scenarios."""

    KINDS: tuple[str, ...] = ()
    """The names of the methods that each cause one fault, wait, and check its effect."""

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world)
        self.writers = [Writer(world, index) for index in range(len(BROKERS))]
        self._kinds = world.rng.sample(self.KINDS, len(self.KINDS))
        self._is_done = False
        world.network.is_slow = False

    def create_topics(self) -> None:
        """One lost broker is enough to take an ISR below its minimum."""
        self.world.controllers.create_topic(TOPIC, len(BROKERS), {"min.insync.replicas": "3"})

    def start(self) -> None:
        for work in *(writer.run() for writer in self.writers), self._cause_faults():
            self.world.go_on(work)

    def describe(self) -> str:
        return f"{sum(len(writer.acked) for writer in self.writers)} acknowledged, {self._kinds}"

    async def judge(self) -> None:
        while not self._is_done:
            self.world.check()
            await asyncio.sleep(0.5)
        self.world.check()

    async def _cause_faults(self) -> None:
        for kind in self._kinds:
            await self._recover()
            try:
                await self._cause(kind)
            except AssertionError as error:
                raise AssertionError(f"{kind}: {error}") from error
        await self._recover()
        await self._check_at_end()
        self._is_done = True

    async def _cause(self, kind: str) -> None:
        await getattr(self, f"_{kind}")()

    async def _check_at_end(self) -> None:
        """Checks after the last fault."""

    async def _recover(self) -> None:
        """End all faults, and wait until each broker leads its partition and holds all pings."""
        world = self.world
        self._heal()
        for node in self._nodes():
            if not node.is_up:
                node.start()
        await self._wait_for(lambda: all(len(isr) == len(BROKERS) for _, isr in self._rows()))
        for index, broker in enumerate(BROKERS):
            await world.operate(partial(world.controllers.move_leader, TOPIC, index, broker))
        await asyncio.sleep(world.rng.uniform(2, 2.5))

    def _heal(self) -> None:
        self.world.network.cuts.clear()
        self.world.busy.clear()
        for node in self._nodes():
            self.world.loop.resume(node.process)
        for broker in self.world.brokers.values():
            broker.hears_metadata = True

    async def _wait_for(self, condition: Callable[[], bool], limit_s: float = END_S) -> None:
        end_s = self.world.loop.time() + limit_s
        while not condition():
            assert self.world.loop.time() < end_s, f"after {limit_s} s: {self._rows()}"
            await asyncio.sleep(0.02)

    def _rows(self) -> list[tuple[NodeId, tuple[NodeId, ...]]]:
        """The leader and the ISR of each partition."""
        topic = self.world.controllers.image.topics.named(TOPIC)
        assert topic is not None
        return [(row.leader, row.isr) for row in topic.partitions]

    async def _stored(self, index: int, topic: str = TOPIC) -> set[bytes]:
        """The values in a partition, once what has been acknowledged is committed."""
        stored = set[bytes]()
        position = 0
        end = -1
        await asyncio.sleep(0.5)
        reader = Client(self.world)
        while position != end:
            end = position
            found, position = await reader.read(topic, index, end, wait_ms=0)
            stored.update(record.value for record in found)
        return stored

    def _nodes(self) -> list[SimBroker | SimController]:
        return [*self.world.brokers.values(), *self.world.quorum.all]

    def _any_broker(self) -> SimBroker:
        return self.world.brokers[self.world.rng.choice(BROKERS)]

    def _beside(self, controller: SimController) -> SimBroker:
        """The broker on the controller's machine."""
        return self.world.brokers[BROKERS[CONTROLLERS.index(controller.id)]]

    def _cut(self, ones: Iterable[NodeId], others: Iterable[NodeId]) -> None:
        pairs = [(one, other) for other in others for one in ones]
        self.world.network.cuts.update(pairs, (pair[::-1] for pair in pairs))

    def _cut_off(self, broker: SimBroker, controller: SimController) -> None:
        machine = broker.id, controller.id
        self._cut(machine, {*BROKERS, *CONTROLLERS, CLIENTS}.difference(machine))

    async def _until_replaced(self, broker: SimBroker, limit_s: float) -> None:
        await self._wait_for(
            lambda: all(leader in isr and broker.id not in isr for leader, isr in self._rows()),
            limit_s,
        )

    def _reset(self, broker: SimBroker, *, at_broker: bool, at_controller: bool) -> None:
        """Reset the broker's connections with pings, as the named sides see it."""
        for pings in self.world.quorum.pings:
            if pings.broker is broker and at_broker:
                pings.close_at_broker()
            if pings.broker is broker and at_controller:
                pings.close_at_controller()


class FalseAlarms(Outages):
    KINDS = ("reconnect", "reconnect", "election", "busy", "blip", "short_blip", "pause_all")

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world)
        world.firewall = world.rng.choice(("", "drops", "rejects"))

    async def _cause(self, kind: str) -> None:
        """Nothing is written to the metadata log, and no producer gets an error. Only a busy broker
        may leave ISRs, since it fetches nothing."""
        world = self.world
        before = len(self.world.controllers.history)
        for writer in self.writers:
            writer.passing = Writer.passing if kind == "busy" else frozenset()
        await super()._cause(kind)
        self._heal()
        await asyncio.sleep(4)
        written = [it for _, records in world.controllers.history[before:] for it in records]
        fences = [record for record in written if getattr(record, "fenced", False)]
        assert not (fences if kind == "busy" else written), written

    async def _reconnect(self) -> None:
        sides = self.world.rng.choice(((True, True), (True, False), (False, True)))
        self._reset(self._any_broker(), at_broker=sides[0], at_controller=sides[1])

    async def _election(self) -> None:
        self.world.quorum.elect()

    async def _busy(self) -> None:
        process = self._any_broker().process
        self.world.busy.add(process)
        self.world.loop.pause(process)
        if self.world.rng.random() < 0.5:
            self.world.quorum.elect()
        await asyncio.sleep(self.world.rng.uniform(1, 5))

    async def _blip(self, longest_s: float = 3) -> None:
        """The active controller is cut off from all brokers, in both directions or in one."""
        active = self.world.quorum.active.id
        rng = self.world.rng
        ways = [(broker, active) for broker in BROKERS], [(active, broker) for broker in BROKERS]
        self.world.network.cuts.update(*rng.sample(ways, rng.randint(1, 2)))
        await asyncio.sleep(rng.uniform(0, longest_s))

    async def _short_blip(self) -> None:
        """Some pings are retransmitted in time, and others are not."""
        await self._blip(0.6)

    async def _pause_all(self) -> None:
        for node in self._nodes():
            self.world.loop.pause(node.process)
        await asyncio.sleep(self.world.rng.uniform(0.3, 15))


class LostMachines(Outages):
    KINDS = ("kill_broker", "lose_power", "freeze", "cut_off", "mute")

    async def _cause(self, kind: str) -> None:
        world = self.world
        quorum = self.world.quorum
        controller = world.rng.choice([quorum.active, *quorum.all])
        broker = self._beside(controller)
        if world.rng.random() < 0.4:  # Only two brokers.
            third = world.rng.choice([it for it in world.brokers.values() if it is not broker])
            third.end()
            await asyncio.sleep(1)
        getattr(self, f"_{kind}")(broker, controller)
        await self._until_replaced(broker, KILLED_S if kind == "kill_broker" else REPLACED_S)
        await asyncio.sleep(world.rng.uniform(0, 2))

    def _kill_broker(self, broker: SimBroker, _controller: SimController) -> None:
        broker.end()

    def _lose_power(self, broker: SimBroker, controller: SimController) -> None:
        broker.end(power_lost=True)
        controller.end(power_lost=True)

    def _freeze(self, broker: SimBroker, controller: SimController) -> None:
        for node in broker, controller:
            self.world.loop.pause(node.process)

    def _mute(self, broker: SimBroker, controller: SimController) -> None:
        """The machine's packets are lost in one direction."""
        machine = (broker.id, controller.id)
        way = self.world.rng.choice((1, -1))
        others = {*BROKERS, *CONTROLLERS, CLIENTS}.difference(machine)
        pairs = [[one, other][::way] for one in machine for other in others]
        self.world.network.cuts.update((sender, receiver) for sender, receiver in pairs)


class LastingCuts(Outages):
    """The quorum is a model here. tests/sim/driver/lasting.py has the real one, with its disks."""

    KINDS = ("standby_from_controllers", "active_from_standbys", "active_from_two", "one_way")

    def create_topics(self) -> None:
        self.world.controllers.create_topic(TOPIC, len(BROKERS), {"min.insync.replicas": "2"})

    async def _cause(self, kind: str) -> None:
        """A broker is lost during the cut, unless the cut has cost one already."""
        await super()._cause(kind)
        await asyncio.sleep(self.world.rng.uniform(0, 3))
        if all(self.world.reaches_active(broker) for broker in self.world.brokers.values()):
            self._any_broker().end()
        client = Client(self.world)
        try:
            async with asyncio.timeout(WRITABLE_S):
                for index in range(len(BROKERS)):
                    await client.append(index, TOPIC, [NewRecord(b"all")], acks=-1)
        except TimeoutError:
            raise AssertionError(f"no record is taken: {self._rows()}") from None

    def _standby(self) -> NodeId:
        active = self.world.quorum.active.id
        return self.world.rng.choice([node_id for node_id in CONTROLLERS if node_id != active])

    async def _standby_from_controllers(self) -> None:
        standby = self._standby()
        self._cut([standby], set(CONTROLLERS) - {standby})

    async def _active_from_standbys(self) -> None:
        active = self.world.quorum.active.id
        self._cut([active], set(CONTROLLERS) - {active})

    async def _active_from_two(self) -> None:
        """From one standby and one broker."""
        self._cut([self.world.quorum.active.id], [self._standby(), self._any_broker().id])

    async def _one_way(self) -> None:
        """The active controller's packets to one other node are lost."""
        other = self.world.rng.choice([self._standby(), self._any_broker().id])
        self.world.network.cuts.add((self.world.quorum.active.id, other))


class Falters(Outages):
    KINDS = ("falter_briefly", "falter", "lose_active_after_return", "lose_active_after_return")

    async def _falter_briefly(self) -> None:
        """The machine's pings end, but its next heartbeat may arrive before it is fenced."""
        await self._falter(0.8)

    async def _falter(self, longest_s: float = 3) -> None:
        """A machine is cut off, returns, and is cut off for good, mostly before its pings are
        back."""
        controller = await self._cut_off_a_standby_for(self.world.rng.uniform(0.4, longest_s))
        await asyncio.sleep(self.world.rng.uniform(0, 0.5))
        self._cut_off(self._beside(controller), controller)
        await self._until_replaced(self._beside(controller), REPLACED_S)

    async def _lose_active_after_return(self) -> None:
        """The new active controller may still lack the pings of two brokers: of the one that has
        returned, and of the one that is lost."""
        quorum = self.world.quorum
        returned = await self._cut_off_a_standby_for(self.world.rng.uniform(2, 3))
        lost = quorum.active
        self._cut_off(self._beside(lost), lost)
        cut_s = self.world.loop.time()
        await self._wait_for(lambda: quorum.active is not lost, REPLACED_S)
        limit_s = REPLACED_S
        if quorum.active is returned:
            # It may wait for the pings of the third broker, and then for those of the lost one.
            limit_s += 2 * liveness.PINGS_RETURN_MS / 1_000
        broker_id = self._beside(lost).id
        await self._wait_for(
            lambda: self.world.controllers.image.brokers[broker_id].fenced,
            cut_s + limit_s - self.world.loop.time(),
        )

    async def _cut_off_a_standby_for(self, duration_s: float) -> SimController:
        """Cut off a standby's machine, and wait until its broker is back in an ISR."""
        quorum = self.world.quorum
        standby = self.world.rng.choice([one for one in quorum.all if one is not quorum.active])
        broker = self._beside(standby)
        self._cut_off(broker, standby)
        await asyncio.sleep(duration_s)
        self._heal()
        await self._wait_for(lambda: any(broker.id in isr for _, isr in self._rows()))
        return standby


class Leases(Outages):
    KINDS = ("one_sided_reset", "depose", "move_unheard", "freeze", "alone_in_isr")
    CLOCK_RATES = 0.81, 1.0, 1.2
    """Those of the brokers' clocks, which may differ from the controllers' by up to a fifth."""

    def start(self) -> None:
        for broker in self.world.brokers.values():
            broker.clock.set_rate(self.world.rng.choice(self.CLOCK_RATES))
        super().start()

    async def _one_sided_reset(self) -> None:
        """The controllers see the broker's connections reset, and the broker sees nothing."""
        broker = self._any_broker()
        self._reset(broker, at_broker=False, at_controller=True)
        self.world.network.cuts.update((controller, broker.id) for controller in CONTROLLERS)
        await asyncio.sleep(3)
        partition = broker.replicas and broker.replicas.partition(TOPIC, BROKERS.index(broker.id))
        assert partition
        assert partition.may_be_replaced, "it does not send its clients elsewhere"

    async def _depose(self) -> None:
        """The other controllers see the connections of the active one's machine reset, and elect
        another one at once. That machine sees nothing."""
        former = self.world.quorum.active
        broker = self._beside(former)
        self._cut((former.id, broker.id), set(CONTROLLERS) - {former.id})
        for pings in self.world.quorum.pings:
            if pings.broker is broker and pings.controller is not former:
                pings.close_at_controller()
        self.world.quorum.elect()
        await asyncio.sleep(2)

    async def _move_unheard(self) -> None:
        """An operator elects another leader, while the former one's metadata lags."""
        world = self.world
        index = self.world.rng.randrange(len(BROKERS))
        world.brokers[BROKERS[index]].hears_metadata = False
        await world.operate(lambda: world.controllers.move_leader(TOPIC, index, BROKERS[index - 1]))
        await asyncio.sleep(2)

    async def _freeze(self) -> None:
        """A leader is replaced while it is paused, and finds requests waiting when it resumes."""
        broker = self._any_broker()
        await self._wait_for(lambda: self._is_copied(broker))
        self.world.loop.pause(broker.process)
        await asyncio.sleep(2)

    async def _alone_in_isr(self) -> None:
        """A leader with too few in-sync replicas, and without controllers, goes on with acks=1."""
        world = self.world
        index = self.world.rng.randrange(len(BROKERS))
        others = [world.brokers[other] for other in BROKERS if other != BROKERS[index]]
        for broker in others:
            await self._wait_for(lambda: self._is_copied(broker))  # noqa: B023 - called at once
            broker.end()
            await asyncio.sleep(0.5)
        self._cut([BROKERS[index]], CONTROLLERS)
        await asyncio.sleep(1.5)
        acked = self.writers[index].acked
        before = len(acked)
        await self._wait_for(lambda: len(acked) > before + 1, 5)

    def _is_copied(self, broker: SimBroker) -> bool:
        """Whether the followers have all that the broker has acknowledged. Otherwise acks=1 may
        lose records when it fails."""
        assert broker.replicas is not None
        found = (broker.replicas.partition(TOPIC, index) for index in range(len(BROKERS)))
        return all(
            follower.end_offset == state.end_offset
            for state in (it.leader for it in found if it and it.leader)
            for follower in state.followers
            if follower.broker_id in state.epoch_state.isr
        )

    async def _check_at_end(self) -> None:
        for writer in self.writers:
            acked = list(writer.acked)
            stored = await self._stored(writer.index)
            assert stored >= set(acked), f"lost: {sorted(set(acked) - stored)}"
