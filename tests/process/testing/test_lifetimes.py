"""How long faults and clusters last, and what one test leaves to the next."""

import gc
import os
import subprocess
import sys
import weakref
from pathlib import Path

import pytest

from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S

pytestmark = pytest.mark.process

SHARING = """
import os, pathlib, signal
from contextlib import suppress
import pytest

def is_refused(kafka):
    try:
        kafka.produce("orders", "a plum")
    except RuntimeError:
        return True
    return False

def test_the_host_starts_in_odd_surroundings(request, monkeypatch, tmp_path):
    agent = tmp_path / "opentelemetry/instrumentation/auto_instrumentation"
    agent.mkdir(parents=True)
    (agent / "sitecustomize.py").write_text("import os; os._exit(1)")
    monkeypatch.setenv("PYTHONPATH", str(agent), prepend=os.pathsep)
    monkeypatch.setenv("PATH", "/nowhere")
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    kafka = request.getfixturevalue("kafka")
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    application = kafka.application(["/bin/sh", "-c", "echo once"])
    kafka.until(lambda: not application.is_running)
    assert application.output.split() == ["once"]

@pytest.mark.skipif(not os.path.exists("/proc"), reason="it finds the relay in /proc")
def test_the_relay_is_killed(kafka):
    def parent(pid):
        return pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1]

    for path in pathlib.Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            is_ours = parent(parent(path.name)) == str(os.getpid())
            if is_ours and b"relay.py" in (path / "cmdline").read_bytes():
                os.kill(int(path.name), signal.SIGKILL)
    kafka.until(lambda: "network has ended" in kafka.state())

@pytest.fixture(scope="class")
def refusing(request):
    kafka = request.getfixturevalue("kafka_session")
    kafka.create_topic("orders")
    kafka.produce("orders", "a pear")
    kafka.fault("Produce", then="INVALID_RECORD", times=None)
    kafka.kill("controller-1")
    return kafka

class TestTheFaultsOfAFixtureLast:
    @pytest.mark.parametrize("run", [1, 2])
    def test_it(self, refusing, run):
        with refusing.killed("controller-1"):
            pass
        assert refusing.nodes == {"controller-1": "down", "broker-1": "running"}
        assert is_refused(refusing)
        refusing.pause("broker-1")

@pytest.fixture
def broken(kafka_session):
    assert set(kafka_session.nodes.values()) == {"running"} and not is_refused(kafka_session)
    kafka_session.refuse("Produce", "INVALID_RECORD")
    pytest.skip()

def test_that_never_runs(broken):
    pass

@pytest.fixture(scope="class")
def never_cut(kafka_session):
    kafka_session.cut("broker-1")

class TestAMistakeOfAFixtureFailsEachTest:
    @pytest.mark.xfail(strict=True)  # Both runs must fail.
    @pytest.mark.parametrize("run", [1, 2])
    def test_it(self, never_cut, run):
        pass

def test_no_fault_is_left(kafka_session):
    assert not is_refused(kafka_session)
"""


def test_no_test_or_fixture_leaves_its_faults_to_later_tests(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\nklamm_controllers = 1\nklamm_brokers = 1\n")
    (tmp_path / "test_it.py").write_text(SHARING)
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-p",
            "klamm_tools.pytest_plugin",
            "--basetemp",
            "temporary",
        ],
        cwd=tmp_path,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        timeout=PROCESSES_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_a_started_cluster_is_kept_until_it_is_closed() -> None:
    reference = weakref.ref(Cluster().start())
    gc.collect()
    kafka = reference()
    assert kafka is not None
    kafka.close()
