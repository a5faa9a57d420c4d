"""After real power cuts, a cluster with default settings comes back by itself, with everything
that it has acknowledged. See tests/process/power."""

import subprocess
import sys

import pytest

from tests.process.doc_pages import ROOT
from tests.process.power.__main__ import UNAVAILABLE

pytestmark = [pytest.mark.process, pytest.mark.system]


@pytest.mark.parametrize(
    ("nodes", "disks", "rounds"),
    [(1, "own", 2), (3, "shared", 3), pytest.param(3, "own", 3, marks=pytest.mark.long)],
)
def test_a_cluster_comes_back_after_a_blackout(nodes: int, disks: str, rounds: int) -> None:
    options = [f"--nodes={nodes}", f"--disks={disks}", "--seed=1", f"--rounds={rounds}"]
    command = [sys.executable, "-m", "tests.process.power", *options]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode == UNAVAILABLE:
        pytest.skip(done.stdout.strip())
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.endswith(f"Rounds: {rounds}.\n")
