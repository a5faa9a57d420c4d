"""Runs commands, mostly in this process, because starting another one takes longer.

tools/test_command_line.py tests the command line as a program of its own.
"""

import io
import subprocess
import sys
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stderr, redirect_stdout
from importlib.metadata import entry_points
from unittest.mock import patch

from klamm_tools.cli.app import run
from klamm_tools.local_cluster.processes.environment import node_environment
from tests.deadline import PROCESSES_S

START_PROCESSES = {"up", "down", "restore", "recover"}
"""Commands whose processes write to the same terminal or continue to run."""


def klamm(
    *words: str, typed: str = "", environment: Mapping[str, str] | None = None
) -> tuple[int, str, str]:
    """Run `klamm WORDS`. Returns its exit status, standard output and standard error.

    Args:
        words: The arguments.
        typed: Standard input.
        environment: Additional variables for commands that start processes.
    """
    if START_PROCESSES & set(words[:2]):
        done = subprocess.run(
            [sys.executable, "-m", "klamm_tools.cli", *words],
            input=typed,
            capture_output=True,
            text=True,
            timeout=PROCESSES_S,
            env={**node_environment(), **(environment or {})},
            check=False,
        )
        assert "Traceback" not in done.stderr, done.stderr
        return done.returncode, done.stdout, done.stderr
    return _run(lambda: run(words), typed)


def kafka_command(name: str, *words: str) -> str:
    """Run one of Kafka's commands, such as `kafka-acls`. Returns its output. It must succeed."""
    status, told, complaint = run_kafka_command(name, *words)
    assert status == 0, told + complaint
    return told


def run_kafka_command(name: str, *words: str) -> tuple[int, str, str]:
    """Run one of Kafka's commands. Returns its exit status, standard output and standard error."""
    (entry,) = entry_points(group="console_scripts", name=name)
    with patch("sys.argv", [name, *words]):
        return _run(entry.load())


def _run(command: Callable[[], int], typed: str = "") -> tuple[int, str, str]:
    """Returns the exit status, standard output and standard error."""
    typing, out, err = (io.TextIOWrapper(io.BytesIO(), write_through=True) for _ in range(3))
    typing.write(typed)
    typing.seek(0)
    # In a thread, because the caller may have an event loop, and the command starts its own.
    with (
        patch("sys.stdin", typing),
        redirect_stdout(out),
        redirect_stderr(err),
        ThreadPoolExecutor(1) as thread,
    ):
        try:
            status = thread.submit(command).result()
        except SystemExit as done:
            status = int(done.code or 0)
    told, complaint = (file.buffer.getvalue().decode() for file in (out, err))
    return status, told, complaint
