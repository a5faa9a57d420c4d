"""Real nodes whose data do not match the metadata: a restored backup, a new disk for the only
replica, and files in another format. Each test takes the steps that the documentation teaches."""

import json
import shutil
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka.admin import AdminClient, ConfigResource

from controller.plan.producer_ids import BLOCK_IDS
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_NODE
from klamm.config.restore_keys import RESUME_COMMAND
from tests.deadline import PROCESSES_S, until
from tests.process.commands import kafka_command, klamm
from tests.process.producer_ids import request_producer_ids
from tests.process.running import Running, data_directory, running

pytestmark = pytest.mark.process

ORDERS = ["three apples", "two pears"]
WEEK_MS = "604800000"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Running]:
    with running(tmp_path / "dir", controllers=1, brokers=2, secure=False) as cluster:
        yield cluster


def run(cluster: Running, *words: str, typed: str = "") -> str:
    status, output, errors = klamm(*words, "--dir", str(cluster.directory), typed=typed)
    assert status == 0, errors
    return output


def admin(cluster: Running, command: str, *words: str) -> None:
    kafka_command(command, "--bootstrap-server", cluster.bootstrap_servers, *words)


def create(cluster: Running, topic: str, replicas: str) -> None:
    admin(cluster, "kafka-topics", "--create", "--topic", topic, "--replica-assignment", replicas)
    cluster.produce(topic, *ORDERS)


def strays(cluster: Running, broker: str) -> list[str]:
    return sorted(path.name for path in data_directory(cluster, broker).glob("*-stray"))


def restore(cluster: Running, backup: Path) -> None:
    """Replace the controller's disk by one that is restored from the backup."""
    (controller,) = cluster.controllers
    cluster.stop(controller)
    restored = backup.with_name("restored")
    status, _, errors = klamm(
        *("metadata", "restore", "--from", str(backup), "--dir", str(restored)),
        *("--id", str(cluster.node_id(controller)), "--listen", cluster.address(controller)),
    )
    assert status == 0, errors
    shutil.rmtree(data_directory(cluster, controller))
    (restored / "data").rename(data_directory(cluster, controller))
    shutil.rmtree(restored)
    cluster.start_node(controller)


def test_a_backup_that_is_restored_twice_costs_no_records(cluster: Running, tmp_path: Path) -> None:
    backup = tmp_path / "monday.backup"
    create(cluster, "moved", "1")
    create(cluster, "grown", "2")
    run(cluster, "metadata", "backup", str(backup))
    run(cluster, "reassign", "--away-from", "1")
    grow = ("--alter", "--topic", "grown", "--partitions", "2", "--replica-assignment", "2,2")
    admin(cluster, "kafka-topics", *grow)
    run(cluster, "produce", "grown", "--partition", "1", typed="one plum\n")
    for broker in cluster.brokers:
        cluster.stop(broker)
    restore(cluster, backup)
    for broker in cluster.brokers:
        cluster.start_node(broker)
    assert strays(cluster, "broker-2") == ["grown-1.0-stray", "moved-0.0-stray"]

    # The restored controllers delete again, but their topics are not in the backup.
    create(cluster, "deleted", "2")
    create(cluster, "newer", "2")
    cluster.produce("grown", "one fig")
    cluster.stop("broker-2")
    cluster.delete_topics("deleted")
    cluster.start_node("broker-2")
    cluster.stop("broker-1")
    restore(cluster, backup)  # Under a running broker.
    expected = ["grown-1.0-stray", "moved-0.0-stray", "newer-0.0-stray"]
    until(lambda: strays(cluster, "broker-2") == expected, "the third stray")

    shutil.rmtree(data_directory(cluster, "broker-1") / "moved-0")
    (data_directory(cluster, "broker-2") / "moved-0.0-stray").rename(
        data_directory(cluster, "broker-1") / "moved-0"
    )
    (data_directory(cluster, "broker-1") / "history-id").unlink()
    cluster.start_node("broker-1")
    cluster.wait_in_sync(PROCESSES_S)
    assert cluster.records("moved") == ORDERS
    admin(cluster, "kafka-topics", *grow)
    stray = data_directory(cluster, "broker-2") / "grown-1.0-stray"
    run(cluster, "produce", "grown", "--partition", "1", "--from-log", str(stray))
    cluster.produce("grown", "one nut")
    run(cluster, "produce", "grown", "--partition", "0", typed="one date\n")
    expected = [*ORDERS, "one plum", "one fig", "one nut", "one date"]
    assert sorted(cluster.records("grown")) == sorted(expected)


