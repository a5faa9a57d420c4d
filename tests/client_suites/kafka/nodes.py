"""Klamm's nodes for one of Kafka's tests, configured as the test has configured Kafka's servers."""

import multiprocessing
import os
import runpy
import shutil
import socket
import sys
import threading
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import cycle, islice
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from broker.replica.disk.last_use import BOOT_ID
from klamm.storage.checkpoint import CLEAN_SHUTDOWN

PORTS = range(20_000, 31_000)
"""Below those that Linux gives to outgoing connections, so that a stopped node keeps its ports."""
STOP_S = 20.0
HTTP = "http"
"""Stands for the listener of the metrics."""
FIRST_CONTROLLER_ID = 3000
"""That of Kafka's test clusters."""

OF_KAFKAS_SERVERS = (
    "advertised.listeners",
    "controller.quorum.bootstrap.servers",
    "log.dir",
    "metadata.log.dir",
)
"""Keys with ports or directories that Klamm's nodes get in another way."""

KAFKAS_DEFAULTS = {"default.replication.factor": "1"}
"""The tests rely on these without setting them. Klamm's own defaults are safer (decision 76)."""

USERS_BY_LISTENER = {"BROKER": "User:broker", "CLIENT": "User:client"}
"""Kafka's tests of ACLs name the user after the listener, with a Java class."""

_forks = multiprocessing.get_context("forkserver")
_forks.set_forkserver_preload(["broker.app", "controller.app", __name__])


@dataclass(frozen=True)
class Server:
    """One of Kafka's servers. A node with both roles is two, as it is two objects in Kafka."""

    cluster_id: str
    role: str
    node_id: int


