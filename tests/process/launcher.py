"""Nodes that are configured, formatted and started with commands, as an operator does it.

    nodes.first()               # The fixture `nodes` begins without any.
    nodes.join(2)
    nodes.start_broker(11)
    nodes.ask("topics", "create", "orders")
    nodes.kill(1)

It is for tests of these steps. All others get a whole cluster from running.py.
"""

import json
import shutil
from pathlib import Path
from typing import Any
from uuid import uuid4

from klamm.controller_client.client import ControllerClient
from klamm.metadata.codec import features_to_proto
from klamm.metadata.features import supported
from klamm.v1 import controller_pb2, metadata_pb2, records_pb2
from tests.deadline import PROCESSES_S, until
from tests.process.commands import klamm
from tests.process.running import SECURE, free_address
from tests.process.server import Server

CALL_MS = 30_000
AUTO_JOIN = "controller.quorum.auto.join.enable=true"


class Nodes:
    """The nodes of one cluster. They are started one by one, or all together by `up`.

    Each single node is a `Server` in `root`, named after its id. `klamm up` uses `root/local`.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        self.local = root / "local"
        self.cluster_id = "orders"
        self.addresses: dict[int, str] = {}
        """The controllers that commands and new nodes are told about."""
        self.bootstrap = free_address()
        """The address of the only broker that is started singly."""
        self._servers: dict[int, Server] = {}

    def server(self, node: int) -> Server:
        """The files and the process of a node, even if it is not configured yet."""
        if node not in self._servers:
            self._servers[node] = Server(self.root, str(node))
        return self._servers[node]

    # Commands

    def run(self, *words: str, typed: str = "") -> tuple[int, str]:
        """Run `klamm WORDS`. Returns its exit status, and its output followed by its errors."""
        environment = {"KLAMM_STATE_DIR": str(self.root / "state")}
        status, output, errors = klamm(*words, typed=typed, environment=environment)
        return status, output + errors

    def klamm(self, *words: str, fails: bool = False, typed: str = "") -> str:
        """Like `run`, but checks the exit status."""
        status, output = self.run(*words, typed=typed)
        assert (status != 0) is fails, f"klamm {' '.join(words)}: {output}"
        return output

    def ask(self, *words: str, fails: bool = False) -> str:
        """Run a command for this cluster."""
        return self.klamm(*words, *self.where, fails=fails)

    @property
    def where(self) -> tuple[str, str]:
        """The option with which a command finds this cluster."""
        return ("--dir", str(self.local)) if self.local.exists() else ("--controller", self.servers)

    @property
    def servers(self) -> str:
        return ",".join(self.addresses.values())

    # Files

    def directory(self, node: int) -> Path:
        return self.server(node).home

    def data(self, node: int) -> Path:
        return self.server(node).data

    def file(self, node: int) -> str:
        return str(self.server(node).file)

    def log(self, node: int) -> str:
        """The node's output since its last start."""
        return self.server(node).log_since_start()

    def wait_logged(self, node: int, text: str) -> None:
        self.server(node).wait_logged(text)

    def configure(self, node: int, *settings: str, roles: str = "controller") -> None:
        """Write a node's configuration, with these lines besides its roles, listeners and disk."""
        listeners = [f"PLAINTEXT://{self.bootstrap}"] if "broker" in roles else []
        if "controller" in roles:
            listeners.append(f"CONTROLLER://{self.addresses[node]}")
        self.server(node).configure(
            f"process.roles={roles}",
            f"node.id={node}",
            f"listeners={','.join(listeners)}",
            "controller.listener.names=CONTROLLER",
            *settings,
        )

    def format(self, node: int, how: str = "--no-initial-controllers") -> None:
        """Give a configured node an empty disk, and run `kafka-storage format HOW`."""
        if self.data(node).exists():
            shutil.rmtree(self.data(node))
        self.server(node).format(how, cluster_id=self.cluster_id)

    # Processes

    def start(self, node: int, *options: str) -> None:
        """Run `kafka-server-start` with the node's configuration. Does not wait."""
        self.server(node).start(*options)

    def first(self, *settings: str) -> None:
        """Begin the cluster with controller 1 as the only voter, and wait until it leads."""
        self.addresses[1] = free_address()
        voters = f"controller.quorum.voters=1@{self.addresses[1]}"
        self.configure(1, f"cluster.id={self.cluster_id}", voters, *settings)
        self.format(1)
        self.start(1)
        until(lambda: self.leader() == 1, "the first leader")

    def join(self, node: int, *settings: str, address: str | None = None) -> None:
        """Start a controller with a new disk and with auto-join, and wait until it is a voter.

        It replaces a former disk with its id. Later starts are without auto-join. By default, it
        gets an unused address.
        """
        self.addresses.pop(node, None)
        cluster = self._settings_of_cluster()
        self.addresses[node] = address or free_address()
        self.configure(node, *cluster, *settings)
        self.format(node)
        self.start(node, "--override", AUTO_JOIN)
        self.wait_logged(node, "joined the voter set")

    def start_broker(self, node: int) -> None:
        """Start a broker with the disk that it has, if any, and wait until it is active."""
        self.configure(node, *self._settings_of_cluster(), roles="broker")
        self.start(node)
        until(lambda: self.broker_states().get(node) == "active", f"broker {node} to be active")

    def _settings_of_cluster(self) -> tuple[str, str]:
        servers = f"controller.quorum.bootstrap.servers={self.servers}"
        return f"cluster.id={self.cluster_id}", servers

    def up(self, *options: str) -> None:
        """Start a local cluster with `klamm up`."""
        secure = ("--secure",) if SECURE else ()
        self.klamm("up", "--detach", "--dir", str(self.local), *secure, *options)

    def stop(self, node: int) -> None:
        """Send SIGTERM, and wait for a clean exit."""
        assert self.server(node).stop() == 0, self.log(node)

    def kill(self, node: int) -> None:
        self.server(node).kill()

    def close(self) -> None:
        """End all nodes, and check that none has logged a traceback."""
        for server in self._servers.values():
            server.kill()
        if self.local.exists():
            self.ask("down")
        for log in (*self.root.glob("*.log"), *self.local.glob("logs/*.log")):
            assert "Traceback" not in log.read_text(), log.read_text()

    # What the controllers say

    def describe(self) -> dict[str, Any]:
        """The quorum according to its leader. Waits for one."""
        results: list[tuple[int, str]] = []

        def has_leader() -> bool:
            results.append(self.run("quorum", "describe", "-o", "json", *self.where))
            return results[-1][0] == 0

        until(has_leader, "a leader")
        described: dict[str, Any] = json.loads(results[-1][1])
        return described

    def voters(self) -> list[int]:
        return sorted(voter["id"] for voter in self.describe()["current_voters"])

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

    def broker_states(self) -> dict[int, str]:
        """The state of each broker. Waits for controllers that are still starting."""
        listed = json.loads(
            self.ask("brokers", "list", "-o", "json", "--timeout", str(PROCESSES_S))
        )
        return {row["id"]: row["state"] for row in listed}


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


async def register(nodes: Nodes, *brokers: int, fat: bool = False) -> None:
    """Register brokers that do not exist. Large registrations have four kilobytes and fill the
    log."""
    client = ControllerClient(tuple(nodes.addresses.values()))
    try:
        cluster_id = nodes.describe()["cluster_id"]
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
