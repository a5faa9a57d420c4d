"""Real nodes show in their metrics what needs a person. test_alerts.py runs the rules on them."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.deadline import until
from tests.process.commands import klamm
from tests.process.running import Running, running

pytestmark = pytest.mark.process

BROKER = "broker-1"


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[Running]:
    with running(tmp_path / "dir", brokers=1) as started:
        yield started


def write_partition(cluster: Running, topic: str) -> Path:
    """Create a topic with one replica and one record. Returns the partition's directory."""
    cluster.create_topic(topic, replicas=1)
    cluster.produce(topic, "x" * 1_000)
    return cluster.directory / BROKER / "data" / f"{topic}-0"


def test_nodes_show_the_version_that_the_command_prints(own_cluster: Running) -> None:
    _, printed, _ = klamm("--version")
    _, version, _, build = printed.partition(")")[0].split()
    series = f'klamm_build_info{{build="{build}",version="{version}"}}'
    for node in (BROKER, "controller-1"):
        assert own_cluster.metric(node, series) == 1
        own_cluster.wait_metric(node, "klamm_ready", 1)


@pytest.mark.smoke
def test_the_active_controller_names_lost_nodes(own_cluster: Running) -> None:
    def is_shown_once(series: str, value: float) -> bool:
        values = (own_cluster.metric(controller, series) for controller in own_cluster.controllers)
        return [shown for shown in values if shown is not None] == [value]

    for node, series in (
        ("controller-1", 'raft_voter_lost{voter="101"}'),
        (BROKER, 'controller_broker_fenced{broker="1"}'),
    ):
        own_cluster.kill(node)
        until(partial(is_shown_once, series, 1), f"{node} to be shown as lost")
        own_cluster.start_node(node)
        until(partial(is_shown_once, series, 0), f"{node} to be shown as healthy")


def test_damaged_records_are_shown_until_their_topic_is_deleted(own_cluster: Running) -> None:
    segment = write_partition(own_cluster, "damaged") / f"{0:020}.log"
    own_cluster.stop(BROKER)
    with segment.open("r+b") as file:
        file.seek(200)
        file.write(b"damage")
    own_cluster.start_node(BROKER)
    own_cluster.wait_metric(BROKER, "broker_damaged_partitions", 1)
    assert own_cluster.metric(BROKER, "broker_log_damage_total") == 1
    own_cluster.delete_topics("damaged")
    own_cluster.wait_metric(BROKER, "broker_damaged_partitions", 0)


def test_an_unreadable_partition_is_shown_until_its_topic_is_deleted(own_cluster: Running) -> None:
    directory = write_partition(own_cluster, "unreadable")
    own_cluster.stop(BROKER)
    (directory.parent / "flushed-logs").unlink()  # It has the topic id, too.
    (directory / "partition.metadata").write_text("damage")
    own_cluster.start_node(BROKER)
    own_cluster.wait_metric(BROKER, "broker_unusable_partitions", 1)
    own_cluster.delete_topics("unreadable")
    own_cluster.wait_metric(BROKER, "broker_unusable_partitions", 0)
