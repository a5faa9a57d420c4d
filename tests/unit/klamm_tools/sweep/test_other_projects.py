"""pytest loads Klamm's plugin in every project. One that does not use it must not notice."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import klamm_tools

COMMANDS = Path(os.environ.get("COMMANDS", Path(sys.executable).parent))
"""`make release` names other environments, with other versions of pytest."""

CONFTEST = """
import pytest

def pytest_addoption(parser):
    parser.addoption("--kafka")
    parser.addini("kafka", "an address")

def pytest_configure(config):
    config.addinivalue_line("markers", "kafka: needs a broker")

@pytest.fixture(scope="session")
def kafka(request):
    return request.config.getoption("kafka")
"""

TESTS = """
import sys

import pytest

@pytest.mark.kafka
def test_own_fixture(kafka):
    assert kafka == "elsewhere:9092"

@pytest.mark.xfail(strict=True)  # Fails on purpose, so that Klamm's hooks see a failure.
def test_that_fails(kafka):
    assert not kafka

def test_imports():
    packages = ("klamm.", "klamm_tools.", "grpc", "confluent")
    assert {name for name in sys.modules if name.startswith(packages)} == {
        "klamm_tools.pytest_plugin", "klamm_tools.pytest_fixtures", "klamm_tools.sweep",
        "klamm_tools.sweep.plugin", "klamm_tools.sweep.fixture_names",
    }
"""


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("-p", "xdist.plugin", "-n", "1")], ids=["alone", "xdist"])
def test_a_project_with_its_own_kafka(tmp_path: Path, options: tuple[str, ...]) -> None:
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_own.py").write_text(TESTS)
    strict = ("-W", "error", "--strict-markers", "--strict-config", "-p", "no:cacheprovider")
    own = ("-p", "klamm_tools.pytest_plugin", "--kafka=elsewhere:9092")
    base = f"--basetemp={tmp_path / 'base'}"  # Or it would delete the files of earlier runs.
    done = subprocess.run(
        [COMMANDS / "pytest", *strict, *own, base, *options],
        cwd=tmp_path,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONWARNINGS": "error"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    assert "2 passed, 1 xfailed" in done.stdout


def test_hooks_are_written_for_old_versions_of_pluggy() -> None:
    """Before 1.2, `hookimpl(wrapper=True)` is a TypeError. Write `hookwrapper=True`."""
    sources = Path(klamm_tools.__file__).parent.rglob("*.py")
    assert [path for path in sources if re.search(r"\bwrapper=True", path.read_text())] == []
