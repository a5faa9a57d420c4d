"""Manages the process of one node in a local cluster.

down ──start──▶ running ──kill, stop──▶ down
                 │  ▲
            pause▼  │resume
                 paused
"""

import asyncio
import contextlib
import signal
from asyncio.subprocess import Process
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType

from klamm import run_node
from klamm.common.errors import CommandError, StartError
from klamm.common.not_ready import NotReady, WaitReason
from klamm_tools.local_cluster.processes import credentials, forked_process
from klamm_tools.local_cluster.processes.environment import node_environment
from klamm_tools.local_cluster.processes.forked_process import ForkedProcess
from klamm_tools.local_cluster.processes.health import NO_RESPONSE, not_ready
from klamm_tools.local_cluster.processes.layout import ClusterLayout, NodeLayout
from klamm_tools.local_cluster.processes.time_limit import time_limit

STOP_TIMEOUT_S = 15.0
"""The time in which a node must end after SIGTERM. `close` then kills it."""
EXIT_DETECTION_S = 0.25
"""The event loop notices within this time that a process has exited, even on a busy machine."""
LOG_TAIL_BYTES = 4_096
FIRST_POLL_S = 0.01
POLL_S_MAX = 0.025
PROGRESS_INTERVAL_S = 2.0
"""How long before an unready node is first reported, and the interval between reports."""


OnProgress = Callable[[str], None]
"""Prints a line about what a command is waiting for."""

WhyBlocked = Callable[[], str]
"""Returns a sentence about a fault that keeps a node from becoming ready; empty if there is
none."""

NodeCommand = Callable[[NodeLayout, Path], Sequence[str]]
"""Returns the command line that runs a node with this configuration file."""

NodeVariables = Callable[[str], Mapping[str, str]]
"""Returns additional environment variables for a node, by its name."""


def python_module(node: NodeLayout, properties: Path) -> Sequence[str]:
    """The command line for a controller or broker with this interpreter. The node ends when this
    process ends, even by SIGKILL."""
    return run_node.command(node.kind.value, str(properties), "--end-with-stdin")


def python_module_without_fsync(node: NodeLayout, properties: Path) -> Sequence[str]:
    """Like `python_module`, for a cluster that is deleted when it is closed."""
    return run_node.command(node.kind.value, str(properties), "--end-with-stdin", skip_fsync=True)


