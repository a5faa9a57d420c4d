"""Names, ports and configuration files of a local cluster, and cluster.json."""

import fcntl
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from klamm.common.errors import CommandError
from klamm.config.broker import BrokerConfig
from klamm.config.controller import ControllerConfig
from klamm.config.sources import from_file
from klamm_tools.local_cluster.processes import cluster_file, state
from klamm_tools.local_cluster.processes.layout import (
    BROKERS_MAX,
    CONTROLLERS_MAX,
    ClusterLayout,
    NodeKind,
    layout_from_json,
    new_layout,
)


def layout(directory: Path, controllers: int = 3, brokers: int = 3) -> ClusterLayout:
    nodes = controllers + brokers
    return new_layout(
        directory=directory,
        cluster_id="c",
        controllers=controllers,
        ports=(*range(9092, 9092 + nodes), *range(9644, 9644 + nodes)),
        overrides={"num.partitions": "4", "log.dir": "C:\\x"},
    )


def test_brokers_and_controllers_get_ports_alternately(directory: Path) -> None:
    made = layout(directory, controllers=2, brokers=3)
    assert [(node.name, node.port, node.http_port) for node in made.nodes] == [
        ("controller-1", 9093, 9645),
        ("controller-2", 9095, 9647),
        ("broker-1", 9092, 9644),
        ("broker-2", 9094, 9646),
        ("broker-3", 9096, 9648),
    ]


def test_all_nodes_have_different_ids(directory: Path) -> None:
    """Kafka requires this for controllers and brokers together."""
    made = layout(directory)
    assert [(node.name, node.node_id) for node in made.nodes] == [
        ("controller-1", 101),
        ("controller-2", 102),
        ("controller-3", 103),
        ("broker-1", 1),
        ("broker-2", 2),
        ("broker-3", 3),
    ]
    largest = layout(directory, CONTROLLERS_MAX, BROKERS_MAX)
    assert len({node.node_id for node in largest.nodes}) == CONTROLLERS_MAX + BROKERS_MAX
    assert len({node.name for node in largest.nodes}) == CONTROLLERS_MAX + BROKERS_MAX


def test_the_configuration_of_each_node_is_valid(directory: Path) -> None:
    made = layout(directory)
    for node in made.nodes:
        given = from_file("f", made.properties(node))
        if node.kind is NodeKind.CONTROLLER:
            controller = ControllerConfig.from_sources(given)
            assert controller.listener.port == node.port
            assert [voter.port for voter in controller.controller_quorum_voters] == [
                9093,
                9095,
                9097,
            ]
            assert controller.default_replication_factor == 3
        else:
            broker = BrokerConfig.from_sources(given)
            assert broker.advertised_listeners[0].port == node.port
            assert broker.broker_rack == f"rack-{node.node_id}"
            assert broker.topic_defaults.min_insync_replicas is None
            assert broker.num_partitions == 4
            assert broker.settings.text("log.dir") == "C:\\x"


def test_a_layout_can_be_written_and_read(directory: Path) -> None:
    made = layout(directory)
    assert layout_from_json(made.to_json(), directory) == made
    again = layout_from_json(made.to_json(), directory, {"num.partitions": "", "a": "b"})
    assert again.overrides == {"log.dir": "C:\\x", "a": "b"}
    with pytest.raises(ValueError, match="not a valid cluster layout"):
        layout_from_json("{}", directory)


def test_a_new_controller_gets_bootstrap_servers_instead_of_voters(directory: Path) -> None:
    """A node with an empty disk would use the list of voters, which may be old."""
    made = layout(directory).with_controller(104, 9098, 9650).without_controller("controller-2")
    assert [controller.name for controller in made.controllers] == [
        f"controller-{number}" for number in (1, 3, 4)
    ]
    for node in made.controllers:
        config = ControllerConfig.from_sources(from_file("f", made.properties(node)))
        others = [controller.address for controller in made.controllers if controller != node]
        assert list(config.controller_quorum_bootstrap_servers) == others
        assert not config.controller_quorum_voters
    broker = BrokerConfig.from_sources(from_file("f", made.properties(made.brokers[0])))
    assert [server.rpartition(":")[2] for server in broker.controller_quorum_bootstrap_servers] == [
        "9093",
        "9097",
        "9098",
    ]
    again = layout_from_json(made.to_json(), directory)
    assert again.controllers_changed
    assert again.controllers == made.controllers


