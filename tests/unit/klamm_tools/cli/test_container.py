"""`docker exec CONTAINER klamm …` uses the cluster of the container."""

import os
import socket
from pathlib import Path
from types import SimpleNamespace

import pytest

from klamm.common.errors import UnreachableError
from klamm.config.broker import BrokerConfig
from klamm.config.sources import from_environment
from klamm_tools.cli import container, target
from klamm_tools.cli.app import run
from klamm_tools.container.machine import broker_file, controllers_file
from klamm_tools.container.nodes import describe_broker, describe_controllers
from tests.unit.klamm_tools.cli.fake_controllers import FakeControllers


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


def test_a_controller_that_has_joined_is_asked_in_its_own_container() -> None:
    variables = {
        "KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": "c-1:9093,c-2:9093",
        "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_LISTENERS": "CONTROLLER://c-7:9093",
    }
    settings = tuple(from_environment(variables))
    assert describe_controllers(settings, has_controller=True) == "c-1:9093,c-2:9093,c-7:9093"
    assert describe_controllers(settings, has_controller=False) == "c-1:9093,c-2:9093"


def test_the_brokers_are_found_without_controllers_while_the_own_one_listens(
    controllers: FakeControllers,
) -> None:
    controllers.down = True
    controllers_file().write_text("c-1:9093")
    with socket.create_server(("127.0.0.1", 0)) as broker:
        address = f"127.0.0.1:{broker.getsockname()[1]}"
        config = BrokerConfig.for_tests(listeners=f"PLAINTEXT://{address}")
        broker_file().write_text(describe_broker(config))
        found = target.brokers(controllers.network(), target.find(None, None, None), 1)
        assert (found.servers, found.identity.cluster_id) == (address, config.cluster_id)
        with pytest.raises(UnreachableError):
            target.brokers(controllers.network(), target.find(None, "other:9093", None), 1)
    with pytest.raises(UnreachableError):
        target.brokers(controllers.network(), target.find(None, None, None), 1)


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
