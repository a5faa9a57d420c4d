"""The start, the memory and the failovers of a small cluster, for `beside_kafka.py`.

Three controllers and three brokers (`nodes.py`), and one topic. All requests go through a broker,
as those of an application do. The client sends nothing to a node that has failed, so the times
include none of its own timeouts.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from uuid import uuid4

from benchmarks import command
from benchmarks.nodes import BROKERS, CONTROLLERS, NODES, Nodes, run_with_nodes
from benchmarks.results import Results, Row, Unit
from benchmarks.systems import System
from benchmarks.wire_client import Partition, does_without, is_in_sync

TOPIC = "orders"
PARTITIONS = [Partition(TOPIC, number) for number in range(6)]
WARM_UP_S = 5
SETTLE_S = 2
"""After a node has returned, Klamm's pings need this long to reach it again."""

START = Row("Start, until the first write is acknowledged", is_cold=True)
MEMORY = Row("Memory of all six nodes", Unit.MEGABYTES, is_cold=True)
BROKER_MEMORY = Row("Memory of the largest broker", Unit.MEGABYTES, is_cold=True)
CONTROLLER_MEMORY = Row("Memory of the largest controller", Unit.MEGABYTES, is_cold=True)
BROKER_KILLED = Row("A broker is killed, until writes resume")
MACHINE_LOST = Row("A machine is lost, until writes resume")
CONTROLLER_KILLED = Row("The active controller is killed, until a topic is created")
FAILOVERS = (BROKER_KILLED, MACHINE_LOST, CONTROLLER_KILLED)
ROWS = (START, MEMORY, BROKER_MEMORY, CONTROLLER_MEMORY, *FAILOVERS)


class Run:
    """The measurements of one system."""

    def __init__(self, nodes: Nodes, rounds: range, results: Results) -> None:
        self._nodes = nodes
        self._rounds = rounds
        self._results = results

    async def measure(self) -> None:
        await self.start()
        await self._warm_up()
        await self._repeat(MACHINE_LOST, self._lose_machine)
        await self._repeat(CONTROLLER_KILLED, self._kill_controller)
        await self._repeat(BROKER_KILLED, self._kill_broker)

    async def start(self) -> None:
        with self._nodes.client() as client:
            began_s = time.monotonic()
            self._nodes.start(*NODES)
            await client.wait_for_brokers()
            await client.create([TOPIC], len(PARTITIONS))
            await client.write(PARTITIONS)
            self._results.note(START, time.monotonic() - began_s)
        self._results.note(MEMORY, sum(self._nodes.memory_mb(NODES)))
        self._results.note(BROKER_MEMORY, max(self._nodes.memory_mb(BROKERS)))
        self._results.note(CONTROLLER_MEMORY, max(self._nodes.memory_mb(CONTROLLERS)))

    async def _warm_up(self) -> None:
        """Let each broker run the code of the requests that are measured."""
        end_s = time.monotonic() + WARM_UP_S
        while time.monotonic() < end_s:
            for broker in BROKERS:
                with self._nodes.client(avoid=broker) as client:
                    await client.create([uuid4().hex], 1)
                    for _ in range(20):
                        await client.write(PARTITIONS)

    async def _repeat(self, row: Row, fail_over: Callable[[int, int], Awaitable[float]]) -> None:
        """`fail_over` gets the broker that leads most partitions, and the active controller."""
        for _ in self._rounds:
            await asyncio.sleep(SETTLE_S)
            with self._nodes.client() as client:
                controller = await client.wait_for_quorum()
                await client.wait_until([TOPIC], is_in_sync)
                ((broker, _),) = Counter(client.leaders.values()).most_common(1)
            self._results.note(row, await fail_over(broker, controller))

    async def _kill_broker(self, broker: int, _: int) -> float:
        return await self._outage([broker], self._nodes.kill, self._nodes.start)

    async def _lose_machine(self, broker: int, controller: int) -> float:
        return await self._outage([broker, controller], self._nodes.pause, self._nodes.resume)

    async def _outage(
        self, victims: list[int], fail: Callable[..., None], bring_back: Callable[..., None]
    ) -> float:
        """Seconds until each partition has taken a write. The first victim is a broker."""
        with self._nodes.client(avoid=victims[0]) as client:
            began_s = time.monotonic()
            fail(*victims)
            await client.wait_until([TOPIC], does_without(victims[0]))
            await client.write(PARTITIONS)
            took_s = time.monotonic() - began_s
            bring_back(*victims)
            await client.wait_until([TOPIC], is_in_sync)
        return took_s

    async def _kill_controller(self, _: int, controller: int) -> float:
        with self._nodes.client() as client:
            began_s = time.monotonic()
            self._nodes.kill(controller)
            await client.create([uuid4().hex], 1)
            took_s = time.monotonic() - began_s
        self._nodes.start(controller)
        return took_s


def measure(system: System, results: Results, is_small: bool) -> None:
    """Measure one system. Each start needs a new cluster, and the last one gets the failovers."""
    rounds = command.rounds(is_small)
    for _ in rounds[1:]:
        asyncio.run(run_with_nodes(system, lambda nodes: Run(nodes, rounds, results).start()))
    asyncio.run(run_with_nodes(system, lambda nodes: Run(nodes, rounds, results).measure()))
