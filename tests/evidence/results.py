"""Stores each row's latest result, and turns the results into a page."""

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path

from tests.evidence.rows import Row

RESULTS = Path("tests/evidence/results.json")
PAGE = Path("docs/development/evidence.md")
OUTPUTS = Path("benchmarks/recorded")
"""These three paths are relative to the repository's root."""

INTRODUCTION = """\
# Recorded runs

<!-- Written by `make evidence`. Do not edit. -->

These checks and benchmarks take too long for CI, so they run before a release. Each row shows its
latest full run, so it stays **failed** if only the failing tests were fixed and rerun. The last
column gives the reason for each failure.
[CONTRIBUTING.md](../../CONTRIBUTING.md#record-the-long-checks) explains how to repeat the runs.

| row | result | command | commit | date | machine | duration | details |
|---|---|---|---|---|---|---|---|
"""


class Outcome(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    TIMED_OUT = "timed out"
    SKIPPED = "skipped"


@dataclass(frozen=True, kw_only=True)
class Result:
    outcome: Outcome
    command: str
    commit: str
    date: str
    machine: str
    seconds: int
    summary: str
    """The command's last line, or why it was skipped or stopped."""
    note: str = ""
    """A person's explanation, from `--note`."""


def load(root: Path) -> dict[str, Result]:
    """Return the recorded results by row name."""
    stored = json.loads((root / RESULTS).read_text())
    return {
        name: Result(**fields | {"outcome": Outcome(fields["outcome"])})
        for name, fields in stored.items()
    }


def save(root: Path, rows: Iterable[Row], results: Mapping[str, Result]) -> None:
    """Write the results and the page."""
    stored = {name: asdict(results[name]) for name in sorted(results)}
    (root / RESULTS).write_text(json.dumps(stored, indent=2, ensure_ascii=False) + "\n")
    (root / PAGE).write_text(page(rows, results))


def page(rows: Iterable[Row], results: Mapping[str, Result]) -> str:
    """Return the page as Markdown."""
    lines = (f"| {' | '.join(_cells(row, results.get(row.name)))} |\n" for row in rows)
    return INTRODUCTION + "".join(lines)


def _cells(row: Row, result: Result | None) -> list[str]:
    if result is None:
        return [row.name, "**not run**", f"`{row.command}`", *[""] * 5]
    has_passed = result.outcome is Outcome.PASSED
    details = result.summary.replace("|", r"\|")
    if row.keeps_output and result.outcome in (Outcome.PASSED, Outcome.FAILED):
        link = f"[output](../../{OUTPUTS}/{row.name}.txt)"
        details = link if has_passed else f"{details} ({link})"
    return [
        row.name,
        result.outcome if has_passed else f"**{result.outcome}**",
        f"`{result.command}`",
        result.commit,
        result.date,
        result.machine,
        f"{result.seconds // 60} min {result.seconds % 60} s",
        f"{details.rstrip('.')}. {result.note}" if result.note else details,
    ]
