"""The cost of very many partitions: idle brokers, a failover, and restarts.

    python -m benchmarks.many_partitions [--topics 50] [--partitions 100] [--replicas 3]
    python -m benchmarks.many_partitions --topics 12000 --partitions 1 --replicas 1 --nodes 1

Each partition has a record. The processor time is shown as well, because it depends less on other
load of the machine.

1. Idle: the processor time of a broker.
2. A broker is stopped and started until it serves, and again after SIGKILL.
3. The time from killing the broker until a client has an acknowledged record in a hundred of its
   partitions. With all partitions, the client itself would take most of the time.
"""

import argparse
import asyncio
import os
import tempfile
import threading
import time
from pathlib import Path

from confluent_kafka import KafkaError, Message, Producer

from klamm.common.controller_client.client import ControllerClient
from klamm.local_cluster.processes.cluster import LocalCluster
from klamm.v1 import admin_pb2, metadata_pb2

TOPICS_AT_ONCE = 200
SETTLE_S = 15.0
IDLE_S = 20.0
DEADLINE_S = 300.0
VICTIM = "broker-1"
PROBES = 100

Partitions = list[tuple[str, int]]


def processor_s(pid: int | None) -> float:
    """Processor time that a process has used since its start."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def produce_to(producer: Producer, partitions: Partitions) -> None:
    """Produce an acknowledged record to each partition."""
    left = threading.Semaphore(0)

    def answered(error: KafkaError | None, _: Message) -> None:
        assert error is None, error
        left.release()

    for topic, partition in partitions:
        producer.produce(topic, b"x", partition=partition, on_delivery=answered)
        producer.poll(0)
    unanswered = producer.flush(DEADLINE_S)
    assert unanswered == 0, f"{unanswered} records not acknowledged in {DEADLINE_S} s"


def new_producer(cluster: LocalCluster) -> Producer:
    """A new producer each time, for the reason given in benchmarks/failover.py."""
    return Producer({"bootstrap.servers": cluster.bootstrap_servers, "acks": "all"})


async def create(client: ControllerClient, options: argparse.Namespace) -> Partitions:
    names = [f"many-{number}" for number in range(options.topics)]
    for first in range(0, len(names), TOPICS_AT_ONCE):
        topics = [
            admin_pb2.NewTopic(
                name=name,
                num_partitions=options.partitions,
                replication_factor=options.replicas,
            )
            for name in names[first : first + TOPICS_AT_ONCE]
        ]
        answer = await client.create_topics(admin_pb2.CreateTopicsRequest(topics=topics))
        assert not any(result.error_code for result in answer.results), answer.results[
            0
        ].error_message
    return [(name, partition) for name in names for partition in range(options.partitions)]


async def led_by(client: ControllerClient, broker: int, partitions: Partitions) -> Partitions:
    names = sorted({name for name, _ in partitions})
    led: Partitions = []
    for first in range(0, len(names), TOPICS_AT_ONCE):
        some = names[first : first + TOPICS_AT_ONCE]
        answer = await client.describe_topics(metadata_pb2.DescribeTopicsRequest(names=some))
        led += [
            (topic.name, partition.partition)
            for topic in answer.topics
            for partition in topic.partitions
            if partition.leader_id == broker
        ]
    return led


async def wait_in_sync(cluster: LocalCluster, client: ControllerClient) -> None:
    """Wait until all replicas are in sync."""

    async def full() -> bool:
        answer = await client.describe_cluster(metadata_pb2.DescribeClusterRequest())
        return not answer.under_replicated_partition_count + answer.offline_partition_count

    await cluster.until(full, "every replica in sync", DEADLINE_S)


async def restart(cluster: LocalCluster, client: ControllerClient, what: str) -> None:
    began = time.monotonic()
    await cluster.start_node(VICTIM, DEADLINE_S)
    serves_s, busy_s = time.monotonic() - began, processor_s(cluster.nodes[VICTIM].pid)
    await wait_in_sync(cluster, client)
    in_sync_s = time.monotonic() - began
    print(f"start after {what}: {serves_s:.1f} s ({busy_s:.1f} s of a core); ", end="")
    print(f"in sync after {in_sync_s:.1f} s", flush=True)


async def idle(cluster: LocalCluster) -> None:
    await asyncio.sleep(SETTLE_S)
    pids = {name: node.pid for name, node in cluster.nodes.items()}
    before = {name: processor_s(pid) for name, pid in pids.items()}
    await asyncio.sleep(IDLE_S)
    shares = {name: (processor_s(pid) - before[name]) / IDLE_S for name, pid in pids.items()}
    print("idle:", ", ".join(f"{name} {100 * share:.1f} %" for name, share in shares.items()))


async def fail_over(
    cluster: LocalCluster, client: ControllerClient, partitions: Partitions
) -> None:
    # A broker that has just started again leads nothing.
    preferred = admin_pb2.ELECTION_TYPE_PREFERRED
    await client.elect_leaders(admin_pb2.ElectLeadersRequest(election_type=preferred, all=True))
    led = await led_by(client, int(VICTIM.rpartition("-")[2]), partitions)
    assert led, f"{VICTIM} leads no partition, so there is no failover to measure"
    some = led[:: max(1, len(led) // PROBES)]
    producer = new_producer(cluster)
    await asyncio.to_thread(produce_to, producer, some)
    pids = {name: node.pid for name, node in cluster.nodes.items() if name != VICTIM}
    before = {name: processor_s(pid) for name, pid in pids.items()}
    began = time.monotonic()
    await cluster.kill(VICTIM)
    await asyncio.to_thread(produce_to, producer, some)
    took_s = time.monotonic() - began
    busy = {name: processor_s(pid) - before[name] for name, pid in pids.items()}
    print(f"failover of {len(led)} partitions: {took_s:.2f} s; of a core", end=" ")
    print(", ".join(f"{name} {seconds:.2f} s" for name, seconds in busy.items()), flush=True)


async def measure(options: argparse.Namespace, directory: Path) -> None:
    async with LocalCluster.open(
        directory, base_port=0, controllers=options.nodes, brokers=options.nodes
    ) as cluster:
        await cluster.start(DEADLINE_S)
        client = ControllerClient(cluster.controller_addresses)
        try:
            partitions = await create(client, options)
            await asyncio.to_thread(produce_to, new_producer(cluster), partitions)
            await wait_in_sync(cluster, client)
            await idle(cluster)
            for _ in range(options.runs):
                await cluster.node(VICTIM).stop(DEADLINE_S)
                await restart(cluster, client, "a stop")
                if options.replicas > 1:
                    await fail_over(cluster, client, partitions)
                else:
                    await cluster.kill(VICTIM)
                await restart(cluster, client, "SIGKILL")
        finally:
            await client.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--topics", type=int, default=50)
    parser.add_argument("--partitions", type=int, default=100, help="of each topic")
    parser.add_argument("--replicas", type=int, default=3)
    parser.add_argument("--nodes", type=int, default=3, help="controllers, and as many brokers")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--dir", type=Path, help="kept; else a temporary one")
    options = parser.parse_args()
    if options.dir is not None:
        asyncio.run(measure(options, options.dir))
        return
    with tempfile.TemporaryDirectory(prefix="klamm-many-") as directory:
        asyncio.run(measure(options, Path(directory)))


if __name__ == "__main__":
    main()
