"""Directed scenarios for replication: fixed steps into states that random faults rarely reach.

Each uses one partition with three replicas. The seed varies the timing, which starts fail, and how
much unflushed data survives a power failure.
"""

import asyncio
from abc import ABC, abstractmethod
from functools import partial

from broker.replica.partition import Partition
from broker.replica.producer_state import ProducerEpoch
from klamm.common.ids import LOG_START, Epoch
from klamm.protocol.api import ApiKey
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from tests.sim.brokers import released
from tests.sim.brokers.broker import SimBroker
from tests.sim.brokers.client import REQUEST_S, Client
from tests.sim.brokers.ledgers import KNOWN_S
from tests.sim.brokers.mismatches import Mismatches
from tests.sim.brokers.network import CLIENTS
from tests.sim.brokers.records import entries
from tests.sim.brokers.world import BROKERS, BrokersWorld

TOPIC = "directed"
NEVER_MS = "600000"
"""An interval that no run reaches, so that only the steps decide what is on disk."""


class _OnePartition(Mismatches, ABC):
    """After its steps, all replicas must be in sync and have every acknowledged record."""

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world)
        world.settings["log_flush_offset_checkpoint_interval_ms"] = NEVER_MS
        world.settings["replica_high_watermark_checkpoint_interval_ms"] = NEVER_MS

    def create_topics(self) -> None:
        self._create_topic(TOPIC, BROKERS)

    @abstractmethod
    async def take_steps(self, leader: SimBroker, second: SimBroker, third: SimBroker) -> None:
        """Lead the cluster into the state under test. The arguments are the three replicas."""

    async def judge(self) -> None:
        await self._until_in_sync()
        await self.take_steps(*self.world.brokers.values())
        await self._until_in_sync()
        self.check()

    def _loses_power(self) -> bool:
        return False


def _replica_of(broker: SimBroker) -> Partition:
    replica = broker.replica(TOPIC)
    assert replica is not None, f"broker {broker.id} has no replica"
    return replica


class OvertakenBatch(_OnePartition):
    """A new idempotent producer's first batch is lost on its way to the leader, and its second one
    goes to the next leader."""

    async def take_steps(self, leader: SimBroker, second: SimBroker, third: SimBroker) -> None:
        await self._write()
        world = self.world
        client = Client(world)
        producer = ProducerEpoch(await world.next_id(0), 0)
        values = [b"first", b"second"]
        requests = [
            client.produce_request(0, TOPIC, [NewRecord(value)], producer, sequence)
            for sequence, value in enumerate(values)
        ]
        await world.operate(partial(world.controllers.move_leader, TOPIC, 0, second.id))
        replica = await self._next_leader()
        await world.network.ask(CLIENTS, second.id, ApiKey.PRODUCE, 11, requests[1], REQUEST_S)
        await client.append_in_order(0, TOPIC, requests)
        stored = [value for _, value in entries(replica, LOG_START, replica.log.end_offset)]
        assert stored[1:] == values, f"both batches were acknowledged, but the log has {stored}"


class LongerStaleLog(_OnePartition):
    """After a blackout, the longest log is a former leader's, with records that nobody copied."""

    async def take_steps(self, leader: SimBroker, second: SimBroker, third: SimBroker) -> None:
        await self._write()
        tail = build_batch(
            [NewRecord(b"never replicated")] * 10,
            base_offset=LOG_START,
            leader_epoch=Epoch(0),
            timestamp_ms=leader.clock.wall_ms(),
        )
        _replica_of(leader).append_as_leader(memoryview(bytearray(tail)), requires_min_isr=False)
        _replica_of(leader).log.flush()  # Its own flush would fail after the kill, and drop pages.
        await self._end(leader)
        await self._next_leader()
        await self._write()
        for broker in (leader, second, third):
            broker.files.write_back()
            broker.end(power_lost=True)
            released.mark(broker)
        for broker in (leader, second, third):
            await self._start(broker)


class LateReplica(_OnePartition):
    """The only replica that still has the last records returns after the others have recovered.

    They have no sign of their loss, so their election does not count as unclean. If they had, the
    records would be given up: see "a broker that was down" in replication-promise.md.
    """

    async def take_steps(self, leader: SimBroker, second: SimBroker, third: SimBroker) -> None:
        for _ in range(4):
            await self._write()
        third.stop()
        await self._until("the third broker has stopped", lambda: not third.is_up)
        await asyncio.sleep(KNOWN_S)  # After this time, a recovery no longer waits for it.
        for broker in (leader, second):
            broker.end(power_lost=True)
            released.forget(broker, self.world.rng)
        for broker in (leader, second):
            await self._start(broker)
        await self._next_leader()
        await self._start(third)


class UncleanElection(_OnePartition):
    """A person elects one of two restarted replicas, and the one with more records must win."""

    async def take_steps(self, leader: SimBroker, second: SimBroker, third: SimBroker) -> None:
        await self._end(second)
        await self._write()
        await self._end(third)
        await self._end(leader)
        await self._start(second)
        await self._start(third)
        elect = partial(self.world.controllers.elect_unclean, _replica_of(third).topic_id, 0)
        await self.world.operate(elect)
        await self._next_leader()
        await self._start(leader)
