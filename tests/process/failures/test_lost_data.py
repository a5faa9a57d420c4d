"""Disks that lose data: a replica that has all acknowledged records leads, or none does.

Topics have three replicas and min.insync.replicas=2. Each test kills or stops brokers, damages a
disk, and reads everything again.
"""

import shutil
import time
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from broker.replica.disk.checkpoint_files import HIGH_WATERMARKS
from klamm.v1 import metadata_pb2
from tests.deadline import PROCESSES_S
from tests.process.commands import kafka_command, klamm
from tests.process.running import Running
from tests.process.workload import read_back

pytestmark = [pytest.mark.process, pytest.mark.kills]

RECORDS = 1_000
BATCH = 100
"""Small batches, so that a log has about ten."""


def produce(cluster: Running, topic: str, count: int = RECORDS) -> None:
    """Returns when all records are acknowledged."""
    failed: list[object] = []
    producer = Producer({**cluster.client_settings, "acks": "all"})
    for value in range(count):
        producer.produce(
            topic,
            str(value).encode(),
            partition=0,
            on_delivery=lambda error, _: failed.append(error) if error else None,
        )
        if value % BATCH == BATCH - 1:
            assert producer.flush(PROCESSES_S) == 0
    assert producer.flush(PROCESSES_S) == 0
    assert failed == []


def created(cluster: Running, topic: str) -> None:
    cluster.fresh_topic(topic, 1, min_insync_replicas="2")
    produce(cluster, topic)


def partition(cluster: Running, topic: str) -> metadata_pb2.Partition:
    return cluster.topics(topic)[0].partitions[0]


def all_is_there(cluster: Running, topic: str) -> None:
    cluster.leader(topic)
    values = [record.value for record in read_back(cluster.client_settings, topic, 1)]
    assert not (set(range(RECORDS)) - set(values))


def data(cluster: Running, broker: int) -> Path:
    return cluster.directory / f"broker-{broker}" / "data"


def test_the_last_replica_in_sync_gets_a_new_disk(own_cluster: Running) -> None:
    """The others were stopped before it. The second of them has all records."""
    created(own_cluster, "new-disk")
    leader = partition(own_cluster, "new-disk").leader_id
    others = [node_id for node_id in (1, 2, 3) if node_id != leader]
    for other in others:
        own_cluster.stop(f"broker-{other}")
    assert list(partition(own_cluster, "new-disk").isr) == [leader]
    own_cluster.kill(f"broker-{leader}")
    shutil.rmtree(data(own_cluster, leader))
    for other in (*others, leader):
        own_cluster.start_node(f"broker-{other}")
    all_is_there(own_cluster, "new-disk")


def test_the_last_replica_in_sync_gets_an_older_copy_of_its_disk(
    own_cluster: Running, tmp_path: Path
) -> None:
    """The copy was made while it ran, and has everything that was on record then."""
    own_cluster.fresh_topic("older", 1, min_insync_replicas="2")
    leader = partition(own_cluster, "older").leader_id
    shutil.copytree(data(own_cluster, leader), tmp_path / "copy")
    produce(own_cluster, "older")
    others = [node_id for node_id in (1, 2, 3) if node_id != leader]
    for other in (*others, leader):
        own_cluster.kill(f"broker-{other}")
    shutil.rmtree(data(own_cluster, leader))
    shutil.copytree(tmp_path / "copy", data(own_cluster, leader))
    own_cluster.start_node(f"broker-{leader}")
    assert partition(own_cluster, "older").leader_id == -1
    for other in others:
        own_cluster.start_node(f"broker-{other}")
    all_is_there(own_cluster, "older")


def test_a_disk_is_emptied_while_all_are_stopped(own_cluster: Running) -> None:
    created(own_cluster, "emptied")
    for node_id in (1, 2, 3):
        own_cluster.stop(f"broker-{node_id}")
    for path in data(own_cluster, 1).iterdir():
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    for node_id in (1, 2, 3):
        own_cluster.start_node(f"broker-{node_id}")
    all_is_there(own_cluster, "emptied")


