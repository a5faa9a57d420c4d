"""Voters are added and removed under load, from one to five and back to one.

Meanwhile the leader is removed, a removed voter is started again and gets no vote, a wiped disk is
replaced, and a voter moves to another address. All acknowledged records are there at the end.
"""

import asyncio
import json
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from klamm.common.controller_client.client import ControllerClient
from klamm.common.errors import ApiError, KlammError
from klamm.common.metadata.codec import features_to_proto
from klamm.common.metadata.features import supported
from klamm.local_cluster.processes.node_process import node_environment
from klamm.v1 import controller_pb2, metadata_pb2, records_pb2
from tests.deadline import PROCESSES_S, until
from tests.process.commands import kafka_command, klamm
from tests.process.running import ask_page, free_address

pytestmark = pytest.mark.process

CALL_MS = 30_000


class Quorum:
    """Controllers that are created with commands, each in a directory of its own."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.addresses: dict[int, str] = {}
        self.cluster_id = "orders"

    def klamm(self, *words: str, fails: bool = False, typed: str = "") -> str:
        """Run a command. Returns its output."""
        status, told = self._run(*words, typed=typed)
        assert (status != 0) is fails, f"klamm {' '.join(words)}: {told}"
        return told

    def _run(self, *words: str, typed: str = "") -> tuple[int, str]:
        status, told, complaint = klamm(*words, typed=typed)
        return status, told + complaint

    def first(self, *settings: str) -> None:
        """Begin the cluster with controller 1, which is configured as the only voter."""
        self.addresses[1] = free_address()
        self.format(
            1, self.root / "1", f"controller.quorum.voters=1@{self.addresses[1]}", *settings
        )
        self.start(1, self.root / "1")

    def format(self, node: int, where: Path, *settings: str, how: str = "-N") -> None:
        """Write a controller's configuration, and run `kafka-storage format HOW`."""
        lines = (
            "process.roles=controller",
            f"node.id={node}",
            f"cluster.id={self.cluster_id}",
            f"listeners=CONTROLLER://{self.addresses[node]}",
            "controller.listener.names=CONTROLLER",
            f"log.dirs={where / 'data'}",
            *settings,
        )
        where.mkdir()
        file = where / "server.properties"
        file.write_text("\n".join(lines))
        kafka_command("kafka-storage", "format", "-t", self.cluster_id, "-c", str(file), how)

    def start(self, node: int, where: Path, *options: str) -> None:
        """Start a controller with its configuration file, as an operator does."""
        with (where / "controller.log").open("ab") as log:
            self.processes[node] = subprocess.Popen(
                [sys.executable, "-m", "controller", str(where / "server.properties"), *options],
                stdout=log,
                stderr=log,
                env=node_environment(),
            )

    def join(self, node: int, where: Path, *settings: str) -> None:
        """Start a controller with a new disk and with auto-join, and wait until it is a voter.

        It replaces a former disk with its id. Later starts are without auto-join.
        """
        others = ",".join(address for at, address in self.addresses.items() if at != node)
        self.addresses[node] = free_address()
        servers = f"controller.quorum.bootstrap.servers={others}"
        self.format(node, where, servers, *settings)
        self.start(node, where, "--override", "controller.quorum.auto.join.enable=true")
        log = where / "controller.log"
        until(lambda: "joined the voters" in log.read_text(), f"controller {node} to join")

    def change(self, what: str, node: int, *more: str, fails: bool = False) -> str:
        controllers = ",".join(self.addresses.values())
        words = ("quorum", what, "--id", str(node), "--controller", controllers)
        return self.klamm(*words, *more, fails=fails)

    def kill(self, node: int) -> None:
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def describe(self) -> dict[str, Any]:
        """The quorum according to its leader. Waits for one."""
        controllers = ",".join(self.addresses.values())
        words = ("quorum", "describe", "-o", "json", "--controller", controllers)
        results: list[tuple[int, str]] = []

        def has_leader() -> bool:
            results.append(self._run(*words))
            return results[-1][0] == 0

        until(has_leader, "a leader")
        described: dict[str, Any] = json.loads(results[-1][1])
        return described

    def voters(self) -> list[int]:
        return [voter["id"] for voter in self.describe()["current_voters"]]

    def leader(self) -> int:
        return int(self.describe()["leader_id"])

    def observers(self) -> list[int]:
        return [observer["id"] for observer in self.describe()["current_observers"]]

    def is_observer(self, node: int, *, since_ms: float) -> bool:
        """Whether the controller has fetched since `since_ms` without being a voter. Removed
        controllers are listed for some minutes."""
        return any(
            replica["node_id"] == node
            and replica["status"] == "Observer"
            and replica["last_fetch_timestamp"] >= since_ms
            for replica in self.describe()["replicas"]
        )

    def has_all(self, node: int) -> bool:
        """Whether the controller has all records, according to the leader. If it was killed
        earlier, it might lack acknowledged ones."""
        replicas = self.describe()["replicas"]
        return any(replica["node_id"] == node and replica["lag"] == 0 for replica in replicas)

    def close(self) -> None:
        for node in list(self.processes):
            self.kill(node)
        for log in self.root.glob("*/controller.log"):
            assert "Traceback" not in log.read_text(), log.read_text()


