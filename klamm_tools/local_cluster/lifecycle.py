"""Starts a local cluster's supervisor, and sends commands to running supervisors.

The supervisor runs either in this process or in the background. If it has been killed, its nodes
can still be stopped with signals.
"""

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path

from klamm.common.errors import CommandError, StartError
from klamm_tools.local_cluster.harness import Harness
from klamm_tools.local_cluster.processes import cluster_file, credentials, state
from klamm_tools.local_cluster.processes.cluster import LocalCluster, make_directory
from klamm_tools.local_cluster.processes.cluster_file import NodeEntry
from klamm_tools.local_cluster.processes.fork_server import fork_server
from klamm_tools.local_cluster.processes.layout import NodeKind
from klamm_tools.local_cluster.processes.network import CLIENTS, Cut
from klamm_tools.local_cluster.processes.node_process import STOP_TIMEOUT_S, NodeProcess, OnProgress
from klamm_tools.local_cluster.supervisor import (
    SUPERVISOR_FILE,
    NoSupervisorError,
    Supervisor,
    send_command,
    slow_start_notice,
)

POLL_S = 0.005
STDIN = 0
STDOUT = 1
STDERR = 2

FORKS_ARE_SAFE = sys.platform == "linux"
"""On macOS, system libraries may fail in a fork that does not execute a new program."""

