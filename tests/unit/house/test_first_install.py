"""A new clone can be installed with an old default Python, with uv, or on Windows."""

import os
import shutil
import subprocess
import sys
import tomllib
import venv
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]

OLD_PYTHON = """
import os, sys
sys.version_info = (3, 10, 13)
if sys.argv[1] == "-c":
    exec(sys.argv[2])
else:
    os.mkdir(sys.argv[-1])
"""


def make_venv_with_old_python(clone: Path) -> "subprocess.CompletedProcess[str]":
    shutil.copy(ROOT / "Makefile", clone)
    (clone / "old.py").write_text(OLD_PYTHON)
    return subprocess.run(
        ["make", ".venv/bin/pip", f"PYTHON='{sys.executable}' old.py"],
        cwd=clone,
        env={"PATH": os.environ["PATH"]},
        capture_output=True,
        text=True,
        check=False,
    )


def test_make_rejects_an_old_python_before_creating_the_venv(tmp_path: Path) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    oldest = project["requires-python"].removeprefix(">=")
    result = make_venv_with_old_python(tmp_path)
    assert result.returncode != 0
    assert f"needs Python {oldest} or newer, but found 3.10" in result.stderr
    assert "PYTHON=" in result.stderr
    assert not (tmp_path / ".venv").exists()


@pytest.mark.slow
def test_make_reuses_a_venv_without_pip(tmp_path: Path) -> None:
    """`uv run` creates one, often with a newer Python than the system's."""
    venv.create(tmp_path / ".venv", symlinks=True)
    result = make_venv_with_old_python(tmp_path)
    assert result.returncode == 0, result.stderr
    assert (tmp_path / ".venv/bin/pip").exists()


@pytest.mark.skipif(
    not (ROOT / ".git").exists(), reason="a ZIP or sdist has no Git checkout filters to test"
)
@pytest.mark.parametrize(
    "path", ["deploy/layout.sh", "deploy/confluent/run", "Makefile", ".ci/run"]
)
def test_a_windows_checkout_keeps_unix_line_endings(path: str) -> None:
    command = ["git", "-c", "core.autocrlf=true", "cat-file", "--filters", f"HEAD:{path}"]
    assert b"\r" not in subprocess.check_output(command, cwd=ROOT)
