"""The README's test in other people's projects: beside what they patch, and with their variables.

Each case runs pytest in a new project, with the real libraries. `make test-all` combines several
surroundings in one run; the long tests try each one alone.
"""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S, until
from tests.process.running import processes_with

pytestmark = pytest.mark.process

README = Path(__file__).parents[3] / "README.md"
HOW_TO = README.parent / "docs" / "how-to" / "test-with-pytest.md"

MORE_TESTS = """
import pytest

def test_waits_end(kafka, monkeypatch):
    monkeypatch.setattr("socket.socket", None)  # Much like pytest-socket.
    with pytest.raises(TimeoutError, match="after 0.1 s waiting for group nobody"):
        kafka.wait_for_group("nobody", timeout=0.1)
    with pytest.raises(TimeoutError, match="after 0.1 s waiting for this fault"):
        kafka.refuse("Produce", "NOT_ENOUGH_REPLICAS").wait(timeout=0.1)

@pytest.mark.asyncio
async def test_coroutines(async_kafka):
    await async_kafka.create_topic("orders")
    async with await async_kafka.refuse("Produce", "NOT_ENOUGH_REPLICAS") as fault:
        await async_kafka.produce("orders", "two pears", retry_backoff_ms=1)
        await fault.wait()
    assert await async_kafka.records("orders") == ["two pears"]
    with pytest.raises(TimeoutError, match="after 0.1 s waiting for group nobody"):
        await async_kafka.wait_for_group("nobody", timeout=0.1)

def test_the_report_has_the_events_of_this_test(kafka, request):
    kafka.create_topic("bills")
    request.addfinalizer(lambda: check_report(request.config.last_report))
    pytest.fail("on purpose")

def check_report(report):
    timeline = dict(report.sections)["what happened to the Kafka cluster"]
    assert "created bills" in timeline
    assert "created orders" not in timeline
"""

CONFTEST = """
import pytest

@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    item.config.last_report = (yield).get_result()
"""

GREENLETS = """
from gevent import monkey, spawn
monkey.patch_all()
import pytest

@pytest.fixture(autouse=True)
def other_greenlets_run_during_a_wait(kafka):
    worker = spawn(kafka.topics)
    kafka.until(worker.successful)
"""

WORKER = """
import os, signal
import pytest

@pytest.fixture(scope="session")
def worker():
    return []

@pytest.fixture(autouse=True)
def forks_once(kafka, worker):
    if not worker:
        worker.append(os.fork())
        while worker == [0]:
            signal.pause()
        open("../worker", "w").write(str(worker[0]))
"""


def autouse(imported: str, patch: str) -> str:
    """A fixture that patches something from before the cluster's start until a test's end."""
    name = re.sub(r"\W", "_", patch)
    return f"""
import {imported}
import pytest

@pytest.fixture(autouse=True)
def patches_{name}():
    with {imported}.{patch}:
        yield
"""


class Surroundings(NamedTuple):
    conftest: str = ""
    variables: Mapping[str, str] = {}
    """`{project}` stands for the project's directory."""
    temporary: str = ""
    """A part of the path of TMPDIR."""


SURROUNDINGS = {
    "frozen-past": Surroundings(autouse("freezegun", "freeze_time('2024-01-01')")),
    "frozen-future": Surroundings(autouse("freezegun", "freeze_time('2124-01-01')")),
    "frozen-now": Surroundings(autouse("freezegun", "freeze_time()")),
    "ticking-past": Surroundings(autouse("freezegun", "freeze_time('2024-01-01', tick=True)")),
    "jumping": Surroundings(autouse("freezegun", "freeze_time(auto_tick_seconds=3600)")),
    "travel-past": Surroundings(autouse("time_machine", "travel(0)")),
    "travel-future": Surroundings(autouse("time_machine", "travel(5e9, tick=False)")),
    "mocked-sleep": Surroundings(
        autouse("unittest.mock", "patch('asyncio.sleep')")
        + autouse("unittest.mock", "patch('time.sleep')")
    ),
    "mocked-clients": Surroundings(autouse("unittest.mock", "patch('confluent_kafka.Producer')")),
    "uvloop": Surroundings(
        "import asyncio, uvloop\nasyncio.set_event_loop_policy(uvloop.EventLoopPolicy())\n"
    ),
    "gevent": Surroundings(GREENLETS),
    "forked-worker": Surroundings(WORKER),
    "long-tmpdir": Surroundings(temporary="sandbox" * 16),
    "comma-in-tmpdir": Surroundings(temporary="python=3.11,os=linux"),
    "metrics": Surroundings(variables={"PROMETHEUS_MULTIPROC_DIR": "{project}"}),
    "relative-metrics": Surroundings(variables={"prometheus_multiproc_dir": "../project"}),
    "other-variables": Surroundings(
        variables={
            "GRPC_DNS_RESOLVER": "none",
            "GRPC_POLL_STRATEGY": "none",
            "PYTHONOPTIMIZE": "1",
            "KAFKA_NODE_ID": "77",
        }
    ),
    "coverage": Surroundings(variables={"COVERAGE_PROCESS_START": "{project}/pytest.ini"}),
}