def test_a_restore_applies_neither_old_configs_nor_old_leaders(
    cluster: Running, tmp_path: Path
) -> None:
    backup = tmp_path / "monday.backup"
    for topic in ("kept", "freed"):
        create(cluster, topic, "1:2")
    own = ("--alter", "--topic", "kept", "--add-config", f"retention.ms={WEEK_MS}")
    admin(cluster, "kafka-configs", *own)
    run(cluster, "metadata", "backup", str(backup))
    cluster.stop("broker-1")
    cluster.produce("kept", "one plum")
    cluster.stop("broker-2")
    restore(cluster, backup)
    cluster.start_node("broker-1")
    assert cluster.topics("kept")[0].partitions[0].leader_id == NO_NODE
    cluster.start_node("broker-2")
    cluster.wait_in_sync(PROCESSES_S)
    change = ("--alter", "--topic", "freed", "--add-config", "retention.ms=60000")
    admin(cluster, "kafka-configs", *change)
    repeated = ConfigResource("topic", "kept", {"retention.ms": WEEK_MS, "segment.ms": WEEK_MS})
    client = AdminClient({**cluster.client_settings})
    with warnings.catch_warnings(action="ignore"):  # This API is deprecated.
        client.alter_configs([repeated])[repeated].result(PROCESSES_S)
    cluster.advance(days=8)
    assert (cluster.records("kept"), cluster.records("freed")) == ([*ORDERS, "one plum"], [])
    assert RESUME_COMMAND in " ".join(run(cluster, "status").split())
    admin(cluster, "kafka-configs", *RESUME_COMMAND.split()[3:])
    assert json.loads(run(cluster, "status", "-o", "json"))["expiry_paused"] is False
    cluster.advance(days=8)
    assert cluster.records("kept") == []


def test_a_restore_revives_no_deleted_record(tmp_path: Path) -> None:
    backup = tmp_path / "monday.backup"
    deletion = tmp_path / "deletion.json"
    deletion.write_text('{"version":1,"partitions":[{"topic":"orders","partition":0,"offset":1}]}')
    with running(tmp_path / "dir", controllers=1, secure=False) as cluster:
        create(cluster, "orders", "1:2:3")
        run(cluster, "metadata", "backup", str(backup))
        cluster.stop("broker-1")
        admin(cluster, "kafka-delete-records", "--offset-json-file", str(deletion))
        for broker in ("broker-2", "broker-3"):
            cluster.stop(broker)
        restore(cluster, backup)
        for broker in cluster.brokers:
            cluster.start_node(broker)
        cluster.wait_in_sync(PROCESSES_S)
        assert cluster.records("orders") == ORDERS[1:]


def test_an_older_copy_elects_no_leader_that_lacks_what_a_broker_has_applied(
    tmp_path: Path,
) -> None:
    with running(tmp_path / "dir", brokers=1, secure=False) as cluster:
        leader = cluster.active_controller()
        rolled_back, absent = (name for name in cluster.controllers if name != leader)
        disk = data_directory(cluster, rolled_back)
        cluster.stop(rolled_back)
        copy = shutil.copytree(disk, disk.with_name("copy"))
        cluster.start_node(rolled_back)
        cluster.stop(absent)
        create(cluster, "orders", "1")
        for name in (leader, rolled_back):
            cluster.kill(name)
        shutil.rmtree(disk)
        copy.rename(disk)
        for name in (rolled_back, absent):  # Neither becomes ready without a leader.
            cluster.do(cluster.cluster.node(name).start())

        def names_the_claim() -> bool:
            _, _, error = klamm("status", "--dir", str(cluster.directory))
            return "broker 1 has applied the metadata log" in " ".join(error.lower().split())

        until(names_the_claim, "the reason why there is no leader")
        cluster.start_node(leader)
        cluster.wait_in_sync(PROCESSES_S)
        assert cluster.records("orders") == ORDERS


def test_an_older_copy_of_the_controllers_disk_deletes_nothing(cluster: Running) -> None:
    """The brokers have not registered since the copy was made, and its epochs are used again."""
    create(cluster, "earlier", "1")
    disk = data_directory(cluster, "controller-1")
    cluster.stop("controller-1")
    copy = shutil.copytree(disk, disk.with_name("copy"))
    cluster.start_node("controller-1")
    create(cluster, "orders", "1")
    for name in (*cluster.brokers, "controller-1"):
        cluster.kill(name)
    shutil.rmtree(disk)
    copy.rename(disk)
    for name in ("controller-1", *cluster.brokers):
        cluster.start_node(name)
    assert strays(cluster, "broker-1") == ["orders-0.0-stray"]
    assert cluster.records("earlier") == ORDERS


