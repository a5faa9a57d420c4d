"""Nodes with both roles, on one disk or on one each, which all lose their power together.

This process must be the first one in namespaces of its own for processes and mounts. Then it can
kill all others at once, and neither they nor the mounts outlive it.
"""

import os
import signal
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from random import Random
from uuid import uuid4

from broker import boot_id
from tests.process.power.disks import Disk, new_disk, run
from tests.process.running import free_address
from tests.process.server import LOG_TAIL_CHARACTERS, Server

WRITTEN_BACK = 0.0, 0.0, 0.1, 0.5
"""Possible shares of a disk's files that the kernel has written before a cut."""
FEW_PARTITIONS = "offsets.topic.num.partitions=3", "transaction.state.log.num.partitions=3"
"""The default of 50 would only make each start slower."""


class Nodes:
    """The nodes of one cluster. Create it with `formatted_nodes`."""

    def __init__(self, directory: Path, disks: Mapping[int, Disk]) -> None:
        self.disks = disks
        """By node id. Nodes may share a disk."""
        self._directory = directory
        self._brokers = {node: free_address() for node in disks}
        self._controllers = {node: free_address() for node in disks}
        self._servers = {
            node: Server(directory, str(node), data=disk.path / f"data-{node}")
            for node, disk in disks.items()
        }

    @property
    def bootstrap_servers(self) -> str:
        return ",".join(self._brokers.values())

    def log_directory(self, node: int) -> Path:
        """Where the broker of this node keeps its partitions."""
        return self._servers[node].data / "broker"

    def format(self) -> None:
        """No key about flushing or replication is set, because the defaults must be safe."""
        voters = ",".join(f"{node}@{address}" for node, address in self._controllers.items())
        for node, server in self._servers.items():
            listeners = f"PLAINTEXT://{self._brokers[node]},CONTROLLER://{self._controllers[node]}"
            properties = {
                "node.id": node,
                "process.roles": "broker,controller",
                "listeners": listeners,
                "controller.listener.names": "CONTROLLER",
                "controller.quorum.voters": voters,
            }
            server.configure(*(f"{key}={value}" for key, value in properties.items()))
            server.add_properties(*FEW_PARTITIONS)
            server.format()

    def start(self) -> None:
        """Start all nodes, without waiting for them."""
        for server in self._servers.values():
            server.start()

    def check_running(self) -> None:
        for server in self._servers.values():
            server.check()

    def kill(self) -> None:
        """Kill all other processes, and wait until they have closed their files."""
        if os.getpid() != 1:  # Not an assertion, which Python may leave out.
            raise RuntimeError("this would kill all processes of the machine")
        with suppress(ProcessLookupError):
            os.kill(-1, signal.SIGKILL)
        for server in self._servers.values():
            server.kill()
        with suppress(ChildProcessError):
            while True:
                os.wait()  # The children of the nodes.

    def cut_power(self, rng: Random) -> None:
        self.kill()
        for disk in dict.fromkeys(self.disks.values()):
            disk.write_back_some(rng, rng.choice(WRITTEN_BACK))
            disk.cut_power()
        # A broker learns from the boot id that its machine has been down.
        new_boot_id = self._directory / "boot_id"
        new_boot_id.write_text(f"{uuid4()}\n")
        if not new_boot_id.samefile(boot_id.LINUX_BOOT_ID_PATH):
            run("mount", "--bind", new_boot_id, boot_id.LINUX_BOOT_ID_PATH)

    def ends_of_logs(self) -> str:
        """The last lines that each node has logged."""
        logs = sorted(self._directory.glob("*.log"))
        return "\n".join(
            f"--- {path.name}\n{path.read_text(errors='replace')[-LOG_TAIL_CHARACTERS:]}"
            for path in logs
        )


@contextmanager
def formatted_nodes(directory: Path, count: int, *, shares_disk: bool) -> Iterator[Nodes]:
    """Nodes in a new directory, which are not started yet.

    Raises:
        UnavailableError.
    """
    directory.mkdir()
    with ExitStack() as stack:
        disks = [
            stack.enter_context(new_disk(directory / f"disk-{number + 1}"))
            for number in range(1 if shares_disk else count)
        ]
        nodes = Nodes(directory, {index + 1: disks[index % len(disks)] for index in range(count)})
        stack.callback(nodes.kill)
        nodes.format()
        yield nodes
