"""A cluster runs without what only Linux has."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from klamm_tools.local_cluster.processes.environment import node_environment
from tests.deadline import PROCESSES_S

pytestmark = pytest.mark.process

LIKE_MACOS = Path(__file__).with_name("like_macos")

Klamm = Callable[..., str]


@pytest.fixture
def klamm(tmp_path: Path) -> Iterator[Klamm]:
    """Runs a command, and returns what it prints."""
    environment = {
        **node_environment(),
        "PYTHONPATH": str(LIKE_MACOS),
        "KLAMM_STATE_DIR": str(tmp_path / "state"),
    }

    def run(*words: str, typed: str = "") -> str:
        done = subprocess.run(
            [sys.executable, "-m", "klamm_tools.cli", *words, "--dir", str(tmp_path / "cluster")],
            input=typed,
            capture_output=True,
            text=True,
            timeout=PROCESSES_S,
            env=environment,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    missing = subprocess.run([sys.executable, "-c", "open('/proc/stat')"], env=environment)
    assert missing.returncode == 1, "this Python does not act like one on macOS"
    yield run
    run("down")


def test_a_secure_cluster_loses_a_broker_and_keeps_its_records(klamm: Klamm) -> None:
    one_of_each = ("--controllers", "1", "--brokers", "1", "--base-port", "0")
    klamm("up", "--detach", "--secure", *one_of_each)
    klamm("topics", "create", "orders")
    klamm("produce", "orders", typed="three apples\n")
    assert klamm("kill", "broker-1") == "broker-1 killed\n"
    assert klamm("start", "broker-1") == "broker-1 started\n"
    assert klamm("start", "broker-1") == "broker-1 is already running\n"
    read = klamm("consume", "orders", "--from-beginning", "--max-messages", "1")
    assert "three apples" in read
