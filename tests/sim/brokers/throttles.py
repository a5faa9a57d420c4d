"""A scenario for replication quotas: a topic gets replicas on one more broker, again and again, and
something else happens during each move.

Whatever that is, the copy keeps its rate from above and below, in small portions, and no write with
acks=all waits for it: neither to the topic that moves, nor to another one on the same connections.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count

from broker.quotas.replication import BURST_MS, PORTION_MS
from broker.replica.partition import Partition
from klamm.common.ids import NodeId
from klamm.config.throttles import Side
from klamm.metadata.image import PartitionImage
from klamm.metadata.records import ResourceType
from klamm.storage.records import NewRecord
from tests.sim.brokers.client import Client
from tests.sim.brokers.outages import Outages
from tests.sim.brokers.world import BROKERS, BrokersWorld

MOVING = "moving"
OTHER = "other"
PARTITIONS = 4
PARTITION_BYTES = 48_000
SOURCES = BROKERS[:2]
DESTINATION = BROKERS[2]

RATE = 10_000
VALUE_BYTES = 800, 3_000, 12_000
"""The size of a run's batches. The largest takes more than a second at RATE."""
HEADERS_BYTES = 100

WINDOW_S = 3.0
SAMPLE_S = 0.05
SETTLED_S = 0.6
"""After this time, all brokers have applied a change of the metadata, and have fetched since."""
WRITE_S_MAX = 0.1
"""Half as long as a follower's fetch may wait."""


class TimedWriter(Client):
    """Writes small records with acks=all to all partitions of a topic, until the end."""

    def __init__(self, world: BrokersWorld, topic: str) -> None:
        super().__init__(world)
        self.topic = topic
        self.writes = 0
        self.longest_s = 0.0
        self._began_s: float | None = None

    @property
    def waits_s(self) -> float:
        """How long the present write has been waiting."""
        return 0.0 if self._began_s is None else self.world.loop.time() - self._began_s

    async def run(self) -> None:
        for number in count():
            await self.write(number % PARTITIONS, b"")
            await asyncio.sleep(self.world.rng.uniform(0, 0.4))

    async def write(self, index: int, value: bytes) -> None:
        self._began_s = self.world.loop.time()
        await self.append(index, self.topic, [NewRecord(value)])
        self.longest_s = max(self.longest_s, self.waits_s)
        self._began_s = None
        self.writes += 1


