"""Commands to the supervisor, and what they do if it was killed."""

import asyncio
import fcntl
import json
import os
import signal
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import httpx
import pytest

from klamm.common.errors import CommandError, StartError
from klamm_tools.http.cluster_api import cluster_routes
from klamm_tools.http.listening import listen
from klamm_tools.http.server import application
from klamm_tools.local_cluster import lifecycle
from klamm_tools.local_cluster.processes import cluster_file
from klamm_tools.local_cluster.processes.cluster import LocalCluster
from klamm_tools.local_cluster.processes.node_process import NodeCommand
from klamm_tools.local_cluster.supervisor import (
    SUPERVISOR_FILE,
    NoSupervisorError,
    Supervisor,
    send_command,
    slow_start_notice,
)
from tests.deadline import DEADLINE_S, wait_until

pytestmark = pytest.mark.slow  # Each test starts processes.


@pytest.fixture
async def supervisor(directory: Path, fake: NodeCommand) -> AsyncIterator[Supervisor]:
    cluster = LocalCluster.open(directory, controllers=1, brokers=1, base_port=0, command=fake)
    made = Supervisor(cluster)
    up = asyncio.Event()

    async def on_up() -> None:
        up.set()

    running = asyncio.create_task(made.run(lambda _: None, on_up))
    started = asyncio.create_task(up.wait())
    await asyncio.wait({running, started}, return_when=asyncio.FIRST_COMPLETED)
    if not up.is_set():
        started.cancel()
        await running  # The start failed. Raise its error.
    yield made
    made.stop()
    await running


async def asked(directory: Path, command: str, node: str = "") -> None:
    await asyncio.to_thread(send_command, directory, command, node)


async def test_the_supervisor_executes_each_command(
    supervisor: Supervisor, directory: Path
) -> None:
    node = partial(supervisor.cluster.node, "broker-1")
    await asked(directory, "kill", "broker-1")
    assert not node().running
    await asked(directory, "start", "broker-1")
    assert node().running
    await asked(directory, "pause", "broker-1")
    assert node().paused
    await asked(directory, "resume", "broker-1")
    await asked(directory, "stop", "broker-1")
    assert not node().running
    assert await asyncio.to_thread(lifecycle.is_supervised, directory)
    await asyncio.to_thread(lifecycle.change_controllers, directory, "add", "controller-2")
    assert supervisor.cluster.node("controller-2").running
    await asyncio.to_thread(lifecycle.change_controllers, directory, "remove", "controller-2")
    assert "controller-2" not in supervisor.cluster.nodes


@pytest.mark.parametrize("gives_up", [False, True])
async def test_a_start_without_a_majority_says_so_and_returns(
    supervisor: Supervisor, directory: Path, gives_up: bool
) -> None:
    await asked(directory, "kill", "broker-1")
    await asked(directory, "pause", "controller-1")
    reason = directory / "broker-1" / "NOT-READY"
    reason.write_text("its session is not open")
    heard: list[str] = []
    await asyncio.to_thread(lifecycle.change_node, directory, "start", "broker-1", heard.append)
    assert heard[-1].startswith("broker-1 is waiting for a majority of the controllers; ")
    assert heard[-1].endswith("controller-1 is paused.")
    assert supervisor.cluster.node("broker-1").is_start_blocked
    broker = supervisor.cluster.node("broker-1")
    if gives_up:
        assert broker.pid is not None
        os.kill(broker.pid, signal.SIGTERM)
        await wait_until(lambda: not broker.running)
    reason.unlink()
    await asked(directory, "resume", "controller-1")
    assert broker.running
    assert not broker.is_start_blocked


