"""deploy/docker-compose.yml with containers that are killed, stopped, frozen or cut off. Each test
has its own cluster.

Skipped if there is no Docker engine.
"""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.deadline import until
from tests.docker import compose_cluster
from tests.docker.compose_cluster import (
    CONSOLE,
    CONTROLLERS,
    NODES,
    console_shows_a_leader,
    create_topic,
    is_whole,
    leaders,
    producing,
    wait_until_ready,
)
from tests.docker.engine import Project, docker, health, wait_until_healthy
from tests.process.workload import Workload

TOPIC = "orders"
FREQUENT_CHECKS = Path(__file__).with_name("frequent-checks.yml")
FAILURES = {
    "kill": ("kill klamm-{0}", "start klamm-{0}"),
    "pause": ("pause klamm-{0}", "unpause klamm-{0}"),
    "disconnect": ("network disconnect klamm klamm-{0}", "network connect klamm klamm-{0}"),
}
"""For each failure of a node, the arguments of `docker` that cause it, and those that repair it."""

pytestmark = pytest.mark.docker


@pytest.fixture
def project(compose: list[str], container_logs: None) -> Iterator[Project]:
    """The Compose file, of which nothing is started yet."""
    project = compose_cluster.project(compose)
    yield project
    project.remove()


@pytest.fixture
def cluster(project: Project) -> None:
    project.run("up", "-d")
    wait_until_ready()


@pytest.mark.parametrize("failure", FAILURES)
def test_a_lost_leader_loses_no_record(cluster: None, failure: str) -> None:
    """First the active controller, and then the partition's leader. One test does both, because
    starting a cluster takes longer than a failover."""
    create_topic(TOPIC, [4, 5, 6])
    with producing(TOPIC) as workload:
        workload.wait_acknowledged(50)
        lose_and_regain_leader("controller", failure, workload)
        lose_and_regain_leader("broker", failure, workload)


def lose_and_regain_leader(kind: str, failure: str, workload: Workload) -> None:
    before: dict[str, int] = {}
    until(lambda: before.update(leaders(TOPIC, 1)) or before, "the leaders")
    lost = before[kind]
    survivor = 2 if lost == 1 else 1
    fail, repair = (command.format(f"{kind}-{lost}").split() for command in FAILURES[failure])
    docker(*fail)
    try:
        until(lambda: leaders(TOPIC, survivor).get(kind, -1) not in (lost, -1), f"another {kind}")
        workload.wait_acknowledged(50)
    finally:
        docker(*repair)  # Otherwise the producer may wait for minutes as it stops.
    until(lambda: is_whole(TOPIC), f"{kind}-{lost} to be back")
    docker("exec", CONSOLE, "getent", "hosts", f"{kind}-{lost}")
    workload.wait_acknowledged(50)


def test_docker_stop_causes_a_clean_shutdown(cluster: None) -> None:
    create_topic(TOPIC, [6, 5, 4])  # So that the broker has a partition to hand over.
    docker("stop", "-t", "30", "klamm-broker-6")
    assert docker("inspect", "-f", "{{.State.ExitCode}}", "klamm-broker-6").strip() == "0"
    docker("start", "klamm-broker-6")
    wait_until_healthy("klamm-broker-6")


def test_a_node_that_is_not_ready_is_unhealthy(project: Project) -> None:
    project.run("-f", str(FREQUENT_CHECKS), "up", "-d")
    wait_until_ready()
    wait_until_healthy("klamm-controller-2")
    docker("kill", "klamm-controller-1", "klamm-controller-3")
    until(lambda: health("klamm-controller-2") == "unhealthy", "the last of three to say so")
    docker("start", "klamm-controller-1", "klamm-controller-3")
    wait_until_healthy(*NODES)


def test_the_console_stops_on_sigterm_even_during_startup(cluster: None) -> None:
    until(console_shows_a_leader, "the console")
    for _ in range(2):  # The second stop arrives right after a start.
        docker("stop", "-t", "30", CONSOLE)
        exit_code = int(docker("inspect", "-f", "{{.State.ExitCode}}", CONSOLE))
        docker("start", CONSOLE)
        assert exit_code != 128 + signal.SIGKILL


def test_the_console_waits_for_the_controllers(cluster: None) -> None:
    def waits() -> int:
        return docker("logs", CONSOLE).count("Waiting for the controllers")

    docker("kill", CONSOLE, *CONTROLLERS)
    before = waits()
    docker("start", CONSOLE)
    until(lambda: waits() > before, "the console to find no controller")
    docker("start", *CONTROLLERS)
    wait_until_healthy(*NODES, CONSOLE)
