"""`klamm up --detach` reports what happened to a cluster that did not come up."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from klamm.common.errors import CommandError
from klamm_tools.local_cluster import lifecycle
from klamm_tools.local_cluster.processes import state
from klamm_tools.local_cluster.supervisor import SUPERVISOR_FILE, send_command
from tests.deadline import PROCESSES_S, until

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(
        not lifecycle.FORKS_ARE_SAFE,
        reason="NEVER_READY reaches the supervisor only through fork(), which is unsafe here",
    ),
]

NEVER_READY = """
import sys
from klamm_tools.cli import main
from klamm.common.not_ready import NotReady
from klamm_tools.local_cluster.processes import cluster, node_process

async def not_ready(*_):
    return (NotReady("it is waiting for the test"),)

node_process.not_ready = not_ready
start = cluster.LocalCluster.start
start.__defaults__ = (float(sys.argv.pop(1)), *start.__defaults__[1:])
main()
"""


@contextmanager
def starting(directory: Path, timeout_s: float = PROCESSES_S) -> Iterator["subprocess.Popen[str]"]:
    """Run `klamm up --detach` with nodes that never become ready."""
    options = ("--controllers=1", "--brokers=1", "--base-port=0", f"--dir={directory}")
    command = [sys.executable, "-c", NEVER_READY, str(timeout_s), "up", "--detach", *options]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as up:
        try:
            yield up
        finally:
            up.kill()
            lifecycle.stop(directory)


def supervisor_pid(directory: Path) -> int:
    path = directory / SUPERVISOR_FILE
    until(path.exists, "the supervisor to accept commands")
    return int(json.loads(path.read_text())["pid"])


def error_of(up: "subprocess.Popen[str]") -> str:
    _, error = up.communicate(timeout=PROCESSES_S)
    assert up.returncode == 1, error
    return error


def test_a_timeout_is_reported_after_the_nodes_have_stopped(tmp_path: Path) -> None:
    with starting(tmp_path, timeout_s=1) as up:
        assert "was not ready after 1 s: " in error_of(up)
        assert not state.is_running(tmp_path)


def test_a_killed_supervisor_is_reported(tmp_path: Path) -> None:
    with starting(tmp_path) as up:
        os.kill(supervisor_pid(tmp_path), signal.SIGKILL)
        assert "was killed by signal 9" in error_of(up)


def test_only_down_is_accepted_during_the_start(tmp_path: Path) -> None:
    with starting(tmp_path) as up:
        supervisor_pid(tmp_path)
        with pytest.raises(CommandError, match="still starting"):
            send_command(tmp_path, "kill", "broker-1")
        assert lifecycle.stop(tmp_path)
        assert "was stopped before it finished starting" in error_of(up)
