"""The cores, memory and open files that a broker and a controller need under a load.

    python -m benchmarks.sizing                     the table of docs/how-to/size-a-cluster.md
    python -m benchmarks.sizing --replicas 3000 --consumers 50 --records 2000      your own load

Each load gets a new cluster of three controllers and three brokers with default settings
(`nodes.py`). The figures are those of the busiest node of each role:

cores       CPU time divided by wall time, while the load is steady
memory      the highest resident set size since the node's start
open files  file descriptors at the end

Needs Linux.
"""

import asyncio
import os
import re
import sys
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass, fields
from functools import partial
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition

from benchmarks import command, systems
from benchmarks.nodes import BROKERS, CONTROLLERS, NODES, Nodes, run_with_nodes
from benchmarks.systems import HOST
from benchmarks.wire_client import REQUEST_TIMEOUT_MS, Partition, is_in_sync
from klamm.client import connect
from klamm.net.kafka_link import KafkaLink
from klamm.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from klamm.protocol.messages.metadata import MetadataRequest
from tests.process.server import NodeFailedError

PARTITIONS_PER_TOPIC = 100
BUSY_TOPIC = "sizing-0"
BUSY_PARTITIONS = 6
RECORD = bytes(1_000)
SEND_PAUSE_S = 0.01
BACKLOG_S_MAX = 10
BACKLOG_MAX = 90_000
"""With more unread records than this, or than those of BACKLOG_S_MAX, the load is not steady."""
FETCH_WAIT_MS = 500
"""The default of Kafka's consumers."""
WARM_UP_S = 5
OBSERVE_S = 20
SMALL_OBSERVE_S = 2
FLUSH_S = 75
"""Brokers flush new partitions at their next checkpoint, which is no part of a steady load."""


@dataclass(frozen=True)
class Load:
    """What a cluster has to do. `MEANINGS` describes the fields."""

    replicas: int = PARTITIONS_PER_TOPIC
    connections: int = 0
    consumers: int = 0
    records: int = 0
    watchers: int = 0

    def __str__(self) -> str:
        counts = {field.name: getattr(self, field.name) for field in fields(self)}
        units = {"connections": "idle connections", "records": "records per second"}
        return ", ".join(f"{n:,} {units.get(name, name)}" for name, n in counts.items() if n)


MEANINGS = {
    "replicas": "on each broker, with one record each",
    "connections": "to each broker, which are idle after one request",
    "consumers": "on each broker, which wait for records that do not come",
    "records": f"of 1 KB per second, to {BUSY_PARTITIONS} partitions, which a consumer reads",
    "watchers": "of the metadata, on each controller",
}

CHART_LOAD = Load(replicas=1_000, connections=200, consumers=50, records=100, watchers=10)
"""The Helm chart's requests are for this load."""

LOADS = (
    Load(),
    Load(replicas=1_000),
    Load(replicas=5_000),
    Load(connections=2_000),
    Load(consumers=500),
    Load(watchers=100),
    Load(records=100),
    Load(records=10_000),
    CHART_LOAD,
)
SMALL_LOAD = Load(connections=200, consumers=5, records=50, watchers=40)
HEAD = (
    "| load | broker: cores | MiB | open files | controller: cores | MiB | open files |\n"
    "|---|---|---|---|---|---|---|"
)


