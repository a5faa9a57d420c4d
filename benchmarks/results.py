"""The results of benchmarks, and their Markdown tables."""

import statistics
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
    MB_PER_S = "MB/s"
    PER_S = "per second"
    PERCENT = "%"
    COUNT = ""


class Row(NamedTuple):
    """Something that is measured."""

    what: str
    unit: Unit = Unit.SECONDS
    is_cold: bool = False
    """Whether Kafka's JVM has had no time to compile the code."""

    def cell(self, samples: Sequence[float]) -> str:
        """Format the median with its unit, and the range if the samples differ."""
        median = f"{self._number(statistics.median(samples))} {self.unit.value}".strip()
        lowest = self._number(min(samples))
        highest = self._number(max(samples))
        return median if lowest == highest else f"{median} ({lowest} to {highest})"

    def _number(self, value: float) -> str:
        """Format times and cores with at least two digits, and anything else as a whole number."""
        decimals = 0
        if self.unit in (Unit.SECONDS, Unit.MILLISECONDS, Unit.CORES) and value < 9.95:
            decimals = 1 if value >= 0.995 else 2 if value >= 0.0995 else 3
        return f"{value:,.{decimals}f}"


@dataclass
class Results:
    """The figures of one system. Progress is reported on stderr."""

    system: str
    figures: dict[Row, list[float]] = field(default_factory=dict)
    """For each row, one sample from each time that it was measured."""
    errors: list[str] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)
    """Sentences to print below the table."""
    left_out: set[Row] = field(default_factory=set)
    """Rows that are not meant to have a figure of this system."""

    def cell(self, row: Row) -> str:
        """The text for a table."""
        if row in self.figures:
            return row.cell(self.figures[row])
        return "" if row in self.left_out else MISSING

    def note(self, row: Row, value: float) -> None:
        """Add a sample to a row."""
        self.figures.setdefault(row, []).append(value)
        self.say(f"{row.what}: {row.cell([value])}")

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


def p99(samples: Sequence[float]) -> float:
    """Return the 99th percentile. With up to a hundred samples, that is the maximum."""
    return sorted(samples)[int(len(samples) * 0.99)]


def longest_steps(system: str, by_role_s: Mapping[str, float]) -> str:
    """The remark on the longest step of each kind of node."""
    steps = ", ".join(f"{1_000 * step_s:.0f} ms on a {role}" for role, step_s in by_role_s.items())
    return f"The longest event loop step of {system}, in CPU time: {steps}."


def markdown_table(head: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    """A table whose first column is aligned left, and the others right."""
    alignment = ["---", *("---:" for _ in head[1:])]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (head, alignment, *lines))


class Table(NamedTuple):
    """A table with a column for each system."""

    title: str
    rows: Sequence[Row]
    columns: Sequence[Results]
    note: str = ""

    def markdown(self) -> str:
        """Format the table, followed by its notes and the systems' remarks."""
        lines = []
        for row in self.rows:
            cells = (column.cell(row) for column in self.columns)
            lines.append([f"{row.what} {COLD}" if row.is_cold else row.what, *cells])
        table = markdown_table([self.title, *(column.system for column in self.columns)], lines)
        cold_note = COLD_NOTE if any(row.is_cold for row in self.rows) else ""
        remarks = (remark for column in self.columns for remark in column.remarks)
        return "\n\n".join(filter(None, [table, cold_note, self.note, *remarks]))

    def problems(self) -> list[str]:
        """List the figures that are missing, and then the parts that failed."""
        missing = [
            f'{column.system} has no figure for "{row.what}"'
            for column in self.columns
            for row in self.rows
            if row not in column.figures and row not in column.left_out
        ]
        return missing + [error for column in self.columns for error in column.errors]
