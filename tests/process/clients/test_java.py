"""Kafka's Java clients: Kafka Streams counts each word exactly once, a share consumer, and
command-line tools.

Needs Java and Kafka's jars (`make kafka-jars`); skipped without them.
"""

import json
import subprocess
import time
from collections import Counter
from pathlib import Path

import pytest
from confluent_kafka import Producer

from tests.deadline import PROCESSES_S
from tests.process.commands import kafka_command
from tests.process.running import Running
from tests.process.server import JARS
from tests.process.toolchains import kafka_tool, needs_java
from tests.process.workload import read_to_the_end

pytestmark = [pytest.mark.process, pytest.mark.system, needs_java]

PARTITIONS = 2
LINES = 200
"""Lines that are sent at a time."""
WORDS = ("one", "two", "three", "four", "five")


def counts(cluster: Running, topic: str) -> dict[str, int]:
    """The last count of each word, among committed records."""
    read = read_to_the_end(cluster.client_settings, topic, PARTITIONS)
    return {(message.key() or b"").decode(): int(message.value() or b"") for message in read}


def test_kafka_streams_counts_each_word_once(own_cluster: Running, tmp_path: Path) -> None:
    source = "lines"
    target = "counts"
    for topic in (source, target):
        own_cluster.fresh_topic(topic, PARTITIONS, min_insync_replicas="2")
    # Without idempotence, the retry after a kill could store a line twice.
    producer = Producer(
        {"bootstrap.servers": own_cluster.bootstrap_servers, "enable.idempotence": True}
    )
    command = ["java", "-cp", f"{JARS}/*", "tests/java/WordCount.java"]
    command += [own_cluster.bootstrap_servers, source, target, str(tmp_path / "state")]
    expected: Counter[str] = Counter()

    def send_more() -> None:
        for number in range(LINES):
            words = [WORDS[(number + step) % len(WORDS)] for step in range(number % 4 + 1)]
            expected.update(words)
            producer.produce(source, " ".join(words), partition=number % PARTITIONS)

    def wait_for_counts() -> None:
        deadline_s = time.monotonic() + PROCESSES_S
        assert producer.flush(PROCESSES_S) == 0
        while (found := counts(own_cluster, target)) != expected:
            assert not {word for word, count in found.items() if count > expected[word]}
            assert time.monotonic() < deadline_s, f"{found} instead of {expected}"

    with (tmp_path / "streams.log").open("w") as log:
        application = subprocess.Popen(command, stderr=log)
        try:
            send_more()
            wait_for_counts()
            for partition in range(2):
                leader = f"broker-{own_cluster.topics(target)[0].partitions[partition].leader_id}"
                names = leader, own_cluster.active_controller()
                send_more()
                for name in names:
                    own_cluster.kill(name)
                send_more()
                wait_for_counts()
                for name in names:
                    own_cluster.start_node(name)
                own_cluster.wait_in_sync()
        finally:
            application.kill()
            application.wait()


def test_a_share_consumer_accepts_releases_rejects_and_renews(cluster: Running) -> None:
    """Apache Kafka 4.4 has the same output."""
    command = ["java", "-cp", f"{JARS}/*", "tests/java/ShareGroup.java", cluster.bootstrap_servers]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=PROCESSES_S)
    assert done.stdout.splitlines() == [
        "first: a x1, b x1, c x1, d x1",
        "released: b x2",
        "renewed: b x2",
        "left: 0",
        "released by close: e x1",
        "the next member: e x2",
        "altered: b x1, c x1, d x1, e x1",
        "deleted: {}",
    ], done.stderr


def test_kafka_reassign_partitions(cluster: Running, tmp_path: Path) -> None:
    topic = "to-be-moved"
    plan = tmp_path / "plan.json"
    cluster.fresh_topic(topic, 1, replicas=1)
    (home,) = cluster.topics(topic)[0].partitions[0].replicas
    replicas = [home % 3 + 1, (home + 1) % 3 + 1]
    row = {"topic": topic, "partition": 0, "replicas": replicas}
    plan.write_text(json.dumps({"version": 1, "partitions": [row]}))

    def tool(action: str) -> str:
        where = "--bootstrap-server", cluster.bootstrap_servers, "--reassignment-json-file"
        return kafka_tool("reassign.ReassignPartitionsCommand", *where, str(plan), action)

    assert f"Successfully started partition reassignment for {topic}-0" in tool("--execute")
    deadline_s = time.monotonic() + PROCESSES_S
    while f"Reassignment of partition {topic}-0 is completed." not in (said := tool("--verify")):
        if time.monotonic() >= deadline_s:
            raise TimeoutError(said)
    assert cluster.topics(topic)[0].partitions[0].replicas == replicas


def kafka_configs(cluster: Running, *options: str) -> str:
    return kafka_tool("ConfigCommand", "--bootstrap-server", cluster.bootstrap_servers, *options)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_java_consumers_in_groups(cluster: Running, protocol: str, tmp_path: Path) -> None:
    topic = f"read-by-tools-{protocol}"
    group = f"tools-{protocol}"
    cluster.fresh_topic(topic, PARTITIONS)
    producer = Producer({"bootstrap.servers": cluster.bootstrap_servers})
    values = [f"value {line}" for line in range(LINES)]
    for value in values:
        producer.produce(topic, value)
    assert producer.flush(PROCESSES_S) == 0
    consumer = tmp_path / "consumer.properties"
    consumer.write_text(f"group.protocol={protocol}\nauto.offset.reset=earliest\n")
    where = "--bootstrap-server", cluster.bootstrap_servers, "--topic", topic, "--group"
    config = "--command-config", str(consumer)

    def console(maximum: int) -> list[str]:
        words = *where, group, "--max-messages", str(maximum), *config
        return kafka_tool("consumer.ConsoleConsumer", *words).splitlines()

    half = LINES // 2
    # Each value once, because offsets were committed.
    assert sorted(console(half) + console(half)) == sorted(values)
    measured = kafka_tool(
        "ConsumerPerformance", *where, f"{group}-2", "--num-records", str(LINES), *config
    )
    head, row = (line.split(", ") for line in measured.strip().splitlines())
    assert int(dict(zip(head, row, strict=True))["data.consumed.in.nMsg"]) == LINES


def test_kafka_configs_and_quotas(cluster: Running) -> None:
    whose = ("--user", "ada", "--client-defaults")
    kafka_configs(cluster, "--alter", "--add-config", "producer_byte_rate=7", *whose)
    said = kafka_configs(cluster, "--describe", *whose)
    assert "producer_byte_rate=7.0" in said
    here = ("--bootstrap-server", cluster.bootstrap_servers, *whose)
    assert kafka_command("kafka-configs", "--describe", *here) == said
    kafka_command("kafka-configs", "--alter", "--delete-config", "producer_byte_rate", *here)
