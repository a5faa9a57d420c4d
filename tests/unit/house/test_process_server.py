"""`Server` leaves no process behind, and explains why a node failed.

A few lines of Python stand in for the node.
"""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.deadline import PROCESSES_S
from tests.process.server import Commands, NodeFailedError, Server

IGNORES_SIGTERM = """
import signal
signal.signal(signal.SIGTERM, signal.SIG_IGN)
print("started", flush=True)
signal.pause()
"""
FAILS = "raise SystemExit('the disk is missing')"


def server_that_runs(script: str, directory: Path) -> Server:
    command = (sys.executable, "-c", script)
    server = Server(directory, "node", Commands(storage=command, start=command))
    server.configure()
    return server


def test_a_failed_block_kills_the_node_and_keeps_its_log(tmp_path: Path) -> None:
    server = server_that_runs(IGNORES_SIGTERM, tmp_path)
    server.start()
    process = server.process
    with pytest.raises(LookupError), server:  # noqa: PT012 - the block is what is tested.
        server.wait_logged("started")
        raise LookupError
    assert process.returncode == -signal.SIGKILL
    assert (tmp_path / "node.log").read_text() == "started\n"


def test_a_node_that_does_not_stop_in_time_is_killed(tmp_path: Path) -> None:
    with server_that_runs(IGNORES_SIGTERM, tmp_path) as server:
        server.start()
        process = server.process
        server.wait_logged("started")
        with pytest.raises(subprocess.TimeoutExpired):
            server.stop(timeout_s=0)
        assert process.returncode == -signal.SIGKILL


def test_a_failed_format_quotes_the_log(tmp_path: Path) -> None:
    with pytest.raises(NodeFailedError, match=r"could not be formatted.*\nthe disk is missing"):
        server_that_runs(FAILS, tmp_path).format()


def test_a_failed_start_ends_the_wait_and_quotes_the_log(tmp_path: Path) -> None:
    with server_that_runs(FAILS, tmp_path) as server:
        server.start()
        with pytest.raises(NodeFailedError, match=r"without logging.*\nthe disk is missing"):
            server.wait_logged("started")
        with pytest.raises(NodeFailedError, match="has exited with status 1"):
            server.check()


def test_the_output_of_an_earlier_start_is_kept_apart(tmp_path: Path) -> None:
    with server_that_runs("print('started')", tmp_path) as server:
        for _ in range(2):
            server.start()
            server.process.wait(PROCESSES_S)
        assert server.log_since_start() == "started\n"
        assert server.log() == "started\nstarted\n"
