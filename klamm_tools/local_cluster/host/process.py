"""Starts the host process that runs the tests' clusters, and stops it when this process exits."""

import _socket
import atexit
import inspect
import os
import socket
import subprocess
import sys
import tempfile
import threading
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from klamm.common.errors import StartError
from klamm_tools.local_cluster.harness import OPERATION_TIMEOUT_S
from klamm_tools.local_cluster.host.messages import ROOT
from klamm_tools.local_cluster.host.remote import HostEndedError, Link, Remote
from klamm_tools.local_cluster.processes.environment import helper_environment

if TYPE_CHECKING:
    from klamm_tools.local_cluster.host.clusters import Clusters

OUTPUT_BYTES_MAX = 4_096
"""How much of the end of the host's output an error message includes."""


class _Host:
    """A child process that serves calls."""

    def __init__(self) -> None:
        self._parent = os.getpid()
        self._output = tempfile.TemporaryFile("ab+")  # noqa: SIM115 - `_end` closes it.
        # `remote` explains why this does not use `socket`.
        self._control, stdin = _socket.socketpair()
        with closing(stdin):
            self._process = subprocess.Popen(  # noqa: S603 - this interpreter, our module
                [sys.executable, "-P", "-m", __package__],
                stdin=stdin.fileno(),
                stdout=self._output,
                stderr=self._output,
                env=helper_environment(),
                cwd="/",
                start_new_session=True,  # Ctrl-C must reach only the test's process.
            )
        self._control.settimeout(OPERATION_TIMEOUT_S)
        self.clusters: Remote[Clusters] = Remote(Link(self._control, self._last_output), ROOT)
        atexit.register(self._end)

    @property
    def is_usable(self) -> bool:
        """Whether the host responds. Its exit status is no guide, because a killed process closes
        its sockets some time before it has one. A fork needs its own host, so that its clusters end
        when it does."""
        if os.getpid() != self._parent:
            return False
        try:
            self.clusters.read("__doc__")
        except HostEndedError:
            return False
        return True

    def _last_output(self) -> str:
        if self._output.closed:
            return "This process is exiting."
        file = self._output.fileno()
        start = max(0, os.fstat(file).st_size - OUTPUT_BYTES_MAX)
        output = os.pread(file, OUTPUT_BYTES_MAX, start).decode(errors="replace").strip()
        return f"Its last output:\n{output}" if output else "It was probably killed."

    def _end(self) -> None:
        """Wait until the host has closed its clusters, so that nothing outlives this process."""
        with closing(self._control), self._output:
            if os.getpid() != self._parent:
                return
            # After Ctrl-C, the host finishes on its own.
            with suppress(OSError, KeyboardInterrupt):
                self._control.shutdown(socket.SHUT_WR)
                self._control.recv(1)
                self._process.wait()


def _is_mock(popen: object) -> bool:
    """Whether `Popen` starts no real process. The classes of gevent and eventlet do start one."""
    return not inspect.isclass(popen) or popen.__module__.startswith("pytest_subprocess")


_lock = threading.Lock()
_host: _Host | None = None


def clusters() -> "Remote[Clusters]":
    """The clusters of this process's host, which is started unless it is running.

    Raises:
        StartError: The host cannot be started.
    """
    global _host
    with _lock:
        if _host is None or not _host.is_usable:
            if _is_mock(subprocess.Popen):
                raise StartError(
                    "A cluster cannot start while subprocess.Popen is replaced by a mock. Start "
                    "the cluster, or request its fixture, before the patch."
                )
            try:
                _host = _Host()
            except OSError as error:
                raise StartError(f"Cannot start the cluster's process: {error}.") from error
        return _host.clusters
