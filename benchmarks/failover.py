"""The duration of failovers: of Klamm's controllers and brokers, and of etcd.

    python -m benchmarks.failover [--kills 20] [-o json]

1. The time from SIGKILL of the active controller to the next committed metadata write. For
   transfers without a failure, see benchmarks/transfer.py.
2. The same for etcd's leader, with three nodes and default settings on the same machine.
3. The time from SIGKILL of the broker that leads most partitions until a client has an acknowledged
   record in each of them. The client is librdkafka with default settings.

Then all three again with SIGSTOP, which closes no connection, like a machine that is lost. The
producer then has socket.timeout.ms=1000, or it would wait for a minute.
"""

import argparse
import asyncio
import signal
import tempfile
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from confluent_kafka import KafkaError, Message, Producer
from rich.progress import Progress

from benchmarks.etcd import EtcdCluster, available
from benchmarks.figures import Figure, figure, show
from benchmarks.writes import PARTITIONS, TOPIC, WRITE_DEADLINE_S, prepare, write
from klamm.common.controller_client.client import ControllerClient
from klamm.local_cluster.processes.cluster import LocalCluster
from klamm.local_cluster.processes.layout import controller_name
from klamm.v1 import metadata_pb2

SETTLE_DEADLINE_S = 30.0

RECONNECT_S = 2.0
"""Nodes have their connections with pings again this long after a node was resumed."""

Advance = Callable[[], None]


@asynccontextmanager
async def lost(cluster: LocalCluster, node: str, *, frozen: bool) -> AsyncIterator[None]:
    """Kill or freeze a node for the block."""
    if frozen:
        cluster.pause(node)
        yield
        cluster.resume(node)
        await asyncio.sleep(RECONNECT_S)
    else:
        await cluster.kill(node)
        yield
        await cluster.start_node(node)


async def kill_controllers(
    cluster: LocalCluster, client: ControllerClient, kills: int, advance: Advance, frozen: bool
) -> list[float]:
    """Seconds from SIGKILL of the active controller to the next committed write, for each kill."""
    took: list[float] = []
    for number in range(kills):
        await write(client, f"{1_000_000 + number}")
        leader = (await client.describe_quorum()).quorum.leader_id
        began = time.monotonic()
        async with lost(cluster, controller_name(leader), frozen=frozen):
            await write(client, f"{2_000_000 + number}")
            took.append(time.monotonic() - began)
        advance()
    return took


async def kill_brokers(
    cluster: LocalCluster, client: ControllerClient, kills: int, advance: Advance, frozen: bool
) -> list[float]:
    """Seconds from SIGKILL of a broker until all partitions that it led are writable, for each
    kill."""
    took: list[float] = []
    for _ in range(kills):
        # A new client each time: one that has seen a broker go waits up to 10 s before it tries
        # that broker again (librdkafka's reconnect.backoff.max.ms), wherever the leader is by then.
        settings = {"bootstrap.servers": cluster.bootstrap_servers, "acks": "all"}
        producer = Producer({**settings, **({"socket.timeout.ms": "1000"} if frozen else {})})
        await asyncio.to_thread(produce_to, producer, list(range(PARTITIONS)))
        led = await leaders(client)
        victim = max(sorted(led), key=lambda broker: len(led[broker]))
        began = time.monotonic()
        async with lost(cluster, f"broker-{victim}", frozen=frozen):
            await asyncio.to_thread(produce_to, producer, led[victim])
            took.append(time.monotonic() - began)
        await in_sync(cluster, client)
        advance()
    return took


def produce_to(producer: Producer, partitions: list[int]) -> None:
    """Produce an acknowledged record to each partition."""
    left = threading.Semaphore(0)

    def answered(error: KafkaError | None, _: Message) -> None:
        assert error is None, error
        left.release()

    for partition in partitions:
        producer.produce(TOPIC, b"x", partition=partition, on_delivery=answered)
    unanswered = producer.flush(WRITE_DEADLINE_S)
    assert unanswered == 0, f"{unanswered} records not acknowledged in {WRITE_DEADLINE_S} s"


