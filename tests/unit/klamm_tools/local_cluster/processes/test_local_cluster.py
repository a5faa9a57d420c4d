"""LocalCluster with fake nodes: processes, signals and files are real."""

import asyncio
import fcntl
import json
import os
import sys
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from klamm.common.errors import CommandError, StartError
from klamm.config.broker import BrokerConfig
from klamm.config.sources import from_file
from klamm_tools.local_cluster.processes import cluster_file, fork_server, forked_process
from klamm_tools.local_cluster.processes.cluster import START_TIMEOUT_S, LocalCluster
from klamm_tools.local_cluster.processes.health import NO_RESPONSE, not_ready
from klamm_tools.local_cluster.processes.layout import NodeLayout, controller_name
from klamm_tools.local_cluster.processes.node_process import NodeCommand, NodeProcess
from klamm_tools.local_cluster.processes.ports import PortLocks
from tests.deadline import DEADLINE_S

pytestmark = pytest.mark.slow  # Each test starts processes.


@pytest.fixture
async def cluster(directory: Path, fake: NodeCommand) -> AsyncIterator[LocalCluster]:
    async with LocalCluster.open(
        directory, controllers=1, brokers=2, base_port=0, command=fake
    ) as made:
        await made.start()
        yield made


def pids(directory: Path) -> dict[str, int | None]:
    told = json.loads((directory / "cluster.json").read_text())
    controllers = {
        controller_name(controller["id"]): controller["pid"] for controller in told["controllers"]
    }
    return controllers | {f"broker-{broker['id']}": broker["pid"] for broker in told["brokers"]}


def formatted(directory: Path) -> list[Path]:
    return list(directory.rglob("meta.properties"))


def is_alive(pid: int | None) -> bool:
    assert pid is not None
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


async def test_cluster_json_is_updated(cluster: LocalCluster, directory: Path) -> None:
    before = pids(directory)
    assert all(is_alive(pid) for pid in before.values())
    await cluster.kill("broker-1")
    assert pids(directory) == before | {"broker-1": None}
    assert not is_alive(before["broker-1"])
    await cluster.start_node("broker-1")
    assert is_alive(pids(directory)["broker-1"])


async def test_a_node_that_ends_by_itself_is_noticed(
    cluster: LocalCluster, directory: Path
) -> None:
    pid = pids(directory)["broker-2"]
    assert pid is not None
    os.kill(pid, 9)

    async def noticed() -> bool:
        return pids(directory)["broker-2"] is None

    await cluster.until(noticed, "cluster.json to say so", timeout_s=DEADLINE_S)
    assert not cluster.node("broker-2").running


async def test_a_node_can_be_started_as_soon_as_it_was_killed(cluster: LocalCluster) -> None:
    """Before the event loop knows that it has ended."""
    pid = cluster.node("broker-1").pid
    assert pid is not None
    os.kill(pid, 9)
    await cluster.start_node("broker-1")
    assert cluster.node("broker-1").pid not in (None, pid)


async def test_stopping_sends_sigterm_and_killing_does_not(cluster: LocalCluster) -> None:
    await cluster.stop_node("broker-1")
    await cluster.kill("broker-2")
    assert "stopped in order" in cluster.node("broker-1").log_file.read_text()
    assert "stopped in order" not in cluster.node("broker-2").log_file.read_text()


async def test_a_paused_node_does_not_respond_until_it_is_resumed(cluster: LocalCluster) -> None:
    node = cluster.node("broker-1")
    cluster.pause("broker-1")
    assert node.paused
    assert node.running
    paused = [
        node.name for node in cluster_file.read(cluster.layout.directory).nodes if node.paused
    ]
    assert paused == ["broker-1"]
    assert await not_ready("127.0.0.1", node.layout.http_port) == NO_RESPONSE
    with pytest.raises(StartError, match="klamm resume broker-1"):
        await cluster.start_node("broker-1")
    cluster.resume("broker-1")
    assert not cluster.node("broker-1").paused
    assert await not_ready("127.0.0.1", node.layout.http_port) == ()


async def test_a_paused_node_can_be_stopped(cluster: LocalCluster) -> None:
    cluster.pause("broker-1")
    await cluster.stop_node("broker-1")
    assert not cluster.node("broker-1").running


