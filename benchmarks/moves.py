"""What copying replicas does to another writer, on links that are slower than the brokers.

Three machines with a controller and a broker each are network namespaces, whose links are limited
in both directions. Broker 3 copies a large topic from broker 1. Meanwhile a writer sends a small
record with acks=all to another topic, and the next one 20 ms after the response. A throttle is a
quarter of the link. Needs root, iproute2 and nftables, and for Kafka `make kafka-jars`.

    python -m benchmarks.moves
    python -m benchmarks.moves --only klamm --batch-kb 16
"""

import argparse
import asyncio
import itertools
import os
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import NamedTuple, TypeVar

from confluent_kafka import Producer

from benchmarks import systems
from benchmarks.command import measure_systems, missing_as_root, new_parser, prepare, report, rounds
from benchmarks.nodes import BROKERS, NODES, Machines, Nodes, run_with_nodes
from benchmarks.results import Results, Row, Table, Unit, p99
from benchmarks.warm_up import until_warm
from benchmarks.wire_client import DEADLINE_S, Partition, does_without, is_in_sync
from klamm.common.ids import TopicPartition
from klamm.config.security import PLAIN_TEXT
from klamm_tools.admin_client import reassignments, topics
from klamm_tools.admin_client.kafka_client import KafkaClient
from tests.process.namespaces.network import SWITCH, Network, network

Answer = TypeVar("Answer")

LARGE = [TopicPartition("large", number) for number in range(4)]
SMALL = [Partition("small", number) for number in range(3)]
SOURCES = (1, 2)
DESTINATION = 3
RECORD_BYTES = 1_000
PAUSE_S = 0.02
MEGABYTES = 80
SMALL_MEGABYTES = 10
QUEUE_MS = 50
"""How long a packet can wait for a link before it is dropped."""


class Case(NamedTuple):
    """The rows of one way to copy the topic."""

    rate: Row
    median: Row
    p99: Row

    @classmethod
    def named(cls, name: str) -> "Case":
        return cls(
            Row(f"{name}: the copy's share of the link", Unit.PERCENT),
            Row(f"{name}: a write, median", Unit.MILLISECONDS),
            Row(f"{name}: a write, 99th percentile", Unit.MILLISECONDS),
        )


MOVE = Case.named("A move")
THROTTLED_MOVE = Case.named("A throttled move")
NEW_DISK = Case.named("A new disk, throttled")


class LinkedMachines(Machines):
    """Controller 101 shares a machine with broker 1, and so on."""

    def __init__(self, links: Network) -> None:
        self._links = links

    def host(self, node: int) -> str:
        return self._links.address(node % 100)

    def command(self, node: int, command: Sequence[str]) -> Sequence[str]:
        return self._links.command(node % 100, command)

    def limit(self, mbit: int) -> None:
        """Limit what each machine sends, and what the switch sends to it."""
        queue = f"root tbf rate {mbit}mbit burst 128kb latency {QUEUE_MS}ms"
        for machine in BROKERS:
            for namespace, device in (machine, "eth0"), (SWITCH, f"port{machine}"):
                command = f"tc qdisc add dev {device} {queue}".split()
                subprocess.run(self._links.command(namespace, command), check=True)