async def fill(nodes: Nodes, replicas: int) -> dict[int, Partition]:
    """Create the partitions. Returns, for each broker, one that it leads and that stays idle."""
    topics = [f"sizing-{number}" for number in range(replicas // PARTITIONS_PER_TOPIC)]
    partitions = [Partition(topic, n) for topic in topics for n in range(PARTITIONS_PER_TOPIC)]
    with nodes.client() as client:
        await client.wait_for_brokers()
        await client.create(topics, PARTITIONS_PER_TOPIC)
        await client.write(partitions)
        await client.wait_until(topics, is_in_sync)
        return {client.leaders[partition]: partition for partition in partitions[BUSY_PARTITIONS:]}


async def open_link(port: int, stack: AsyncExitStack) -> KafkaLink:
    """A connection that has had a request, and is closed with `stack`."""
    link = await KafkaLink.connect("sizing", HOST, port, REQUEST_TIMEOUT_MS)
    stack.callback(link.close)
    await link.send(12, MetadataRequest(topics=[]), REQUEST_TIMEOUT_MS)
    return link


async def wait_for_records(link: KafkaLink, partition: Partition) -> None:
    """Fetch after the partition's only record until cancelled, as a consumer that has caught up."""
    position = FetchPartition(partition=partition.number, fetch_offset=1, partition_max_bytes=2**20)
    topics = [FetchTopic(topic=partition.topic, partitions=[position])]
    request = FetchRequest(max_wait_ms=FETCH_WAIT_MS, min_bytes=1, topics=topics)
    while True:
        response = await link.send(12, request, REQUEST_TIMEOUT_MS)
        if code := response.responses[0].partitions[0].error_code:
            raise ConnectionError(f"a fetch of {partition} has failed with error code {code}")


async def watch(port: int) -> None:
    """Watch a topic over a connection of its own, until cancelled."""
    async with connect(f"{HOST}:{port}") as controller:
        async for _ in controller.watch_partitions([BUSY_TOPIC]):
            pass


async def send_and_read(port: int, records_per_s: int) -> None:
    """Produce with acks=all at this rate, and consume, until cancelled."""
    server = {"bootstrap.servers": f"{HOST}:{port}"}
    producer = Producer(server)
    reader = Consumer({**server, "group.id": "unused", "enable.auto.commit": False})
    with ExitStack() as stack:
        stack.callback(reader.close)
        stack.callback(producer.flush, REQUEST_TIMEOUT_MS / 1_000)
        reader.assign([TopicPartition(BUSY_TOPIC, n, 1) for n in range(BUSY_PARTITIONS)])
        began_s = time.monotonic()
        sent = 0
        received = 0
        while True:
            await asyncio.sleep(SEND_PAUSE_S)
            due = int((time.monotonic() - began_s) * records_per_s)
            for number in range(sent, due):
                producer.produce(BUSY_TOPIC, RECORD, partition=number % BUSY_PARTITIONS)
            sent = due
            producer.poll(0)
            received += len(reader.consume(BACKLOG_MAX, timeout=0))
            if sent - received > min(BACKLOG_MAX, BACKLOG_S_MAX * records_per_s):
                raise TimeoutError(f"{sent:,} records were sent, but only {received:,} read")


async def observe(nodes: Nodes, seconds: int) -> str:
    """The cells of both roles, after watching the nodes for this time."""
    before_s = {node: nodes.cpu_s([node]) for node in NODES}
    began_s = time.monotonic()
    await asyncio.sleep(seconds)
    took_s = time.monotonic() - began_s

    def cells(role: Sequence[int]) -> str:
        pids = [nodes.pid(node) for node in role]
        cores = max(nodes.cpu_s([node]) - before_s[node] for node in role) / took_s
        files = max(len(os.listdir(f"/proc/{pid}/fd")) for pid in pids)
        return f"{cores:.3f} | {max(map(peak_memory_mib, pids)):.0f} | {files:,}"

    return f"{cells(BROKERS)} | {cells(CONTROLLERS)}"


def peak_memory_mib(pid: int) -> float:
    """The highest resident set size of a process since its start."""
    (kib,) = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(kib) / 1_024


async def measure(load: Load, seconds: int, lines: list[str], nodes: Nodes) -> None:
    """Put a new cluster under a load, and append its row of the table to `lines`."""
    nodes.start(*NODES)
    idle_partitions = await fill(nodes, load.replicas)
    if load.replicas > PARTITIONS_PER_TOPIC:
        await asyncio.sleep(FLUSH_S)
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as group:
        clients = []
        for broker in BROKERS:
            for _ in range(load.connections):
                await open_link(nodes.ports[broker], stack)
            for _ in range(load.consumers):
                link = await open_link(nodes.ports[broker], stack)
                clients.append(group.create_task(wait_for_records(link, idle_partitions[broker])))
        for controller in CONTROLLERS:
            port = nodes.ports[controller]
            clients += [group.create_task(watch(port)) for _ in range(load.watchers)]
        if load.records:
            clients.append(group.create_task(send_and_read(nodes.ports[BROKERS[0]], load.records)))
        await asyncio.sleep(WARM_UP_S)
        lines.append(f"| {load} | {await observe(nodes, seconds)} |")
        for client in clients:
            client.cancel()
    if fencings := nodes.fencings().total():
        print(f"{load}: the machine is too busy, {fencings} brokers were fenced", file=sys.stderr)


def main() -> int:
    parser = command.new_parser(__doc__, with_kafka=False)
    for name, meaning in MEANINGS.items():
        parser.add_argument(f"--{name}", type=int, metavar="N", help=meaning)
    options = command.prepare(parser)
    given = {name: count for name in MEANINGS if (count := getattr(options, name)) is not None}
    for name, count in given.items():
        if count <= 0:
            parser.error(f"--{name} must be positive, got {count}")
    if (replicas := given.get("replicas", 0)) % PARTITIONS_PER_TOPIC:
        parser.error(f"--replicas must be a multiple of {PARTITIONS_PER_TOPIC}, got {replicas}")
    seconds = SMALL_OBSERVE_S if options.small else OBSERVE_S
    default_loads = [SMALL_LOAD] if options.small else LOADS
    lines = [HEAD]
    problems = []
    for load in [Load(**given)] if given else default_loads:
        print(f"{load}…", file=sys.stderr)
        try:
            asyncio.run(run_with_nodes(systems.KLAMM, partial(measure, load, seconds, lines)))
        except* (OSError, NodeFailedError) as errors:
            problems.append(f"{load}: too much for this machine: {errors.exceptions[0]}")
    command.print_table("\n".join(lines))
    return command.conclude(problems)


if __name__ == "__main__":
    sys.exit(main())
