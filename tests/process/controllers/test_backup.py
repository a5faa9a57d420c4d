"""A backup of a running cluster starts a new one with the same state, which the old nodes cannot
join.

The test uses real controllers, a real broker and a Kafka client, and wipes the controllers' disks.
"""

import asyncio
import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from controller.recovery.epoch_bump import OFFSETS_PER_EPOCH, bump_epochs
from klamm.common.ids import EPOCH_JUMP
from klamm.common.log.files import SystemFiles
from klamm.common.metadata.backup import read
from klamm.local_cluster.processes.node_process import node_environment
from tests.deadline import PROCESSES_S, until
from tests.process.launcher import Quorum, register, registered
from tests.process.running import free_address

pytestmark = pytest.mark.process

BROKER = 11
TOPIC = "orders"
ACKNOWLEDGED = 1_001
LATER = 1_002
"""Ids of brokers that are registered before and after the backup."""

LINES = "".join(f"line {number}\n" for number in range(20))
CONFIGS = {"retention.ms": "123456789", "max.message.bytes": "65536"}


class Cluster(Quorum):
    """Controllers, and a broker with records."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.broker: subprocess.Popen[bytes] | None = None
        self.bootstrap = free_address()

    def start_broker(self) -> None:
        where = self.root / "broker"
        where.mkdir(exist_ok=True)
        properties = where / "server.properties"
        keys = {
            "process.roles": "broker",
            "node.id": str(BROKER),
            "cluster.id": self.describe()["cluster_id"],
            "listeners": f"PLAINTEXT://{self.bootstrap}",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.bootstrap.servers": ",".join(self.addresses.values()),
            "log.dirs": str(where / "data"),
        }
        properties.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
        with (where / "broker.log").open("ab") as log:
            self.broker = subprocess.Popen(
                [sys.executable, "-m", "broker", str(properties)],
                stdout=log,
                stderr=log,
                env=node_environment(),
            )
        until(lambda: self.states().get(BROKER) == "active", "the broker to serve")

    def stop_broker(self) -> None:
        assert self.broker is not None
        self.broker.terminate()
        self.broker.wait(PROCESSES_S)
        self.broker = None
        until(lambda: self.states().get(BROKER) == "fenced", "the broker to be fenced")

    def lines(self) -> list[str]:
        """The topic's records, as a Kafka client reads them."""
        words = ("consume", TOPIC, "--from-beginning", "-n", str(LINES.count("\n")))
        return sorted(self.klamm(*words, "--bootstrap-server", self.bootstrap).splitlines())

    def states(self) -> dict[int, str]:
        listed = json.loads(self.ask("brokers", "list", "-o", "json"))
        return {row["id"]: row["state"] for row in listed}

    def ask(self, *words: str) -> str:
        """Run a command that asks the controllers."""
        return self.klamm(*words, "--controller", ",".join(self.addresses.values()))

    def image(self) -> dict[str, Any]:
        told: dict[str, Any] = json.loads(self.ask("metadata", "dump", "--image"))
        return told

    def back_up(self, path: Path, node: int) -> dict[str, Any]:
        """Make a backup from one controller."""
        words = ("metadata", "backup", str(path), "-o", "json", "--controller")
        told: dict[str, Any] = json.loads(self.klamm(*words, self.addresses[node]))
        return told

    def close(self) -> None:
        if self.broker is not None:
            self.broker.kill()
            self.broker.wait()
        super().close()
        for log in self.root.glob("broker/broker.log"):
            assert "Traceback" not in log.read_text(), log.read_text()


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Cluster]:
    it = Cluster(tmp_path)
    try:
        it.first()
        yield it
    finally:
        it.close()


def test_a_cluster_restored_after_the_loss_of_all_disks_is_the_same(
    nodes: Cluster, tmp_path: Path
) -> None:
    until(lambda: nodes.leader() == 1, "the first leader")
    for node in (2, 3):
        nodes.join(node, tmp_path / str(node))
    _work(nodes)
    path = tmp_path / "monday.klamm"
    asyncio.run(register(nodes, ACKNOWLEDGED))
    taken = nodes.back_up(path, node=2)
    assert ACKNOWLEDGED in read(SystemFiles(), path).image.brokers, (
        "the backup of a standby lacks a committed record"
    )
    assert "exists. Choose" in nodes.klamm("metadata", "backup", str(path), fails=True)
    before = nodes.image()
    asyncio.run(register(nodes, LATER))
    _lose_all(nodes, tmp_path)
    _restore(nodes, path, tmp_path / "1", taken)
    _check_same(nodes, tmp_path, taken, before)
    _check_old_controller_is_refused(nodes, tmp_path)
    nodes.join(2, tmp_path / "2")
    nodes.join(3, tmp_path / "3-new")
    assert nodes.voters() == [1, 2, 3]
    nodes.start_broker()
    assert nodes.lines() == sorted(LINES.splitlines())
    assert LATER not in asyncio.run(registered(tuple(nodes.addresses.values())))


def _work(nodes: Cluster) -> None:
    """Create a topic with configs and records, and stop the broker, so that nothing changes any
    more."""
    nodes.start_broker()
    configs = [word for key, value in CONFIGS.items() for word in ("--config", f"{key}={value}")]
    nodes.ask("topics", "create", TOPIC, "-p", "3", "-r", "1", *configs)
    nodes.klamm("produce", TOPIC, "--bootstrap-server", nodes.bootstrap, typed=LINES)
    assert nodes.lines() == sorted(LINES.splitlines())
    nodes.stop_broker()