class Load:
    """Writes that can be distinguished: registrations of brokers that do not exist."""

    def __init__(self, addresses: tuple[str, ...], cluster_id: str) -> None:
        self._cluster_id = cluster_id
        self.acknowledged: list[int] = []
        self._addresses = addresses
        self._over = threading.Event()
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def stop(self) -> None:
        self._over.set()
        self._thread.join(PROCESSES_S)
        assert not self._thread.is_alive()
        if self._error is not None:
            raise self._error

    def _run(self) -> None:
        try:
            asyncio.run(self._write())
        except BaseException as error:
            self._error = error

    async def _write(self) -> None:
        client = ControllerClient(self._addresses)
        broker = 1_000
        try:
            while not self._over.is_set():
                broker += 1
                try:
                    await client.register_broker(
                        _registration(self._cluster_id, broker), timeout_ms=CALL_MS
                    )
                    self.acknowledged.append(broker)
                except ApiError:
                    raise
                except KlammError:
                    pass  # The outcome is unknown.
                await asyncio.sleep(0.02)
        finally:
            await client.close()


def _registration(cluster_id: str, broker: int) -> controller_pb2.RegisterBrokerRequest:
    return controller_pb2.RegisterBrokerRequest(
        cluster_id=cluster_id,
        broker_id=broker,
        incarnation_id=uuid4().bytes,
        endpoints=[records_pb2.Endpoint(name="PLAINTEXT", host="nowhere", port=9_092)],
        features=features_to_proto(supported()),
    )


async def registered(addresses: tuple[str, ...]) -> set[int]:
    client = ControllerClient(addresses)
    try:
        found: set[int] = set()
        request = metadata_pb2.ListBrokersRequest()
        while True:
            answer = await client.list_brokers(request, timeout_ms=CALL_MS)
            found |= {broker.broker_id for broker in answer.brokers}
            if not answer.next_page_token:
                return found
            request.page_token = answer.next_page_token
    finally:
        await client.close()


@pytest.fixture
def quorum(tmp_path: Path) -> Iterator[Quorum]:
    it = Quorum(tmp_path)
    try:
        it.first()
        yield it
    finally:
        it.close()


def test_the_first_controller_does_not_begin_a_new_cluster_with_an_empty_disk(
    quorum: Quorum, tmp_path: Path
) -> None:
    """Its configuration still names it as the only voter."""
    until(lambda: quorum.leader() == 1, "the first leader")
    for node in (2, 3):
        quorum.join(node, tmp_path / str(node))
    quorum.kill(1)
    shutil.rmtree(tmp_path / "1" / "data")
    quorum.start(1, tmp_path / "1")
    founder = quorum.processes.pop(1)
    assert founder.wait(PROCESSES_S) == 1
    assert "would begin a new cluster" in (tmp_path / "1" / "controller.log").read_text()
    quorum.join(1, tmp_path / "1-new")
    assert quorum.voters() == [1, 2, 3]


@pytest.mark.long
def test_a_quorum_grows_and_shrinks_under_load(quorum: Quorum, tmp_path: Path) -> None:
    until(lambda: quorum.leader() == 1, "the first leader")
    for node in (2, 3):
        quorum.join(node, tmp_path / str(node))
    load = Load(tuple(quorum.addresses.values()), quorum.describe()["cluster_id"])
    try:
        for node in (4, 5):
            quorum.join(node, tmp_path / str(node))
        assert quorum.voters() == [1, 2, 3, 4, 5]
        _remove_leader(quorum, tmp_path)
        _remove_another(quorum)
        _move_voter(quorum, tmp_path)
        _replace_wiped_disk(quorum, tmp_path)
        while len(quorum.voters()) > 1:
            _remove_another(quorum)
        (last,) = quorum.voters()
        until(lambda: quorum.leader() == last, "the last one to lead")
        count = len(load.acknowledged)
        until(lambda: quorum.leader() == last and len(load.acknowledged) > count, "a write")
    finally:
        load.stop()
    there = asyncio.run(registered((quorum.addresses[last],)))
    assert set(load.acknowledged) <= there


