"""After real power cuts, a cluster with default settings comes back by itself, with all that has
reached a disk. See tests/process/power."""

import subprocess
import sys

import pytest

from tests.process.doc_pages import ROOT
from tests.process.power.__main__ import UNAVAILABLE

pytestmark = [pytest.mark.process, pytest.mark.system]


@pytest.mark.parametrize(
    ("nodes", "flush"),
    [(1, "default"), (3, "default"), pytest.param(3, "all", marks=pytest.mark.long)],
)
def test_a_cluster_comes_back_after_a_blackout(nodes: int, flush: str) -> None:
    options = [f"--nodes={nodes}", f"--flush={flush}", "--seed=1", "--rounds=2", "--moves=1"]
    command = [sys.executable, "-m", "tests.process.power", *options]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode == UNAVAILABLE:
        pytest.skip(done.stdout.strip())
    assert done.returncode == 0, done.stdout + done.stderr