def _lose_all(nodes: Cluster, root: Path) -> None:
    """Wipe two of the three disks, and keep the third one's old data."""
    for node in (1, 2, 3):
        nodes.kill(node)
    for node in (1, 2):
        shutil.rmtree(root / str(node))


def _restore(nodes: Cluster, path: Path, where: Path, taken: dict[str, Any]) -> None:
    """Restore the backup into an empty directory, with the address that the brokers know."""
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
    nodes.start(1, where)
    until(lambda: nodes.voters() == [1], "the only voter")
    assert nodes.describe()["leader_epoch"] >= told["new_epoch"] > taken["epoch"] + 1_000_000


def _check_same(nodes: Cluster, root: Path, taken: dict[str, Any], before: dict[str, Any]) -> None:
    """Check that the quorum's state is as before."""
    after = nodes.image()
    assert after["cluster_id"] == before["cluster_id"]
    jump = (after["offset"] - taken["offset"]) // OFFSETS_PER_EPOCH
    assert jump >= EPOCH_JUMP
    for partition in (partition for topic in before["topics"] for partition in topic["partitions"]):
        partition["leader_epoch"] = jump
        partition["partition_epoch"] = jump
    assert after["topics"] == before["topics"]
    assert after["brokers"] == before["brokers"]
    assert [topic["configs"] for topic in after["topics"]] == [CONFIGS]
    nodes.back_up(root / "again.klamm", node=1)
    first, again = (
        read(SystemFiles(), root / name).image for name in ("monday.klamm", "again.klamm")
    )
    (history_id,) = {broker.history_id for broker in again.brokers.values()}
    assert history_id not in {broker.history_id for broker in first.brokers.values()}
    assert again == replace(bump_epochs(first, jump, history_id), provenance=again.provenance)


def _check_old_controller_is_refused(nodes: Cluster, root: Path) -> None:
    nodes.start(3, root / "3")
    until(lambda: 3 in nodes.observers(), "the old one to follow")
    described = nodes.describe()
    assert described["leader_id"] == 1
    assert [voter["id"] for voter in described["current_voters"]] == [1]
    assert "removed" in nodes.change("add", 3, fails=True)
    nodes.kill(3)


def test_a_broker_continues_with_records_that_are_newer_than_the_backup(
    nodes: Cluster, tmp_path: Path
) -> None:
    """The broker has records with later leader epochs than the backup, and is not even
    restarted."""
    until(lambda: nodes.leader() == 1, "the only controller to lead")
    nodes.start_broker()
    nodes.ask("topics", "create", TOPIC, "-p", "1", "-r", "1")
    path = tmp_path / "monday.klamm"
    taken = nodes.back_up(path, node=1)
    nodes.stop_broker()
    nodes.start_broker()
    half = len(LINES) // 2
    cut = LINES.index("\n", half) + 1
    nodes.klamm("produce", TOPIC, "--bootstrap-server", nodes.bootstrap, typed=LINES[:cut])
    asyncio.run(register(nodes, *range(LATER, LATER + 9)))
    nodes.kill(1)
    shutil.rmtree(tmp_path / "1")
    _restore(nodes, path, tmp_path / "1", taken)
    until(lambda: _leads(nodes), "the broker to lead in the new generation")
    nodes.klamm("produce", TOPIC, "--bootstrap-server", nodes.bootstrap, typed=LINES[cut:])
    assert nodes.lines() == sorted(LINES.splitlines())
    nodes.stop_broker()
    nodes.start_broker()
    assert nodes.lines() == sorted(LINES.splitlines())


def _leads(nodes: Cluster) -> bool:
    (topic,) = json.loads(nodes.ask("topics", "describe", TOPIC, "-o", "json"))
    (partition,) = topic["partitions"]
    later = partition["leader_epoch"] >= EPOCH_JUMP
    return later and partition["leader_id"] == BROKER and nodes.states()[BROKER] == "active"


def test_a_running_broker_that_is_newer_than_the_backup_keeps_its_records(
    nodes: Cluster, tmp_path: Path
) -> None:
    """The restored controller's snapshot has neither the broker nor its topic."""
    until(lambda: nodes.leader() == 1, "the only controller to lead")
    path = tmp_path / "monday.klamm"
    partition = tmp_path / "broker" / "data" / f"{TOPIC}-0"
    taken = nodes.back_up(path, node=1)
    nodes.start_broker()
    nodes.ask("topics", "create", TOPIC, "-p", "1", "-r", "1")
    nodes.klamm("produce", TOPIC, "--bootstrap-server", nodes.bootstrap, typed=LINES)
    nodes.kill(1)
    shutil.rmtree(tmp_path / "1")
    _restore(nodes, path, tmp_path / "1", taken)
    broker = nodes.broker
    assert broker is not None
    until(lambda: broker.poll() is not None or not partition.exists(), "the broker to stop")
    assert any(segment.stat().st_size for segment in partition.glob("*.log"))
    assert "do not recognize its directory" in (tmp_path / "broker" / "broker.log").read_text()
    partition.rename(tmp_path / partition.name)
    nodes.start_broker()
