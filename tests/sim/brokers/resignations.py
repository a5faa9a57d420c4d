"""A scenario in which leaders stop hearing from their followers, but still reach the controllers.

It checks decision 75: writes with acks=all continue while the fault lasts, no acknowledged record
is lost, and leadership does not bounce. Only the partitions of `TOPIC` get steady acks=1 writes.
"""

import asyncio
from functools import partial

from broker.replica.leader import is_resigning
from klamm.common.ids import NodeId
from klamm.metadata.image import PartitionImage
from klamm.storage.records import NewRecord
from tests.sim.brokers.client import Client
from tests.sim.brokers.outages import TOPIC, Outages
from tests.sim.brokers.world import BROKERS, BrokersWorld

QUIET = "quiet"
"""A topic with one partition, which is written only by the steps below."""

REPLACED_S = 15.0


class Resignations(Outages):
    KINDS = ("leader_is_unreachable", "followers_hang", "no_broker_reaches_another")

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world)
        # Use the default. With the simulator's short lag time, the ISR would shrink first.
        del world.settings["replica_lag_time_max_ms"]
        self._acknowledged: list[bytes] = []
        self._leader = self._any_broker()
        self._followers: list[NodeId] = [other for other in BROKERS if other != self._leader.id]
        self.writers = [self.writers[BROKERS.index(self._leader.id)]]

    def create_topics(self) -> None:
        configs = {"min.insync.replicas": "2"}
        self.world.controllers.create_topic(TOPIC, len(BROKERS), configs)
        self.world.controllers.create_topic(QUIET, 1, {})

    @property
    def _quiet(self) -> PartitionImage:
        topic = self.world.controllers.image.topics.named(QUIET)
        assert topic is not None
        return topic.partitions[0]

    async def _recover(self) -> None:
        self._heal()
        await self._wait_for(lambda: len(self._quiet.isr) == len(BROKERS))
        controllers = self.world.controllers
        await self.world.operate(partial(controllers.move_leader, QUIET, 0, self._leader.id))
        await super()._recover()

    async def _write(self, acks: int) -> None:
        value = b"acks=%d at %f" % (acks, self.world.loop.time())
        await Client(self.world).append(0, QUIET, [NewRecord(value)], acks=acks)
        self._acknowledged.append(value)

    async def _wait_for_proposal(self) -> None:
        replica = self._leader.replica(QUIET)
        assert replica is not None
        await self._wait_for(lambda: not replica.leader or is_resigning(replica.leader), REPLACED_S)

    async def _leader_is_unreachable(self) -> None:
        """It still holds a lease when it resigns, and gets a write with acks=1 at that moment."""
        await self._write(acks=1)
        await self._write(acks=-1)
        cut_s = self.world.loop.time()
        self._cut([self._leader.id], self._followers)
        blocked_write = asyncio.create_task(self._write(acks=-1))
        await self._wait_for_proposal()
        assert self.world.loop.time() - cut_s >= 10, "the leader has resigned too early"
        await self._write(acks=1)
        await self._wait_for(blocked_write.done, cut_s + REPLACED_S - self.world.loop.time())
        await blocked_write

    async def _followers_hang(self) -> None:
        """A new active controller gives them a new session, so they are fenced only after the
        leader has proposed to resign. Electing one of them would take the partition offline."""
        world = self.world
        for follower in self._followers:
            world.busy.add(world.brokers[follower].process)
            world.loop.pause(world.brokers[follower].process)
        await asyncio.sleep(world.rng.uniform(5, 8))
        world.quorum.elect()
        await self._wait_for_proposal()
        await self._wait_for(lambda: len(self._quiet.isr) < len(BROKERS))
        assert self._quiet.leader == self._leader.id, "the leader has resigned to hanging brokers"
        await self._write(acks=1)

    async def _no_broker_reaches_another(self) -> None:
        epoch = self._quiet.leader_epoch
        self._cut(BROKERS, BROKERS)
        await asyncio.sleep(2 * REPLACED_S)
        assert self._quiet.leader_epoch <= epoch + 1, "leadership bounces"

    async def _check_at_end(self) -> None:
        (writer,) = self.writers
        lost = set(writer.acked) - await self._stored(writer.index)
        lost |= set(self._acknowledged) - await self._stored(0, QUIET)
        assert not lost, f"acknowledged records are lost: {sorted(lost)}"


class PatientResignations(Resignations):
    """The same faults with twice the default replica.lag.time.max.ms, so that no follower leaves an
    ISR for lagging while a fault lasts."""

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world)
        world.settings["replica_lag_time_max_ms"] = "60000"
