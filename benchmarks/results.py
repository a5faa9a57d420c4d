"""The results of benchmarks that run on both Klamm and Apache Kafka, and their Markdown tables."""

import sys
import time
import traceback
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

COLD = "†"
COLD_NOTE = f"{COLD} Includes the start of a JVM, or runs on one that has just started."
MISSING = "missing"
"""In place of the figures of a part that failed or was interrupted."""


class Unit(Enum):
    SECONDS = "s"
    MILLISECONDS = "ms"
    CORES = "cores"
    MEGABYTES = "MB"
    PERCENT = "%"
    COUNT = ""


class Row(NamedTuple):
    """Something that is measured."""

    what: str
    unit: Unit = Unit.SECONDS
    is_cold: bool = False
    """Whether Kafka's JVM has had no time to compile the code."""

    def cell(self, value: float) -> str:
        """The value and its unit: two digits for times and cores, else a whole number."""
        decimals = 0
        if self.unit in (Unit.SECONDS, Unit.MILLISECONDS, Unit.CORES) and value < 9.95:
            decimals = 1 if value >= 0.995 else 2 if value >= 0.0995 else 3
        return f"{value:,.{decimals}f} {self.unit.value}".strip()


@dataclass
class Results:
    """The figures of one system. Progress is reported on stderr."""

    system: str
    figures: dict[Row, float] = field(default_factory=dict)
    errors: list[str] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)
    """Sentences with figures that the other system has no counterpart for."""
    left_out: set[Row] = field(default_factory=set)
    """Rows that are not meant to have a figure of this system."""

    def cell(self, row: Row) -> str:
        """The text for a table."""
        if row in self.figures:
            return row.cell(self.figures[row])
        return "" if row in self.left_out else MISSING

    def note(self, row: Row, value: float) -> None:
        self.figures[row] = value
        self.say(f"{row.what}: {row.cell(value)}")

    def say(self, text: str) -> None:
        print(f"{time.strftime('%T')} {self.system}: {text}", file=sys.stderr, flush=True)

    @contextmanager
    def part(self, name: str) -> Iterator[None]:
        """Run a part of a benchmark. If it fails, note why and go on with the next one."""
        self.say(f"{name}…")
        try:
            yield
        except Exception as error:
            traceback.print_exc()
            self.errors.append(f"{self.system}, {name}: {type(error).__name__}: {error}")


def longest_steps(by_role_s: Mapping[str, float]) -> str:
    """The remark on the longest step of each kind of node."""
    steps = ", ".join(f"{1_000 * step_s:.0f} ms on a {role}" for role, step_s in by_role_s.items())
    return f"The longest step of Klamm's event loops, in CPU time: {steps}."


def markdown_table(head: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    """A table whose first column is aligned left, and the others right."""
    alignment = ["---", *("---:" for _ in head[1:])]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (head, alignment, *lines))


def markdown(title: str, rows: Iterable[Row], columns: Sequence[Results]) -> str:
    """A table with a column for each system, and their remarks."""
    lines = []
    for row in rows:
        cells = (column.cell(row) for column in columns)
        lines.append([f"{row.what} {COLD}" if row.is_cold else row.what, *cells])
    table = markdown_table([title, *(column.system for column in columns)], lines)
    return "\n\n".join([table, *(remark for column in columns for remark in column.remarks)])


def as_json(rows: Iterable[Row], columns: Sequence[Results]) -> list[dict[str, object]]:
    """For each row its text, its unit, and the figure of each system; None if that is missing."""
    return [
        {
            "what": row.what,
            "unit": row.unit.value,
            "cold": row.is_cold,
            "figures": {column.system: column.figures.get(row) for column in columns},
        }
        for row in rows
    ]
