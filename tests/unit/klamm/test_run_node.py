"""The command that starts a module of a node."""

import subprocess
from pathlib import Path

import pytest

from klamm import run_node
from tests.deadline import PROCESSES_S


@pytest.mark.slow
def test_files_in_the_working_directory_are_not_imported(tmp_path: Path) -> None:
    """Users run `klamm quorum recover` in their projects, which may have a `secrets.py`."""
    for name in ("secrets", "argparse", "klamm"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit(f'imported {__file__}')")
    done = subprocess.run(
        run_node.command("controller.recovery", "--help"),
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=PROCESSES_S,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
