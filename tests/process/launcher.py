"""Controllers that are formatted and started with commands, as an operator does it."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any
from uuid import uuid4

from klamm.common.controller_client.client import ControllerClient
from klamm.common.metadata.codec import features_to_proto
from klamm.common.metadata.features import supported
from klamm.local_cluster.processes.node_process import node_environment
from klamm.v1 import controller_pb2, metadata_pb2, records_pb2
from tests.deadline import until
from tests.process.commands import kafka_command, klamm
from tests.process.running import free_address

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
        until(lambda: "joined the voter set" in log.read_text(), f"controller {node} to join")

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


async def register(quorum: Quorum, *brokers: int, fat: bool = False) -> None:
    """Register brokers that do not exist. Large registrations have four kilobytes and fill the
    log."""
    client = ControllerClient(tuple(quorum.addresses.values()))
    try:
        cluster_id = quorum.describe()["cluster_id"]
        for broker in brokers:
            request = _registration(cluster_id, broker)
            if fat:
                endpoints = [
                    records_pb2.Endpoint(name=str(number), host="h" * 255, port=9_092)
                    for number in range(15)
                ]
                request.endpoints.extend(endpoints)
            await client.register_broker(request, timeout_ms=CALL_MS)
    finally:
        await client.close()
