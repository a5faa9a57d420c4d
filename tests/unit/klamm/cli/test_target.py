"""Commands find a controller by its name, number or id."""

from pathlib import Path

import pytest
import typer

from klamm.cli.target import Target
from klamm.local_cluster.processes import cluster_file
from klamm.local_cluster.processes.layout import new_layout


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