def test_the_last_controller_is_the_only_voter(directory: Path) -> None:
    made = layout(directory, controllers=2).without_controller("controller-1")
    config = ControllerConfig.from_sources(from_file("f", made.properties(made.controllers[0])))
    assert [voter.voter_id for voter in config.controller_quorum_voters] == [102]


def test_the_format_of_cluster_json(directory: Path) -> None:
    directory.mkdir()
    pid = os.getpid()
    cluster_file.write(layout(directory, 1, 1), {"broker-1": pid}, paused=["broker-1"])
    assert json.loads((directory / "cluster.json").read_text()) == {
        "cluster_id": "c",
        "bootstrap_servers": "127.0.0.1:9092",
        "controllers": [{"id": 101, "pid": None, "paused": False, "grpc": "127.0.0.1:9093"}],
        "brokers": [
            {"id": 1, "pid": pid, "paused": True, "kafka": "127.0.0.1:9092", "rack": "rack-1"}
        ],
        "cuts": [],
        "cut_links": [],
        "can_cut": False,
        "node_events": [],
    }
    told = cluster_file.read(directory)
    assert [(node.name, node.pid, node.paused) for node in told.nodes] == [
        ("controller-1", None, False),
        ("broker-1", pid, True),
    ]
    assert told.bootstrap_servers == "127.0.0.1:9092"
    assert [path.name for path in directory.iterdir()] == ["cluster.json"]


def test_a_cluster_json_without_can_cut_is_read(directory: Path) -> None:
    """Commit 615214ae writes such a file, and it stays in the directory of a stopped cluster."""
    directory.mkdir()
    cluster_file.write(layout(directory, 1, 1), {})
    expected = cluster_file.read(directory)
    path = directory / cluster_file.NAME
    data = json.loads(path.read_text())
    del data["can_cut"]
    path.write_text(json.dumps(data))
    assert cluster_file.read(directory) == expected


def test_an_ended_process_has_no_pid(directory: Path) -> None:
    """As after SIGKILL of `klamm up`."""
    directory.mkdir()
    beyond_all = 2**22 + 1  # Linux has no process ids above 2^22.
    cluster_file.write(layout(directory, 1, 1), {"broker-1": beyond_all})
    assert {node.pid for node in cluster_file.read(directory).nodes} == {None}


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"cluster_id": "c", "controllers": [{}]}'])
def test_invalid_files_are_refused(directory: Path, text: str) -> None:
    with pytest.raises(CommandError, match="does not hold a cluster"):
        cluster_file.read(directory)
    directory.mkdir()
    (directory / "cluster.json").write_text(text)
    with pytest.raises(CommandError, match=r"is not the cluster\.json of a Klamm cluster"):
        cluster_file.read(directory)


def test_the_last_cluster_is_remembered_while_it_exists(directory: Path) -> None:
    assert state.last_directory() is None
    state.remember(directory)
    assert state.last_directory() is None
    directory.mkdir()
    cluster_file.write(layout(directory), {})
    assert state.last_directory() == directory


def test_a_running_cluster_is_preferred_to_one_that_was_started_later(tmp_path: Path) -> None:
    one, two, three = (tmp_path / name for name in ("one", "two", "three"))
    for path in (one, two, three, two):
        path.mkdir(exist_ok=True)
        cluster_file.write(layout(path), {})
        state.remember(path)
    assert state.last_directory() == two
    assert state.running_directories() == ()
    with _kept(one):
        assert state.last_directory() == one
        with _kept(three):
            assert state.running_directories() == (three, one)


def test_a_cluster_that_was_started_under_several_paths_counts_once(tmp_path: Path) -> None:
    directory = tmp_path / "cluster"
    directory.mkdir()
    cluster_file.write(layout(directory), {})
    link = tmp_path / "link"
    link.symlink_to(directory)
    for path in (directory, directory / ".." / "cluster", link):
        state.remember(path)
    with _kept(directory):
        assert state.running_directories() == (link,)


@contextmanager
def _kept(directory: Path) -> Iterator[None]:
    with (directory / state.LOCK_NAME).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def test_an_unwritable_state_directory_is_no_error(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KLAMM_STATE_DIR", "/proc/none")
    state.remember(directory)


@pytest.mark.parametrize("secure", [False, True])
def test_after_a_tour_the_default_cluster_is_found_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, secure: bool
) -> None:
    monkeypatch.setenv("KLAMM_STATE_DIR", str(tmp_path))
    usual = state.default_directory(secure=secure)
    usual.mkdir()
    (usual / "cluster.json").write_text("{}")
    state.remember(tmp_path / "tour")
    assert state.last_directory() == usual