@pytest.mark.parametrize(
    "where", [0.5, *(pytest.param(at, marks=pytest.mark.long) for at in (0.1, 0.98))]
)
def test_all_brokers_are_killed_and_a_log_is_damaged(own_cluster: Running, where: float) -> None:
    topic = f"flipped-{round(where * 100)}"
    created(own_cluster, topic)
    leader = partition(own_cluster, topic).leader_id
    for node_id in (1, 2, 3):
        own_cluster.kill(f"broker-{node_id}")
    (path,) = (data(own_cluster, leader) / f"{topic}-0").glob("*.log")
    flip(path, where)
    for number in (leader, *(node_id for node_id in (1, 2, 3) if node_id != leader)):
        own_cluster.start_node(f"broker-{number}")
    all_is_there(own_cluster, topic)


def test_all_logs_are_damaged_and_everything_around_the_leaders_damage_is_served(
    own_cluster: Running,
) -> None:
    """Also after another restart, and by another leader. Producers can go on."""
    created(own_cluster, "flipped-thrice")
    for node_id in (1, 2, 3):
        own_cluster.kill(f"broker-{node_id}")
        (path,) = (data(own_cluster, node_id) / "flipped-thrice-0").glob("*.log")
        flip(path, node_id / 5)
    for node_id in (1, 2, 3):
        own_cluster.start_node(f"broker-{node_id}")
    own_cluster.wait_in_sync()
    left = around_damage(own_cluster, "flipped-thrice")
    assert RECORDS - BATCH <= len(left) <= RECORDS
    own_cluster.kill(f"broker-{partition(own_cluster, 'flipped-thrice').leader_id}")
    own_cluster.leader("flipped-thrice")
    assert around_damage(own_cluster, "flipped-thrice") == left
    for node_id in (1, 2, 3):
        own_cluster.kill(f"broker-{node_id}")
        own_cluster.start_node(f"broker-{node_id}")
    own_cluster.wait_in_sync()
    assert around_damage(own_cluster, "flipped-thrice") == left
    produce(own_cluster, "flipped-thrice", 1)


def around_damage(cluster: Running, topic: str) -> list[int]:
    """Read a topic, and seek behind the records for which there is an error."""
    consumer = Consumer({**cluster.client_settings, "group.id": "around-damage"})
    at = 0
    values = list[int]()
    deadline = time.monotonic() + PROCESSES_S
    try:
        consumer.assign([TopicPartition(topic, 0, at)])
        while at < RECORDS:
            assert time.monotonic() < deadline, f"nothing after offset {at}"
            message = consumer.poll(0.1)
            if message is None:
                continue
            error = message.error()
            if error is None:
                value = message.value()
                offset = message.offset()
                assert value is not None
                assert offset is not None
                values.append(int(value))
                at = offset + 1
            elif error.code() == KafkaError.INVALID_MSG:
                at += 1
                consumer.seek(TopicPartition(topic, 0, at))
    finally:
        consumer.close()
    return values


def flip(path: Path, where: float) -> None:
    content = bytearray(path.read_bytes())
    at = int(where * len(content))
    with path.open("r+b") as file:
        file.seek(at)
        file.write(bytes([content[at] ^ 0x10]))


def test_a_log_is_damaged_while_its_broker_is_stopped(own_cluster: Running) -> None:
    """A start checks only the ends of logs, so the first read finds the damage."""
    created(own_cluster, "at-rest")
    leader = partition(own_cluster, "at-rest").leader_id
    others = [node_id for node_id in (1, 2, 3) if node_id != leader]
    own_cluster.stop(f"broker-{leader}")
    (path,) = (data(own_cluster, leader) / "at-rest-0").glob("*.log")
    flip(path, 0.5)
    own_cluster.start_node(f"broker-{leader}")
    own_cluster.wait_in_sync()
    for other in others:
        own_cluster.stop(f"broker-{other}")
    assert partition(own_cluster, "at-rest").leader_id == leader
    for other in others:
        own_cluster.start_node(f"broker-{other}")
    all_is_there(own_cluster, "at-rest")


