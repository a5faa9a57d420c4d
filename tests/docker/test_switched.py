"""Compose files that were written for other images work with Klamm's.

The files are in `switched`. Skipped if there is no Docker engine.
"""

import subprocess
from collections.abc import Callable

import pytest
from confluent_kafka import Consumer, KafkaError, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from tests.deadline import PROCESSES_S, until
from tests.docker.engine import PROJECT, Project, container, docker, health

CLIENT: dict[str, str | int | float | bool] = {
    "bootstrap.servers": "localhost:19392",
    "log_level": 0,
    "reconnect.backoff.max.ms": 200,
}

pytestmark = [pytest.mark.docker, pytest.mark.other_images]


def round_trip(value: str, count: int = 1, **security: str) -> list[bytes | None]:
    """Produce a record, and consume the first `count` in a new group."""
    producer = Producer({**CLIENT, **security})
    errors: list[KafkaError | None] = []
    producer.produce(
        "orders", value, partition=0, on_delivery=lambda error, _: errors.append(error)
    )
    producer.flush(PROCESSES_S)
    assert errors == [None], "the record was not acknowledged"
    consumer = Consumer({**CLIENT, **security, "group.id": value, "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    values = [message.value() for message in consumer.consume(count, PROCESSES_S)]
    consumer.close()
    return values


def last_words(service: str) -> str:
    """The standard error of a container, when it has failed."""
    assert docker("wait", container(service), timeout_s=PROCESSES_S).strip() == "1"
    logs = ["docker", "logs", container(service)]
    return subprocess.run(logs, capture_output=True, text=True, check=True).stderr


def test_zookeeper_keeps_the_cluster_in_its_volume(up: Callable[[str], Project]) -> None:
    """And if the volume is lost, the broker stops and keeps its records."""
    project = up("zookeeper")
    assert round_trip("one") == [b"one"]
    assert list(AdminClient(CLIENT).list_topics(timeout=PROCESSES_S).brokers) == [1001]

    volume = f"-v{PROJECT}_zookeeper:/data"
    project.run("rm", "--stop", "--force", "-v", "zookeeper")
    docker("run", "--rm", volume, "klamm", "mv", "/data/klamm-controller", "/data/lost")
    project.run("up", "-d", "zookeeper")
    assert (
        "without deleting anything: restore the ZooKeeper service's original volume"
        in last_words("kafka")
    )

    project.run("rm", "--stop", "--force", "-v")  # The named volumes remain.
    docker("run", "--rm", volume, "klamm", "mv", "/data/lost", "/data/klamm-controller")
    project.run("up", "-d")
    assert round_trip("two", 2) == [b"one", b"two"]


def test_three_zookeepers_become_a_quorum(up: Callable[[str], Project]) -> None:
    project = up("ensemble")
    admin = AdminClient(CLIENT)
    admin.create_topics([NewTopic("orders")], request_timeout=PROCESSES_S)["orders"].result()
    assert round_trip("one") == [b"one"]
    assert len(admin.list_topics(timeout=PROCESSES_S).topics["orders"].partitions) == 6

    def leads(service: str) -> bool:
        ask = "echo srvr | nc localhost $ZOOKEEPER_CLIENT_PORT"
        return "Mode: leader" in docker("exec", container(service), "sh", "-c", ask)

    leader = next(filter(leads, ("zoo1", "zoo2", "zoo3")))
    docker("rm", "-f", "-v", container(leader))
    admin.create_topics([NewTopic("bills")], request_timeout=PROCESSES_S)["bills"].result()

    project.run("up", "-d", "--no-deps", leader)
    until(lambda: health(container(leader)) == "healthy", "its empty disk to get a vote")
    docker("exec", container(leader), "python", "-S", "/opt/klamm/share/healthcheck.py")
    assert "3003" in docker("exec", container("kafka"), "klamm", "status")


def test_a_padded_cluster_id_and_derived_listeners(up: Callable[[str], Project]) -> None:
    up("padded-id")
    assert round_trip("one") == [b"one"]
    cluster = AdminClient(CLIENT).list_topics(timeout=PROCESSES_S)
    assert cluster.cluster_id == "q1Sh-9_ISia_zwGINzRvyQ"


def test_health_checks_and_users_of_other_images(up: Callable[[str], Project]) -> None:
    up("health-checks")
    until(lambda: health(container("kafka")) == "healthy", "the broker to be healthy")
    alice = {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.username": "alice",
        "sasl.password": "secret",
    }
    for count, mechanism in enumerate(("PLAIN", "SCRAM-SHA-512"), start=1):
        assert len(round_trip(mechanism, count, **alice, **{"sasl.mechanism": mechanism})) == count


def test_only_several_brokers_keep_bitnamis_password(up: Callable[[str], Project]) -> None:
    def succeeds(user: str, password: str, command: str) -> bool:
        settings = (
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"
            f'sasl.jaas.config=M required username="{user}" password="{password}";'
        )
        script = f'echo "$0" > /tmp/c; {command} --command-config /tmp/c --bootstrap-server :9092'
        inside = ["docker", "exec", container("kafka"), "sh", "-c", script, settings]
        return not subprocess.run(inside, timeout=PROCESSES_S, check=False).returncode

    project = up("client-passwords")
    until(lambda: succeeds("alice", "secret", "kafka-topics --list"), "the broker")
    assert not succeeds("user", "bitnami", "kafka-topics --list")

    project.run("up", "-d", "second")
    until(lambda: succeeds("user", "bitnami", "kafka-topics --list"), "the default password")
    create = "kafka-topics --create --if-not-exists --topic orders --replica-assignment 1:2,2:1"
    until(lambda: succeeds("alice", "secret", create), "the second broker")
    assert succeeds("alice", "secret", "seq 9 | klamm produce orders --timeout 60")