class Run:
    """The measurements of one system."""

    def __init__(self, nodes: Nodes, options: argparse.Namespace, results: Results) -> None:
        self._nodes = nodes
        self._options = options
        self._is_small = options.small
        self._results = results
        self._link_bytes_per_s = options.mbit * 10**6 // 8

    async def measure(self, machines: LinkedMachines) -> None:
        await self._start()
        machines.limit(self._options.mbit)
        await self._measure_moves(MOVE)
        copy = reassignments.Move(frozenset(SOURCES), frozenset({DESTINATION}))
        moves = dict.fromkeys(LARGE, copy)
        rate = self._link_bytes_per_s // 4
        await self._ask(lambda admin: reassignments.throttle_moves(admin, moves, rate))
        await self._measure_moves(THROTTLED_MOVE)
        await self._replace_disk()
        await self._measure(NEW_DISK, lambda: self._wait_for(BROKERS))

    async def _measure_moves(self, case: Case) -> None:
        for _ in rounds(self._is_small):
            await self._move(SOURCES)
            async with asyncio.timeout(DEADLINE_S):
                while await self._size_bytes(DESTINATION):  # noqa: ASYNC110 - a broker deletes it
                    await asyncio.sleep(PAUSE_S)
            await self._measure(case, lambda: self._move(BROKERS))

    async def _start(self) -> None:
        """Start the nodes, fill the large topic, and warm up."""
        self._nodes.configure("auto.leader.rebalance.enable", "false")
        self._nodes.start(*NODES)
        with self._nodes.client() as client:
            await client.wait_for_brokers()
            assignment = [SOURCES] * len(LARGE)
            await self._ask(lambda admin: topics.create(admin, "large", assignment=assignment))
            await client.create(["small"], len(SMALL))
            await asyncio.to_thread(self._fill)
            for _ in until_warm(self._nodes, self._results, "writes", self._is_small):
                await client.write(SMALL)

    def _fill(self) -> None:
        producer = Producer(
            {
                "bootstrap.servers": self._nodes.address(SOURCES[0]),
                "batch.size": self._options.batch_kb * 1_000,
                "linger.ms": 1_000,
                "queue.buffering.max.messages": 0,
                "log_level": 0,
            }
        )
        for number in range(self._options.mb * 10**6 // RECORD_BYTES):
            producer.produce("large", os.urandom(RECORD_BYTES), partition=number % len(LARGE))
        if producer.flush(DEADLINE_S):
            raise TimeoutError("the large topic could not be filled")

    async def _replace_disk(self) -> None:
        """Restart the destination with an empty disk, and wait until it has begun to copy."""
        with self._nodes.client() as client:
            await self._nodes.shut_down(DESTINATION)
            await client.wait_until(["large"], does_without(DESTINATION))
            await asyncio.to_thread(self._nodes.replace_disk, DESTINATION)
            self._nodes.start(DESTINATION)
            await client.wait_until(["small"], is_in_sync)

    async def _measure(self, case: Case, copy: Callable[[], Awaitable[None]]) -> None:
        missing_bytes = await self._size_bytes(SOURCES[0]) - await self._size_bytes(DESTINATION)
        waits_s: list[float] = []
        began_s = time.monotonic()
        copying = asyncio.ensure_future(copy())
        with self._nodes.client() as client:
            for partition in itertools.cycle(SMALL):
                sent_s = time.monotonic()
                await client.write([partition])
                waits_s.append(time.monotonic() - sent_s)
                await asyncio.wait([copying], timeout=PAUSE_S)
                if copying.done():
                    break
        copying.result()
        rate = missing_bytes / (time.monotonic() - began_s)
        self._results.note(case.rate, 100 * rate / self._link_bytes_per_s)
        self._results.note(case.median, 1_000 * statistics.median(waits_s))
        self._results.note(case.p99, 1_000 * p99(waits_s))

    async def _move(self, replicas: Sequence[int]) -> None:
        await self._ask(lambda admin: reassignments.alter(admin, dict.fromkeys(LARGE, replicas)))
        await self._wait_for(replicas)

    async def _wait_for(self, replicas: Sequence[int]) -> None:
        """Wait until exactly these replicas of the large topic are in sync."""
        with self._nodes.client() as client:
            await client.wait_until(["large"], lambda state: set(state.isr_nodes) == set(replicas))

    async def _size_bytes(self, broker: int) -> int:
        """How much a broker has of the large topic."""
        replicas = [reassignments.Replica(*partition, broker) for partition in LARGE]
        found = await self._ask(lambda admin: reassignments.log_dirs(admin, replicas))
        return sum(dirs.size_bytes for dirs in found.values())

    async def _ask(self, work: Callable[[KafkaClient], Awaitable[Answer]]) -> Answer:
        return await KafkaClient.call(self._nodes.address(SOURCES[0]), DEADLINE_S, PLAIN_TEXT, work)


def measure(system: systems.System, results: Results, options: argparse.Namespace) -> None:
    with network(BROKERS) as links:
        machines = LinkedMachines(links)

        async def work(nodes: Nodes) -> None:
            await Run(nodes, options, results).measure(machines)

        asyncio.run(run_with_nodes(system, work, machines=machines))


def missing() -> list[str]:
    """List what this machine lacks to limit the links between network namespaces."""
    return missing_as_root("ip", "tc", "iptables" if shutil.which("iptables") else "nft")


def main() -> int:
    parser = new_parser(__doc__)
    add = parser.add_argument
    add("--mbit", type=int, default=100, help="of each link; default: %(default)s")
    add("--batch-kb", type=int, default=1_000, help="of the large topic; default: %(default)s")
    options = prepare(parser, missing())
    if min(options.mbit, options.batch_kb) < 1:
        parser.error("--mbit and --batch-kb must be positive")
    options.mb = SMALL_MEGABYTES if options.small else MEGABYTES
    columns = measure_systems(options.only, partial(measure, options=options))
    title = f"{options.mb} MB in batches of {options.batch_kb:,} kB, at {options.mbit} Mbit/s"
    return report(Table(title, [*MOVE, *THROTTLED_MOVE, *NEW_DISK], columns))


if __name__ == "__main__":
    sys.exit(main())