@pytest.mark.parametrize("who", ["leader", "follower"])
def test_a_log_is_damaged_under_a_running_broker(own_cluster: Running, who: str) -> None:
    """Stored records are read repeatedly."""
    topic = f"running-{who}"
    created(own_cluster, topic)
    leader = partition(own_cluster, topic).leader_id
    broker = leader if who == "leader" else leader % 3 + 1
    (path,) = (data(own_cluster, broker) / f"{topic}-0").glob("*.log")
    sound = path.read_bytes()
    flip(path, 0.5)

    async def whole_again() -> bool:
        return path.exists() and path.read_bytes().startswith(sound)

    own_cluster.wait_for(whole_again, "the damage to be mended", PROCESSES_S)
    all_is_there(own_cluster, topic)


def test_the_end_of_a_log_is_missing(own_cluster: Running) -> None:
    """The log ends between two batches, so the leader cannot notice the loss. But its followers
    know what was committed."""
    created(own_cluster, "cut")
    leader = partition(own_cluster, "cut").leader_id
    checkpoints = [data(own_cluster, node_id) / HIGH_WATERMARKS for node_id in (1, 2, 3)]

    async def on_record() -> bool:
        return all(f"cut 0 {RECORDS}\n" in checkpoint.read_text() for checkpoint in checkpoints)

    own_cluster.wait_for(on_record, "the checkpoints of all brokers", PROCESSES_S)
    for node_id in (1, 2, 3):
        own_cluster.kill(f"broker-{node_id}")
    (path,) = (data(own_cluster, leader) / "cut-0").glob("*.log")
    content = path.read_bytes()
    path.write_bytes(content[: len(content) // 2])
    (data(own_cluster, leader) / HIGH_WATERMARKS).write_text("0\n0\n")
    for number in (leader, *(node_id for node_id in (1, 2, 3) if node_id != leader)):
        own_cluster.start_node(f"broker-{number}")
    own_cluster.wait_in_sync()
    all_is_there(own_cluster, "cut")


@pytest.mark.smoke
def test_an_operator_elects_a_leader_if_no_replica_has_all_records(own_cluster: Running) -> None:
    own_cluster.fresh_topic("decided", 1, min_insync_replicas="1")
    produce(own_cluster, "decided", RECORDS // 2)
    leader = partition(own_cluster, "decided").leader_id
    others = [node_id for node_id in (1, 2, 3) if node_id != leader]
    for other in others:
        own_cluster.stop(f"broker-{other}")
    produce(own_cluster, "decided", RECORDS // 2)
    own_cluster.kill(f"broker-{leader}")
    shutil.rmtree(data(own_cluster, leader))
    for other in (*others, leader):
        own_cluster.start_node(f"broker-{other}")

    found = partition(own_cluster, "decided")
    assert (found.leader_id, list(found.isr)) == (-1, [])
    assert f"broker {leader} lost some" in found.offline_reason
    _, _, notes = klamm("why", "decided", "--dir", str(own_cluster.directory))
    assert f"broker {leader} lost some" in notes
    assert any(
        "partitions have no leader" in own_cluster.log(node) for node in own_cluster.controllers
    )
    status, _, told = klamm("topics", "describe", "decided", "--dir", str(own_cluster.directory))
    assert status == 0
    unclean = ("--election-type", "unclean", "--topic", "decided", "--partition", "0")
    assert f"kafka-leader-election --bootstrap-server … {' '.join(unclean)}" in told
    said = kafka_command("kafka-leader-election", *own_cluster.command_options(), *unclean)
    assert partition(own_cluster, "decided").leader_id in others, said
    shown = own_cluster.metrics(own_cluster.active_controller())
    assert "kafka_controller_controllerstats_uncleanleaderelections_total 1.0" in shown
    own_cluster.wait_in_sync()
    assert len(read_back(own_cluster.client_settings, "decided", 1)) == RECORDS // 2