async def test_the_client_gets_the_reasons_why_a_node_is_not_ready(
    supervisor: Supervisor, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("klamm_tools.local_cluster.processes.node_process.PROGRESS_INTERVAL_S", 0.0)
    await asked(directory, "kill", "broker-1")
    reason = directory / "broker-1" / "NOT-READY"
    reason.write_text("its session is not open")
    heard: list[str] = []

    def say(line: str) -> None:
        heard.append(line)
        if "its session" in line:
            reason.unlink()

    await asyncio.to_thread(lifecycle.change_node, directory, "start", "broker-1", say)
    assert heard[-1] == "broker-1 is running but not ready: its session is not open"


@pytest.mark.parametrize(
    ("command", "node", "sentence"),
    [
        ("kill", "broker-9", "Unknown node broker-9; the nodes are controller-1, broker-1."),
        ("explode", "broker-1", "Unknown command 'explode'."),
        ("add", "broker-2", "broker-2 is not the name of a controller."),
        ("add", "controller-²", "controller-² is not the name of a controller."),
    ],
)
async def test_invalid_commands_are_refused(
    supervisor: Supervisor, directory: Path, command: str, node: str, sentence: str
) -> None:
    with pytest.raises(CommandError, match=sentence):
        await asked(directory, command, node)


@pytest.mark.parametrize("line", [b"\n", b"[]\n", b"{}\n", b"\xff\n", b"x" * 5_000 + b"\n"])
async def test_invalid_requests_on_the_socket_are_refused(
    supervisor: Supervisor, directory: Path, line: bytes
) -> None:
    door = json.loads((directory / SUPERVISOR_FILE).read_text())
    reader, writer = await asyncio.open_unix_connection(door["socket"])
    writer.write(line)
    answer = await reader.read()
    writer.close()
    assert answer == b"" or not json.loads(answer)["ok"]
    await asked(directory, "kill", "broker-1")


async def test_down_stops_all_nodes(supervisor: Supervisor, directory: Path) -> None:
    assert await asyncio.to_thread(lifecycle.stop, directory)
    assert [node.pid for node in cluster_file.read(directory).nodes] == [None, None]
    assert not (directory / SUPERVISOR_FILE).exists()
    assert not await asyncio.to_thread(lifecycle.stop, directory)
    assert not await asyncio.to_thread(lifecycle.is_supervised, directory)
    with pytest.raises(NoSupervisorError, match="No cluster is running"):
        await asked(directory, "kill", "broker-1")


async def test_without_a_supervisor_nodes_are_stopped_by_signals(
    directory: Path, fake: NodeCommand
) -> None:
    async with LocalCluster.open(
        directory, controllers=1, brokers=2, base_port=0, command=fake
    ) as cluster:
        await cluster.start()
        fcntl.flock(cluster._lock, fcntl.LOCK_UN)  # As the kernel does for a killed owner.
        await asyncio.to_thread(lifecycle.change_node, directory, "kill", "broker-1")
        await cluster.node("broker-1")._wait_for_exit()
        with pytest.raises(CommandError, match="Unknown node broker-7"):
            lifecycle.change_node(directory, "kill", "broker-7")
        with pytest.raises(CommandError, match="No cluster is running"):
            lifecycle.change_node(directory, "start", "broker-1")
        assert await asyncio.to_thread(lifecycle.stop, directory)
        # Another process may notice the end of the nodes before this one's event loop does.
        await asyncio.gather(*(node._wait_for_exit() for node in cluster.nodes.values()))
        assert not any(node.running for node in cluster.nodes.values())


async def test_a_stop_during_the_start(directory: Path, fake: NodeCommand) -> None:
    cluster = LocalCluster.open(directory, controllers=1, brokers=1, base_port=0, command=fake)
    supervisor = Supervisor(cluster)

    async def never() -> None:
        raise AssertionError("it did not come up")

    supervisor.stop()
    await supervisor.run(lambda _: None, never)
    assert not any(node.running for node in cluster.nodes.values())


async def test_a_shutdown_ends_running_requests_and_refuses_new_ones(
    supervisor: Supervisor, directory: Path
) -> None:
    await asked(directory, "kill", "broker-1")
    (directory / "broker-1" / "NOT-READY").write_text("it waits for the test")
    listener = listen(port=0)
    with listener.socket:
        app = application(Mock(), cluster_routes(supervisor.harness), listener)
    transport = httpx.ASGITransport(app)
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
        start = asyncio.create_task(client.post("/api/nodes/broker-1/start"))
        await wait_until(lambda: supervisor.cluster.node("broker-1").running)
        supervisor.stop()
        response = await asyncio.wait_for(start, DEADLINE_S)
        assert response.status_code == 504
        assert response.json() == {"detail": "The cluster was shut down during the operation."}
        for path in ("/api/nodes/controller-1/start", "/api/wait"):
            response = await client.post(path, json={"topic": "orders"})
            assert response.status_code == 409
            assert response.json() == {"detail": "The cluster is shutting down."}


async def test_an_error_after_the_start_stops_the_cluster(
    directory: Path, fake: NodeCommand
) -> None:
    cluster = LocalCluster.open(directory, controllers=1, brokers=1, base_port=0, command=fake)

    async def fail() -> None:
        raise StartError("the tour broke")

    with pytest.raises(StartError, match="the tour broke"):
        await Supervisor(cluster).run(lambda _: None, fail)
    assert not any(node.running for node in cluster.nodes.values())


async def test_a_directory_whose_path_is_too_long_for_a_socket(
    tmp_path: Path, fake: NodeCommand
) -> None:
    directory = tmp_path / ("long-" * 30)
    cluster = LocalCluster.open(directory, controllers=1, brokers=1, base_port=0, command=fake)
    supervisor = Supervisor(cluster)

    async def on_up() -> None:
        await asked(directory, "kill", "broker-1")
        supervisor.stop()

    await supervisor.run(lambda _: None, on_up)


async def test_a_slow_start_is_announced_on_a_terminal(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    written: list[str] = []
    monkeypatch.setattr("sys.stderr", Mock(isatty=lambda: True, write=written.append))
    monkeypatch.setattr("klamm_tools.local_cluster.supervisor.SLOW_START_S", 0.0)
    with slow_start_notice(directory):
        await wait_until(lambda: written)
    assert "still starting" in written[0]
