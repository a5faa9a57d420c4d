"""A copy of a running broker's directory is started, as on a cloned machine."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S, until
from tests.process.server import Server

pytestmark = pytest.mark.process

BROKER = "broker-1"
CAUSE = "copied data directory"
REGISTERED = "registered broker_epoch"


@pytest.fixture
def kafka(tmp_path: Path) -> Iterator[Cluster]:
    """Its brokers give up a taken id sooner than by default, because they send heartbeats more
    often."""
    config = {"broker.heartbeat.interval.ms": "400"}
    directory = tmp_path / "cluster"
    with Cluster(controllers=1, brokers=1, config=config, directory=directory) as cluster:
        yield cluster


@pytest.fixture
def clone(kafka: Cluster, tmp_path: Path) -> Iterator[Server]:
    """A copy of the broker on other ports, which is not started yet."""
    home = tmp_path / "cluster" / BROKER
    with Server(tmp_path, "clone") as server:
        with kafka.paused(BROKER):
            shutil.copytree(home / "data", server.data)
        server.configure(
            (home / "server.properties").read_text(),
            f"log.dirs={server.data}",
            "listeners=PLAINTEXT://127.0.0.1:0",
            "klamm.http.port=0",
        )
        yield server


def test_a_clone_is_rejected_and_the_original_carries_on(kafka: Cluster, clone: Server) -> None:
    clone.start()
    assert clone.process.wait(PROCESSES_S) == 1
    assert CAUSE in clone.log().splitlines()[-1]
    assert REGISTERED not in clone.log()
    assert kafka.log(BROKER).count(REGISTERED) == 1
    kafka.create_topic("orders")
    kafka.produce("orders", "one plum")


def test_a_frozen_broker_does_not_take_its_id_back_from_a_clone(
    kafka: Cluster, clone: Server
) -> None:
    clone.add_properties("broker.heartbeat.interval.ms=2000")  # It retries for longer.
    with kafka.paused(BROKER):
        clone.start()
        clone.wait_logged("Kafka Server started")
    until(lambda: kafka.nodes[BROKER] == "down", "the original to exit")
    assert CAUSE in kafka.log(BROKER)
    assert kafka.log(BROKER).count(REGISTERED) == 1
    assert clone.log().count(REGISTERED) == 1
