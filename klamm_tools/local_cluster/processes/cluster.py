"""Runs a cluster of controllers and brokers as child processes of this one.

    async with LocalCluster.open(directory, base_port=0) as cluster:
        await cluster.start()
        await cluster.kill("controller-1")
        …  cluster.bootstrap_servers, cluster.controller_addresses  …
        await cluster.start_node("controller-1")

After `close`, the directory can be opened again. The cluster then has the same ids, ports and data.
"""

import asyncio
import fcntl
import os
import shlex
import time
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from types import TracebackType
from typing import Self

from klamm.common.errors import CommandError, StartError
from klamm.common.ids import random_cluster_id
from klamm.common.private_files import replace_file
from klamm.config import initial_topics
from klamm.config.broker import BrokerConfig
from klamm.config.controller import ControllerConfig
from klamm.config.sources import from_file, from_overrides, variable_of_key
from klamm.directory import DataDirectory, check_format
from klamm.storage.files import SystemFiles
from klamm_tools.admin_client.history.node_events import NodeEvent, NodeEventKind
from klamm_tools.local_cluster.processes import cluster_file, credentials, ports
from klamm_tools.local_cluster.processes.fault_service import FaultService
from klamm_tools.local_cluster.processes.fork_server import fork_server
from klamm_tools.local_cluster.processes.layout import (
    BROKERS_MAX,
    CONTROLLERS_MAX,
    ClusterLayout,
    NodeKind,
    NodeLayout,
    layout_from_json,
    new_layout,
)
from klamm_tools.local_cluster.processes.network import Network
from klamm_tools.local_cluster.processes.node_process import (
    NodeCommand,
    NodeProcess,
    OnProgress,
    WhyBlocked,
    python_module,
    python_module_without_fsync,
)
from klamm_tools.local_cluster.processes.state import (
    LOCK_NAME,
    already_running,
    is_node_running,
    socket_path,
)
from klamm_tools.local_cluster.processes.time_limit import time_limit

START_TIMEOUT_S = 300.0
"""How long a whole cluster may take to start. It usually takes two seconds, but over a minute under
an emulator. A node that exits is reported immediately."""

NODE_START_TIMEOUT_S = 30.0
"""How long one node of a running cluster may take to become ready."""

LAYOUT_NAME = "layout.json"

EVENTS_KEPT = 100
"""How many node events `cluster.json` keeps."""

EVENTS = {
    ("down", "running"): NodeEventKind.STARTED,
    ("running", "paused"): NodeEventKind.PAUSED,
    ("paused", "running"): NodeEventKind.RESUMED,
}
"""What happened to a node, keyed by its states before and after. Any other change means that it
exited."""

OnReady = Callable[[NodeProcess], None]


def _ignore_ready(_: NodeProcess) -> None:
    return None


