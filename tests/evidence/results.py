"""Stores each row's latest result."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any

RESULTS = Path("tests/evidence/results.json")
OUTPUTS = Path("benchmarks/recorded")
"""Both paths are relative to the repository's root."""


class Outcome(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    TIMED_OUT = "timed out"
    SKIPPED = "skipped"


@dataclass(frozen=True, kw_only=True)
class Load:
    """The system's load average over one minute."""

    before: float
    """This shows whether anything else was running."""
    mean: float
    """The mean during the run, which includes the row's own processes."""


@dataclass(frozen=True, kw_only=True)
class Result:
    outcome: Outcome
    command: str
    commit: str
    build: str
    """The build id that `klamm --version` prints."""
    date: str
    machine: str
    seconds: int
    summary: str
    """The command's last line, or why it was skipped or stopped."""
    note: str = ""
    """A person's explanation, from `--note`."""
    load: Load | None = None
    """None if the row was skipped."""


def load(root: Path) -> dict[str, Result]:
    """Return the recorded results by row name."""
    stored = json.loads((root / RESULTS).read_text())
    return {name: _result(fields) for name, fields in stored.items()}


def _result(fields: dict[str, Any]) -> Result:
    fields["outcome"] = Outcome(fields["outcome"])
    fields["load"] = fields["load"] and Load(**fields["load"])
    return Result(**fields)


def save(root: Path, results: Mapping[str, Result]) -> None:
    """Write the results."""
    stored = {name: asdict(results[name]) for name in sorted(results)}
    (root / RESULTS).write_text(json.dumps(stored, indent=2, ensure_ascii=False) + "\n")
