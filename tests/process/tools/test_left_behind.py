"""No process of a local cluster keeps running when nobody can stop it any more."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.child_process import child_process
from tests.deadline import PROCESSES_S, until
from tests.process.running import processes_with

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc"),
]

PYTEST = [sys.executable, "-m", "pytest", "-p", "klamm_tools.pytest_plugin"]

PAUSES_AND_IS_KILLED = """
import os, pathlib, signal, sys
from klamm_tools.testing import Cluster

with Cluster(controllers=1, brokers=1, directory=pathlib.Path(sys.argv[1])) as kafka:
    with kafka.paused("broker-1"), kafka.paused("controller-1"):
        os.kill(os.getpid(), signal.SIGKILL)
"""


WAITS_WITH_A_WORKER = """
import multiprocessing, pathlib, signal
import pytest

@pytest.mark.klamm(controllers=1, brokers=1)
def test_waits(kafka):
    kafka.application("sleep 1000")
    worker = multiprocessing.get_context("fork").Process(target=signal.pause, daemon=True)
    worker.start()
    pathlib.Path("worker.new").write_text(str(worker.pid))
    pathlib.Path("worker.new").rename("worker")
    kafka.until(lambda: False, timeout=1000)
"""

LOSES_ITS_HOST = """
import pathlib, subprocess
import pytest
from klamm.common.errors import CommandError

# A process that is killed closes its sockets some time before its parent can see that it has ended.
subprocess.Popen.poll = lambda process: None

def test_signals_the_host(kafka):
    kafka.application(["sh", "-c", "read _ < fifo; kill -s {signal} $PPID"])
    pathlib.Path("fifo").write_text("")
    with pytest.raises(CommandError, match="The process that runs the cluster has ended"):
        kafka.until(lambda: False, timeout=1000)

def test_gets_another_cluster(kafka):
    kafka.create_topic("orders")
"""


def environment(temporary: Path) -> dict[str, str]:
    return {**os.environ, "TMPDIR": str(temporary), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def node_pids(directory: Path) -> list[int]:
    cluster = json.loads((directory / "cluster.json").read_text())
    return [node["pid"] for node in (*cluster["controllers"], *cluster["brokers"])]


@pytest.fixture
def pids() -> Iterator[list[int]]:
    """Process ids that the test adds. These processes are killed if they outlive the test."""
    added: list[int] = []
    yield added
    for pid in filter(is_running, added):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def test_paused_nodes_end_with_the_process_that_started_them(
    tmp_path: Path, pids: list[int]
) -> None:
    command = [sys.executable, "-c", PAUSES_AND_IS_KILLED, str(tmp_path)]
    assert subprocess.run(command, timeout=PROCESSES_S, check=False).returncode == -signal.SIGKILL
    pids += node_pids(tmp_path)
    until(lambda: not any(map(is_running, pids)), "the end of the paused nodes")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL], ids=["Ctrl-C", "killed"])
def test_the_cluster_ends_with_pytest_although_a_fork_of_it_lives(
    tmp_path: Path, pids: list[int], number: signal.Signals
) -> None:
    (tmp_path / "test_it.py").write_text(WAITS_WITH_A_WORKER)
    with child_process(PYTEST, cwd=tmp_path, env=environment(tmp_path)) as process:
        until((tmp_path / "worker").exists, "the worker")
        worker = int((tmp_path / "worker").read_text())
        pids += processes_with(f"TMPDIR={tmp_path}")
        assert {*node_pids(next(tmp_path.glob("klamm-*")))} < {*pids}
        process.send_signal(number)
        process.wait(PROCESSES_S)
    until(lambda: processes_with(f"TMPDIR={tmp_path}") <= {worker}, "all other processes to end")
    assert not any(tmp_path.glob("klamm-*"))


@pytest.mark.parametrize("name", ["TERM", "KILL"])
def test_the_clusters_end_with_their_host_and_later_tests_get_another(
    tmp_path: Path, name: str
) -> None:
    os.mkfifo(tmp_path / "fifo")
    (tmp_path / "test_it.py").write_text(LOSES_ITS_HOST.format(signal=name))
    small = ["-o", "klamm_controllers=1", "-o", "klamm_brokers=1"]
    subprocess.run(
        [*PYTEST, *small], cwd=tmp_path, env=environment(tmp_path), timeout=PROCESSES_S, check=True
    )
    until(lambda: not processes_with(f"TMPDIR={tmp_path}"), "all processes to end")
    assert any(tmp_path.glob("klamm-*")) == (name == "KILL")


def test_a_cluster_ends_when_its_directory_is_deleted(tmp_path: Path, pids: list[int]) -> None:
    directory = tmp_path / "cluster"
    options = ["--dir", str(directory), "--base-port=0", "--controllers=1", "--brokers=1"]
    subprocess.run(
        [sys.executable, "-m", "klamm_tools.cli", "up", "--detach", *options],
        env={**os.environ, "KLAMM_STATE_DIR": str(tmp_path / "state")},
        timeout=PROCESSES_S,
        check=True,
    )
    pids += [*node_pids(directory), json.loads((directory / "supervisor.json").read_text())["pid"]]
    shutil.rmtree(directory, ignore_errors=True)  # Nodes may create files meanwhile.
    # The next cluster may use the path at once. The old one must leave its files alone.
    directory.mkdir(exist_ok=True)
    names = ("cluster.json", "supervisor.json", "control.sock", "faults.sock")
    for name in names:
        (directory / name).write_text("new")
    until(lambda: not any(map(is_running, pids)), "the end of the supervisor and the nodes")
    assert [(directory / name).read_text() for name in names] == ["new"] * len(names)
