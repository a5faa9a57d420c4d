"""Runs the code under test as a process, and restarts it as a production supervisor would.

    start ─▶ runs ─┬─ fails, or a fault ends it ─▶ its sessions are ended ─▶ start
                   └─ exit status 0, or the test ends it ─▶ its sessions are ended ─▶ waits

The process leads its own process group, and signals go to the whole group, because commands such as
`npm start` do not pass them on.
"""

import asyncio
import os
import shlex
import signal
import tempfile
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from klamm.common.errors import StartError

STOP_S = 10.0
"""How long an application has to exit after SIGTERM before it is killed, as with `docker stop`."""

POLL_S = 0.02
"""How often to check whether the children of a stopped process have exited."""

RESTARTS_MAX = 3
"""An application that has failed more often than this is not started again."""

OUTPUT_BYTES_MAX = 1024 * 1024
"""How much of the end of an application's output can be read."""

NAME_CHARACTERS_MAX = 40

_GUARD = ("/bin/sh", "-c", 'read _; kill -s KILL -- "-$0"')
"""Kills a process group when its standard input ends, which means that this process was killed."""


class Failure(NamedTuple):
    """A process exited on its own with a nonzero status."""

    status: int
    """Negative for a signal."""
    output: str
    """The output of this process alone."""


class ApplicationProcess:
    """A command, and the process that currently runs it. Use it in a single event loop."""

    def __init__(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        directory: Path,
        end_sessions: Callable[[], Awaitable[None]],
    ) -> None:
        """
        Args:
            command: The program and its arguments.
            environment: All its environment variables.
            directory: Its working directory.
            end_sessions: Removes an ended process from its groups, and aborts its transactions.
        """
        self._command = command
        self._environment = environment
        self._directory = directory
        self._end_sessions = end_sessions
        name = shlex.join(Path(word).name or word for word in command)
        self.name = name if len(name) <= NAME_CHARACTERS_MAX else f"{name[:NAME_CHARACTERS_MAX]}…"
        self.outlives_reset = False
        """Whether a reset of the cluster starts the application again."""
        self.events: list[tuple[float, str]] = []
        """For the timeline, with the time in seconds since the Unix epoch."""
        self.failures: list[Failure] = []
        self.has_exited = False
        """Whether it exited on its own and will not be restarted."""
        self._output = tempfile.TemporaryFile("ab+")  # noqa: SIM115 - `close` closes it.
        self._last_output = ""
        self._process: asyncio.subprocess.Process | None = None
        self._supervisor_task: asyncio.Task[None] | None = None
        self._start_lock = asyncio.Lock()
        self._should_run = False
        self._last_signal: signal.Signals | None = None

    @property
    def is_running(self) -> bool:
        """Whether a process runs, or is about to be started again."""
        return self._supervisor_task is not None and not self._supervisor_task.done()

    @property
    def output(self) -> str:
        """The end of the standard output and standard error of all its processes."""
        return self._output_since(0)

    def _output_since(self, output_start: int) -> str:
        if self._output.closed:
            return self._last_output
        start = max(output_start, self._output_bytes() - OUTPUT_BYTES_MAX)
        return os.pread(self._output.fileno(), OUTPUT_BYTES_MAX, start).decode(errors="replace")

    def _output_bytes(self) -> int:
        return os.fstat(self._output.fileno()).st_size

    async def start(self) -> None:
        """Start the process, unless it is running.

        Raises:
            StartError: The program or the directory does not exist, or the application is closed.
        """
        # Shield this, because a process that has started must be supervised, or nobody would stop
        # it.
        await asyncio.shield(self._start())

    async def _start(self) -> None:
        async with self._start_lock:
            if self._output.closed:
                raise StartError(f"The application {self.name} is closed.")
            if not self.is_running:
                self._should_run = True
                self.has_exited = False
                output_start = self._output_bytes()
                supervising = self._supervise(await self._execute(), output_start)
                self._supervisor_task = asyncio.create_task(supervising, name="application")

    async def _execute(self) -> asyncio.subprocess.Process:
        try:
            self._process = await asyncio.create_subprocess_exec(
                *self._command,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=self._output,
                stderr=self._output,
                env=self._environment,
                cwd=self._directory,
                start_new_session=True,
            )
        except OSError as error:
            why = f"{error.strerror}: {error.filename}" if error.filename else error.strerror
            raise StartError(f"The application {self.name} failed to start. {why}.") from None
        self._last_signal = None
        self._note("started")
        if not self._should_run:  # It was ended meanwhile.
            self._signal(signal.SIGKILL)
        self._guard = await asyncio.create_subprocess_exec(
            *_GUARD, str(self._process.pid), stdin=asyncio.subprocess.PIPE, start_new_session=True
        )
        return self._process

    async def _supervise(self, process: asyncio.subprocess.Process, output_start: int) -> None:
        while True:
            status = await process.wait()
            while self._last_signal is signal.SIGTERM and _has_processes(process.pid):  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)  # Only a parent can wait for a process.
            is_signalled = self._last_signal is not None
            self._signal(signal.SIGKILL)  # Its children.
            self._process = None
            with suppress(ProcessLookupError):
                self._guard.kill()
            await self._guard.wait()
            if not is_signalled:
                self._note(f"exited on its own with status {status}")
                self.failures += (
                    [Failure(status, self._output_since(output_start))] if status else []
                )
            with suppress(TimeoutError):  # The sessions then end by their own timeouts.
                await self._end_sessions()
            may_restart = status != 0 and len(self.failures) <= RESTARTS_MAX
            if not self._should_run or not (is_signalled or may_restart):
                self.has_exited = self._should_run
                return
            output_start = self._output_bytes()
            try:
                process = await self._execute()
            except StartError as error:
                self.failures.append(Failure(1, str(error)))
                self.has_exited = True
                return

    def interrupt(self, number: signal.Signals) -> None:
        """Send SIGKILL, or SIGTERM followed by SIGKILL after STOP_S. The application is then
        restarted."""
        if (process := self._process) is None:
            return
        self._note("killed" if number is signal.SIGKILL else "gets SIGTERM")
        self._signal(number)

        def kill_if_running() -> None:
            if self._process is process:
                self._note(f"killed because it was still running {STOP_S:g} s after SIGTERM")
                self._signal(signal.SIGKILL)

        if number is not signal.SIGKILL:
            asyncio.get_running_loop().call_later(STOP_S, kill_if_running)

    async def end(self, number: signal.Signals) -> None:
        """Like `interrupt`, but wait until the process has ended, and do not start it again."""
        async with self._start_lock:
            self._should_run = False
            self.interrupt(number)
        if self._supervisor_task is not None:
            await asyncio.shield(self._supervisor_task)

    async def close(self) -> None:
        """Kill the process. It cannot be started again. Its output can still be read."""
        await self.end(signal.SIGKILL)
        self._last_output = self.output
        self._output.close()

    def _signal(self, number: signal.Signals) -> None:
        if self._process is not None:
            self._last_signal = number
            with suppress(ProcessLookupError, PermissionError):  # macOS: only zombies are left.
                os.killpg(self._process.pid, number)

    def _note(self, what: str) -> None:
        self.events.append((time.time(), f"application {self.name} {what}"))


def _has_processes(group: int) -> bool:
    """Whether any process in this group is still running."""
    try:
        os.killpg(group, 0)
    except (ProcessLookupError, PermissionError):
        return False
    # In a container, there is often nobody to reap zombies whose parent has exited.
    states = []
    for directory in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, ValueError):
            state, _, its_group, *_ = (directory / "stat").read_bytes().rpartition(b")")[2].split()
            states += [state] if int(its_group) == group else []
    return set(states) != {b"Z"}
