"""The controllers' processes, each in its network namespace, and a broker to create topics."""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

import grpc.aio

import controller.__main__
from klamm.common.ids import random_cluster_id
from klamm.v1 import metadata_pb2 as metadata
from klamm_tools.local_cluster.processes.layout import ClusterLayout, NodeKind, NodeLayout
from klamm_tools.local_cluster.processes.node_process import NodeProcess
from tests.process import other_version
from tests.process.namespaces import planted, whole_log
from tests.process.namespaces.network import Network
from tests.process.running import free_port, node_at
from tests.process.small_disks import fill, mount, unmount

Answer = TypeVar("Answer")

PORT = 9_093
HTTP_PORT = 9_644
BROKER = 101
IDS = (1, 2, 3)
ASK_DEADLINE_S = 2.0
POLL_S = 0.05
LAST_LINES = 25
DISK_SIZE = "96m"
"""Enough for some twenty minutes of writes, but quickly filled."""


def faketime() -> Path | None:
    """The library that gives a process another time; None if it is not installed."""
    return next(iter(sorted(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))), None)


class NamespacedControllers:
    """Three controllers, by node id."""

    def __init__(
        self,
        directory: Path,
        network: Network,
        clocks: Path | None = None,
        keys: Mapping[str, str] | None = None,
        bug: planted.Bug | None = None,
    ) -> None:
        """Write the configuration files. No process is started yet.

        Args:
            directory: For the files of all nodes.
            network: Has a namespace for each controller.
            clocks: See `faketime`. If None, clocks cannot be set.
            keys: Further configuration keys for all nodes.
            bug: Is planted in the controllers of the present version.
        """
        self._bug = bug
        self._keys = keys or {}
        self.network = network
        self._clocks = clocks
        self.lives = dict.fromkeys(IDS, 0)
        """How often each controller was started."""
        self.versions = dict.fromkeys(IDS, other_version.PRESENT)
        """The version as which each controller starts next, see other_version.py."""
        self.addresses = {node_id: f"{network.address(node_id)}:{PORT}" for node_id in IDS}
        self._asked = {node_id: node_at(address) for node_id, address in self.addresses.items()}
        layouts = [
            NodeLayout(kind=NodeKind.CONTROLLER, node_id=node_id, port=PORT, http_port=HTTP_PORT)
            for node_id in IDS
        ]
        broker = NodeLayout(
            kind=NodeKind.BROKER, node_id=BROKER, port=free_port(), http_port=free_port()
        )
        self._layout = ClusterLayout(
            directory=directory,
            cluster_id=random_cluster_id(),
            controllers=tuple(layouts),
            brokers=(broker,),
        )
        (directory / "logs").mkdir(parents=True)
        self._disks = {node_id: directory / f"disk-{node_id}" for node_id in IDS}
        for disk in self._disks.values():
            disk.mkdir()
        self._mounted = [disk for disk in self._disks.values() if not mount(disk, DISK_SIZE)]
        self._nodes = {layout.node_id: self._process(layout) for layout in layouts}
        self.broker = self._process(broker)

    def _process(self, node: NodeLayout) -> NodeProcess:
        is_controller = node.kind is NodeKind.CONTROLLER
        host = self.network.address(node.node_id) if is_controller else self.network.client_address
        voters = ",".join(f"{node_id}@{address}" for node_id, address in self.addresses.items())
        listener = "CONTROLLER" if is_controller else "PLAINTEXT"
        path = self._layout.properties_file(node)
        path.parent.mkdir()
        disk = self._disks[node.node_id] if is_controller else path.parent
        path.write_text(
            f"process.roles={node.kind.value}\n"
            f"node.id={node.node_id}\n"
            f"cluster.id={self._layout.cluster_id}\n"
            f"listeners={listener}://{host}:{node.port}\n"
            "controller.listener.names=CONTROLLER\n"
            f"controller.quorum.voters={voters}\n"
            f"log.dirs={disk / 'data'}\n"
            "klamm.http.host=127.0.0.1\n"
            f"klamm.http.port={node.http_port}\n"
            + "".join(f"{key}={value}\n" for key, value in self._keys.items())
        )

        def command(layout: NodeLayout, properties: Path) -> Sequence[str]:
            if not is_controller:
                return (sys.executable, "-m", "broker", str(properties))
            script = self._script(layout.node_id)
            plain = (sys.executable, whole_log.__file__, *script, str(properties))
            return self.network.command(layout.node_id, (*self._clock(layout.node_id), *plain))

        return NodeProcess(node, self._layout, command, lambda: None)

    def _script(self, node: int) -> tuple[str, ...]:
        """The script that starts this controller next, and its arguments before the file."""
        if self.versions[node] != other_version.PRESENT:
            return (other_version.__file__, self.versions[node], "controller")
        if self._bug is not None:
            return (planted.__file__, self._bug.__name__)
        return (controller.__main__.__file__,)

    def set_clock(self, node: int, ahead_s: int) -> None:
        """Set the controller's wall clock ahead of the machine's by this many seconds."""
        path = self._clock_file(node)
        new = path.with_suffix(".new")
        new.write_text(f"{ahead_s:+d}\n")
        new.rename(path)

    @property
    def have_small_disks(self) -> bool:
        return len(self._mounted) == len(IDS)

    async def fill_disk(self, node: int) -> None:
        """Fill the controller's disk completely."""
        await asyncio.to_thread(fill, self._ballast(node))

    def make_room(self, node: int) -> None:
        self._ballast(node).unlink()

    def _ballast(self, node: int) -> Path:
        return self._disks[node] / "ballast"

    @property
    def have_clocks(self) -> bool:
        return self._clocks is not None

    def _clock_file(self, node: int) -> Path:
        return self._layout.directory / f"clock-{node}"

    def _clock(self, node: int) -> Sequence[str]:
        """The beginning of the controller's command line that makes it possible to set its
        clock."""
        if self._clocks is None:
            return ()
        self.set_clock(node, 0)
        return (
            "env",
            f"LD_PRELOAD={self._clocks}",
            f"FAKETIME_TIMESTAMP_FILE={self._clock_file(node)}",
            "FAKETIME_NO_CACHE=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
        )

    async def start(self, *nodes: int) -> None:
        """Start the processes. `wait_leader` and `wait_answers` wait until they serve."""
        for node in nodes:
            self.lives[node] += 1
            await self._nodes[node].start()

    async def stop(self, node: int) -> None:
        """Send SIGTERM, and wait until the process has ended."""
        await self._nodes[node].stop()

    async def kill(self, *nodes: int) -> None:
        """Send SIGKILL."""
        await asyncio.gather(*(self._nodes[node].kill() for node in nodes))

    def pause(self, node: int) -> None:
        self._nodes[node].pause()

    def resume(self, node: int) -> None:
        self._nodes[node].resume()

    def running(self) -> set[int]:
        return {node_id for node_id, node in self._nodes.items() if node.running}

    async def close(self) -> None:
        for asked in self._asked.values():
            await asked.close()
        for node in (self.broker, *self._nodes.values()):
            await node.kill()
        for disk in self._mounted:
            unmount(disk)

    def log(self, node: int) -> str:
        """Everything that the controller has written to its standard output and error."""
        return self._nodes[node].log_file.read_text()

    async def header(self, node: int) -> metadata.ResponseHeader | None:
        """The header of a response; None if the controller does not answer."""
        request = metadata.FindControllerRequest(after_epoch=-1)
        stub = self._asked[node].metadata
        try:
            answer = await stub.FindController(request, timeout=ASK_DEADLINE_S)
        except grpc.aio.AioRpcError:
            return None
        return answer.header

    async def leader(self) -> int | None:
        """The controller that claims to lead the latest epoch; None if there is none."""
        headers = await asyncio.gather(*(self.header(node_id) for node_id in IDS))
        leading = [
            (header.epoch, header.responder_id)
            for header in headers
            if header is not None and header.leader_id == header.responder_id
        ]
        return max(leading)[1] if leading else None

    async def wait_answers(self, node: int, deadline_s: float) -> None:
        """Wait until the controller answers local reads."""
        await wait_for(lambda: self.header(node), f"an answer of {node}", deadline_s)

    async def wait_leader(self, deadline_s: float) -> int:
        return await wait_for(self.leader, "a leader", deadline_s)

    def last_lines(self) -> str:
        """The last lines of all controllers' logs."""
        texts = {node_id: node.log_file for node_id, node in self._nodes.items()}
        return "\n".join(
            "\n".join((f"── controller-{node_id}", *path.read_text().splitlines()[-LAST_LINES:]))
            for node_id, path in texts.items()
            if path.exists()
        )

    def tracebacks(self) -> list[str]:
        """The first traceback in each controller's log."""
        texts = {node_id: node.log_file.read_text() for node_id, node in self._nodes.items()}
        return [
            f"controller-{node_id}: {text[text.index('Traceback') :][:3000]}"
            for node_id, text in texts.items()
            if "Traceback" in text
        ]


async def wait_for(
    ask: Callable[[], Awaitable[Answer | None]], what: str, deadline_s: float
) -> Answer:
    """Repeat `ask` until it returns something other than None.

    Raises:
        TimeoutError: It did not within `deadline_s` seconds.
    """
    try:
        async with asyncio.timeout(deadline_s):
            while (answer := await ask()) is None:
                await asyncio.sleep(POLL_S)
    except TimeoutError:
        raise TimeoutError(f"waited {deadline_s} s for {what}, in vain") from None
    return answer