class LocalCluster:
    """A cluster in a directory that no other process can open until `close`."""

    def __init__(
        self,
        layout: ClusterLayout,
        lock: int,
        port_locks: ports.PortLocks,
        cleanup: ExitStack,
        command: NodeCommand = python_module,
        *,
        topics: str = "",
        can_cut: bool = False,
    ) -> None:
        """See `open`. `close` closes `cleanup`, which releases the locks."""
        self.layout = layout
        self._lock = lock
        self._cleanup = cleanup
        self._lock_inode = os.fstat(self._lock).st_ino
        self._port_locks = port_locks
        self._command = command
        self.initial_topics = topics
        """The topics that `start` creates; see `parse_topics`."""
        self._can_cut = can_cut
        assert layout.faults_socket is not None, "`open` has chosen it"
        self.faults = FaultService(
            layout.faults_socket, lambda name: self.node(name).paused, self.kill
        )
        self.network = Network(self.faults, self._add_events)
        self._nodes = {node.name: self._new_process(node) for node in layout.nodes}
        self._states: dict[str, str] = {}
        self._killed_ms: dict[str, int] = {}
        """The kill time of each node whose exit we have not seen yet. Other nodes may notice it
        first."""
        self._events: deque[NodeEvent] = deque(maxlen=EVENTS_KEPT)

    @classmethod
    def open(
        cls,
        directory: Path,
        *,
        controllers: int | None = None,
        brokers: int | None = None,
        base_port: int | None = None,
        overrides: Mapping[str, str] | None = None,
        topics: str = "",
        secure: bool = False,
        command: NodeCommand = python_module,
        can_cut: bool = False,
        advertised_host: str | None = None,
    ) -> "LocalCluster":
        """Lock a directory, and write the nodes' configuration. Starts no node.

        Args:
            directory: Created if it is missing. If it contains a cluster, that cluster is opened.
            controllers: The number of controllers. None means three, or as many as the cluster has.
            brokers: The number of brokers, with the same default.
            base_port: See `ports.choose_ports`.
            overrides: Configuration keys for all nodes.
            topics: Created by `start` if they do not exist (see `parse_topics`).
            secure: Whether to use TLS on all ports, and ACLs. An existing cluster cannot change
                this.
            command: Returns a node's command line. Tests replace it.
            advertised_host: The name by which clients on other machines find the brokers.
            can_cut: Whether to simulate a network in which nodes can be cut off.

        Raises:
            StartError: The directory, a port, a number or a key cannot be used.
        """
        directory = directory.absolute()
        with ExitStack() as cleanup:
            lock = _lock_directory(directory)
            cleanup.callback(os.close, lock)
            if command in (python_module, python_module_without_fsync):
                fork_server.prepare()
            locks = ports.PortLocks()
            cleanup.callback(locks.close)
            is_new = not (directory / LAYOUT_NAME).exists()
            layout = _load_or_create_layout(
                directory, controllers, brokers, base_port, overrides or {}, locks, secure=secure
            )
            layout = replace(
                layout,
                faults_socket=cleanup.enter_context(socket_path(directory, "faults.sock")),
                advertised_host=advertised_host,
            )
            _check_overrides(layout)
            _check_topics(topics, len(layout.brokers))
            if is_new:
                _format(layout)
            _write_layout(layout, {})
            _issue_certificates(layout, layout.nodes)
            return cls(
                layout, lock, locks, cleanup.pop_all(), command, topics=topics, can_cut=can_cut
            )

    @property
    def nodes(self) -> Mapping[str, NodeProcess]:
        """All nodes by name."""
        return self._nodes

    @property
    def bootstrap_servers(self) -> str:
        """host:port of all brokers, for Kafka clients."""
        return self.layout.bootstrap_servers

    @property
    def busy_default_port(self) -> int | None:
        """The default port that was in use, if that made the cluster choose other ports."""
        return self._port_locks.busy_default_port

    @property
    def controller_addresses(self) -> Sequence[str]:
        """host:port of all controllers' gRPC servers."""
        return tuple(controller.address for controller in self.layout.controllers)

    @property
    def is_deleted(self) -> bool:
        """Whether the cluster's directory was deleted. Another cluster may have its path by now."""
        try:
            return (self.layout.directory / LOCK_NAME).stat().st_ino != self._lock_inode
        except OSError as error:
            return isinstance(error, FileNotFoundError | NotADirectoryError)

    def node(self, name: str) -> NodeProcess:
        """Find a node by its name.

        Raises:
            CommandError: There is no such node.
        """
        if name not in self._nodes:
            raise CommandError(f"Unknown node {name}; the nodes are {', '.join(self.nodes)}.")
        return self.nodes[name]

    async def start(
        self, timeout_s: float = START_TIMEOUT_S, on_ready: OnReady = _ignore_ready
    ) -> None:
        """Start all nodes that are not running, and wait until they are ready.

        Raises:
            StartError: A node did not start, so all nodes were stopped.
        """
        started_at = asyncio.get_running_loop().time()

        async def wait_ready(node: NodeProcess) -> None:
            await node.wait_ready(timeout_s, started_at=started_at)
            on_ready(node)

        await self.faults.start()
        if self._can_cut:
            await self.network.start()
            await self._set_controller_names()
        variables = {
            variable_of_key(initial_topics.KEY): self.initial_topics,
            variable_of_key(initial_topics.MIN_BROKERS_KEY): str(max(1, len(self.layout.brokers))),
        }
        try:
            for node in self.nodes.values():
                async with asyncio.timeout_at(started_at + timeout_s):
                    await node.start(variables)
            async with asyncio.TaskGroup() as waits:
                for node in self.nodes.values():
                    waits.create_task(wait_ready(node))
        except TimeoutError:
            await self.stop()
            raise StartError(
                f"{node.name} was not ready after {timeout_s:.0f} s: its process had not started."
            ) from None
        except ExceptionGroup as errors:
            await self.stop()
            raise _first_start_error(errors) from None

    async def _set_controller_names(self) -> None:
        controllers = self.layout.controllers
        await self.network.set_names(
            {controller.address: controller.name for controller in controllers}
        )

    async def start_node(
        self,
        name: str,
        timeout_s: float = NODE_START_TIMEOUT_S,
        on_progress: OnProgress = lambda _: None,
        why_blocked: WhyBlocked = str,
    ) -> None:
        """Start a node, and wait until it is ready; see `NodeProcess.wait_ready`.

        Raises:
            StartError: The node exited, or is still running but was not ready in time.
        """
        node = self.node(name)
        await self.faults.start()
        # A start that is cancelled halfway could leave a process that the cluster does not know.
        await asyncio.shield(node.start())
        await node.wait_ready(timeout_s, on_progress, why_blocked)

    async def add_controller(self, node_id: int, timeout_s: float = NODE_START_TIMEOUT_S) -> None:
        """Add and start a controller. It follows the quorum without a vote.

        Raises:
            StartError: It did not start, and was removed; or there are too many.
        """
        _check_counts(len(self.layout.controllers) + 1, len(self.layout.brokers))
        former = self.layout
        next_port = max(node.port for node in former.nodes) + 1
        try:
            port, http_port = ports.choose_ports(next_port, 1, self._port_locks)
        except StartError:
            port, http_port = ports.choose_ports(0, 1, self._port_locks)
        self.layout = former.with_controller(node_id, port, http_port)
        new = next(
            controller for controller in self.layout.controllers if controller.node_id == node_id
        )
        node_dir = self.layout.properties_file(new).parent
        if new.name in self._nodes or node_dir.exists():
            self.layout = former
            raise StartError(f"{node_dir} already exists: a new controller needs an unused id.")
        self._nodes[new.name] = self._new_process(new)
        try:
            _write_layout(self.layout, *self._update_states())
            _issue_certificates(self.layout, (new,))
            await self._set_controller_names()
            await self.start_node(new.name, timeout_s)
        except BaseException:
            await self.remove_controller(new.name)
            raise

    async def remove_controller(self, name: str) -> None:
        """Stop a controller, and remove it from the cluster. Its directory is kept.

        Raises:
            CommandError: There is no such controller, or it is the only one.
        """
        node = self.node(name)
        if node.layout.kind is not NodeKind.CONTROLLER or len(self.layout.controllers) == 1:
            raise CommandError(f"{name} is not a controller, or is the only one.")
        await node.close()
        self.layout = self.layout.without_controller(name)
        self._port_locks.release(node.layout.port, node.layout.http_port)
        del self._nodes[name]
        _write_layout(self.layout, *self._update_states())

    async def kill(self, name: str) -> None:
        """Send SIGKILL, and wait until the process has ended."""
        node = self.node(name)
        if node.running:
            self._killed_ms[name] = round(time.time() * 1_000)
        await node.kill()

    async def stop_node(self, name: str) -> None:
        """Send SIGTERM, and wait until the process has ended.

        Raises:
            TimeoutError.
        """
        await self.node(name).stop()

    def pause(self, name: str) -> None:
        """Send SIGSTOP."""
        self.node(name).pause()

    def resume(self, name: str) -> None:
        """Send SIGCONT."""
        self.node(name).resume()

    async def until(
        self, condition: Callable[[], Awaitable[bool]], what: str, timeout_s: float = 10.0
    ) -> None:
        """Wait until `condition` returns True.

        Raises:
            TimeoutError: It did not within `timeout_s`. The message contains `what`.
        """
        async with time_limit(timeout_s, what):
            while not await condition():  # noqa: ASYNC110 - other processes set no Event
                await asyncio.sleep(0.01)

    async def stop(self) -> None:
        """Stop all nodes: brokers first, because a controlled shutdown needs a controller."""
        if self.is_deleted:  # A controlled shutdown would write files to the former path.
            await asyncio.gather(*(node.kill() for node in self.nodes.values()))
        for node in self.nodes.values():
            node.resume()  # A paused controller would delay the shutdown of the brokers.
        for layouts in (self.layout.brokers, self.layout.controllers):
            await asyncio.gather(*(self.nodes[layout.name].close() for layout in layouts))

    async def close(self) -> None:
        """Stop all nodes, and unlock the directory."""
        await self.stop()
        await self.faults.close()
        await self.network.close()
        self._cleanup.close()

    @contextmanager
    def kept_locked(self) -> Iterator[None]:
        """Keep the directory locked until the block ends, even if `close` is called in it."""
        lock = os.dup(self._lock)
        try:
            yield
        finally:
            os.close(lock)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()

    def _new_process(self, node: NodeLayout) -> NodeProcess:
        return NodeProcess(
            node, self.layout, self._command, self._write_file, self.network.variables
        )

    def _update_states(
        self,
    ) -> tuple[dict[str, int | None], list[str], Iterable[NodeEvent]]:
        """The pids of all nodes, the names of the paused ones, and the nodes' events."""
        nodes = self._nodes.values()
        for node in nodes:
            change = self._states.get(node.name, "down"), node.state
            if change[0] != change[1]:
                kind = EVENTS.get(change, NodeEventKind.ENDED)
                at_ms = round(time.time() * 1_000)
                if kind is NodeEventKind.ENDED and node.name in self._killed_ms:
                    kind = NodeEventKind.KILLED
                    at_ms = self._killed_ms.pop(node.name)
                self._events.append(NodeEvent(at_ms, node.name, kind))
                self._states[node.name] = node.state
        paused = [node.name for node in nodes if node.paused]
        return {node.name: node.pid for node in nodes}, paused, self._events

    def _add_events(self, events: Iterable[NodeEvent]) -> None:
        self._events += events
        self._write_file()

    def _write_file(self) -> None:
        if not self.is_deleted:
            cluster_file.write(
                self.layout,
                *self._update_states(),
                can_cut=self._can_cut,
                cuts=map(str, self.network.cuts),
                cut_links=self.network.cut_links,
            )


