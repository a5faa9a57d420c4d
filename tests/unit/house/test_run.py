"""How the Makefile's targets run pytest: real clusters never share the machine with simulators."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.run import WITHOUT_PROCESSES

ROOT = Path(__file__).resolve().parents[3]

SOME_TESTS = """
import os
import pytest

def note(name):
    with open("order.txt", "a") as file:
        print(name, os.environ["PYTEST_XDIST_WORKER_COUNT"], file=file)

@pytest.mark.process
def test_cluster():
    note("cluster")

def test_fails():
    note("unit")
    assert False
"""


def run_tests(directory: Path, *arguments: str) -> int:
    """Run the tests above on one CPU, and return the exit code."""
    (directory / "test_some.py").write_text(SOME_TESTS)
    command = [sys.executable, "-m", "tests.run", "some", "-p", "xdist", *arguments]
    environment = {
        **os.environ,
        "PYTHONPATH": str(ROOT),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "LOKY_MAX_CPU_COUNT": "1",
    }
    return subprocess.run(command, cwd=directory, env=environment, check=False).returncode


@pytest.mark.slow
def test_clusters_run_afterwards_even_if_a_unit_test_has_failed(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    stale = tmp_path / "build/reports/some-process/an-earlier-failure"
    stale.mkdir(parents=True)
    assert run_tests(tmp_path, "-m", "not long") == pytest.ExitCode.TESTS_FAILED
    assert (tmp_path / "order.txt").read_text() == "unit 1\ncluster 1\n"
    reports = {path.parent.name for path in tmp_path.glob("build/reports/*/junit.xml")}
    assert reports == {"some-unit", "some-process"}
    assert not stale.exists()
    assert capfd.readouterr().out.splitlines()[-1].startswith("1 failed, 1 passed in ")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "code"),
    [("cluster", pytest.ExitCode.OK), ("misspelled", pytest.ExitCode.NO_TESTS_COLLECTED)],
)
def test_a_selection_needs_tests_of_only_one_kind(
    tmp_path: Path, name: str, code: pytest.ExitCode
) -> None:
    assert run_tests(tmp_path, "-m", "not long", "-k", name) == code


def test_no_test_with_processes_is_in_a_directory_that_their_run_ignores() -> None:
    files = [path for directory in WITHOUT_PROCESSES for path in (ROOT / directory).rglob("*.py")]
    others = [path for path in files if path != Path(__file__).resolve()]
    assert [path for path in others if "pytest.mark.process" in path.read_text()] == []