async def leaders(client: ControllerClient) -> dict[int, list[int]]:
    """For each broker, the partitions that it leads."""
    request = metadata_pb2.DescribeTopicsRequest(names=[TOPIC])
    led: dict[int, list[int]] = {}
    for partition in (await client.describe_topics(request)).topics[0].partitions:
        led.setdefault(partition.leader_id, []).append(partition.partition)
    return led


async def in_sync(cluster: LocalCluster, client: ControllerClient) -> None:
    """Wait until all replicas are in sync."""

    async def full() -> bool:
        answer = await client.describe_cluster(metadata_pb2.DescribeClusterRequest())
        return answer.under_replicated_partition_count == 0

    await cluster.until(full, "every replica in sync", SETTLE_DEADLINE_S)


async def klamm(kills: int, progress: Progress) -> list[Figure]:
    with tempfile.TemporaryDirectory(prefix="klamm-failover-") as directory:
        async with LocalCluster.open(Path(directory), base_port=0) as cluster:
            await cluster.start()
            client = ControllerClient(cluster.controller_addresses)
            try:
                return await klamm_figures(cluster, client, kills, progress)
            finally:
                await client.close()


async def klamm_figures(
    cluster: LocalCluster, client: ControllerClient, kills: int, progress: Progress
) -> list[Figure]:
    await prepare(client)
    rows: list[tuple[str, str, Callable[..., Awaitable[list[float]]], bool]] = [
        ("Klamm: controller killed → committed", "≤ 100 ms, p99 ≤ 300 ms", kill_controllers, False),
        ("Klamm: broker killed → all writable", "≤ 400 ms", kill_brokers, False),
        ("Klamm: controller frozen → committed", "≤ 1 s", kill_controllers, True),
        ("Klamm: broker frozen → all writable", "the client's 1 s + 400 ms", kill_brokers, True),
    ]
    figures: list[Figure] = []
    for what, goal, measure, frozen in rows:
        task = progress.add_task(what, total=kills)
        took = await measure(cluster, client, kills, partial(progress.advance, task), frozen)
        figures.append(figure(what, took, goal))
    return figures


def etcd(kills: int, progress: Progress, *, frozen: bool) -> Figure:
    what = f"etcd: leader {'frozen' if frozen else 'killed'} → committed"
    task = progress.add_task(what, total=kills)
    took: list[float] = []
    with EtcdCluster() as cluster:
        cluster.put("failover", "begin", WRITE_DEADLINE_S)
        for number in range(kills):
            leader = cluster.leader()
            began = time.monotonic()
            cluster.send(leader, signal.SIGSTOP if frozen else signal.SIGKILL)
            cluster.put("failover", str(number), WRITE_DEADLINE_S)
            took.append(time.monotonic() - began)
            cluster.kill(leader)
            cluster.start(leader)
            cluster.wait_healthy(leader, SETTLE_DEADLINE_S)
            progress.advance(task)
    return figure(what, took)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--kills", type=int, default=20, help="of each kind (default 20)")
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    arguments = parser.parse_args()
    with Progress(transient=True, disable=arguments.output == "json") as progress:
        figures = asyncio.run(klamm(arguments.kills, progress))
        notes = ["etcd is not installed: no peer in this run (Debian: etcd-server)"]
        if available():
            figures.insert(1, etcd(arguments.kills, progress, frozen=False))
            figures.insert(4, etcd(arguments.kills, progress, frozen=True))
            ratio = figures[1].median_s / figures[0].median_s
            notes = [
                f"After a kill, etcd's median is {ratio:.1f} times Klamm's (goal: at least 10)"
            ]
    show("Failover", figures, notes, as_json=arguments.output == "json")


if __name__ == "__main__":
    main()
