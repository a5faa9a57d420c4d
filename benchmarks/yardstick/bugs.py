"""The table of bugs, and the installation of their releases."""

import hashlib
import shutil
import subprocess
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

HERE = Path(__file__).resolve().parent
INSTALL_SECONDS_MAX = 600


@dataclass(frozen=True)
class Bug:
    """An entry of bugs.toml, which describes the fields."""

    name: str
    registry: Literal["pypi", "npm"]
    package: str
    old: str
    fixed: str
    pins: list[str]
    link: str
    kind: Literal["consumer", "producer"]
    needs: list[str]
    bug: str
    strict: bool = False

    @property
    def folder(self) -> Path:
        return HERE / "cases" / self.name


def read_bugs() -> dict[str, Bug]:
    """All bugs by name, in the order of the table."""
    table = tomllib.loads((HERE / "bugs.toml").read_text())
    return {name: Bug(name, **fields) for name, fields in table.items()}


def install(bug: Bug, version: str, cache: Path) -> Path:
    """Install a release of the bug's package with its pins, unless `cache` has it already.

    Returns a virtual environment, or a directory with node_modules. Raises
    `subprocess.SubprocessError` if pip or npm fails, and `OSError` if npm is missing.
    """
    pins = hashlib.sha256(" ".join(bug.pins).encode()).hexdigest()[:6]
    target = cache / f"{bug.package.lstrip('@').replace('/', '-')}-{version}-{pins}"
    complete = target / "complete"
    if complete.exists():
        return target
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir(parents=True)
    if bug.registry == "npm":
        npm = ["npm", "install", "--prefix", str(target), "--no-audit", "--no-fund"]
        commands = [[*npm, "--loglevel=error", f"{bug.package}@{version}", *bug.pins]]
    else:
        pip = [sys.executable, "-m", "pip", "--python", str(target), "install", "--quiet"]
        commands = [
            [sys.executable, "-m", "venv", "--without-pip", str(target)],
            [*pip, "--prefer-binary", f"{bug.package}=={version}", *bug.pins],
        ]
    for command in commands:
        subprocess.run(command, check=True, stdout=sys.stderr, timeout=INSTALL_SECONDS_MAX)
    complete.touch()
    return target
