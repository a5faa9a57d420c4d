"""How pytest runs a test again. The tests in here have a fixture `kafka` that is no cluster."""

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

HEAD = """
import time

import pytest

@pytest.fixture
def kafka():
    pass
"""

Pytest = Callable[..., str]
FAILED = pytest.ExitCode.TESTS_FAILED


@pytest.fixture
def run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Pytest:
    """Runs tests, which must pass, with options. Returns the output."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setattr("klamm_tools.sweep.item.POLL_S", 0.02)
    monkeypatch.setattr(
        "klamm_tools.sweep.item.gc.collect", lambda: 0
    )  # It is slow after many tests.

    def run(tests: str, *options: str, expected: int = pytest.ExitCode.NO_TESTS_COLLECTED) -> str:
        file = tmp_path / f"{tmp_path.name}.py"
        file.write_text(HEAD + tests)
        own = ("-p", "klamm_tools.pytest_plugin", "--import-mode=importlib", "--capture=sys")
        status = pytest.main([*own, "--rootdir", str(tmp_path), *options, str(file)])
        told = capsys.readouterr().out
        assert status == expected, told
        return told

    return run


def test_a_run_does_not_see_the_attributes_of_the_one_before(run: Pytest) -> None:
    tests = """
class TestShop:
    def test_it(self, kafka):
        assert not hasattr(self, "shop")
        self.shop = "open"
"""
    assert "because it sent nothing" in run(tests, "--klamm-sweep")


def test_a_test_that_catches_all_errors_is_stopped(run: Pytest) -> None:
    tests = """
CAUGHT, RUNS = [], []

@pytest.fixture(autouse=True)
def counted():
    RUNS.append(1)

def test_it(kafka):
    try:
        time.sleep(600 if len(RUNS) == 1 else 0)  # A test that hangs; the sweep ends it at once.
    except Exception as error:
        CAUGHT.append(error)
    assert not CAUGHT
"""
    told = run(tests, "--klamm-sweep", "--klamm-sweep-timeout=0.01", expected=FAILED)
    assert "The sweep: NOT FINISHED because it fails without faults" in told
    assert "1 failed" in told.splitlines()[-1]


def test_markers_for_the_sweep_and_for_the_cluster_do_not_hide_one_another(
    run: Pytest, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Asked(dict[str, object]):
        remote = Mock()

        def close(self) -> None:
            pass

    monkeypatch.setattr(
        "klamm_tools.pytest_fixtures._start_cluster", lambda _, **asked: Asked(asked)
    )
    watch = SimpleNamespace(read=lambda _: "", run=lambda _, result: result)
    monkeypatch.setattr("klamm_tools.sweep.item.begin_watch", lambda *_, **__: watch)
    tests = """
del kafka

@pytest.mark.klamm(brokers=1)
class TestSmall:
    @pytest.mark.klamm(sweep=True)
    def test_one(self, kafka):
        assert kafka == {"brokers": 1}

@pytest.mark.klamm(sweep=True)
class TestSwept:
    @pytest.mark.klamm(brokers=2)
    def test_two(self, kafka):
        assert kafka == {"brokers": 2}
"""
    told = run(tests, expected=pytest.ExitCode.OK)
    assert "test_one: not swept" in told
    assert "test_two: not swept" in told


def test_a_sweep_of_nothing_says_so(run: Pytest) -> None:
    told = run("def test_it(): pass", "--klamm-sweep")
    assert told.endswith("swept: no test uses kafka_session or kafka_module or kafka.\n")


def test_there_is_progress_in_a_quiet_run(run: Pytest) -> None:
    assert "\n  run 2 of 2 without faults\n" in run(
        "def test_it(kafka): pass", "--klamm-sweep", "-q"
    )


def test_a_bad_file_of_accepted_findings_is_a_usage_error(run: Pytest, tmp_path: Path) -> None:
    (tmp_path / "klamm-accepted.txt").write_text("all of them")
    run("", "--klamm-sweep", expected=pytest.ExitCode.USAGE_ERROR)


def test_an_unknown_fault_is_named(run: Pytest) -> None:
    run("", "--klamm-sweep-only=Metadata", expected=pytest.ExitCode.USAGE_ERROR)


def test_a_fixture_that_hangs_in_its_teardown_does_not_let_others_outlive_the_run(
    run: Pytest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("klamm_tools.sweep.item.TEARDOWN_S", 0.0)
    tests = """
RUNS = []

@pytest.fixture
def basket():
    return []

@pytest.fixture
def shop():
    RUNS.append(1)
    yield
    time.sleep(600 if len(RUNS) == 1 else 0)  # It hangs; the sweep ends it at once.

def test_it(kafka, basket, shop):
    basket.append("pear")
    assert basket == ["pear"]
"""
    told = run(tests, "--klamm-sweep", "--klamm-sweep-timeout=0.01", expected=FAILED)
    assert "The sweep: NOT FINISHED" in told, "the last run has passed by itself"