def test_after_an_older_copy_no_new_record_is_taken_for_a_retry(tmp_path: Path) -> None:
    """The broker keeps running, and the copy is used twice. Each producer has the same place in its
    block of ids."""
    values = ["one plum", "one fig", "one nut"]
    idempotent: dict[str, Any] = {"enable.idempotence": True}
    with running(tmp_path / "dir", controllers=1, brokers=1, secure=False) as cluster:
        create(cluster, "orders", "1")
        disk = data_directory(cluster, "controller-1")
        copy = tmp_path / "copy"
        for value in values:
            cluster.stop("controller-1")
            if copy.exists():
                shutil.rmtree(disk)
                shutil.copytree(copy, disk)
            else:
                shutil.copytree(disk, copy)
            cluster.start_node("controller-1")
            codes = request_producer_ids(cluster.bootstrap_servers, BLOCK_IDS - 1)
            assert set(codes) == {ErrorCode.NONE}
            cluster.produce("orders", value, **idempotent)
        assert cluster.records("orders") == [*ORDERS, *values]


def test_the_only_replica_leads_with_a_new_disk_and_with_its_former_one(cluster: Running) -> None:
    create(cluster, "orders", "1")
    disk = data_directory(cluster, "broker-1")
    cluster.stop("broker-1")
    disk.rename(disk.with_name("former"))
    cluster.start_node("broker-1")
    cluster.produce("orders", "one plum")
    assert cluster.records("orders") == ["one plum"]
    assert "orders (1 partition)" in cluster.log("broker-1")
    assert "controller_unclean_elections_total 1.0" in cluster.metrics("controller-1")
    why = run(cluster, "why", "orders")
    assert "records may be lost" in why
    assert "broker-1 registered with a different log directory" in why

    cluster.stop("broker-1")
    shutil.rmtree(disk)
    disk.with_name("former").rename(disk)
    cluster.start_node("broker-1")
    cluster.produce("orders", "one fig")
    assert cluster.records("orders") == [*ORDERS, "one fig"]


def test_records_in_another_format_stay_offline_until_they_can_be_read(cluster: Running) -> None:
    def described() -> str:
        (topic,) = json.loads(run(cluster, "topics", "describe", "orders", "-o", "json"))
        return str(topic["partitions"][0].get("offline_reason", ""))

    create(cluster, "orders", "1:2")
    cluster.wait_in_sync(PROCESSES_S)
    paths = [
        data_directory(cluster, broker) / "orders-0/partition.metadata"
        for broker in cluster.brokers
    ]
    intact = paths[0].read_text()
    for broker, path in zip(cluster.brokers, paths, strict=True):
        cluster.stop(broker)
        (data_directory(cluster, broker) / "flushed-logs").unlink()
        for file in (path, *data_directory(cluster, broker).glob("*-offset-checkpoint")):
            file.write_text(file.read_text().partition("checksum")[0])
    for broker, path in zip(cluster.brokers, paths, strict=True):
        cluster.start_node(broker)
        assert str(path) in cluster.log(broker)
        assert not strays(cluster, broker)
    assert "no replica is known to have all committed records" in described()

    for broker, path in zip(cluster.brokers, paths, strict=True):
        cluster.stop(broker)
        path.write_text(intact)
        cluster.start_node(broker)
    admin(cluster, "kafka-leader-election", "--election-type", "unclean", "--all-topic-partitions")
    cluster.wait_in_sync(PROCESSES_S)
    assert cluster.records("orders") == ORDERS


def test_records_after_an_unclean_election_survive_the_return_of_an_empty_replica(
    tmp_path: Path,
) -> None:
    settings = {"log.retention.check.interval.ms": "100", "min.insync.replicas": "1"}
    with running(tmp_path / "dir", settings, controllers=1, brokers=2, secure=False) as cluster:
        create(cluster, "orders", "1:2")
        cluster.stop("broker-2")
        cluster.produce("orders", "one plum", "one fig")
        offsets = tmp_path / "offsets.json"
        offsets.write_text('{"partitions": [{"topic": "orders", "partition": 0, "offset": 4}]}')
        admin(cluster, "kafka-delete-records", "--offset-json-file", str(offsets))
        until(lambda: "old records removed" in cluster.log("broker-1"), "the segment is removed")
        cluster.stop("broker-1")

        cluster.start_node("broker-2")
        election = "--election-type", "unclean", "--all-topic-partitions"
        admin(cluster, "kafka-leader-election", *election)
        later = ["one lime", "one kiwi", "one date"]
        for value in later:  # One batch each, at the offsets 2 to 4.
            cluster.produce("orders", value)
        cluster.start_node("broker-1")
        cluster.wait_in_sync(PROCESSES_S)
        cluster.stop("broker-2")
        assert cluster.records("orders")[-3:] == later
