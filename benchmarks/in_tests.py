"""A Kafka cluster within tests: Klamm, compared with the broker of Testcontainers' Kafka module.

    python -m benchmarks.in_tests

start       the time until a client gets a response about topics
memory      of all nodes together, where shared pages are counted proportionally (PSS)
ten tests   each creates a topic, writes ten records, and reads them with a new group

Apache Kafka is started directly with the module's options, so the time for an image and a container
is not included. Klamm's cluster has no `directory`, like the fixture's, so its nodes skip fsync.
"""

import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from uuid import uuid4

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks import command, systems
from benchmarks.results import Results, Row, Table, Unit
from klamm_tools.local_cluster.processes import cluster_file
from klamm_tools.testing import Cluster
from tests.process.server import Server, kafka_commands

START = Row("start", is_cold=True)
TESTS = Row("ten tests", is_cold=True)
MEMORY = Row("memory", Unit.MEGABYTES, is_cold=True)
TIMEOUT_S = 60.0
KAFKA_PROPERTIES = """
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@localhost:{controller_port}
listeners=PLAINTEXT://localhost:{port},CONTROLLER://localhost:{controller_port}
advertised.listeners=PLAINTEXT://localhost:{port}
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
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
    admin.create_topics([NewTopic(topic, 1)])[topic].result(TIMEOUT_S)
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
    with Cluster(controllers=nodes, brokers=nodes) as cluster:
        pids = [node.pid for node in cluster_file.read(cluster.layout.directory).nodes]
        yield cluster.bootstrap_servers, [pid for pid in pids if pid is not None]


@contextmanager
def kafka() -> Iterator[tuple[str, list[int]]]:
    port, controller_port = systems.free_ports(2)
    commands = kafka_commands("-Xmx1G", "-Xms1G", "-XX:+UseG1GC")
    with (
        tempfile.TemporaryDirectory() as directory,
        Server(Path(directory), "kafka", commands) as server,
    ):
        server.configure(KAFKA_PROPERTIES.format(port=port, controller_port=controller_port))
        server.format()
        server.start()
        yield f"localhost:{port}", [server.process.pid]


def measure(cluster: Started, results: Results) -> None:
    began_s = time.monotonic()
    with cluster as (where, pids):
        wait_for(where)
        up_s = time.monotonic()
        for _ in range(10):
            one_test(where)
        results.note(TESTS, time.monotonic() - up_s)
        results.note(START, up_s - began_s)
        results.note(MEMORY, memory_mb(pids))


def main() -> int:
    options = command.prepare(command.new_parser(__doc__))
    clusters: dict[str, Callable[[], Started]] = {}
    for system in systems.chosen(options.only, systems.DEFAULT_KAFKA_HEAP_GB):
        if system is systems.KLAMM:
            clusters["Klamm, one controller and one broker"] = lambda: klamm(1)
            clusters["Klamm, three of each"] = lambda: klamm(3)
        else:
            clusters[f"{systems.title(system)}, one node"] = kafka
    columns = [Results(title) for title in clusters]
    for _ in command.rounds(options.small):
        for results in columns:
            with results.part("a new cluster"):
                measure(clusters[results.system](), results)
    note = (
        "Klamm's first start is slower, because it also starts the process that forks nodes. "
        "Its nodes skip fsync, as the fixture's do."
    )
    return command.report(Table("", (START, TESTS, MEMORY), columns, note))


if __name__ == "__main__":
    sys.exit(main())
