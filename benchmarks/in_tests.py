"""A Kafka cluster within tests: Klamm, compared with the broker of Testcontainers' Kafka module.

    python -m benchmarks.in_tests
    python -m benchmarks.in_tests --kafka-jars /opt/kafka/libs

start       the time until a client gets a response about topics
memory      of all nodes together, where shared pages are counted proportionally (PSS)
ten tests   each creates a topic, writes ten records, and reads them with a new group

Apache Kafka is started directly with the module's options, so the time for an image and a container
is not included.
"""

import argparse
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from uuid import uuid4

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from klamm.local_cluster.processes import cluster_file
from klamm.testing import Cluster

ROUNDS = 2
TIMEOUT_S = 60.0
KAFKA_PORT = 29892
KAFKA_PROPERTIES = """
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@localhost:{controller_port}
listeners=PLAINTEXT://localhost:{port},CONTROLLER://localhost:{controller_port}
advertised.listeners=PLAINTEXT://localhost:{port}
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
log.dirs={data}
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
group.initial.rebalance.delay.ms=0
"""


def wait_for(where: str) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    while True:
        try:
            AdminClient({"bootstrap.servers": where, "log_level": 0}).list_topics(timeout=1)
            return
        except KafkaException:
            if time.monotonic() > deadline_s:
                raise


Started = AbstractContextManager[tuple[str, list[int]]]
"""A cluster: its address, and the processes of its nodes."""


def one_test(where: str) -> None:
    topic = f"test-{uuid4().hex}"
    admin = AdminClient({"bootstrap.servers": where})
    admin.create_topics([NewTopic(topic, 1)])[topic].result()
    producer = Producer({"bootstrap.servers": where, "linger.ms": 0})
    for number in range(10):
        producer.produce(topic, str(number))
    assert producer.flush(TIMEOUT_S) == 0
    keys = {"bootstrap.servers": where, "group.id": topic, "auto.offset.reset": "earliest"}
    consumer = Consumer(keys)
    consumer.subscribe([topic])
    assert len(consumer.consume(10, TIMEOUT_S)) == 10
    consumer.close()


def memory_mb(pids: list[int]) -> float:
    total_kb = 0
    for pid in pids:
        rollup = Path(f"/proc/{pid}/smaps_rollup").read_text()
        total_kb += int(rollup.partition("\nPss:")[2].split()[0])
    return total_kb / 1_024


@contextmanager
def klamm(nodes: int) -> Iterator[tuple[str, list[int]]]:
    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster(controllers=nodes, brokers=nodes, directory=Path(directory)) as cluster,
    ):
        pids = [node.pid for node in cluster_file.read(Path(directory)).nodes]
        yield cluster.bootstrap_servers, [pid for pid in pids if pid is not None]


@contextmanager
def kafka(jars: Path) -> Iterator[tuple[str, list[int]]]:
    with tempfile.TemporaryDirectory() as directory:
        properties = Path(directory) / "server.properties"
        properties.write_text(
            KAFKA_PROPERTIES.format(
                port=KAFKA_PORT, controller_port=KAFKA_PORT + 1, data=f"{directory}/data"
            )
        )
        java = ("java", "-Xmx1G", "-Xms1G", "-XX:+UseG1GC", "-cp", f"{jars}/*")
        format_it = ("format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", str(properties))
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        subprocess.run([*java, "kafka.tools.StorageTool", *format_it], check=True, **quiet)  # type: ignore[call-overload]
        process = subprocess.Popen([*java, "kafka.Kafka", str(properties)], **quiet)  # type: ignore[call-overload]
        try:
            yield f"localhost:{KAFKA_PORT}", [process.pid]
        finally:
            process.kill()
            process.wait()


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--kafka-jars", type=Path, help="of the broker, with all it needs")
    jars = parser.parse_args().kafka_jars
    peers: dict[str, Callable[[], Started]] = {
        "klamm, 1 + 1 nodes": lambda: klamm(1),
        "klamm, 3 + 3 nodes": lambda: klamm(3),
    }
    if jars is not None:
        peers["apache kafka, 1 node"] = lambda: kafka(jars)
    for _ in range(ROUNDS):
        for name, started in peers.items():
            began_s = time.monotonic()
            with started() as (where, pids):
                wait_for(where)
                up_s = time.monotonic()
                for _ in range(10):
                    one_test(where)
                end_s = time.monotonic()
                print(
                    f"{name:22} start {up_s - began_s:5.1f} s   ten tests {end_s - up_s:5.1f} s"
                    f"   memory {memory_mb(pids):6.0f} MB",
                    flush=True,
                )


if __name__ == "__main__":
    main()
