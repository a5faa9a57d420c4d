"""The fork server: imports the code of nodes once, and starts each node as a fork of itself.

    this process ── command, environment; stdin, output, directory ──▶ fork server ── fork ──▶ node
                 ◀───────────────────────────── process id, pidfd ─────────────────────────────┘

Forking saves each node half a second of CPU time at startup, and 15 MB of memory.

There are two server processes, one for controllers and one for brokers, so that their imports run
in parallel. Both exit when this process does. If one is killed, running nodes are unaffected, and
both servers are restarted when the next node starts. Threads and gRPC connections do not survive a
fork, so a fork server must never create any.

This module imports little, so that `klamm up` can start the fork server before anything else.
"""

import atexit
import gc
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path

from klamm import run_node
from klamm_tools.local_cluster.processes.environment import helper_environment

COMMON = (
    "bs4.dammit",
    "klamm.node",
    "klamm.controller_client.client",
    "klamm.metadata.loader",
    "klamm.telemetry.metrics",
)
"""Most of what controllers and brokers both import."""

RESPONSE_TIMEOUT_S = 300.0
"""The imports take half a second, and much longer on a busy machine. Giving up would restart them,
so this is no shorter than the cluster's startup deadline."""
RESPONSE_BYTES_MAX = 32
REQUEST_BYTES_MAX = 1024 * 1024
"""The kernel has a lower limit for such a message."""
STDIN = 0
STDOUT = 1
STDERR = 2


def can_fork() -> bool:
    """macOS has no pidfd, and gRPC does not work there after a fork."""
    if sys.platform != "linux" or not hasattr(os, "pidfd_open"):
        return False
    try:
        os.close(os.pidfd_open(os.getpid()))  # Some containers forbid it.
    except OSError:
        return False
    return True


class ForkServer:
    """Starts the fork server of this process, and sends it requests."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._sockets: dict[str, socket.socket] = {}
        """For each kind of node."""
        self._process: subprocess.Popen[bytes] | None = None

    def prepare(self) -> None:
        """Start the fork server unless it is running. It starts up while this process does other
        work."""
        if not self._sockets and can_fork():
            with self._lock:
                self._start()

    def _start(self) -> None:
        if self._sockets:
            return
        controller, stdin = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        broker, stdout = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with stdin, stdout:
            self._process = subprocess.Popen(  # noqa: S603 - this interpreter, our module
                [sys.executable, "-P", "-m", __name__],
                stdin=stdin.fileno(),
                stdout=stdout.fileno(),
                stderr=subprocess.DEVNULL,
                env=helper_environment(),
                cwd="/",
                start_new_session=True,
            )
        self._sockets = {"controller": controller, "broker": broker}

    def end(self) -> None:
        """Kill it. It has nothing to lose."""
        if self._sockets and self._process is not None:
            self.hand_over()
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()

    def hand_over(self) -> None:
        """Hand the fork server over to a fork of this process, which continues to use it."""
        while self._sockets:
            self._sockets.popitem()[1].close()

    def fork(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        log_file: Path,
        directory: Path,
    ) -> tuple[int, int, socket.socket]:
        """Start a node.

        Args:
            command: The arguments of `run_node.main`, for `controller` or `broker`.
            environment: All variables of the node.
            log_file: For its output.
            directory: Its working directory.

        Returns:
            The id of the new process, its pidfd, and the other end of its standard input.

        Raises:
            OSError: It could not be started.
        """
        request = json.dumps({"command": command, "environment": dict(environment)}).encode()
        kind = run_node.without_options(command)[0]
        ours, theirs = socket.socketpair()
        directory_fd = os.open(directory, os.O_RDONLY)
        try:
            with theirs, log_file.open("ab") as log, self._lock:
                files = [theirs.fileno(), log.fileno(), directory_fd]
                try:
                    pid, pidfd = self._exchange(kind, request, files)
                except OSError:  # The fork server had ended.
                    pid, pidfd = self._exchange(kind, request, files)
        finally:
            os.close(directory_fd)
        return pid, pidfd, ours

    def _exchange(self, kind: str, request: bytes, files: Sequence[int]) -> tuple[int, int]:
        self._start()
        connection = self._sockets[kind]
        try:
            connection.settimeout(RESPONSE_TIMEOUT_S)
            socket.send_fds(connection, [request], files)
            response, received, _, _ = socket.recv_fds(connection, RESPONSE_BYTES_MAX, 1)
            if not received:
                raise ConnectionResetError("the fork server has exited")
            return int(response), received[0]
        except OSError:
            self.end()
            raise


fork_server = ForkServer()
atexit.register(fork_server.end)


# ── in the fork server ───────────────────────────────────────────────────────────────────────────


def main() -> None:
    """Standard input is a socket that carries the requests for controllers, and standard output is
    one for brokers."""
    gc.disable()
    signal.signal(signal.SIGCHLD, _reap_children)
    run_node.find_packages()
    controllers, brokers = (socket.socket(fileno=os.dup(file)) for file in (STDIN, STDOUT))
    for file in (STDIN, STDOUT):
        os.dup2(STDERR, file)
    for module in COMMON:
        _import(module)
    if os.fork() == 0:
        controllers.close()
        _serve("broker", brokers)
    else:
        brokers.close()
        _serve("controller", controllers)


def _serve(kind: str, connection: socket.socket) -> None:
    """Fork a node for each request, until there are no more, or an imported file has changed."""
    _import(f"{kind}.app")
    mtimes_ns: dict[str, int] = {}
    while True:
        data, files, _, _ = socket.recv_fds(connection, REQUEST_BYTES_MAX, 3)
        if not data or _have_changed(mtimes_ns):  # A restarted node must run the installed version.
            return
        request = json.loads(data)
        gc.freeze()  # A collection would copy the memory that all nodes share.
        if os.fork() == 0:
            _become_node(request["environment"], *files)
            _send_process(connection)
            connection.close()
            run_node.main(request["command"])
            return
        for file in files:
            os.close(file)


def _import(module: str) -> None:
    with suppress(Exception):  # The node fails in the same way, and logs it.
        import_module(module)


def _reap_children(*_: object) -> None:
    """Reap the nodes that have exited, which would otherwise keep their process ids."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _have_changed(mtimes_ns: dict[str, int]) -> bool:
    """Whether files of imported modules have changed since the last call. `mtimes_ns` keeps their
    times."""
    files = (getattr(module, "__file__", None) for module in [*sys.modules.values()])
    for file in filter(None, files):
        try:
            time_ns = os.stat(file).st_mtime_ns
        except OSError:
            time_ns = 0
        if mtimes_ns.setdefault(file, time_ns) != time_ns:
            return True
    return False


def _become_node(environment: dict[str, str], stdin: int, output: int, directory: int) -> None:
    """Give this fork what a new process would have."""
    os.setsid()  # Ctrl-C must reach only the supervisor.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.fchdir(directory)
    for file, standard in ((stdin, STDIN), (output, STDOUT), (output, STDERR)):
        os.dup2(file, standard)
    for file in (stdin, output, directory):
        os.close(file)
    os.environ.clear()
    os.environ.update(environment)


def _send_process(connection: socket.socket) -> None:
    """Respond with this process's id, and a file that becomes readable when it exits."""
    if sys.platform == "linux":
        pidfd = os.pidfd_open(os.getpid())
        socket.send_fds(connection, [str(os.getpid()).encode()], [pidfd])
        os.close(pidfd)


if __name__ == "__main__":
    main()
