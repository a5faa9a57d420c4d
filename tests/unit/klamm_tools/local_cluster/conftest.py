"""Fake nodes for local clusters, and a separate state directory."""

import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from klamm_tools.local_cluster.processes.cluster import NODE_START_TIMEOUT_S, LocalCluster
from klamm_tools.local_cluster.processes.layout import NodeLayout
from tests.deadline import PROCESSES_S


@pytest.fixture(autouse=True)
def state_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("KLAMM_STATE_DIR", str(tmp_path / "state"))
    return tmp_path / "state"


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nodes may take longer to start on a busy machine."""
    for method in (LocalCluster.start_node, LocalCluster.add_controller):
        patient = [
            PROCESSES_S if at == NODE_START_TIMEOUT_S else at for at in method.__defaults__ or ()
        ]
        monkeypatch.setattr(method, "__defaults__", tuple(patient))


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return tmp_path / "cluster"


def fake_node(_: NodeLayout, properties: Path) -> Sequence[str]:
    return (sys.executable, str(Path(__file__).with_name("fake_node.py")), str(properties))


@pytest.fixture
def fake() -> object:
    return fake_node
