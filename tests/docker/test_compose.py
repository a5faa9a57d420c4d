"""deploy/docker-compose.yml with a real Docker engine, and clients on the host and in the network.

These tests share a cluster. A test that disturbs a container belongs in test_compose_failures.py.
Skipped if there is no Docker engine.
"""

import json
import subprocess
import sys
import urllib.request
from collections.abc import Iterator

import pytest
from confluent_kafka import Producer

from tests.deadline import until
from tests.docker import compose_cluster
from tests.docker.compose_cluster import CONSOLE, NODES, ON_THE_HOST, console_shows_a_leader
from tests.docker.engine import docker, keeping_logs, wait_until_healthy
from tests.process.verifying import verifying

IN_THE_NETWORK = "broker-4:19092,broker-5:19092,broker-6:19092"

pytestmark = pytest.mark.docker


@pytest.fixture(scope="module")
def cluster(compose: list[str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    project = compose_cluster.project(["env", "KAFKA_CREATE_TOPICS=bills:3:3", *compose])
    with keeping_logs(tmp_path_factory.mktemp("containers")):
        try:
            project.run("up", "-d")
            wait_until_healthy(*NODES)
            yield
        finally:
            project.remove()


def klamm(*arguments: str, on: str = "klamm-controller-1") -> str:
    return docker("exec", on, "klamm", *arguments)


def produce(values: range) -> None:
    failed: list[object] = []
    producer = Producer({"bootstrap.servers": ON_THE_HOST, "acks": "all"})
    for value in values:
        producer.produce(
            "orders",
            str(value),
            on_delivery=lambda error, _: failed.append(error) if error else None,
        )
    assert producer.flush(60) == 0
    assert failed == []


def test_the_console_shows_the_cluster(cluster: None) -> None:
    until(console_shows_a_leader, "the console")


def test_commands_in_the_console_container_need_no_options(cluster: None) -> None:
    assert json.loads(klamm("status", "-o", "json", on=CONSOLE))["leader_id"] in (1, 2, 3)
    assert "bills" in klamm("topics", "list", on=CONSOLE)


def test_nodes_do_not_run_as_root(cluster: None) -> None:
    assert docker("exec", "klamm-broker-4", "id", "-u").strip() == "1000"


def test_initial_topics_exist_once_the_brokers_are_healthy(cluster: None) -> None:
    tool = ("kafka-topics", "--bootstrap-server", IN_THE_NETWORK, "--describe", "--topic", "bills")
    assert "PartitionCount: 3\tReplicationFactor: 3" in docker("exec", "klamm-broker-4", *tool)


def test_clients_on_the_host_and_in_the_network(cluster: None) -> None:
    made = klamm(
        "topics", "create", "orders", "-p", "6", "-o", "json", "--bootstrap-server", IN_THE_NETWORK
    )
    assert json.loads(made)["replication_factor"] == 3
    produce(range(100))
    read = klamm(
        "consume", "orders", "--from-beginning", "-n", "100", "--bootstrap-server", IN_THE_NETWORK,
        on="klamm-broker-5",
    )  # fmt: skip
    assert sorted(map(int, read.split())) == list(range(100))


def test_commands_on_the_host_and_in_a_container(cluster: None) -> None:
    controllers = "localhost:19193,localhost:19293,localhost:19393"
    for at in (("--bootstrap-server", ON_THE_HOST), ("--controller", controllers)):
        for words in (("create", "-p", "2"), ("delete",)):
            done = subprocess.run(
                [
                    sys.executable,
                    "-m",
                    "klamm_tools.cli",
                    "topics",
                    words[0],
                    "far",
                    *words[1:],
                    *at,
                ],
                capture_output=True,
                text=True,
                timeout=30,
                check=False,
            )
            assert done.returncode == 0, done.stderr
    assert json.loads(klamm("status", "-o", "json", on="klamm-broker-4"))["leader_id"] in (1, 2, 3)
    with urllib.request.urlopen("http://localhost:19494/metrics", timeout=5) as answer:
        assert b"broker_" in answer.read()


def test_verify_on_the_host_warns_about_controllers_that_it_cannot_reach(cluster: None) -> None:
    with verifying("--controller", "localhost:19193", "--duration", "0.1") as verifier:
        verifier.report("passed")
        verifier.wait_for("Cannot reach .*controller-2 and controller-3")
