"""A backup of a running cluster starts a new one with the same state, which the old nodes cannot
join.

The test uses real controllers, a real broker and a Kafka client, and wipes the controllers' disks.
"""

import asyncio
import json
import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from controller.plan.producer_ids import IDS_PER_MS
from controller.recovery.distrust import with_expiry_paused
from controller.recovery.epoch_bump import OFFSETS_PER_EPOCH, bump_epochs
from klamm.common.ids import EPOCH_JUMP
from klamm.metadata.backup import read
from klamm.storage.files import SystemFiles
from tests.deadline import until
from tests.process.launcher import Nodes, register, registered

pytestmark = pytest.mark.process

BROKER = 11
TOPIC = "orders"
ACKNOWLEDGED = 1_001
LATER = 1_002
"""Ids of brokers that are registered before and after the backup."""

LINES = "".join(f"line {number}\n" for number in range(20))
CONFIGS = {"retention.ms": "123456789", "max.message.bytes": "65536"}


def stop_broker(nodes: Nodes) -> None:
    nodes.stop(BROKER)
    until(lambda: nodes.broker_states().get(BROKER) == "fenced", "the broker to be fenced")


def lines(nodes: Nodes) -> list[str]:
    """The topic's records, as a Kafka client reads them."""
    words = ("consume", TOPIC, "--from-beginning", "-n", str(LINES.count("\n")))
    return sorted(nodes.klamm(*words, "--bootstrap-server", nodes.bootstrap).splitlines())


def image(nodes: Nodes) -> dict[str, Any]:
    dumped: dict[str, Any] = json.loads(nodes.ask("metadata", "dump", "--image"))
    return dumped


def back_up(nodes: Nodes, path: Path, node: int) -> dict[str, Any]:
    """Make a backup from one controller."""
    words = ("metadata", "backup", str(path), "-o", "json", "--controller")
    taken: dict[str, Any] = json.loads(nodes.klamm(*words, nodes.addresses[node]))
    return taken


def test_a_cluster_restored_after_the_loss_of_all_disks_is_the_same(
    nodes: Nodes, tmp_path: Path
) -> None:
    nodes.first()
    for node in (2, 3):
        nodes.join(node)
    _work(nodes)
    path = tmp_path / "monday.klamm"
    asyncio.run(register(nodes, ACKNOWLEDGED))
    taken = back_up(nodes, path, node=2)
    assert ACKNOWLEDGED in read(SystemFiles(), path).image.brokers, (
        "the backup of a standby lacks a committed record"
    )
    assert "exists. Choose" in nodes.klamm("metadata", "backup", str(path), fails=True)
    before = image(nodes)
    asyncio.run(register(nodes, LATER))
    _lose_all(nodes)
    _restore(nodes, path, taken)
    _check_same(nodes, tmp_path, taken, before)
    condition = ("--if-unchanged-since", str(taken["offset"]))
    assert "INVALID_UPDATE_VERSION" in nodes.ask("topics", "delete", TOPIC, *condition, fails=True)
    _check_old_controller_is_refused(nodes)
    nodes.join(2)
    nodes.join(3)
    assert nodes.voters() == [1, 2, 3]
    nodes.start_broker(BROKER)
    assert lines(nodes) == sorted(LINES.splitlines())
    assert LATER not in asyncio.run(registered(tuple(nodes.addresses.values())))


def _work(nodes: Nodes) -> None:
    """Create a topic with configs and records, and stop the broker, so that nothing changes any
    more."""
    nodes.start_broker(BROKER)
    configs = [word for key, value in CONFIGS.items() for word in ("--config", f"{key}={value}")]
    nodes.ask("topics", "create", TOPIC, "-p", "3", "-r", "1", *configs)
    nodes.klamm("produce", TOPIC, "--bootstrap-server", nodes.bootstrap, typed=LINES)
    assert lines(nodes) == sorted(LINES.splitlines())
    stop_broker(nodes)


def _lose_all(nodes: Nodes) -> None:
    """Wipe two of the three disks, and keep the third one's old data."""
    for node in (1, 2, 3):
        nodes.kill(node)
    for node in (1, 2):
        shutil.rmtree(nodes.directory(node))


def _restore(nodes: Nodes, path: Path, taken: dict[str, Any]) -> None:
    """Restore the backup into an empty directory, with the address that the brokers know."""
    where = nodes.directory(1)
    address = nodes.addresses[1]
    nodes.addresses = {1: address}
    words = ("--dir", str(where), "--id", "1", "--listen", address, "-o", "json")
    short = path.with_name("short.klamm")
    short.write_bytes(path.read_bytes()[:-1])
    refused = nodes.klamm("metadata", "restore", "--from", str(short), *words, fails=True)
    assert "short.klamm" in refused
    assert not where.exists(), "the backup must be verified before anything is written"
    told = json.loads(nodes.klamm("metadata", "restore", "--from", str(path), *words))
    assert told["cluster_id"] == told["from_cluster_id"] == taken["cluster_id"]
    assert (told["offset"], told["epoch"]) == (taken["offset"], taken["epoch"])
    nodes.start(1)
    until(lambda: nodes.voters() == [1], "the only voter")
    assert nodes.describe()["leader_epoch"] >= told["new_epoch"] > taken["epoch"] + 1_000_000


