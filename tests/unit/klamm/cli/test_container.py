"""`docker exec CONTAINER klamm …` uses the cluster of the container."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from klamm.cli import container
from klamm.cli.app import run
from klamm.container.machine import controllers_file
from tests.unit.klamm.cli.fake_controllers import FakeControllers


@pytest.fixture
def controllers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeControllers:
    monkeypatch.setenv("KLAMM_STATE_DIR", str(tmp_path))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    return FakeControllers()


@pytest.mark.slow
def test_the_cluster_comes_from_the_environment(
    controllers: FakeControllers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KAFKA_CONTROLLER_QUORUM_VOTERS", "2@c-2:9093,1@c-1:9093")
    assert run(["brokers", "list"], controllers.network()) == 0
    assert controllers.addresses == ["c-1:9093", "c-2:9093"]
    monkeypatch.setenv("KAFKA_CONTROLLER_QUORUM_VOTERS", "nonsense")
    assert run(["brokers", "list"], controllers.network()) == 3
    monkeypatch.delenv("KAFKA_CONTROLLER_QUORUM_VOTERS")
    monkeypatch.setenv("KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS", "c-3:9093")
    assert run(["brokers", "list"], controllers.network()) == 0
    assert controllers.addresses == ["c-3:9093"]


def test_the_running_node_says_where_its_controllers_are(
    controllers: FakeControllers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@c-1:9093")
    controllers_file().write_text("zoo-1:2888,zoo-2:2888")
    assert run(["brokers", "list"], controllers.network()) == 0
    assert controllers.addresses == ["zoo-1:2888", "zoo-2:2888"]


@pytest.mark.slow
def test_the_file_of_another_user_is_ignored(
    controllers: FakeControllers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@c-1:9093")
    controllers_file().write_text("mallory:9093")
    of_mallory = SimpleNamespace(st_uid=os.geteuid() + 4_711)
    file = SimpleNamespace(lstat=lambda: of_mallory, read_text=controllers_file().read_text)
    monkeypatch.setattr(container, "controllers_file", lambda: file)
    assert run(["brokers", "list"], controllers.network()) == 0
    assert controllers.addresses == ["c-1:9093"]