def _remove_leader(quorum: Quorum, root: Path) -> None:
    leader = quorum.leader()
    assert "2 more may fail" in quorum.change("remove", leader, "--dry-run")
    assert leader in quorum.voters(), "the dry run has changed the voters"
    quorum.change("remove", leader)
    assert leader not in quorum.voters()
    quorum.kill(leader)
    begun_ms = time.time() * 1_000
    quorum.start(leader, root / str(leader))
    until(lambda: quorum.is_observer(leader, since_ms=begun_ms), "the removed to follow")
    assert "removed" in quorum.change("add", leader, fails=True)
    assert leader not in quorum.voters()


def _remove_another(quorum: Quorum) -> None:
    before = quorum.voters()
    gone = before[0]
    quorum.change("remove", gone)
    until(lambda: quorum.voters() == before[1:], f"{gone} to be gone")


def _move_voter(quorum: Quorum, root: Path) -> None:
    """Its own configuration has the new port, and it reports this to the leader."""
    described = quorum.describe()
    voters = (voter["id"] for voter in described["current_voters"])
    mover = next(voter for voter in voters if voter != described["leader_id"])
    address = free_address()
    quorum.kill(mover)
    path = root / str(mover) / "server.properties"
    path.write_text(path.read_text().replace(quorum.addresses[mover], address))
    quorum.addresses[mover] = address
    quorum.start(mover, root / str(mover))

    def found() -> bool:
        voters = {voter["id"]: voter["endpoints"] for voter in quorum.describe()["current_voters"]}
        return bool(voters[mover] == [f"CONTROLLER://{address}"])

    until(found, f"{mover} to be known at {address}")


def _replace_wiped_disk(quorum: Quorum, root: Path) -> None:
    described = quorum.describe()
    disks = {voter["id"]: voter["directory_id"] for voter in described["current_voters"]}
    victim = next(disk for disk in disks if disk != described["leader_id"])
    quorum.kill(victim)
    quorum.join(victim, root / f"{victim}-new")
    after = {voter["id"]: voter["directory_id"] for voter in quorum.describe()["current_voters"]}
    assert sorted(after) == sorted(disks)
    assert after[victim] != disks[victim]


def test_a_removed_controller_without_its_vote_file_says_what_to_do(
    quorum: Quorum, tmp_path: Path
) -> None:
    """Its log does not have the removal. So it votes in a later epoch, and the others refuse it."""
    until(lambda: quorum.leader() == 1, "the first leader")
    quorum.join(2, tmp_path / "2")
    port = free_address().rpartition(":")[2]
    quorum.join(3, tmp_path / "3", f"klamm.http.port={port}")
    quorum.kill(3)
    quorum.change("remove", 3)
    (tmp_path / "3" / "data" / "__cluster_metadata-0" / "quorum-state").unlink()
    quorum.start(3, tmp_path / "3")
    says = "if it was removed, empty its directory and restart it"
    until(lambda: says in ask_page(f"http://127.0.0.1:{port}/readyz")[1], "it to say so")
    quorum.kill(3)
    shutil.rmtree(tmp_path / "3" / "data")
    begun_ms = time.time() * 1_000
    quorum.start(3, tmp_path / "3")
    until(lambda: quorum.is_observer(3, since_ms=begun_ms), "it to follow")


def test_a_removed_controller_that_knows_it_does_not_start_without_its_vote_file(
    quorum: Quorum, tmp_path: Path
) -> None:
    """It says that its directory can be emptied, and then starts as an observer."""
    until(lambda: quorum.leader() == 1, "the first leader")
    quorum.join(2, tmp_path / "2")
    quorum.change("remove", 2)
    until(lambda: quorum.has_all(2), "the removed to hear of it")
    quorum.kill(2)
    data, log = tmp_path / "2" / "data", tmp_path / "2" / "controller.log"
    (data / "__cluster_metadata-0" / "quorum-state").unlink()
    quorum.start(2, tmp_path / "2")
    says = "This controller is not a voter, and does not need its old data: empty"
    until(lambda: says in log.read_text(), "it to say so")
    quorum.kill(2)
    shutil.rmtree(data)
    begun_ms = time.time() * 1_000
    quorum.start(2, tmp_path / "2")
    until(lambda: quorum.is_observer(2, since_ms=begun_ms), "it to follow")
    assert quorum.voters() == [1]
