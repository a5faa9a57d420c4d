"""deploy/docker-compose.yml with a real Docker engine: clients on the host and in the network, and
nodes that are killed, frozen or cut off.

Skipped if there is no Docker engine.
"""

import json
import os
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import (
    Producer,
)

from tests.deadline import until
from tests.docker.compose_cluster import ON_THE_HOST, is_whole, leaders, producing
from tests.docker.engine import compose_command, docker, health
from tests.process.verifying import verifying

ROOT = Path(__file__).resolve().parents[2]
FILE = ROOT / "deploy" / "docker-compose.yml"
CONTROLLERS = ("klamm-controller-1", "klamm-controller-2", "klamm-controller-3")
NODES = (*CONTROLLERS, "klamm-broker-4", "klamm-broker-5", "klamm-broker-6")
CONSOLE = "klamm-console"
IN_THE_NETWORK = "broker-4:19092,broker-5:19092,broker-6:19092"
FAILURES = {
    "kill": ("kill klamm-{0}", "start klamm-{0}"),
    "pause": ("pause klamm-{0}", "unpause klamm-{0}"),
    "disconnect": ("network disconnect klamm klamm-{0}", "network connect klamm klamm-{0}"),
}
"""For each failure of a node, the arguments of `docker` that cause it, and those that repair it."""

pytestmark = pytest.mark.docker


@pytest.fixture(scope="module")
def cluster() -> Iterator[None]:
    compose = compose_command()
    if compose is None:
        pytest.skip("no Docker engine, or no compose, can be had here")

    def run(*arguments: str) -> None:
        done = subprocess.run(
            [*compose, "-f", str(FILE), *arguments],
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
            env={**os.environ, "KAFKA_CREATE_TOPICS": "bills:3:3"},
        )
        assert done.returncode == 0, done.stdout + done.stderr

    run("down", "-v")
    try:
        run("up", "--build", "-d")
        until(lambda: all(health(node) == "healthy" for node in NODES), "six healthy nodes")
        yield
    finally:
        run("down", "-v", "-t", "30")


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
    def told() -> bool:
        try:
            with urllib.request.urlopen("http://localhost:19099/events", timeout=5) as events:
                return '"leader": "controller-' in events.readline().decode()
        except OSError:
            return False

    until(told, "the console")


def test_commands_in_the_console_container_need_no_options(cluster: None) -> None:
    assert json.loads(klamm("status", "-o", "json", on=CONSOLE))["leader_id"] in (1, 2, 3)
    assert "bills" in klamm("topics", "list", on=CONSOLE)


def test_the_console_stops_on_sigterm_even_during_startup(cluster: None) -> None:
    for _ in range(2):  # The second stop arrives right after a start.
        docker("stop", "-t", "30", CONSOLE)
        exit_code = int(docker("inspect", "-f", "{{.State.ExitCode}}", CONSOLE))
        docker("start", CONSOLE)
        assert exit_code != 128 + signal.SIGKILL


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
                [sys.executable, "-m", "klamm.cli", "topics", words[0], "far", *words[1:], *at],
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


@pytest.mark.parametrize("kind", ["controller", "broker"])
@pytest.mark.parametrize("failure", FAILURES)
def test_a_lost_leader_loses_no_record(cluster: None, failure: str, kind: str) -> None:
    topic = f"{failure}-{kind}"
    klamm("topics", "create", topic, "-p", "1", "--bootstrap-server", IN_THE_NETWORK)
    until(lambda: is_whole(topic), "three replicas in sync")
    with producing(topic) as workload:
        workload.wait_acknowledged(50)
        before: dict[str, int] = {}
        until(lambda: before.update(leaders(topic, 1)) or before, "the leaders")
        lost = before[kind]
        survivor = 2 if lost == 1 else 1
        fail, repair = (command.format(f"{kind}-{lost}").split() for command in FAILURES[failure])
        docker(*fail)
        try:
            until(lambda: leaders(topic, survivor).get(kind, -1) not in (lost, -1), "a new leader")
            workload.wait_acknowledged(50)
        finally:
            docker(*repair)
        until(lambda: is_whole(topic), f"{kind}-{lost} to be back")
        docker("exec", CONSOLE, "getent", "hosts", f"{kind}-{lost}")
        workload.wait_acknowledged(50)


def test_docker_stop_causes_a_clean_shutdown(cluster: None) -> None:
    docker("stop", "-t", "30", "klamm-broker-6")
    assert docker("inspect", "-f", "{{.State.ExitCode}}", "klamm-broker-6").strip() == "0"
    docker("start", "klamm-broker-6")
    until(lambda: health("klamm-broker-6") == "healthy", "it to be healthy again")


def test_a_node_that_is_not_ready_is_unhealthy(cluster: None) -> None:
    docker("pause", "klamm-controller-2")
    docker("unpause", "klamm-controller-2")
    for number in (1, 3):
        docker("kill", f"klamm-controller-{number}")
    until(lambda: health("klamm-controller-2") == "unhealthy", "the last of three to say so")
    for number in (1, 3):
        docker("start", f"klamm-controller-{number}")
    until(lambda: all(health(node) == "healthy" for node in NODES), "six healthy nodes")


def test_the_console_waits_for_the_controllers(cluster: None) -> None:
    def waits() -> int:
        return docker("logs", CONSOLE).count("Waiting for the controllers")

    docker("kill", CONSOLE, *CONTROLLERS)
    before = waits()
    try:
        docker("start", CONSOLE)
        until(lambda: waits() > before, "the console to find no controller")
    finally:
        docker("start", *CONTROLLERS)
    until(lambda: all(health(name) == "healthy" for name in (*NODES, CONSOLE)), "a healthy cluster")
