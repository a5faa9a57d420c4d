"""Runs a local cluster, and executes the commands that others send to its socket.

    klamm up ──▶ Supervisor ── owns ──▶ Harness ──▶ LocalCluster
    klamm kill broker-1 ──▶ DIR/control.sock ──▶ one line of JSON in, one out

    {"command": "kill", "node": "broker-1"}  ▶  {"ok": true}  or  {"ok": false, "error": "…"}

With `"waits": true` in the request, lines such as {"waits_for": "…"} may come before the response.
The commands for network partitions take different arguments instead of `node`, and return a
`result`.

The socket needs no authentication: whoever can write to the directory can also kill the nodes.
"""

import asyncio
import contextlib
import json
import os
import shlex
import signal
import socket
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

from klamm.common.errors import CommandError, KlammError
from klamm.common.private_files import replace_file
from klamm_tools.local_cluster import cuts, log_rotation, nodes
from klamm_tools.local_cluster.harness import Harness
from klamm_tools.local_cluster.processes.cluster import START_TIMEOUT_S, LocalCluster, OnReady
from klamm_tools.local_cluster.processes.layout import controller_id
from klamm_tools.local_cluster.processes.node_process import OnProgress
from klamm_tools.local_cluster.processes.state import socket_path

SUPERVISOR_FILE = "supervisor.json"
REQUEST_BYTES_MAX = 4_096
REQUEST_TIMEOUT_S = 60.0
DIRECTORY_CHECK_S = 0.25
"""How often the supervisor checks that the cluster's directory still exists."""
SLOW_START_S = 10.0
"""How long a start may take before the user is told that it is still in progress."""


class Supervisor:
    """Runs a cluster until a signal, `klamm down`, `stop` or its directory's deletion ends it."""

    def __init__(self, cluster: LocalCluster) -> None:
        """Create the supervisor in the event loop that will run the cluster."""
        self.cluster = cluster
        self.harness = Harness(cluster, asyncio.get_running_loop(), cluster.initial_topics)
        self._started = asyncio.Event()
        self._stopping = asyncio.Event()
        self._socket_path = self.harness.after_close.enter_context(
            socket_path(cluster.layout.directory, "control.sock")
        )

    async def run(self, on_ready: OnReady, on_up: Callable[[], Awaitable[None]]) -> None:
        """Start the cluster, await `on_up`, execute commands until the end, and stop the cluster.

        A request to stop cancels the start and `on_up`. If `on_up` raises, the cluster is stopped
        too.

        Raises:
            StartError: The cluster cannot be started.
        """
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            loop.add_signal_handler(number, self.stop)
        try:
            # Accept commands from the beginning, so that `klamm down` can cancel a slow start.
            async with await asyncio.start_unix_server(
                self._serve, self._socket_path, limit=REQUEST_BYTES_MAX
            ):
                self._write_file(up=False)
                with slow_start_notice(self.cluster.layout.directory):
                    if not await self._unless_stopped(self.cluster.start(on_ready=on_ready)):
                        return
                self._started.set()
                if await self._unless_stopped(on_up()):
                    self._write_file(up=True)
                rotating = asyncio.create_task(self._rotate_logs())
                try:
                    await self._unless_stopped(self._until_deleted())
                finally:
                    rotating.cancel()
        finally:
            self._remove_files()
            await self.harness.close()

    async def _rotate_logs(self) -> None:
        """Rotate the logs until cancelled."""
        while True:
            await asyncio.sleep(log_rotation.CHECK_INTERVAL_S)
            await asyncio.to_thread(log_rotation.rotate, self.cluster.layout.directory / "logs")

    async def _until_deleted(self) -> None:
        """Wait until the directory is deleted, after which `klamm down` could not find the
        cluster."""
        while not self.cluster.is_deleted:  # noqa: ASYNC110 - other processes set no Event
            await asyncio.sleep(DIRECTORY_CHECK_S)

    async def _unless_stopped(self, work: Awaitable[None]) -> bool:
        """Run `work`. Returns False if it was cancelled because the supervisor has to stop."""
        working = asyncio.ensure_future(work)
        stopping = asyncio.ensure_future(self._stopping.wait())
        await asyncio.wait((working, stopping), return_when=asyncio.FIRST_COMPLETED)
        done = working.done()
        for task in (working, stopping):
            task.cancel()
        results = await asyncio.gather(working, return_exceptions=True)
        if done and isinstance(results[0], BaseException):
            raise results[0]
        return done

    def stop(self) -> None:
        """End `run`."""
        self._stopping.set()

    def _write_file(self, *, up: bool) -> None:
        """Write the address of the socket. `up` is True once all nodes have started and their
        addresses were printed."""
        content = {"pid": os.getpid(), "up": up, "socket": str(self._socket_path)}
        replace_file(self.cluster.layout.directory / SUPERVISOR_FILE, json.dumps(content) + "\n")

    def _remove_files(self) -> None:
        if self.cluster.is_deleted:
            return
        with contextlib.suppress(OSError):
            (self.cluster.layout.directory / SUPERVISOR_FILE).unlink()
        with contextlib.suppress(OSError):
            self._socket_path.unlink()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                response = await self._respond(await reader.readline(), partial(_write, writer))
                _write(writer, response)
                await writer.drain()
        except (OSError, TimeoutError, ValueError):
            pass  # The client has disconnected, is too slow, or sent too much.
        finally:
            writer.close()

    async def _respond(
        self, line: bytes, write: Callable[[dict[str, object]], None]
    ) -> dict[str, object]:
        def on_progress(line: str) -> None:
            if request.get("waits"):
                write({"waits_for": line})

        try:
            request = json.loads(line)
            result = await self._execute(request, on_progress)
        except (KlammError, TimeoutError) as error:
            return {"ok": False, "error": str(error) or "the command timed out"}
        except (ValueError, KeyError, TypeError):
            return {"ok": False, "error": "not a valid request from the klamm command"}
        return {"ok": True} if result is None else {"ok": True, "result": result}

    async def _execute(self, request: dict[str, Any], on_progress: OnProgress) -> object:
        """Execute a command, and return its result; None if it has none."""
        command = str(request["command"])
        node = str(request.get("node", ""))
        if command not in ("down", "look") and not self._started.is_set():
            raise CommandError("The cluster is still starting. Try again when it is up.")
        match command:
            case "start":
                await nodes.start_and_report(self.harness, node, on_progress)
            case _ if command in nodes.ACTIONS:
                await nodes.ACTIONS[command](self.harness, node)
            case "add":
                await self.cluster.add_controller(_id_of_new_controller(node))
                self.harness.note(f"{node} added")
            case "remove":
                await self.cluster.remove_controller(node)
                self.harness.note(f"{node} removed")
            case "cut":
                try:
                    cut = await cuts.disconnect(self.harness, request["side"], request["others"])
                except ValueError as error:
                    raise CommandError(f"{error}.") from error
                return asdict(cut)
            case "cuts":
                return [asdict(cut) for cut in self.cluster.network.cuts]
            case "reconnect":
                await cuts.reconnect_by_id(self.harness, request["cut_id"])
            case "look":
                pass
            case "down":
                self.stop()
            case _:
                raise CommandError(f"Unknown command {command!r}.")
        return None


