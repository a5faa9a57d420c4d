"""A scenario of applications that copy records in transactions. In the end, each record must have
been copied exactly once."""

import asyncio
from typing import TYPE_CHECKING

from broker.groups.coordinator import OFFSETS_TOPIC
from broker.transactions.coordinator import TRANSACTIONS_TOPIC
from tests.sim.brokers.applications import (
    IN,
    OUT,
    AbandonedTransaction,
    Application,
    EarlyAbort,
    PartitionsAtOnce,
    Reader,
    SteadyCommitter,
    Writer,
)
from tests.sim.brokers.client import Read
from tests.sim.brokers.controllers import rack
from tests.sim.brokers.world import BROKERS, END_S, PARTITIONS, Scenario

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

COUNT = 16
"""Records in each partition of `in`."""

IN_SYNC = {"min.insync.replicas": "2"}
COMPACTED = {
    **IN_SYNC,
    "cleanup.policy": "compact",
    "internal.segment.bytes": "500",
    "min.cleanable.dirty.ratio": "0.01",
    "delete.retention.ms": "500",
}
TOPICS = {IN: IN_SYNC, OUT: IN_SYNC, OFFSETS_TOPIC: COMPACTED, TRANSACTIONS_TOPIC: COMPACTED}


class Copies(Scenario):
    topics = TOPICS

    def __init__(self, world: "BrokersWorld") -> None:
        super().__init__(world)
        self.instances = [0] * PARTITIONS
        """For each application, the number of its last instance."""
        self.id_suffixes = [0] * PARTITIONS
        """For each application, a number in its transactional id. It is raised only when no
        instance with the old one is alive."""
        self.applications = [
            Application(self, partition, 2 * (partition % 2)) for partition in range(PARTITIONS)
        ]
        self.readers = [Reader(world, partition) for partition in range(PARTITIONS)]
        self._steady = SteadyCommitter(world)

    def start(self) -> None:
        world = self.world
        world.go_on(self._steady.run())
        world.go_on(AbandonedTransaction(world).run())
        world.go_on(EarlyAbort(world).run())
        for index in range(PARTITIONS):
            world.go_on(Writer(world, index, COUNT).run())
            world.go_on(self.readers[index].run())
            self.begin(index)

    def begin(self, index: int) -> None:
        """Start another instance of an application, whether or not the last one is still
        running."""
        self.instances[index] += 1
        number = self.instances[index]
        work = self.applications[index].run(number)
        self.world.loop.spawn(f"copy-{index}.{number}", self.world.watched(work))

    def describe(self) -> str:
        commits = sum(application.commits for application in self.applications)
        refusals = sum(application.refusals for application in self.applications)
        return f"{commits} transactions committed, {refusals} refusals"

    async def judge(self) -> None:
        self._steady.is_stopping = True
        expected = sorted(
            b"%d %d" % (index, number) for index in range(PARTITIONS) for number in range(COUNT)
        )
        end_s = self.world.loop.time() + END_S
        while True:
            copies = [await self._committed(partition) for partition in range(PARTITIONS)]
            self.world.check()
            for index, found in enumerate(copies):
                self._check_copies(index, found)
            if all(len(copy) == len(expected) for copy in copies):
                break
            counts = [len(copy) for copy in copies]
            assert self.world.loop.time() < end_s, (
                f"{counts} of {len(expected)} copies: it does not go on"
            )
            await asyncio.sleep(0.3)
        for found in copies:
            assert sorted(record.value for record in found) == expected
        await _check_nothing_open(self.world)

    async def _committed(self, index: int) -> list[Read]:
        reader = self.readers[index]
        found = []
        position = 0
        while True:
            more, end = await reader.read(OUT, index, position)
            found += more
            if end == position:
                return found
            position = end

    def _check_copies(self, index: int, found: list[Read]) -> None:
        values = [record.value for record in found]
        twice = sorted({value for value in values if values.count(value) > 1})
        assert not twice, f"copied twice: {twice}"
        for of in range(PARTITIONS):
            numbers = [int(value.split()[1]) for value in values if value.startswith(b"%d " % of)]
            assert numbers == list(range(len(numbers))), f"not all, or out of order: {numbers}"
        reader = self.readers[index]
        before = [record for record in found if record.offset < reader.position]
        assert reader.seen[: len(before)] == before, "a reader has seen what was not committed"


async def _check_nothing_open(world: "BrokersWorld") -> None:
    """Check that no transaction stays open: read_committed consumers must reach the end of
    every partition."""
    end_s = world.loop.time() + END_S
    while True:
        left = [
            partition.name
            for broker in world.brokers.values()
            for partition in broker.replicas or ()
            if partition.leader is not None
            and partition.last_stable_offset < partition.log.end_offset
        ]
        if not left:
            return
        assert world.loop.time() < end_s, f"a transaction stays open in {left[0]}"
        await asyncio.sleep(0.3)


class NearCopies(Copies):
    """The same with applications and readers that read from followers."""

    def __init__(self, world: "BrokersWorld") -> None:
        super().__init__(world)
        for client in (*self.applications, *self.readers):
            client.rack = rack(BROKERS[-1])


class EarlyAborts(Scenario):
    """Many transactions that are aborted while their batch is still on its way. Among the faults
    of `Copies`, only a few of them get that far."""

    topics = TOPICS
    TRANSACTIONS = 60

    def start(self) -> None:
        self._aborts = EarlyAbort(self.world)
        self.world.go_on(self._aborts.run(self.TRANSACTIONS))

    async def judge(self) -> None:
        end_s = self.world.loop.time() + END_S
        while not self._aborts.is_done:
            assert self.world.loop.time() < end_s, "it does not go on"
            await asyncio.sleep(0.1)
        await asyncio.sleep(1)  # Late batches arrive.
        await _check_nothing_open(self.world)


class Hurry(Scenario):
    """A scenario of producers that add two partitions to each transaction at the same time, without
    pauses."""

    topics = TOPICS

    def __init__(self, world: "BrokersWorld") -> None:
        super().__init__(world)
        self.producers = [PartitionsAtOnce(world, f"hurried-{number}") for number in range(3)]

    def start(self) -> None:
        for producer in self.producers:
            self.world.go_on(producer.run())

    async def judge(self) -> None:
        end_s = self.world.loop.time() + END_S
        while not all(producer.is_done for producer in self.producers):
            self.world.check()
            assert self.world.loop.time() < end_s, "it does not go on"
            await asyncio.sleep(0.1)