_SIGNALS = {
    "kill": signal.SIGKILL,
    "stop": signal.SIGTERM,
    "pause": signal.SIGSTOP,
    "resume": signal.SIGCONT,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """The options of `klamm up`; see `LocalCluster.open`."""

    directory: Path
    controllers: int | None = None
    brokers: int | None = None
    base_port: int | None = None
    overrides: Mapping[str, str] = field(default_factory=dict)
    topics: str = ""
    secure: bool = False
    advertised_host: str | None = None
    http_address: str | None = None
    """It is remembered for the next start; see `state.http_address`."""
    announces_brokers: bool = False
    """Whether to print Kafka's message for each broker that is ready. Testcontainers waits for
    it."""


ServeHttp = Callable[[Harness], AbstractContextManager[str]]
"""Serves HTTP for a cluster during a `with` block, and yields the address."""


def run(request: Request, on_progress: OnProgress, serve_http: ServeHttp | None = None) -> None:
    """Start the cluster, and return when it has been stopped by SIGINT, SIGTERM or `klamm down`.

    Raises:
        StartError: The cluster cannot be started.
    """
    asyncio.run(_run(request, on_progress, serve_http))


async def _run(request: Request, on_progress: OnProgress, serve_http: ServeHttp | None) -> None:
    cluster = LocalCluster.open(
        request.directory,
        controllers=request.controllers,
        brokers=request.brokers,
        base_port=request.base_port,
        overrides=request.overrides,
        topics=request.topics,
        secure=request.secure,
        advertised_host=request.advertised_host,
        can_cut=serve_http is not None,
    )
    supervisor = Supervisor(cluster)

    async def on_up() -> None:
        state.remember(request.directory)
        state.remember_http_address(request.directory, request.http_address)
        for line in describe(cluster):
            on_progress(line)
        if serve_http is not None:
            harness = supervisor.harness
            url = harness.after_close.enter_context(serve_http(harness))
            on_progress(f"  console, HTTP API  {url}")
        if sys.stdout.isatty():
            on_progress("Press Ctrl-C to stop it.")

    def on_ready(node: NodeProcess) -> None:
        layout = node.layout
        if request.announces_brokers and layout.kind is NodeKind.BROKER:
            on_progress(f"[KafkaServer id={layout.node_id}] Kafka Server started: {layout.address}")

    # `klamm down` returns when the directory is unlocked. By then, the next `klamm up` must be able
    # to use the HTTP port and the supervisor's log.
    with cluster.kept_locked():
        await supervisor.run(on_ready, on_up)
        on_progress("The cluster is down.")


def describe(cluster: LocalCluster) -> Iterator[str]:
    """Lines about addresses, files and settings, for the output of `klamm up`."""
    layout = cluster.layout
    yield f"Cluster {layout.cluster_id} is up in {layout.directory}"
    yield f"  bootstrap servers  {layout.bootstrap_servers}"
    yield f"  controllers, gRPC  {','.join(cluster.controller_addresses)}"
    if (port := cluster.busy_default_port) is not None:
        yield f"  ports              picked at random, because {port} is in use"
    scheme = "https" if layout.secure else "http"
    yield f"  metrics, health    {scheme}://{layout.brokers[0].http_address}/metrics (broker-1)"
    if layout.secure:
        yield f"  client settings    {layout.directory / credentials.CLIENT_NAME}"
        yield f"   for librdkafka    {layout.directory / credentials.LIBRDKAFKA_NAME}"
    yield f"  logs               {layout.directory / 'logs'}"


def start_detached(
    request: Request, on_progress: OnProgress, serve_http: ServeHttp | None = None
) -> None:
    """Run the supervisor in a fork of this process, and wait until its cluster is up.

    This returns in both processes. In the new one it returns when the cluster has stopped, as `run`
    does.

    Raises:
        StartError: The cluster cannot be started. The message is the supervisor's.
    """
    make_directory(request.directory)
    log_file = request.directory / "logs" / "supervisor.log"
    log_start = log_file.stat().st_size if log_file.exists() else 0
    sys.stdout.flush()
    if (supervisor_pid := os.fork()) == 0:
        _leave_terminal(log_file)
        if not FORKS_ARE_SAFE:
            words = [word for word in sys.argv[1:] if word not in ("--detach", "-d")]
            os.execv(sys.executable, [sys.executable, "-P", "-m", "klamm_tools.cli", *words])  # noqa: S606
        return run(request, on_progress, serve_http)
    fork_server.hand_over()
    with slow_start_notice(request.directory):
        exit_code = asyncio.run(_until_up_or_exited(request.directory, supervisor_pid))
    output = log_file.read_bytes()[log_start:].decode(errors="replace").strip()
    if exit_code is None:
        return on_progress(output)
    if exit_code == 0:
        raise StartError("The cluster was stopped before it finished starting.")
    if exit_code < 0:
        raise StartError(
            f"The cluster's supervisor was killed by signal {-exit_code} during startup."
        )
    raise StartError(
        output.removeprefix("klamm: ")
        or f"The cluster's supervisor exited with status {exit_code} during startup."
    )


async def _until_up_or_exited(directory: Path, supervisor_pid: int) -> int | None:
    """Return None when the cluster is up, or the supervisor's exit code if it exits first.

    The supervisor enforces the startup deadline. A second timeout here could report a failure
    while the cluster goes on to start.
    """
    while not _is_up(directory / SUPERVISOR_FILE, supervisor_pid):
        pid, status = os.waitpid(supervisor_pid, os.WNOHANG)  # noqa: ASYNC222 - it does not block
        if pid == supervisor_pid:
            return os.waitstatus_to_exitcode(status)
        await asyncio.sleep(POLL_S)
    return None


def _leave_terminal(log_file: Path) -> None:
    """Detach this process from the terminal, so that neither Ctrl-C nor SIGHUP reaches it, and
    redirect its output to the log file."""
    os.setsid()
    with open(os.devnull, "rb") as nothing, log_file.open("ab") as log:
        os.dup2(nothing.fileno(), STDIN)
        os.dup2(log.fileno(), STDOUT)
        os.dup2(log.fileno(), STDERR)


def _is_up(path: Path, pid: int) -> bool:
    try:
        return f'"pid": {pid}, "up": true' in path.read_text()
    except OSError:
        return False


def change_node(
    directory: Path, command: str, node: str, on_progress: OnProgress = lambda _: None
) -> None:
    """Kill, stop, pause, resume or start a node.

    Args:
        directory: The cluster's directory.
        command: The name of the `klamm` command.
        node: See `ClusterFile.node`.
        on_progress: Gets a line when the command has to wait for something.

    Raises:
        CommandError: There is no such node, or the command failed.
    """
    entry = cluster_file.read(directory).node(node)
    try:
        send_command(directory, command, entry.name, on_progress)
    except NoSupervisorError:
        if command not in _SIGNALS or not state.is_node_running(directory, entry):
            raise
        assert entry.pid is not None
        os.kill(entry.pid, _SIGNALS[command])


def disconnect(directory: Path, side: Sequence[str], others: Sequence[str]) -> Cut:
    """Begin a network partition, with the arguments of `cuts.disconnect`.

    Raises:
        CommandError: A node does not exist, the cut exists already, or the cluster is not running
            or cannot be cut.
    """
    cluster = cluster_file.read(directory)
    side = [cluster.node(name).name for name in side]
    others = [name if name == CLIENTS else cluster.node(name).name for name in others]
    return Cut(**send_command(directory, "cut", side=side, others=others))


def current_cuts(directory: Path) -> list[Cut]:
    """The network partitions of a cluster, oldest first.

    Raises:
        CommandError: The cluster is not running.
    """
    return [Cut(**cut) for cut in send_command(directory, "cuts")]


def reconnect(directory: Path, cut_id: int) -> None:
    """End a network partition.

    Raises:
        CommandError: The cluster is not running, or has no such network partition.
    """
    send_command(directory, "reconnect", cut_id=cut_id)


def heal(directory: Path, nodes: Sequence[str] = ()) -> None:
    """End each network partition that names one of these nodes, on either side. Without nodes, end
    all.

    Raises:
        CommandError: A node does not exist, or the cluster is not running.
    """
    cluster = cluster_file.read(directory)
    names = {cluster.node(name).name for name in nodes}
    for cut in current_cuts(directory):
        if not names or not names.isdisjoint((*cut.side, *cut.others)):
            reconnect(directory, cut.id)


def is_supervised(directory: Path) -> bool:
    """Whether a supervisor of this cluster responds."""
    try:
        send_command(directory, "look")
    except NoSupervisorError:
        return False
    return True


def change_controllers(directory: Path, command: str, node: str) -> None:
    """Add or remove a controller's process. Does not change the voters.

    Args:
        directory: The cluster's directory.
        command: `add` or `remove`.
        node: The controller's name.

    Raises:
        CommandError: The command failed.
    """
    send_command(directory, command, node)


def stop(directory: Path) -> bool:
    """Stop the cluster, and wait until it has stopped. Returns False if it was not running.

    Raises:
        CommandError: The cluster did not stop before the timeout, or there is no cluster in this
            directory.
    """
    cluster_file.read(directory)
    try:
        send_command(directory, "down")
    except NoSupervisorError:
        if not state.is_running(directory):
            return _stop_orphans(directory)
    if not _wait(lambda: not state.is_running(directory), 2 * STOP_TIMEOUT_S):
        raise CommandError(
            f"The cluster in {directory} is still shutting down; see its logs there."
        )
    return True


def _stop_orphans(directory: Path) -> bool:
    """Stop the nodes of a killed supervisor by signals, brokers first. Returns False if no node was
    running."""
    cluster = cluster_file.read(directory)
    any_ran = False
    for nodes in (cluster.brokers, cluster.controllers):
        orphans = [node for node in nodes if state.is_node_running(directory, node)]
        any_ran = any_ran or bool(orphans)
        for number in (signal.SIGCONT, signal.SIGTERM, signal.SIGKILL):
            for orphan in orphans:
                assert orphan.pid is not None
                with contextlib.suppress(ProcessLookupError):
                    os.kill(orphan.pid, number)
            if number is signal.SIGCONT:
                continue
            if _wait_for_exit(orphans, directory):
                break
    return any_ran


def _wait_for_exit(nodes: Sequence[NodeEntry], directory: Path) -> bool:
    return _wait(
        lambda: not any(state.is_node_running(directory, node) for node in nodes), STOP_TIMEOUT_S
    )


def _wait(condition: Callable[[], bool], timeout_s: float) -> bool:
    """Wait until `condition` holds. Returns False after the timeout."""

    async def poll() -> bool:
        try:
            async with asyncio.timeout(timeout_s):
                while not condition():  # noqa: ASYNC110 - other processes set no Event
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            return False
        return True

    return asyncio.run(poll())
