"""Nodes of local clusters are forks of one process, and do not depend on it."""

import os
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from klamm_tools.local_cluster.processes.cluster import LocalCluster
from klamm_tools.local_cluster.processes.fork_server import can_fork
from klamm_tools.local_cluster.processes.health import not_ready
from tests.deadline import DEADLINE_S, PROCESSES_S
from tests.process.running import parent_of

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(not can_fork(), reason="without pidfds, nodes start as commands"),
]

BROKER = "broker-1"


@pytest.fixture
async def local(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    async with LocalCluster.open(
        tmp_path / "dir", controllers=1, brokers=1, base_port=0
    ) as started:
        await started.start(PROCESSES_S)
        yield started


def fork_server(local: LocalCluster) -> int:
    return parent_of(local.node(BROKER).pid)


async def kill(local: LocalCluster, pid: int) -> None:
    os.kill(pid, signal.SIGKILL)

    async def has_another_parent() -> bool:
        return fork_server(local) != pid

    await local.until(has_another_parent, "the end of the fork server", DEADLINE_S)


async def restart(local: LocalCluster) -> None:
    await local.kill(BROKER)
    await local.start_node(BROKER, PROCESSES_S)


async def test_nodes_continue_without_it_and_start_again(local: LocalCluster) -> None:
    first = fork_server(local)
    assert first != os.getpid()
    assert os.listdir(f"/proc/{first}/task") == [str(first)], "threads do not survive a fork"
    await kill(local, first)
    assert await not_ready("127.0.0.1", local.node(BROKER).layout.http_port) == ()
    await restart(local)
    second = fork_server(local)
    await restart(local)
    assert fork_server(local) == second != os.getpid()


async def test_a_restarted_node_runs_the_installed_version(
    local: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    installed = tmp_path / "sitecustomize.py"  # Python imports it at its start.
    installed.write_text("")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    await kill(local, fork_server(local))
    await restart(local)
    former = fork_server(local)
    os.utime(installed, (0, 0))
    await restart(local)
    assert fork_server(local) not in (former, os.getpid())