async def test_nodes_get_no_configuration_from_our_environment(
    directory: Path, fake: NodeCommand, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KAFKA_NODE_ID", "77")
    cluster = LocalCluster.open(directory, controllers=1, brokers=1, base_port=0, command=fake)
    ready: list[str] = []

    def on_ready(node: NodeProcess) -> None:
        ready.append(node.name)

    async with cluster:
        await cluster.start(on_ready=on_ready)
        assert "serving 1 None" in cluster.node("broker-1").log_file.read_text()
    assert sorted(ready) == ["broker-1", "controller-1"]


async def test_topics_need_a_broker_for_each_replica(directory: Path, fake: NodeCommand) -> None:
    with pytest.raises(
        StartError, match="--topics orders:6:3: REPLICAS must be between 1 and 2, one per"
    ):
        LocalCluster.open(directory, brokers=2, base_port=0, command=fake, topics="orders:6:3")


async def test_the_same_directory_is_the_same_cluster(directory: Path, fake: NodeCommand) -> None:
    first = LocalCluster.open(directory, controllers=1, brokers=1, base_port=0, command=fake)
    with pytest.raises(StartError, match=r"is already running in"):
        LocalCluster.open(directory, command=fake)
    await first.close()
    async with LocalCluster.open(directory, command=fake) as second:
        assert second.layout.nodes == first.layout.nodes
        assert second.layout.cluster_id == first.layout.cluster_id
    another: tuple[dict[str, Any], ...] = ({"controllers": 3}, {"brokers": 2}, {"base_port": 1})
    for asked in another:
        with pytest.raises(StartError, match="holds a cluster"):
            LocalCluster.open(directory, command=fake, **asked)


async def test_only_the_controllers_of_a_new_cluster_are_formatted(
    directory: Path,
) -> None:
    """A later start with an unformatted directory means that a disk was lost."""
    async with LocalCluster.open(directory, controllers=1, brokers=1, base_port=0):
        (meta,) = formatted(directory)
    assert meta.parent.parent.name == "controller-1"
    meta.unlink()
    async with LocalCluster.open(directory):
        assert not formatted(directory)


async def test_controllers_can_be_added_and_removed(directory: Path, fake: NodeCommand) -> None:
    async with LocalCluster.open(
        directory, controllers=1, brokers=2, base_port=0, command=fake
    ) as cluster:
        await cluster.start()
        before = pids(directory)
        await cluster.add_controller(104)
        came = pids(directory)
        assert is_alive(came.pop("controller-4"))
        assert came == before, "other nodes were restarted"
        assert "bootstrap.servers" in (directory / "controller-1/server.properties").read_text()
        assert len(set(cluster.controller_addresses)) == 2
        port = cluster.node("controller-1").layout.port
        await cluster.remove_controller("controller-1")
        locks = PortLocks()
        assert locks.try_lock(port), "the port of a removed controller is free"
        locks.close()
        assert set(pids(directory)) == {"controller-4", "broker-1", "broker-2"}
        assert not is_alive(before["controller-1"])
        assert (directory / "controller-1").exists(), (
            "the directory of a removed controller must be kept"
        )
    async with LocalCluster.open(directory, command=fake) as again:
        assert [controller.name for controller in again.layout.controllers] == ["controller-4"]
        assert again.layout.nodes == cluster.layout.nodes


async def test_which_controllers_cannot_be_added_or_removed(
    cluster: LocalCluster, directory: Path
) -> None:
    with pytest.raises(CommandError, match="controller-1 is not a controller, or is the only one"):
        await cluster.remove_controller("controller-1")
    await cluster.add_controller(102)
    for name in ("broker-1", "controller-7"):
        with pytest.raises(
            CommandError, match=r"is not a controller, or is the only one|Unknown node"
        ):
            await cluster.remove_controller(name)
    await cluster.remove_controller("controller-2")
    with pytest.raises(StartError, match=r"controller-2 already exists"):
        await cluster.add_controller(102)
    assert set(pids(directory)) == set(cluster.nodes)


async def test_a_new_controller_that_does_not_start_is_removed(
    directory: Path, fake: NodeCommand
) -> None:
    def some(node: NodeLayout, properties: Path) -> Sequence[str]:
        if node.name == "controller-2":
            return (sys.executable, "-c", "raise SystemExit('no room')")
        return fake(node, properties)

    async with LocalCluster.open(
        directory, controllers=1, brokers=1, base_port=0, command=some
    ) as cluster:
        await cluster.start()
        with pytest.raises(StartError, match=r"(?s)controller-2 exited during startup.*no room"):
            await cluster.add_controller(102)
        assert set(pids(directory)) == set(cluster.nodes) == {"controller-1", "broker-1"}


async def test_running_nodes_of_a_killed_supervisor_are_reported(
    directory: Path, fake: NodeCommand
) -> None:
    async with LocalCluster.open(
        directory, controllers=1, brokers=1, base_port=0, command=fake
    ) as cluster:
        await cluster.start()
        fcntl.flock(cluster._lock, fcntl.LOCK_UN)  # As the kernel does for a killed owner.
        with pytest.raises(StartError, match=r"still running: controller-1 \(pid \d+\), broker-1"):
            LocalCluster.open(directory, command=fake)


async def test_if_a_node_does_not_start_its_reason_is_shown_and_all_are_stopped(
    directory: Path, fake: NodeCommand
) -> None:
    cluster = LocalCluster.open(
        directory,
        controllers=1,
        brokers=1,
        base_port=0,
        overrides={"broker.rack": "broken"},
        command=fake,
    )
    async with cluster:
        with pytest.raises(
            StartError, match=r"(?s)broker-1 exited during startup.*the disk is broken"
        ):
            await cluster.start()
        assert not any(node.running for node in cluster.nodes.values())


async def test_the_startup_deadline_covers_launching_the_processes(
    directory: Path, fake: NodeCommand, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forked_process, "start", lambda *_: asyncio.Event().wait())
    async with LocalCluster.open(directory, base_port=0, command=fake) as cluster:
        with pytest.raises(StartError, match=r"controller-1 .* its process had not started"):
            await asyncio.wait_for(cluster.start(timeout_s=0.01), DEADLINE_S)


async def test_no_other_timeout_expires_before_the_startup_deadline(
    directory: Path, fake: NodeCommand
) -> None:
    async with LocalCluster.open(directory, base_port=0, command=fake) as cluster:
        properties = cluster.layout.properties(cluster.layout.brokers[0])
    config = BrokerConfig.from_sources(from_file("server.properties", properties))
    assert config.initial_broker_registration_timeout_ms >= START_TIMEOUT_S * 1_000
    assert fork_server.RESPONSE_TIMEOUT_S >= START_TIMEOUT_S


def test_a_missing_program_is_reported(directory: Path) -> None:
    async def start() -> None:
        cluster = LocalCluster.open(directory, base_port=0, command=lambda *_: ("/no/such",))
        async with cluster:
            await cluster.start()

    with pytest.raises(StartError, match="Cannot start controller-1: No such file"):
        asyncio.run(start())


@pytest.mark.parametrize(
    ("asked", "sentence"),
    [
        ({"controllers": 0}, "--controllers must be between 1 and 9, got 0"),
        ({"brokers": 101}, "--brokers must be between 1 and 100, got 101"),
        ({"overrides": {"num.partitions": "x", "nonsense": "1"}}, "2 problems"),
    ],
)
async def test_options_that_differ_from_the_existing_cluster_are_refused(
    directory: Path, asked: dict[str, Any], sentence: str
) -> None:
    with pytest.raises(StartError, match=sentence):
        LocalCluster.open(directory, base_port=0, **asked)
    assert not (directory / "layout.json").exists()
    # The failed attempts have left nothing that prevents a start.
    await LocalCluster.open(directory, base_port=0).close()


def test_which_directories_are_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StartError, match=r"Cannot use the directory .*: Not a directory"):
        LocalCluster.open(tmp_path / "file", base_port=0)
    (tmp_path / "broker-1").mkdir()
    with pytest.raises(StartError, match=r"contains broker-1 but no layout\.json"):
        LocalCluster.open(tmp_path, base_port=0)


async def test_a_timeout_names_the_condition(cluster: LocalCluster) -> None:
    async def never() -> bool:
        return False

    with pytest.raises(TimeoutError, match=r"timed out after 0\.05 s waiting for the moon"):
        await cluster.until(never, "the moon", timeout_s=0.05)


async def test_the_file_has_what_happened_to_processes(cluster: LocalCluster) -> None:
    await cluster.kill("broker-1")
    cluster.pause("broker-2")
    cluster.resume("broker-2")
    await cluster.stop_node("broker-2")
    events = cluster_file.read(cluster.layout.directory).events
    assert [(event.node, event.kind) for event in events if event.node.startswith("broker")] == [
        ("broker-1", "started"),
        ("broker-2", "started"),
        ("broker-1", "killed"),
        ("broker-2", "paused"),
        ("broker-2", "resumed"),
        ("broker-2", "ended"),
    ]
