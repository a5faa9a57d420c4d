"""What a failed test leaves behind: the load, a JUnit report and the logs of its nodes."""

import os
import re
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.failure_reports import LOG_BYTES_MAX

pytestmark = pytest.mark.process

ROOT = Path(__file__).resolve().parents[3]

WITH_FILES = f"""
import os
import types
import pytest

@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    return tmp_path_factory.mktemp("shared")

@pytest.fixture(scope="module")
def idle_cluster(tmp_path_factory):
    return types.SimpleNamespace(directory=tmp_path_factory.mktemp("idle"))

@pytest.fixture
def containers(tmp_path):
    yield
    (tmp_path / "container.log").write_text("saved by the teardown")
    (tmp_path / "deleted.log").unlink()

def test_passes(tmp_path, shared, idle_cluster):
    idle = idle_cluster.directory / "idle.log"
    for path in (tmp_path / "unrelated.log", shared / "silent.log", idle):
        path.write_text("long ago")
        os.utime(path, (0, 0))

@pytest.mark.parametrize("page", ["docs/a:b.md"])
def test_fails(tmp_path, shared, idle_cluster, containers, page):
    (shared / "long.log").write_text("x" * {LOG_BYTES_MAX} + "last words")
    (shared / "00000000000000000000.log").write_text("a segment")
    (shared / "1.log").write_text("the log of node 1")
    (tmp_path / "deleted.log").write_text("deleted by the teardown")
    assert False
"""

WITH_FIXTURE = """
import pytest

@pytest.mark.klamm(controllers=1, brokers=1)
def test_fails(kafka):
    assert False
"""


def run_tests(directory: Path, source: str, *options: str) -> str:
    """Run a file of tests as the Makefile does, and return pytest's output."""
    (directory / "test_some.py").write_text(source)
    command = [sys.executable, "-m", "pytest", "-p", "tests.failure_reports", *options]
    command += ["--junitxml", "reports/junit.xml", "--basetemp", str(directory / "temporary")]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    result = subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, check=False
    )
    assert result.returncode == pytest.ExitCode.TESTS_FAILED, result.stdout + result.stderr
    return result.stdout


def test_a_failure_keeps_the_load_and_the_logs_that_concern_it(tmp_path: Path) -> None:
    output = run_tests(tmp_path, WITH_FILES, "-p", "xdist", "-n", "1")
    kept = Path("reports/test_some.py-test_fails-docs-a-b.md")
    assert "load average: " in output
    assert re.search(r"the test began at [\d:.]{12}, and failed at [\d:.]{12}", output)
    assert str(kept) in output
    assert {path.name for path in (tmp_path / "reports").iterdir()} == {kept.name, "junit.xml"}
    logs = {path.name: path.read_text() for path in (tmp_path / kept).rglob("*.log")}
    names = ("silent", "long", "1", "idle", "container", "deleted")
    assert set(logs) == {f"{name}.log" for name in names}
    assert len(logs["long.log"]) == LOG_BYTES_MAX
    assert logs["long.log"].endswith("last words")

    cases = list(ElementTree.parse(tmp_path / "reports" / "junit.xml").iter("testcase"))
    assert len(cases) == 2
    for case in cases:
        assert float(case.attrib["time"]) >= 0
        assert case.find("properties/property[@name='load_average']") is not None


def test_a_failure_keeps_the_logs_of_the_kafka_fixture(tmp_path: Path) -> None:
    run_tests(tmp_path, WITH_FIXTURE, "-p", "klamm_tools.pytest_plugin")
    logs = {path.name: path.read_text() for path in (tmp_path / "reports").rglob("*.log")}
    assert set(logs) == {"controller-1.log", "broker-1.log"}
    assert all(logs.values())
