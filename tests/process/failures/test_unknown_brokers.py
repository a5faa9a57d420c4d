"""A broker deletes nothing for controllers that do not know its directory, and has a way back.

controllers/test_backup.py has the brokers of a restored cluster.
"""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from klamm.common.errors import StartError
from tests.deadline import PROCESSES_S, until
from tests.process.commands import kafka_command, klamm
from tests.process.running import Running, data_directory, running

pytestmark = [pytest.mark.process, pytest.mark.kills]

UNKNOWN = "the controllers do not recognize its directory"
ORDERS = ["three apples", "two pears"]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Running]:
    """Its cluster id is in the configuration, and each broker has a replica of `orders`."""
    with running(tmp_path / "dir", brokers=4, secure=False) as it:
        it.create_topic("orders", replicas=4)
        it.produce("orders", *ORDERS)
        yield it


def segments(cluster: Running, broker: str) -> list[bytes]:
    return [
        path.read_bytes() for path in sorted(data_directory(cluster, broker).glob("orders-0/*.log"))
    ]


def start_controllers(cluster: Running) -> None:
    for name in cluster.controllers:
        cluster.do(cluster.cluster.node(name).start())
    for name in cluster.controllers:
        cluster.do(cluster.cluster.node(name).wait_ready(PROCESSES_S))


def check_stops(cluster: Running, broker: str) -> None:
    until(lambda: cluster.nodes[broker] == "down", f"{broker} to stop")
    assert UNKNOWN in cluster.log(broker)


def test_brokers_keep_their_data_when_all_controllers_begin_anew(cluster: Running) -> None:
    runs, is_paused, restarts, is_emptied = cluster.brokers
    before = {broker: segments(cluster, broker) for broker in (runs, is_paused, restarts)}
    assert all(b"two pears" in b"".join(kept) for kept in before.values())
    # The new controllers begin with an earlier epoch than the one that the brokers know.
    cluster.restart(cluster.active_controller())
    for broker in (restarts, is_emptied):
        cluster.stop(broker)
    cluster.pause(is_paused)
    for name in cluster.controllers:
        cluster.stop(name)
    for name in (*cluster.controllers, is_emptied):
        data_directory(cluster, name).rename(cluster.directory / name / "former")
    start_controllers(cluster)
    check_stops(cluster, runs)

    # The new cluster gets a broker, a topic of the same name, and a longer log than the former one.
    cluster.start_node(is_emptied)
    for name in ("orders", *(f"topic-{number}" for number in range(30))):
        cluster.create_topic(name, replicas=1)
    cluster.resume(is_paused)
    check_stops(cluster, is_paused)
    for broker in (restarts, restarts, runs):
        with pytest.raises(StartError, match=f"{UNKNOWN}.* topics: orders .* restore them"):
            cluster.start_node(broker)
    assert {broker: segments(cluster, broker) for broker in before} == before

    # The way back, with only one of the former disks.
    for name in (is_emptied, *cluster.controllers):
        cluster.stop(name)
        shutil.rmtree(data_directory(cluster, name))
    survivor = cluster.controllers[-1]
    (cluster.directory / survivor / "former").rename(data_directory(cluster, survivor))
    status, *said = klamm(
        "quorum", "recover", "--dir", str(data_directory(cluster, survivor)), "--yes"
    )
    assert status == 0, said
    for name in (survivor, *cluster.brokers):
        cluster.start_node(name)
    cluster.wait_in_sync(PROCESSES_S)
    assert cluster.records("orders") == ORDERS


def test_an_unregistered_broker_comes_back(cluster: Running) -> None:
    def unregister() -> None:
        cluster.stop("broker-4")
        servers = ("--bootstrap-server", cluster.address("broker-1"))
        kafka_command("kafka-cluster", "unregister", *servers, "--id", "4")

    cluster.create_topic("deleted", replicas=4)
    cluster.produce("deleted", "one plum")
    before = segments(cluster, "broker-4")
    unregister()
    cluster.start_node("broker-4")

    unregister()
    cluster.delete_topics("deleted")
    cluster.start_node("broker-4")
    cluster.wait_in_sync(PROCESSES_S)
    assert segments(cluster, "broker-4") == before
    (stray,) = data_directory(cluster, "broker-4").glob("*-stray")
    assert stray.name == "deleted-0.0-stray"
    assert "partition kept as a stray" in cluster.log("broker-4")
    assert "broker_stray_partitions 1.0" in cluster.metrics("broker-4")
    shutil.rmtree(stray)
    assert "broker_stray_partitions 0.0" in cluster.metrics("broker-4")
