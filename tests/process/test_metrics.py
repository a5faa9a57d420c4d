"""Real nodes show in their metrics what needs a person. test_alerts.py runs the rules on them."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.process.commands import klamm
from tests.process.running import Running, running

pytestmark = pytest.mark.process

BROKER = "broker-1"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    with running(tmp_path_factory.mktemp("metrics") / "dir", brokers=1) as started:
        yield started


def write_partition(cluster: Running, topic: str) -> Path:
    """Create a topic with one replica and one record. Returns the partition's directory."""
    cluster.create_topic(topic, replicas=1)
    cluster.produce(topic, "x" * 1_000)
    return cluster.directory / BROKER / "data" / f"{topic}-0"


def test_nodes_show_the_version_that_the_command_prints(cluster: Running) -> None:
    _, printed, _ = klamm("--version")
    _, version, _, build = printed.strip().removesuffix(")").split()
    series = f'klamm_build_info{{build="{build}",version="{version}"}}'
    for node in (BROKER, "controller-1"):
        assert cluster.metric(node, series) == 1
        cluster.wait_metric(node, "klamm_ready", 1)


def test_the_active_controller_names_lost_nodes(cluster: Running) -> None:
    active = cluster.active_controller()
    standby = next(name for name in cluster.controllers if name != active)
    voter = f'raft_voter_lost{{voter="{cluster.node_id(standby)}"}}'
    broker = 'controller_broker_fenced{broker="1"}'
    assert cluster.metric(standby, voter) is None
    for node, series in ((standby, voter), (BROKER, broker)):
        cluster.kill(node)
        cluster.wait_metric(active, series, 1)
        cluster.start_node(node)
        cluster.wait_metric(active, series, 0)


def test_damaged_records_are_shown_until_their_topic_is_deleted(cluster: Running) -> None:
    segment = write_partition(cluster, "damaged") / f"{0:020}.log"
    with segment.open("r+b") as file:
        file.seek(200)
        file.write(b"damage")
    cluster.kill(BROKER)  # Its next start checks the log.
    cluster.start_node(BROKER)
    cluster.wait_metric(BROKER, "broker_damaged_partitions", 1)
    assert cluster.metric(BROKER, "broker_log_damage_total") == 1
    cluster.delete_topics("damaged")
    cluster.wait_metric(BROKER, "broker_damaged_partitions", 0)


def test_an_unreadable_partition_is_shown_until_its_topic_is_deleted(cluster: Running) -> None:
    directory = write_partition(cluster, "unreadable")
    cluster.kill(BROKER)  # After a clean shutdown, the file would not be read.
    (directory / "partition.metadata").write_text("damage")
    cluster.start_node(BROKER)
    cluster.wait_metric(BROKER, "broker_unusable_partitions", 1)
    cluster.delete_topics("unreadable")
    cluster.wait_metric(BROKER, "broker_unusable_partitions", 0)
