"""Wraps a node started by `fork_server` in a process object that asyncio code can wait for."""

import asyncio
import os
import signal
import socket
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from klamm import run_node
from klamm_tools.local_cluster.processes.fork_server import can_fork, fork_server


class ForkedProcess:
    """A node whose parent is the fork server. It has the methods of `asyncio.subprocess.Process`
    that local clusters use."""

    def __init__(self, pid: int, pidfd: int, stdin: socket.socket) -> None:
        """
        Args:
            pid: The process id.
            pidfd: A file that is readable when the process has ended.
            stdin: The other end of its standard input. The node ends when it is closed.
        """
        self.pid = pid
        self._pidfd = pidfd
        self._stdin = stdin
        self._ended = asyncio.Event()
        asyncio.get_running_loop().add_reader(pidfd, self._on_end)

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process.

        Raises:
            ProcessLookupError: The process has ended.
        """
        if sys.platform == "linux" and not self._ended.is_set():
            signal.pidfd_send_signal(self._pidfd, number)

    async def wait(self) -> None:
        """Wait until the process has ended."""
        await self._ended.wait()

    def _on_end(self) -> None:
        asyncio.get_running_loop().remove_reader(self._pidfd)
        os.close(self._pidfd)
        self._stdin.close()
        self._ended.set()


async def start(
    command: Sequence[str], log_file: Path, environment: Mapping[str, str], directory: Path
) -> ForkedProcess | None:
    """Start a node.

    Args:
        command: A command line. Only those of `run_node.command` can be replaced by a fork.
        log_file: For the node's output.
        environment: All variables of the node.
        directory: Its working directory.

    Returns:
        None if the command has to be executed instead.
    """
    prefix_length = len(run_node.PYTHON)
    if not can_fork() or tuple(command[:prefix_length]) != run_node.PYTHON:
        return None
    try:
        started = await asyncio.to_thread(
            fork_server.fork, command[prefix_length:], environment, log_file, directory
        )
    except OSError:
        return None  # Executing the command either works, or fails for the same reason.
    return ForkedProcess(*started)