COMBINED = (
    ("frozen-future", "mocked-sleep", "long-tmpdir", "comma-in-tmpdir", "metrics"),
    ("travel-past", "mocked-clients", "uvloop", "forked-worker", "other-variables"),
    ("gevent", "relative-metrics"),
)
ALONE = [pytest.param((name,), marks=pytest.mark.long) for name in SURROUNDINGS]

PYTEST_INI = """
[pytest]
addopts = -p klamm_tools.pytest_plugin -p pytest_asyncio.plugin -p no:cacheprovider
asyncio_default_fixture_loop_scope = function
klamm_controllers = {controllers}

[coverage:run]
data_file = {project}/coverage
parallel = true
"""


@pytest.mark.parametrize("names", [*COMBINED, *ALONE], ids="+".join)
def test_the_fixture_works_and_leaves_nothing_behind(tmp_path: Path, names: Sequence[str]) -> None:
    chosen = [SURROUNDINGS[name] for name in names]
    project = tmp_path / "project"
    temporary = tmp_path.joinpath("tmp", *(row.temporary for row in chosen))
    project.mkdir()
    temporary.mkdir(parents=True)
    (of_readme,) = re.findall(r"```python\n(.*?)```", README.read_text(), re.DOTALL)
    files = {
        "pytest.ini": PYTEST_INI.format(
            project=project, controllers=3 if names == COMBINED[0] else 1
        ),
        "conftest.py": "".join(row.conftest for row in chosen) + CONFTEST,
        "test_shop.py": of_readme + MORE_TESTS,
    }
    for name, text in files.items():
        (project / name).write_text(text)
    variables = {
        name: value.format(project=project)
        for row in chosen
        for name, value in row.variables.items()
    }
    own = {"TMPDIR": str(temporary), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    workers = []
    try:
        output = run_pytest(project, {**os.environ, **own, **variables})
        workers = [int(file.read_text()) for file in tmp_path.glob("worker")]
        assert re.search(r"\b1 failed, 3 passed(, \d+ warnings?)? in", output), output
        assert "FAILED test_shop.py::test_the_report_has" in output, output
        assert not any(temporary.iterdir())
        written = {path.name for path in project.iterdir()} - {*files, "__pycache__"}
        assert len(written) == ("coverage" in names), "only pytest's own process is measured"
        until(lambda: processes_with(f"TMPDIR={temporary}") <= {*workers}, "all processes to end")
    finally:
        for pid in processes_with(f"TMPDIR={temporary}") | {*workers}:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


@pytest.mark.parametrize(
    ("patch", "message"),
    [
        ("patch('os.path.exists', return_value=False)", "by pyfakefs. Request the Klamm"),
        ("patch('subprocess.Popen')", "subprocess.Popen is replaced by a mock. Start the"),
    ],
    ids=["file system", "processes"],
)
def test_what_cannot_work_fails_at_once_with_the_way_out(
    tmp_path: Path, patch: str, message: str
) -> None:
    project = tmp_path / "project"
    project.mkdir()
    (project / "pytest.ini").write_text(PYTEST_INI.format(project=project, controllers=1))
    (project / "test_it.py").write_text(autouse("unittest.mock", patch) + "def test(kafka): pass")
    assert message in run_pytest(project, {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"})


@pytest.mark.klamm(controllers=1, brokers=1)
def test_the_example_with_two_clocks(kafka: Cluster) -> None:
    blocks = re.findall(r"```python\n(.*?)```", HOW_TO.read_text(), re.DOTALL)
    names: dict[str, Any] = {}
    exec(next(block for block in blocks if "freeze_time" in block), names)
    names["test_a_week_passes"](kafka)


def run_pytest(project: Path, environment: Mapping[str, str]) -> str:
    """Returns the output. It goes to a file, because a worker would keep a pipe open."""
    path = project.with_name("output")
    with path.open("w") as output:
        subprocess.run(
            [sys.executable, "-m", "pytest", "-q"],
            cwd=project,
            env=environment,
            stdout=output,
            stderr=output,
            timeout=PROCESSES_S,
            check=False,
        )
    return path.read_text()