class Ports:
    """Gives each listener of each server a free port, which it keeps over restarts."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._candidates = islice(cycle(PORTS), os.getpid() % len(PORTS), None)
        self._given: dict[tuple[Server, str], int] = {}

    def of(self, server: Server, listener: str, wanted: int = 0) -> int:
        """The port of a listener. `wanted` is the one that the test has chosen; 0 for any."""
        with self._lock:
            if wanted:
                self._given[server, listener] = wanted
            if (server, listener) not in self._given:
                self._given[server, listener] = next(filter(_is_free, self._candidates))
            return self._given[server, listener]


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


class Nodes:
    """The nodes of one test. Their properties and output are kept in `directory`, whose parent is
    the working directory of the test."""

    def __init__(self, directory: Path, ports: Ports) -> None:
        self.directory = directory
        self._ports = ports
        self._running: dict[Server, BaseProcess] = {}

    def start(self, server: Server, kafkas: Mapping[str, str], jaas_file: str) -> None:
        """Start a node with the properties of a Kafka server, and the JAAS file of its JVM, which
        has the users for SASL. Does not wait until it serves."""
        home = self._home(server)
        is_first_start = not home.exists()
        home.mkdir(parents=True, exist_ok=True)
        properties = self._translate(server, kafkas)
        data = Path(properties["log.dirs"])
        if is_first_start:  # Kafka has formatted it.
            shutil.rmtree(data, ignore_errors=True)
        elif (data / BOOT_ID).exists() and not (data / CLEAN_SHUTDOWN).exists():
            # The test has removed that file, so that Kafka expects lost records. Klamm expects
            # them only if the machine has gone down, too.
            (data / BOOT_ID).write_text("an earlier boot\n")
        has_users = "AbstractAuthorizerIntegrationTest" in kafkas.get("principal.builder.class", "")
        if has_users:
            del properties["principal.builder.class"]
        has_sasl = "sasl.mechanism.controller.protocol" in kafkas
        if has_sasl:
            _, _, section = Path(jaas_file).read_text().partition("KafkaServer {")
            properties["sasl.jaas.config"] = " ".join(section.partition("}")[0].split())
        if has_users or has_sasl:
            properties["super.users"] += ";User:ANONYMOUS"  # Between brokers and controllers.
        lines = (f"{key}={_escape(value)}\n" for key, value in sorted(properties.items()))
        (home / "server.properties").write_text("".join(lines))
        process = _forks.Process(target=_run_node, args=(server.role, home, has_users))
        process.start()
        self._running[server] = process

    def stop(self, server: Server) -> None:
        """Shut a node down gracefully.

        Raises:
            TimeoutError: It had to be killed.
        """
        process = self._running.pop(server, None)
        if process is not None:
            process.terminate()
            process.join(STOP_S)
            if process.is_alive():
                process.kill()
                raise TimeoutError(f"{self._home(server).name} did not stop within {STOP_S} s")

    def check(self) -> None:
        """Check that all started nodes are still running.

        Raises:
            ChildProcessError: A node has exited by itself; with its last log lines.
        """
        for server, process in list(self._running.items()):
            if not process.is_alive():
                del self._running[server]
                lines = (self._home(server) / "log").read_text().splitlines()
                errors = " ".join(line for line in lines if " INFO " not in line)
                raise ChildProcessError(f"{self._home(server).name} has exited: {errors[-400:]}")

    def metric(self, name: str) -> float:
        """The sum of a metric over the running nodes.

        Raises:
            OSError.
        """
        total = 0.0
        for server in list(self._running):
            address = f"http://127.0.0.1:{self._ports.of(server, HTTP)}/metrics"
            with urlopen(address, timeout=STOP_S) as response:
                lines = response.read().decode().splitlines()
            total += sum(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))
        return total

    def kill_all(self) -> None:
        while self._running:
            _, process = self._running.popitem()
            process.kill()
            process.join()
        for data in self.directory.glob("*/data"):
            shutil.rmtree(data)

    def logs(self) -> dict[str, str]:
        """What each node has logged, by its name."""
        paths = sorted(self.directory.glob("*/log"))
        return {path.parent.name: path.read_text(errors="replace") for path in paths}

    def _home(self, server: Server) -> Path:
        return self.directory / f"{server.role}-{server.node_id}"

    def _translate(self, server: Server, kafkas: Mapping[str, str]) -> dict[str, str]:
        """Klamm's properties for a Kafka server's."""
        properties = {key: value for key, value in kafkas.items() if key not in OF_KAFKAS_SERVERS}
        properties = KAFKAS_DEFAULTS | properties
        of_quorum = kafkas["controller.listener.names"].split(",")[0]
        is_broker = server.role == "broker"
        listeners = []
        for listener in kafkas["listeners"].split(","):
            name = listener.partition(":")[0].strip()
            if is_broker == (name != of_quorum):
                wanted = int(listener.rpartition(":")[2]) if is_broker else 0
                listeners.append(f"{name}://localhost:{self._ports.of(server, name, wanted)}")
        only_voter = FIRST_CONTROLLER_ID if is_broker else server.node_id
        voters = []
        for voter in kafkas.get("controller.quorum.voters", f"{only_voter}@").split(","):
            controller = Server(server.cluster_id, "controller", int(voter.partition("@")[0]))
            voters.append(f"{controller.node_id}@localhost:{self._ports.of(controller, of_quorum)}")
        properties |= {
            "process.roles": server.role,
            "cluster.id": server.cluster_id,
            "listeners": ",".join(listeners),
            "controller.quorum.voters": ",".join(voters),
            "klamm.liveness.port": "0",
            "klamm.http.port": str(self._ports.of(server, HTTP)),
        }
        if protocols := kafkas.get("listener.security.protocol.map"):  # gRPC has no SASL.
            without_sasl = protocols.replace(f"{of_quorum}:SASL_", f"{of_quorum}:")
            properties["listener.security.protocol.map"] = without_sasl
        if is_broker:  # Some tests look into the directory.
            first = (kafkas.get("log.dirs") or kafkas["log.dir"]).split(",")[0]
            properties["log.dirs"] = str(self.directory.parent / first)
        else:
            properties["log.dirs"] = str(self._home(server) / "data")
            properties["klamm.quorum.begin.alone"] = str(len(voters) == 1).lower()
            properties.pop("inter.broker.listener.name", None)
        if "CredentialsTest$" in properties.get("authorizer.class.name", ""):
            del properties["authorizer.class.name"]  # This Java class allows what its tests do.
        return properties


def _escape(value: str) -> str:
    return value.replace("\\", "\\\\").replace("\n", "\\n")


def _run_node(role: str, home: Path, has_users: bool) -> None:
    """Run a node in this process, which is a fork."""
    with (home / "log").open("ab") as log:
        os.dup2(log.fileno(), sys.stdout.fileno())
        os.dup2(log.fileno(), sys.stderr.fileno())
    if has_users:
        _name_users_after_listeners()
    sys.argv = [role, str(home / "server.properties")]
    runpy.run_module(role, run_name="__main__", alter_sys=True)


def _name_users_after_listeners() -> None:
    """The only change to a node: it stands in for the tests' `principal.builder.class`."""
    from broker.listener import connection, dispatch

    def client(**arguments: Any) -> dispatch.Client:
        principal = USERS_BY_LISTENER.get(arguments["listener"], "User:ANONYMOUS")
        return dispatch.Client(**arguments, principal=principal)

    vars(connection)["Client"] = client
