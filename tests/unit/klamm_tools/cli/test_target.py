"""Commands find a controller by its name, number or id, and prefer active brokers."""

import os
from pathlib import Path

import pytest
import typer

from klamm.v1 import metadata_pb2 as pb
from klamm_tools.cli.target import Target, brokers, in_directory
from klamm_tools.local_cluster.processes import cluster_file
from klamm_tools.local_cluster.processes.layout import new_layout
from tests.unit.klamm_tools.cli.fake_controllers import FakeControllers


@pytest.fixture
def target(tmp_path: Path) -> Target:
    layout = new_layout(
        directory=tmp_path, cluster_id="x", controllers=2, ports=tuple(range(8)), overrides={}
    )
    cluster_file.write(layout, {})
    return Target(directory=tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("text", ["controller-2", "2", "102", "controller-102"])
def test_controllers_are_found_by_name_number_or_id(target: Target, text: str) -> None:
    assert target.controller_id("--to", text) == 102


def test_outside_of_local_clusters_only_ids_are_known() -> None:
    assert Target().controller_id("--to", "2") == 2
    assert Target().controller_id("--to", "controller-2") == 2


@pytest.mark.slow
def test_the_error_for_an_unknown_controller_lists_the_existing_ones(target: Target) -> None:
    with pytest.raises(typer.BadParameter, match=r"controller-2 \(102\)"):
        target.controller_id("--to", "broker-1")


def with_first_broker_fenced(*, is_down: bool = False) -> FakeControllers:
    fenced = pb.Broker(broker_id=1, state=pb.BROKER_STATE_FENCED)
    fenced.endpoints.add(host="fenced", port=1)
    active = pb.Broker(broker_id=2, state=pb.BROKER_STATE_ACTIVE)
    active.endpoints.add(host="active", port=2)
    return FakeControllers(brokers=[fenced, active], down=is_down)


def test_fenced_brokers_are_tried_last() -> None:
    found = brokers(with_first_broker_fenced().network(), Target(controllers=("c:1",)), 1.0)
    assert found.servers == "active:2,fenced:1"


@pytest.mark.parametrize(("has_majority", "first"), [(True, "broker-2"), (False, "broker-1")])
def test_a_cut_local_cluster_starts_with_an_active_broker_if_one_is_known(
    tmp_path: Path, has_majority: bool, first: str
) -> None:
    layout = new_layout(
        directory=tmp_path, cluster_id="x", controllers=1, ports=tuple(range(1, 13)), overrides={}
    )
    pids = {node.name: os.getpid() for node in (*layout.controllers, *layout.brokers)}
    cluster_file.write(layout, pids, cuts=["broker-1 from controller-1"])
    network = with_first_broker_fenced(is_down=not has_majority).network()
    servers = brokers(network, in_directory(tmp_path), 1.0).servers.split(",")
    assert servers[0] == cluster_file.read(tmp_path).node(first).address
    assert sorted(servers) == sorted(layout.bootstrap_servers.split(","))
