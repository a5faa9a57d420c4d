"""Installs a client in a directory. As in toolchains.py, the test is skipped if a tool is missing
or the client cannot be fetched."""

import shutil
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.process.toolchains import fetch_client, run

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]

PYTHON = "3.11"
"""For newer ones, these releases of confluent-kafka have no wheels."""


@dataclass(frozen=True)
class PythonClient:
    requirement: str
    module: str

    def install(self, directory: Path) -> list[str]:
        """Returns the command of the client's program."""
        is_own = sys.version.startswith(f"{PYTHON}.")
        python = sys.executable if is_own else shutil.which(f"python{PYTHON}")
        if python is None:
            pytest.skip(f"needs Python {PYTHON}")
        pip = [sys.executable, "-m", "pip", "install", "--target", ".", "--no-compile"]
        wheels = ["--python-version", PYTHON, "--only-binary", ":all:"]
        fetch_client(directory, [*pip, *wheels, self.requirement])
        # With -S, the newer release in site-packages cannot be imported.
        module = f"{__package__}.{self.module}"
        return ["env", f"PYTHONPATH={directory}:{ROOT}", python, "-S", "-m", module]


@dataclass(frozen=True)
class GoClient:
    project: str
    """A directory beside this file. Its go.mod pins the release."""

    def install(self, directory: Path) -> list[str]:
        """Returns the command of the client's program."""
        project = HERE / self.project
        program = str(directory / "steps")
        fetch_client(project, ["go", "mod", "download"])
        # It is built sooner without optimizations and debugging information.
        build = ["go", "build", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-o", program]
        done = run(project, build, CGO_ENABLED="0")
        assert done.returncode == 0, done.stderr
        return [program]
