"""The shortest run whose growth is judged: it finds the planted leaks, and nothing else."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.soak import resources
from tests.soak.settings import WARM_UP_S

pytestmark = [
    pytest.mark.process,
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc"),
]

RUN_S = WARM_UP_S + resources.PERIODS * resources.PERIOD_S_MIN


def test_planted_leaks_are_noticed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    options = ("--seconds", str(RUN_S), "--rate", "0.5", "--plant-leaks")
    done = subprocess.run(
        [sys.executable, "-m", "tests.soak", *options], capture_output=True, text=True, check=False
    )
    output = done.stdout + done.stderr
    assert done.returncode == 1, output
    failures = [line for line in done.stdout.splitlines() if line.startswith("FAILED")]
    for leaked in (resources.MEMORY, resources.DESCRIPTORS, resources.THREADS, resources.DISK):
        assert f"FAILED: broker-1 keeps growing: {leaked.name}" in done.stdout, output
    of_controllers = [line for line in failures if "controller" in line]
    assert f"FAILED: controller-1 keeps growing: {resources.MEMORY.name}" in done.stdout, output
    assert all(resources.MEMORY.name in line for line in of_controllers), output
    assert all("keeps growing" in line for line in failures), output
