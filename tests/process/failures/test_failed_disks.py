"""A real file system fails under a broker, and is mounted again without a reboot."""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.deadline import PROCESSES_S, until
from tests.process.power.disks import Disk, UnavailableError, new_disk
from tests.process.running import Running, data_directory, running

pytestmark = [pytest.mark.process, pytest.mark.system]

TOPIC = "orders"
BROKERS = ("broker-1", "broker-2", "broker-3")
NEVER_MS = "3600000"


@pytest.fixture
def disks() -> dict[str, Disk]:
    return {}


@pytest.fixture
def cluster(tmp_path: Path, disks: dict[str, Disk]) -> Iterator[Running]:
    """Each broker has a file system of its own. No follower is dropped for its lag."""
    overrides = {"replica.lag.time.max.ms": NEVER_MS}
    with ExitStack() as mounts, running(tmp_path / "cluster", overrides, controllers=1) as started:
        for broker in BROKERS:
            started.stop(broker)
            data = data_directory(started, broker)
            kept = data.rename(data.with_name("kept"))
            try:
                disks[broker] = mounts.enter_context(new_disk(data))
            except UnavailableError as error:
                pytest.skip(str(error))
            (data / "lost+found").rmdir()
            shutil.copytree(kept, data, dirs_exist_ok=True)
            disks[broker].write_back_all()
            started.start_node(broker)
        started.fresh_topic(TOPIC, 3, 3, **{"min.insync.replicas": "2"})
        started.wait_in_sync()
        yield started


def produce(cluster: Running, *values: str) -> None:
    for value in values:
        cluster.produce(TOPIC, value, key=value)


def stored(cluster: Running) -> set[str]:
    return set(cluster.records(TOPIC))


def wait_for_exit(cluster: Running, broker: str) -> None:
    until(lambda: not cluster.cluster.node(broker).running, f"{broker} to exit")


def test_a_broker_exits_when_its_disk_fails_and_writes_go_on(
    cluster: Running, disks: dict[str, Disk]
) -> None:
    produce(cluster, *"abcdef")
    disks["broker-1"].fail()
    produce(cluster, *"ghijkl")
    wait_for_exit(cluster, "broker-1")
    last_line = cluster.log("broker-1").splitlines()[-1]
    assert f"the disk of {disks['broker-1'].path} has failed: Input/output error" in last_line

    cluster.wait_fenced(1, PROCESSES_S)
    cluster.fresh_topic("later", 6, replicas=2)
    (later,) = cluster.topics("later")
    assert all(1 not in partition.replicas for partition in later.partitions)

    disks["broker-1"].mount_again()
    cluster.start_node("broker-1")
    cluster.wait_in_sync()
    assert stored(cluster) == set("abcdefghijkl")


def test_after_all_disks_have_failed_no_acknowledged_record_is_missing(
    cluster: Running, disks: dict[str, Disk]
) -> None:
    produce(cluster, *"abcdefghijkl")
    for disk in disks.values():
        disk.fail()
    for broker in BROKERS:
        wait_for_exit(cluster, broker)
    for broker in BROKERS:
        disks[broker].mount_again()
        cluster.start_node(broker)
    cluster.wait_in_sync()
    assert stored(cluster) == set("abcdefghijkl")