def _check_same(nodes: Nodes, root: Path, taken: dict[str, Any], before: dict[str, Any]) -> None:
    """Check that the quorum's state is as before."""
    after = image(nodes)
    assert after["cluster_id"] == before["cluster_id"]
    jump = (after["offset"] - taken["offset"]) // OFFSETS_PER_EPOCH
    assert jump >= EPOCH_JUMP
    for partition in (partition for topic in before["topics"] for partition in topic["partitions"]):
        partition["leader_epoch"] = jump
        partition["partition_epoch"] = jump
    assert after["topics"] == before["topics"]
    assert after["brokers"] == before["brokers"]
    assert {topic["name"]: topic["configs"] for topic in after["topics"]}[TOPIC] == CONFIGS
    back_up(nodes, root / "again.klamm", node=1)
    first, again = (
        read(SystemFiles(), root / name).image for name in ("monday.klamm", "again.klamm")
    )
    (history_id,) = {broker.history_id for broker in again.brokers.values()}
    assert history_id not in {broker.history_id for broker in first.brokers.values()}
    restored_ms = again.next_producer_id // IDS_PER_MS
    assert again == replace(
        bump_epochs(with_expiry_paused(first), restored_ms, history_id), provenance=again.provenance
    )


def _check_old_controller_is_refused(nodes: Nodes) -> None:
    nodes.start(3)
    until(lambda: 3 in nodes.observers(), "the old one to follow")
    described = nodes.describe()
    assert described["leader_id"] == 1
    assert [voter["id"] for voter in described["current_voters"]] == [1]
    assert "removed" in nodes.ask("quorum", "add", "--id", "3", fails=True)
    nodes.kill(3)


def test_a_broker_continues_with_records_that_are_newer_than_the_backup(
    nodes: Nodes, tmp_path: Path
) -> None:
    """The broker has records with later leader epochs than the backup, and is not even
    restarted."""
    nodes.first()
    nodes.start_broker(BROKER)
    nodes.ask("topics", "create", TOPIC, "-p", "1", "-r", "1")
    path = tmp_path / "monday.klamm"
    taken = back_up(nodes, path, node=1)
    stop_broker(nodes)
    nodes.start_broker(BROKER)
    half = len(LINES) // 2
    cut = LINES.index("\n", half) + 1
    nodes.klamm("produce", TOPIC, "--bootstrap-server", nodes.bootstrap, typed=LINES[:cut])
    asyncio.run(register(nodes, *range(LATER, LATER + 9)))
    nodes.kill(1)
    shutil.rmtree(nodes.directory(1))
    _restore(nodes, path, taken)
    until(lambda: _leads(nodes), "the broker to lead in the new quorum")
    nodes.klamm("produce", TOPIC, "--bootstrap-server", nodes.bootstrap, typed=LINES[cut:])
    assert lines(nodes) == sorted(LINES.splitlines())
    stop_broker(nodes)
    nodes.start_broker(BROKER)
    assert lines(nodes) == sorted(LINES.splitlines())


def _leads(nodes: Nodes) -> bool:
    (topic,) = json.loads(nodes.ask("topics", "describe", TOPIC, "-o", "json"))
    (partition,) = topic["partitions"]
    later = partition["leader_epoch"] >= EPOCH_JUMP
    return later and partition["leader_id"] == BROKER and nodes.broker_states()[BROKER] == "active"


def test_a_running_broker_that_is_newer_than_the_backup_keeps_its_records(
    nodes: Nodes, tmp_path: Path
) -> None:
    """The restored controller's snapshot has neither the broker nor its topic."""
    nodes.first()
    path = tmp_path / "monday.klamm"
    partition = nodes.data(BROKER) / f"{TOPIC}-0"
    taken = back_up(nodes, path, node=1)
    nodes.start_broker(BROKER)
    nodes.ask("topics", "create", TOPIC, "-p", "1", "-r", "1")
    nodes.klamm("produce", TOPIC, "--bootstrap-server", nodes.bootstrap, typed=LINES)
    nodes.kill(1)
    shutil.rmtree(nodes.directory(1))
    _restore(nodes, path, taken)
    broker = nodes.server(BROKER).process
    until(lambda: broker.poll() is not None or not partition.exists(), "the broker to stop")
    assert any(segment.stat().st_size for segment in partition.glob("*.log"))
    assert "do not recognize its directory" in nodes.log(BROKER)
    partition.rename(tmp_path / partition.name)
    nodes.start_broker(BROKER)