class ThrottledMoves(Outages):
    """The quotas are on leaders, on followers, or on both."""

    KINDS = (
        *("killed_leader", "cancellation", "killed_destination", "other_rates"),
        *("lifted", "completion", "returning_follower", "reconnected_follower"),
    )

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world)
        self._sides = world.rng.choice(((Side.LEADER,), (Side.FOLLOWER,), tuple(Side)))
        self._value = bytes(world.rng.choice(VALUE_BYTES))
        self._rate = RATE
        self._timed = [TimedWriter(world, MOVING), TimedWriter(world, OTHER)]
        self._filler = TimedWriter(world, MOVING)

    def create_topics(self) -> None:
        self.world.controllers.create_topic(MOVING, PARTITIONS, {}, SOURCES)
        self.world.controllers.create_topic(OTHER, PARTITIONS, {})

    def start(self) -> None:
        for work in *(writer.run() for writer in self._timed), self._fill_and_move():
            self.world.go_on(work)

    def describe(self) -> str:
        sides = " and ".join(side.value for side in self._sides)
        return f"quota of {sides}, batches of {len(self._value)} bytes, {self._kinds}"

    async def _fill_and_move(self) -> None:
        await self._fill(PARTITION_BYTES)
        await self._cause_faults()

    async def _recover(self) -> None:
        """All brokers run, only the sources have the topic, and the quotas are set."""
        self._set_rate(None)
        for broker in self.world.brokers.values():
            if not broker.is_up:
                broker.start()
        await self._move(SOURCES)
        await self._wait_for(lambda: self._is_in_sync(SOURCES) and self._copied_bytes() == 0)
        for index in range(PARTITIONS):
            leader = SOURCES[index % len(SOURCES)]
            await self.world.operate(
                partial(self.world.controllers.move_leader, MOVING, index, leader)
            )
        self._set_lists("*")
        self._set_rate(RATE)
        await asyncio.sleep(SETTLED_S)

    # What happens during a move.

    async def _killed_leader(self) -> None:
        await self._begin_move()
        killed = self.world.brokers[self.world.rng.choice(SOURCES)]
        killed.end()
        await self._wait_for(lambda: all(killed.id not in row.isr for row in self._moving()))
        await self._until_writes_are_quick()
        await self._check_rate()

    async def _cancellation(self) -> None:
        """The partition that is left gets the whole quota, whichever had its turn."""
        await self._begin_move()
        for index in self.world.rng.sample(range(PARTITIONS), PARTITIONS - 1):
            await self.world.operate(partial(self.world.controllers.move, MOVING, index, None))
        await asyncio.sleep(SETTLED_S)
        await self._check_rate(WINDOW_S / 2)

    async def _killed_destination(self) -> None:
        await self._begin_move()
        destination = self.world.brokers[DESTINATION]
        destination.end()
        await asyncio.sleep(self.world.rng.uniform(0, 1))
        destination.start()
        await self._wait_for(lambda: all(DESTINATION in row.isr for row in self._image(OTHER)))
        await self._until_writes_are_quick()
        await self._check_rate()

    async def _other_rates(self) -> None:
        await self._begin_move()
        for rate in self.world.rng.choice((0, 1)), RATE:
            self._set_rate(rate)
            await asyncio.sleep(SETTLED_S)
            await self._check_rate()

    async def _lifted(self) -> None:
        await self._begin_move()
        if self.world.rng.random() < 0.5:
            self._set_rate(None)
        else:
            self._set_lists("")
        await self._wait_for(lambda: self._is_in_sync(BROKERS), 2 * SETTLED_S)

    async def _completion(self) -> None:
        """The new replicas join the ISRs, and then the quota no longer limits them."""
        self._set_rate(5 * RATE)
        await self._begin_move()
        limit_s = 2 * self._size_bytes(SOURCES[0]) / self._rate
        with self._no_write_waits():
            await self._wait_for(lambda: self._is_in_sync(BROKERS), limit_s)
            self._set_rate(1)
            await asyncio.sleep(SETTLED_S)
            await self._fill(2 * len(self._value))
        await asyncio.sleep(SETTLED_S)
        for index in range(PARTITIONS):
            source, copy = (self._replica(node_id, index) for node_id in (SOURCES[0], DESTINATION))
            assert source is not None
            assert copy is not None
            end = min(source.high_watermark, copy.high_watermark)
            start = source.log_start_offset
            assert copy.log.read(start, 1 << 30, end) == source.log.read(start, 1 << 30, end)

    async def _returning_follower(self) -> None:
        """It was in sync a moment ago, but is throttled now, and writes do not wait for it."""
        await self._complete_and_stall()
        destination = self.world.brokers[DESTINATION]
        destination.end()
        await self._wait_for(lambda: all(DESTINATION not in row.isr for row in self._moving()))
        await self._fill(3 * len(self._value))
        destination.start()
        await self._wait_for(lambda: self.world.controllers.image.brokers[DESTINATION].active)
        await asyncio.sleep(WRITE_S_MAX)
        self._filler.longest_s = 0.0
        for index in range(PARTITIONS):
            await self._filler.write(index, b"")
        assert self._filler.longest_s < WRITE_S_MAX, f"a write took {self._filler.longest_s:.3f} s"
        await asyncio.sleep(SETTLED_S)
        assert not self._is_in_sync(BROKERS), "it has caught up at one byte per second"

    async def _reconnected_follower(self) -> None:
        """It had reached the high watermark that it knew when its connections broke."""
        await self._complete_and_stall()
        self._cut([DESTINATION], SOURCES)
        await self._fill(3 * len(self._value))
        await self._wait_for(lambda: all(DESTINATION not in row.isr for row in self._moving()))
        await asyncio.sleep(2 * SETTLED_S)
        self._heal()
        await self._wait_for(lambda: all(DESTINATION in row.isr for row in self._image(OTHER)))
        await asyncio.sleep(SETTLED_S)
        assert not self._is_in_sync(BROKERS), "it has caught up at one byte per second"

    # Checks.

    async def _check_rate(self, window_s: float = WINDOW_S) -> None:
        """Watch the copy for a while. It may be off by one batch for each leader."""
        loop = self.world.loop
        leaders = len({row.leader for row in self._moving() if row.is_reassigning})
        rate = max(1, self._rate) * (leaders if self._sides == (Side.LEADER,) else 1)
        batches_bytes = leaders * (len(self._value) + HEADERS_BYTES)
        burst_bytes = rate * (BURST_MS + 2 * PORTION_MS) / 1_000 + batches_bytes
        samples = [(loop.time(), self._copied_bytes())]
        with self._no_write_waits():
            while loop.time() < samples[0][0] + window_s:
                await asyncio.sleep(SAMPLE_S)
                copied_bytes = self._copied_bytes()
                for then_s, then_bytes in samples:
                    allowed_bytes = rate * (loop.time() - then_s) + burst_bytes
                    new_bytes = copied_bytes - then_bytes
                    assert new_bytes <= allowed_bytes, (
                        f"too fast: {new_bytes} bytes in {loop.time() - then_s:.2f} s"
                    )
                samples.append((loop.time(), copied_bytes))
        copied_bytes = samples[-1][1] - samples[0][1]
        assert copied_bytes >= 0.8 * rate * window_s - batches_bytes, (
            f"too slow: {copied_bytes} bytes in {window_s} s"
        )

    @contextmanager
    def _no_write_waits(self) -> Iterator[None]:
        writers = (*self._timed, self._filler)
        for writer in writers:
            writer.longest_s = 0.0
        yield
        for writer in writers:
            longest_s = max(writer.longest_s, writer.waits_s)
            assert longest_s < WRITE_S_MAX, f"a write to {writer.topic} took {longest_s:.3f} s"

    async def _until_writes_are_quick(self) -> None:
        """Until the writers have found the leader of each partition again, after a fault."""
        await asyncio.sleep(SETTLED_S)
        goals = [(writer, writer.writes + PARTITIONS + 1) for writer in self._timed]
        await self._wait_for(lambda: all(writer.writes >= goal for writer, goal in goals))

    # What an operator does.

    async def _fill(self, partition_bytes: int) -> None:
        for number in range(PARTITIONS * partition_bytes // len(self._value)):
            await self._filler.write(number % PARTITIONS, self._value)

    async def _begin_move(self) -> None:
        await self._move(BROKERS)
        await asyncio.sleep(self.world.rng.uniform(SETTLED_S, 1))

    async def _complete_and_stall(self) -> None:
        """Complete a move without a quota, and then set the lowest rate."""
        await self._move(BROKERS)
        self._set_rate(None)
        await self._wait_for(lambda: self._is_in_sync(BROKERS))
        self._set_rate(1)

    async def _move(self, to: tuple[NodeId, ...]) -> None:
        for index in range(PARTITIONS):
            await self.world.operate(partial(self.world.controllers.move, MOVING, index, to))

    def _set_rate(self, rate: int | None) -> None:
        """For all brokers."""
        self._rate = rate or 0
        configs = {side.rate_key: None if rate is None else str(rate) for side in self._sides}
        self.world.controllers.configure(ResourceType.BROKER, "", configs)

    def _set_lists(self, replicas: str) -> None:
        configs = {side.replicas_key: replicas for side in Side}
        self.world.controllers.configure(ResourceType.TOPIC, MOVING, configs)

    # The state of the cluster.

    def _image(self, topic: str) -> tuple[PartitionImage, ...]:
        found = self.world.controllers.image.topics.named(topic)
        assert found is not None
        return tuple(found.partitions)

    def _moving(self) -> tuple[PartitionImage, ...]:
        return self._image(MOVING)

    def _rows(self) -> list[tuple[NodeId, tuple[NodeId, ...]]]:
        return [(row.leader, row.isr) for row in self._moving()]

    def _is_in_sync(self, replicas: tuple[NodeId, ...]) -> bool:
        """Whether the moving topic has exactly these replicas, and both topics have full ISRs."""
        return all(set(row.replicas) == set(replicas) for row in self._moving()) and all(
            len(row.isr) == len(row.replicas) for row in (*self._moving(), *self._image(OTHER))
        )

    def _replica(self, node_id: NodeId, index: int) -> Partition | None:
        replicas = self.world.brokers[node_id].replicas
        return None if replicas is None else replicas.partition(MOVING, index)

    def _size_bytes(self, node_id: NodeId) -> int:
        replicas = (self._replica(node_id, index) for index in range(PARTITIONS))
        return sum(replica.log.size_bytes for replica in replicas if replica is not None)

    def _copied_bytes(self) -> int:
        return self._size_bytes(DESTINATION)