@contextlib.contextmanager
def slow_start_notice(directory: Path) -> Iterator[None]:
    """If the block takes long, tell a user at a terminal that the cluster is still starting."""
    notice = (
        f"The cluster is still starting, which may take up to {START_TIMEOUT_S:.0f} s. Its logs "
        f"are in {directory / 'logs'}.\n"
    )
    timer = threading.Timer(SLOW_START_S, sys.stderr.write, [notice])
    if sys.stderr.isatty():
        timer.start()
    try:
        yield
    finally:
        timer.cancel()


def _write(writer: asyncio.StreamWriter, response: dict[str, object]) -> None:
    writer.write(json.dumps(response).encode() + b"\n")


def _id_of_new_controller(name: str) -> int:
    node_id = controller_id(name)
    if node_id is None:
        raise CommandError(f"{name} is not the name of a controller.")
    return node_id


def send_command(
    directory: Path,
    command: str,
    node: str = "",
    on_progress: OnProgress = lambda _: None,
    **arguments: object,
) -> Any:
    """Send a command to the supervisor of the cluster in `directory`, and wait until it was
    executed. Returns the command's result, if it has one.

    `on_progress` gets a line when the command has to wait for something.

    Raises:
        NoSupervisorError: No supervisor responds.
        CommandError: The command was refused, or failed.
    """
    try:
        supervisor = json.loads((directory / SUPERVISOR_FILE).read_bytes())
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            connection.settimeout(REQUEST_TIMEOUT_S)
            connection.connect(supervisor["socket"])
            request = {"command": command, "node": node, "waits": True, **arguments}
            connection.sendall(json.dumps(request).encode() + b"\n")
            responses = connection.makefile("rb")
            while "ok" not in (response := json.loads(responses.readline())):
                on_progress(str(response["waits_for"]))
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise NoSupervisorError(
            f"No cluster is running in {directory}: start it with "
            f"`klamm up --dir {shlex.quote(str(directory))}`."
        ) from error
    if not response["ok"]:
        raise CommandError(str(response["error"]))
    return response.get("result")


class NoSupervisorError(CommandError):
    """The cluster is not running, or its supervisor was killed."""
