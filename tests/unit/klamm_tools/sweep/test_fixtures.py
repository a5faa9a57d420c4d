"""Which cluster a test gets from `kafka`, `kafka_module` and `kafka_session`. The clusters in here
have no nodes; docs/how-to/test-with-pytest.md runs the fixtures with real ones."""

import socket
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from klamm_tools.local_cluster.fixture_scopes import end_faults
from klamm_tools.local_cluster.processes.layout import HOST
from klamm_tools.pytest_fixtures import _port

HEAD = """
import pytest
from klamm_tools.sweep.fixture_names import CLUSTER

@pytest.fixture(scope="session")
def shop(kafka_session):
    kafka_session.topics.add("orders")
"""

Pytest = Callable[..., str]


class FakeCluster:
    def __init__(self, asked: dict[str, Any]) -> None:
        self.asked = asked
        self.is_running = True
        self.has_fault = False
        self.topics: set[str] = set()
        visit = SimpleNamespace(run=self._run)
        self.remote = SimpleNamespace(keep=lambda _: visit, run=self._run)

    def _run(self, method: object, *_: object) -> None:
        if method is end_faults:
            self.has_fault = False

    def reset(self) -> None:
        assert self.is_running
        self.topics.clear()

    def close(self) -> None:
        self.is_running = False


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[FakeCluster]:
    """The clusters that the fixtures have started."""
    clusters: list[FakeCluster] = []

    def start(config: pytest.Config, **asked: Any) -> FakeCluster:
        assert not _port(config) or not any(cluster.is_running for cluster in clusters)
        clusters.append(FakeCluster(asked))
        return clusters[-1]

    monkeypatch.setattr("klamm_tools.pytest_fixtures._start_cluster", start)
    monkeypatch.setattr("klamm_tools.pytest_fixtures.pytest_runtest_makereport", None)
    return clusters


@pytest.fixture
def run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Pytest:
    """Runs modules of tests with options. Returns the output."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")

    def run(*modules: str, options: str = "") -> str:
        for number, tests in enumerate(modules):
            (tmp_path / f"test_{tmp_path.name}_{number}.py").write_text(HEAD + tests)
        own = (
            "-p",
            "klamm_tools.pytest_plugin",
            "--import-mode=importlib",
            "--capture=sys",
            "--assert=plain",
        )
        pytest.main([*own, "--rootdir", str(tmp_path), *options.split(), str(tmp_path)])
        return capsys.readouterr().out

    return run


@pytest.mark.slow
def test_the_sessions_topics_outlive_tests(run: Pytest, started: list[FakeCluster]) -> None:
    tests = """
def test_first(kafka, shop, request):
    assert kafka.topics == {"orders"} and request.node.stash[CLUSTER] is kafka
    kafka.has_fault = True

def test_plain(kafka):
    assert not kafka.topics

def test_later(shop, request):
    cluster = request.node.stash[CLUSTER]
    assert cluster.topics == {"orders"} and not cluster.has_fault
"""
    assert " 3 passed in" in run(tests)
    assert [cluster.is_running for cluster in started] == [False, False]


@pytest.mark.slow
def test_modules_use_one_cluster_in_turn(run: Pytest, started: list[FakeCluster]) -> None:
    tests = """
def test_first(kafka_module):
    assert not kafka_module.topics
    kafka_module.topics.add("bills")

def test_second(kafka, kafka_module):
    assert kafka is kafka_module and kafka.topics == {"bills"}
"""
    assert " 5 passed in" in run(tests, tests, "def test_plain(kafka): assert not kafka.topics")
    assert len(started) == 1


@pytest.mark.slow
@pytest.mark.usefixtures("started")
def test_a_module_that_uses_both_has_the_sessions_cluster(run: Pytest) -> None:
    tests = """
def test_first(kafka_module):
    kafka_module.topics.add("bills")

def test_both(kafka_module, shop):
    assert kafka_module.topics == {"bills", "orders"}
"""
    assert " 2 passed in" in run(tests)


@pytest.mark.slow
@pytest.mark.usefixtures("started")
def test_a_marker_is_followed_or_refused(run: Pytest) -> None:
    tests = """
pytestmark = pytest.mark.klamm(brokers=1)

def test_module(kafka_module, kafka):
    assert kafka.asked == {"brokers": 1}

@pytest.mark.klamm(brokers=2)
def test_other(kafka_module):
    pass
"""
    told = run(tests)
    assert " 1 failed, 1 passed in" in told
    assert "asks for a different cluster" in told


@pytest.mark.slow
@pytest.mark.usefixtures("started")
def test_one_cluster_at_a_time_has_the_port(run: Pytest) -> None:
    tests = """
def test_plain(kafka): pass

@pytest.mark.klamm(brokers=1)
def test_own(kafka): pass

def test_session(kafka, shop): pass

def test_plain_again(kafka): pass
"""
    told = run(tests, options="-o klamm_port=9092")
    assert " 3 passed, 1 error in" in told
    assert "Only one cluster can use port 9092, and kafka_session is using it." in told


def test_a_block_that_is_never_entered_fails_its_test(run: Pytest) -> None:
    tests = """
from klamm_tools.testing import AsyncCluster, Cluster

def test_cut(): Cluster().cut("broker-1")

def test_slow(): AsyncCluster().slow(ms=1)

def test_kill(): AsyncCluster().kill("broker-1")

def test_cancelled(): AsyncCluster().kill("broker-1").close()

def test_skipped():
    block = Cluster().killed("broker-1")
    pytest.skip()

def test_close():
    kafka = Cluster()
    kafka.paused("broker-1")
    with pytest.raises(RuntimeError, match="never entered"):
        kafka.close()
"""
    output = run(tests)
    assert " 3 failed, 2 passed, 1 skipped in" in output
    assert "_0.py:15: kill() had no effect, because it was never awaited" in output
    assert "_0.py:11: cut() had no effect" in output
    assert "`async with kafka.slow(" in output


@pytest.mark.slow
def test_a_port_that_is_in_use_is_named(run: Pytest) -> None:
    with socket.create_server((HOST, 0)) as other:
        port = other.getsockname()[1]
        told = run("def test_it(kafka): pass", options=f"--klamm-port {port}")
    assert f"Port {port} is in use; with --klamm-port {port}" in told
    assert "ports.py" not in told


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "port", "said"),
    [
        ("", "9092", "add: -o usefixtures=kafka_session"),
        ("kafka", "localhost:9092", "must be a number between 0 and 65535"),
    ],
)
def test_a_port_without_an_effect_is_reported(
    run: Pytest, arguments: str, port: str, said: str
) -> None:
    assert said in run(f"def test_it({arguments}): pass", options=f"--klamm-port {port}")


@pytest.mark.slow
def test_workers_cannot_share_a_port(run: Pytest) -> None:
    tests = """
def test_it(request):
    request.config.workerinput = {"workercount": 2}
    request.getfixturevalue("kafka")
"""
    assert "Run these tests with -n 0" in run(tests, options="--klamm-port 9092")