def _first_start_error(errors: ExceptionGroup) -> Exception:
    matching, _ = errors.split(StartError)
    first: Exception = errors if matching is None else matching
    while isinstance(first, ExceptionGroup):
        first = first.exceptions[0]
    return first


def check_data_format(directory: Path, recreate_advice: str | None = None) -> None:
    """Reject a cluster in which a node has data in another format, without writing anything.

    Args:
        recreate_advice: See `FormatError`. By default, the advice is for users of `klamm up`.

    Raises:
        StartError: See `check_format`.
    """
    if recreate_advice is None:
        quoted = shlex.quote(str(directory))
        recreate_advice = (
            "choose another directory with `klamm up --dir DIR`, or stop this cluster with the "
            f"version that started it, and delete it with `rm -r {quoted}`"
        )
    for kind in NodeKind:
        for path in sorted(directory.glob(f"{kind.value}-*/data")):
            check_format(SystemFiles(), path, recreate_advice)


def make_directory(directory: Path) -> None:
    """Create the directory, and one for logs in it.

    Raises:
        StartError: That fails, or the directory has a cluster with data of another format.
    """
    check_data_format(directory)
    try:
        (directory / "logs").mkdir(0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise _unusable_directory_error(directory, error) from error


def _unusable_directory_error(directory: Path, error: OSError) -> StartError:
    return StartError(
        f"Cannot use the directory {directory}: {error.strerror} ({error.filename}). Choose "
        "another with --dir."
    )


def _lock_directory(directory: Path) -> int:
    """Create and lock the directory. The lock lasts until this process ends or closes the file."""
    make_directory(directory)
    try:
        lock = os.open(directory / LOCK_NAME, os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        raise _unusable_directory_error(directory, error) from error
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(lock)
        raise already_running(directory) from error
    return lock


def _load_or_create_layout(
    directory: Path,
    controllers: int | None,
    brokers: int | None,
    base_port: int | None,
    overrides: Mapping[str, str],
    locks: ports.PortLocks,
    *,
    secure: bool,
) -> ClusterLayout:
    path = directory / LAYOUT_NAME
    if path.exists():
        layout = _load_layout(path, overrides)
        _check_options_match(layout, controllers, brokers, base_port, secure=secure)
        _check_no_orphans(layout)
        former = [node.port for node in layout.nodes] + [node.http_port for node in layout.nodes]
        ports.lock_ports(tuple(former), locks)
        return layout
    _check_unused(directory)
    counts = (3 if controllers is None else controllers, 3 if brokers is None else brokers)
    _check_counts(*counts)
    return new_layout(
        directory=directory,
        cluster_id=overrides.get("cluster.id") or random_cluster_id(),
        controllers=counts[0],
        ports=ports.choose_ports(base_port, sum(counts), locks),
        overrides=overrides,
        secure=secure,
    )


def _load_layout(path: Path, overrides: Mapping[str, str]) -> ClusterLayout:
    try:
        return layout_from_json(path.read_text(), path.parent, overrides)
    except OSError as error:
        raise StartError(f"Cannot read {path}: {error.strerror}.") from error
    except ValueError as error:
        raise StartError(f"{path} is not the layout of a Klamm cluster.") from error


def _check_options_match(
    layout: ClusterLayout,
    controllers: int | None,
    brokers: int | None,
    base_port: int | None,
    *,
    secure: bool,
) -> None:
    if secure and not layout.secure:
        raise StartError(
            f"{layout.directory} holds a cluster that was created without --secure; choose another "
            "directory with --dir."
        )
    for kind, requested, actual in (
        ("controllers", controllers, len(layout.controllers)),
        ("brokers", brokers, len(layout.brokers)),
    ):
        if requested is not None and requested != actual:
            raise StartError(
                f"{layout.directory} holds a cluster with {actual} {kind}, not {requested}; choose "
                "another directory with --dir, or omit the number."
            )
    first = min(node.port for node in layout.nodes)
    if base_port and base_port != first:
        raise StartError(
            f"{layout.directory} holds a cluster whose ports start at {first}, not {base_port}; "
            "choose another directory with --dir, or omit --base-port."
        )


def _check_no_orphans(layout: ClusterLayout) -> None:
    """Raise an error if nodes are still running after their supervisor was killed."""
    try:
        nodes = cluster_file.read(layout.directory).nodes
    except CommandError:
        return
    orphans = [
        f"{node.name} (pid {node.pid})" for node in nodes if is_node_running(layout.directory, node)
    ]
    if orphans:
        raise StartError(
            f"Nodes from {layout.directory} are still running: {', '.join(orphans)}; stop them "
            f"with `klamm down --dir {shlex.quote(str(layout.directory))}`."
        )


def _check_unused(directory: Path) -> None:
    node_dirs = (*directory.glob("controller-*"), *directory.glob("broker-*"))
    for path in (directory / cluster_file.NAME, *node_dirs):
        if path.exists():
            raise StartError(
                f"{directory} contains {path.name} but no {LAYOUT_NAME}, so it was not created by "
                "`klamm up`. Choose another directory."
            )


def _check_counts(controllers: int, brokers: int) -> None:
    if not 1 <= controllers <= CONTROLLERS_MAX:
        raise StartError(
            f"--controllers must be between 1 and {CONTROLLERS_MAX}, got {controllers}."
        )
    if not 1 <= brokers <= BROKERS_MAX:
        raise StartError(f"--brokers must be between 1 and {BROKERS_MAX}, got {brokers}.")


def _check_overrides(layout: ClusterLayout) -> None:
    """Report an invalid key here once, instead of in the log of each node."""
    for node in (layout.controllers[0], layout.brokers[0]):
        written = from_file(str(layout.properties_file(node)), layout.properties(node))
        requested = from_overrides([f"{key}={text}" for key, text in layout.overrides.items()])
        entries = (*written, *requested)
        if node.kind is NodeKind.CONTROLLER:
            ControllerConfig.from_sources(entries)
        else:
            BrokerConfig.from_sources(entries)


def _check_topics(topics: str, brokers: int) -> None:
    try:
        initial_topics.parse_topics(topics, brokers)
    except ValueError as error:
        raise StartError(f"--topics {error}.") from error


def _format(layout: ClusterLayout) -> None:
    """Format the controllers' directories, so that a missing one means a lost disk later."""
    for node in layout.controllers:
        entries = from_file(str(layout.properties_file(node)), layout.properties(node))
        config = ControllerConfig.from_sources(entries)
        path = Path(config.metadata_log_dir)
        DataDirectory.open(path, config.cluster_id, config.node_id).close()


def _issue_certificates(layout: ClusterLayout, nodes: Sequence[NodeLayout]) -> None:
    """Create the nodes' certificates, if the cluster uses TLS."""
    if layout.secure:
        names = tuple(node.name for node in nodes)
        credentials.write(layout.directory, names, layout.bootstrap_servers)


def _write_layout(
    layout: ClusterLayout,
    pids: Mapping[str, int | None],
    paused: Collection[str] = (),
    events: Iterable[NodeEvent] = (),
) -> None:
    try:
        for node in layout.nodes:
            path = layout.properties_file(node)
            path.parent.mkdir(parents=True, exist_ok=True)
            replace_file(path, layout.properties(node))
        replace_file(layout.directory / LAYOUT_NAME, layout.to_json() + "\n")
        cluster_file.write(layout, pids, paused, events)
    except OSError as error:
        raise StartError(
            f"Cannot write to {layout.directory}: {error.strerror} ({error.filename})."
        ) from error
