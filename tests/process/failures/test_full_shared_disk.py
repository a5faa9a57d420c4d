"""A topic fills the disk that brokers share with controllers, and there is a way out.

Once, brokers took the space that controllers needed to delete the topic, and to start.
"""

import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from controller.active.background_tasks import RETRY_MS
from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S
from tests.process.full_disk_client import Client
from tests.process.full_disk_scenario import DISK_MIB, REFUSED, WAYS_OUT, fill_and_free
from tests.process.running import Running, running
from tests.process.small_disks import fill, mount, small_disk, unmount

pytestmark = pytest.mark.process

FAILED = "a periodic controller task failed request=NoOp"
FULL = "broker_disk_full 1.0"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Running]:
    """The layout of `klamm up`: three controllers and three brokers in one directory."""
    if why := mount(tmp_path, f"{DISK_MIB}m"):
        pytest.skip(why)
    try:
        with running(tmp_path / "dir", secure=False) as started:
            yield started
    finally:
        unmount(tmp_path)


@pytest.mark.parametrize(
    "way_out", [WAYS_OUT[0], *(pytest.param(way, marks=pytest.mark.long) for way in WAYS_OUT[1:])]
)
def test_nodes_start_on_a_full_disk_and_it_can_be_freed(cluster: Running, way_out: str) -> None:
    nodes = [*cluster.controllers, *cluster.brokers]

    def is_full_but_ready(broker: str) -> bool:
        return FULL in cluster.metrics(broker) and cluster.page(broker, "readyz")[0] == 200

    def check_full_but_ready() -> None:
        for broker in cluster.brokers:
            cluster.until(partial(is_full_but_ready, broker), "a full, ready broker", PROCESSES_S)

    def restart() -> None:
        check_full_but_ready()
        for node in nodes:
            cluster.kill(node)
        cluster.do(cluster.cluster.start(PROCESSES_S))
        check_full_but_ready()

    fill_and_free(
        lambda step: getattr(Client(cluster.bootstrap_servers), step)(), restart, [way_out]
    )
    for broker in cluster.brokers:
        log = cluster.log(broker)
        assert log.count(REFUSED) == 2, "once for each process"
        assert log.count("no space left") == 2
        assert "No space left" not in log


@pytest.mark.long
def test_a_disk_that_another_program_fills_is_not_logged_again_and_again(tmp_path: Path) -> None:
    """Once, the active controller logged two warnings a second."""
    disk = tmp_path / "dir" / "controller-1" / "data"
    with Cluster(directory=tmp_path / "dir", controllers=1, brokers=1) as kafka:
        kafka.stop("controller-1")
        with small_disk(disk):
            kafka.start_node("controller-1")
            kafka.create_topic("before")
            fill(disk / "ballast")
            kafka.until(lambda: FAILED in kafka.log("controller-1"), "a failure", PROCESSES_S)
            retried_s = time.monotonic() + 4 * RETRY_MS / 1_000  # Retries leave no other trace.
            kafka.until(lambda: time.monotonic() > retried_s, "four retries", PROCESSES_S)
            (disk / "ballast").unlink()
            kafka.create_topic("after")
            assert kafka.log("controller-1").count(FAILED) == 1
            kafka.stop("controller-1")
