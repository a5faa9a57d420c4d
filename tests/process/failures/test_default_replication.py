"""With no replication key set, three brokers survive a lost disk, and two survive a restart."""

import shutil
from pathlib import Path

import pytest
from confluent_kafka import KafkaError, Producer

from tests.deadline import PROCESSES_S
from tests.process.running import Running, data_directory, running

pytestmark = [pytest.mark.process, pytest.mark.kills]

UNSET = dict.fromkeys(
    (
        "default.replication.factor",
        "offsets.topic.replication.factor",
        "transaction.state.log.replication.factor",
    ),
    "",
)
"""Removes the keys that a local cluster sets."""


def write_once(cluster: Running, topic: str, value: str) -> int | None:
    """Send a record with acks=all and without retries. Returns the error code, if there is one."""
    errors: list[KafkaError | None] = []
    producer = Producer({**cluster.client_settings, "acks": "all", "retries": 0})
    producer.produce(topic, value.encode(), on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(PROCESSES_S) == 0
    (error,) = errors
    return None if error is None else error.code()


def test_one_lost_disk_loses_no_acknowledged_record(tmp_path: Path) -> None:
    with running(tmp_path / "dir", UNSET, controllers=1) as cluster:
        with cluster.stopped("broker-3"):
            cluster.create_topic("orders")
            cluster.produce("orders", "on two disks")
        cluster.wait_in_sync()
        (topic,) = cluster.topics("orders")
        (partition,) = topic.partitions
        assert (len(partition.replicas), partition.min_insync_replicas) == (3, 2)

        leader = cluster.leader("orders")
        followers = [broker for broker in cluster.brokers if broker != leader]
        for follower in followers:
            cluster.stop(follower)
        assert write_once(cluster, "orders", "on one disk") == KafkaError.NOT_ENOUGH_REPLICAS
        cluster.kill(leader)
        shutil.rmtree(data_directory(cluster, leader))
        for broker in (*followers, leader):
            cluster.start_node(broker)
        cluster.wait_in_sync()
        assert cluster.records("orders") == ["on two disks"]


def test_two_brokers_accept_writes_while_one_is_down(tmp_path: Path) -> None:
    with running(tmp_path / "dir", UNSET, controllers=1, brokers=2) as cluster:
        cluster.create_topic("orders")
        assert len(cluster.topics("orders")[0].partitions[0].replicas) == 2
        for broker in cluster.brokers:
            with cluster.stopped(broker):
                cluster.produce("orders", broker)
            cluster.wait_in_sync()
        assert cluster.records("orders") == cluster.brokers