class NodeProcess:
    """A node of a local cluster."""

    def __init__(
        self,
        layout: NodeLayout,
        cluster: ClusterLayout,
        command: NodeCommand,
        on_change: Callable[[], None],
        variables: NodeVariables = lambda _: {},
    ) -> None:
        self.layout = layout
        self._cluster = cluster
        self._command = command
        self._on_change = on_change
        self._variables = variables
        self._process: Process | ForkedProcess | None = None
        self._watch_task: asyncio.Task[None] | None = None
        self._paused = False
        self.is_start_blocked = False
        """Whether the last `wait_ready` returned early because the node was blocked, and it has not
        been killed or stopped since."""
        self._start_lock = asyncio.Lock()
        """Two tests may start the same node at once."""

    @property
    def name(self) -> str:
        return self.layout.name

    @property
    def pid(self) -> int | None:
        """None if the node is not running."""
        return None if self._process is None else self._process.pid

    @property
    def running(self) -> bool:
        return self._process is not None

    @property
    def paused(self) -> bool:
        return self.running and self._paused

    @property
    def state(self) -> str:
        """running, paused or down."""
        return "paused" if self.paused else "running" if self.running else "down"

    @property
    def log_file(self) -> Path:
        return self._cluster.log_file(self.layout)

    async def start(self, variables: Mapping[str, str] = MappingProxyType({})) -> None:
        """Start the process, unless it is running. `wait_ready` waits until the node is ready.

        Args:
            variables: Environment variables for this start only.

        Raises:
            StartError: The process cannot be started, or is paused.
        """
        async with self._start_lock:
            if self.paused:
                raise StartError(
                    f"{self.name} is paused: resume it with `klamm resume {self.name}`."
                )
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(EXIT_DETECTION_S):
                    await self._wait_for_exit()  # It may have been killed a moment ago.
            if self.running:
                return
            properties = self._cluster.properties_file(self.layout)
            command = self._command(self.layout, properties)
            environment = {**node_environment(), **self._variables(self.name), **variables}
            try:
                process = await forked_process.start(
                    command, self.log_file, environment, properties.parent
                ) or await self._execute(command, environment, properties.parent)
            except OSError as error:
                raise StartError(f"Cannot start {self.name}: {error.strerror}.") from error
            self._process = process
            self._paused = False
            self._watch_task = asyncio.create_task(
                self._watch_process(process), name=f"watch {self.name}"
            )
            self._on_change()

    async def _execute(
        self, command: Sequence[str], environment: Mapping[str, str], directory: Path
    ) -> Process:
        with self.log_file.open("ab") as log:
            return await asyncio.create_subprocess_exec(
                *command,
                stdin=asyncio.subprocess.PIPE,
                stdout=log,
                stderr=log,
                env=environment,
                cwd=directory,
                start_new_session=True,  # Ctrl-C must reach only the supervisor.
            )

    async def wait_ready(
        self,
        timeout_s: float,
        on_progress: OnProgress = lambda _: None,
        why_blocked: WhyBlocked = str,
        started_at: float | None = None,
    ) -> None:
        """Wait until the node is ready, and report from time to time why it is not.

        The timeout counts from `started_at` on the event loop's clock, or else from now, and
        restarts whenever a broker makes progress checking its logs. A broker need not be in sync.

        Two cases are reported and end the wait early: a controller that is only waiting to be added
        to the voters, and a node that responds but for which `why_blocked` gives a reason.

        Raises:
            StartError: The node exited, or is not ready in time. The message includes its reason.
        """
        reasons: tuple[NotReady, ...] = (NotReady("it did not respond"),)
        loop = asyncio.get_running_loop()
        pause_s = FIRST_POLL_S
        next_progress_s = loop.time() + PROGRESS_INTERVAL_S
        reported = reasons
        cluster = self._cluster
        tls = credentials.tls_without_identity(cluster.directory) if cluster.secure else None
        try:
            async with asyncio.timeout_at((started_at or loop.time()) + timeout_s) as limit:
                while reasons:
                    if not self.running:
                        raise StartError(
                            f"{self.name} exited during startup.\n{last_log_lines(self.log_file)}"
                        )
                    before = reasons
                    reasons = await not_ready("127.0.0.1", self.layout.http_port, tls)
                    self.is_start_blocked = reasons not in ((), NO_RESPONSE) and bool(why_blocked())
                    if self.is_start_blocked:
                        on_progress(why_blocked())
                        return
                    awaited = [reason.waits_for for reason in reasons]
                    if awaited == [WaitReason.ADMINISTRATOR]:
                        on_progress(f"{self.name} is running, but {_join_reasons(reasons)}.")
                        return
                    if awaited == [WaitReason.REPLICATION]:
                        return  # A test may have paused or cut off the leaders on purpose.
                    if WaitReason.LOGS in awaited and reasons != before:
                        limit.reschedule(loop.time() + timeout_s)
                    if reasons != reported and reasons and loop.time() >= next_progress_s:
                        next_progress_s = loop.time() + PROGRESS_INTERVAL_S
                        reported = reasons
                        on_progress(
                            f"{self.name} is running but not ready: {_join_reasons(reasons)}"
                        )
                    if reasons:
                        await asyncio.sleep(pause_s)
                        pause_s = min(pause_s * 1.5, POLL_S_MAX)
        except TimeoutError:
            why = _join_reasons(reasons)
            raise StartError(
                f"{self.name} was not ready after {timeout_s:.0f} s: {why}. Its log ends with:\n"
                f"{last_log_lines(self.log_file)}"
            ) from None

    async def kill(self) -> None:
        """Send SIGKILL, and wait until the process has ended. Does nothing if it is not running."""
        self.is_start_blocked = False
        self._signal(signal.SIGKILL)
        await self._wait_for_exit()

    async def stop(self, timeout_s: float = STOP_TIMEOUT_S) -> None:
        """Send SIGTERM, which begins a controlled shutdown, and wait until the process has ended.
        Does nothing if it is not running.

        Raises:
            TimeoutError: It is still running after `timeout_s`.
        """
        self.is_start_blocked = False
        self.resume()
        self._signal(signal.SIGTERM)
        async with time_limit(timeout_s, f"{self.name} to exit after SIGTERM"):
            await self._wait_for_exit()

    def pause(self) -> None:
        """Send SIGSTOP. The node's sockets stay open, but it does not respond.

        Raises:
            CommandError: It is down.
        """
        if not self.running:
            raise CommandError(f"{self.name} is down.")
        self._signal(signal.SIGSTOP)
        self._set_paused(self.running)

    def resume(self) -> None:
        """Send SIGCONT."""
        self._signal(signal.SIGCONT)
        self._set_paused(False)

    def _set_paused(self, paused: bool) -> None:
        if paused != self._paused:
            self._paused = paused
            self._on_change()

    async def close(self) -> None:
        """Stop the node, and kill it if it does not stop in time."""
        async with self._start_lock:  # A start that was interrupted may still be under way.
            try:
                await self.stop()
            except TimeoutError:
                await self.kill()

    def _signal(self, number: signal.Signals) -> None:
        if self._process is not None:
            with contextlib.suppress(ProcessLookupError):
                self._process.send_signal(number)

    async def _wait_for_exit(self) -> None:
        if self._watch_task is not None:
            await asyncio.shield(self._watch_task)

    async def _watch_process(self, process: Process | ForkedProcess) -> None:
        await process.wait()
        self._process = None
        self._paused = False
        self._on_change()


def last_log_lines(log_file: Path) -> str:
    """The end of a node's log, and the name of the file."""
    try:
        with log_file.open("rb") as log:
            log.seek(max(0, log_file.stat().st_size - LOG_TAIL_BYTES))
            lines = log.read().decode(errors="replace").strip().splitlines()
    except OSError:
        lines = []
    tail = "\n".join(lines[-8:]) or "It produced no output."
    return f"{tail}\nSee {log_file}."


def _join_reasons(reasons: tuple[NotReady, ...]) -> str:
    return "; ".join(reason.text for reason in reasons)
