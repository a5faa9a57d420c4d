"""Shares a time budget between randomized searches.

A *search* is a command that takes a seed, and exits with 0 unless it finds a bug. A *run* is one
execution of that command. Each run gets its own process, so it can hang or crash without affecting
the others, and the replay command in the report is exactly the command that failed.
"""

import asyncio
import random
import shlex
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

SEED_MAX = 10**9
PROGRESS_S = 10.0
"""The minimum time between two progress lines."""


class Search(NamedTuple):
    name: str
    module: str
    options: tuple[str, ...] = ()
    """The arguments that come before the seed."""
    shares: float = 1
    """Each search gets a part of the budget in proportion to this."""

    @property
    def simulator(self) -> str:
        return self.name.partition("/")[0]

    def arguments(self, seed: int) -> list[str]:
        """The arguments that make Python run this seed."""
        return ["-m", self.module, *self.options, str(seed)]


class Outcome(Enum):
    PASSED = "passed"
    FAILED = "failed"
    HUNG = "hung"


class Result(NamedTuple):
    outcome: Outcome
    output: str = ""


async def run_python(arguments: Sequence[str], timeout_s: float) -> Result:
    """Run Python in a new process, which is killed after `timeout_s` or on cancellation."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, *arguments, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    try:
        async with asyncio.timeout(timeout_s):
            output, _ = await process.communicate()
    except TimeoutError:
        return Result(Outcome.HUNG, f"Killed after {timeout_s:g} s.")
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.kill()
            await process.communicate()
    if process.returncode == 0:
        return Result(Outcome.PASSED)
    text = output.decode(errors="replace")
    return Result(Outcome.FAILED, f"{text}Exit status {process.returncode}.")


@dataclass
class Row:
    """The totals of one search."""

    search: Search
    active_runs: int = 0
    finished_runs: int = 0
    spent_s: float = 0.0
    failures: list[str] = field(default_factory=list)
    """The replay command of each run that failed or hung."""

    @property
    def spent_s_per_share(self) -> float:
        return self.spent_s / self.search.shares


class Budget:
    """Starts runs until `seconds` have passed since its creation, and lets the last ones finish."""

    def __init__(
        self,
        searches: Sequence[Search],
        seconds: float,
        run: Callable[[Sequence[str]], Awaitable[Result]],
    ) -> None:
        self.rows = [Row(search) for search in searches]
        self._seconds = seconds
        self._run = run
        self._started_s = time.monotonic()
        self._next_progress_s = 0.0

    @property
    def failures(self) -> list[str]:
        return [failure for row in self.rows for failure in row.failures]

    @property
    def _elapsed_s(self) -> float:
        return time.monotonic() - self._started_s

    async def spend(self, jobs: int) -> None:
        """Keep `jobs` runs going at a time. Prints progress, and each failure as it happens."""
        async with asyncio.TaskGroup() as workers:
            for _ in range(jobs):
                workers.create_task(self._work())

    async def _work(self) -> None:
        while self._elapsed_s < self._seconds:
            # A run's time is only known when it ends. Idle rows go first, or else every worker
            # would pick the same row. Random ties let short budgets cover different rows each time.
            row = min(
                self.rows, key=lambda row: (row.active_runs, row.spent_s_per_share, random.random())
            )
            await self._run_once(row)
            if self._elapsed_s >= self._next_progress_s:
                self._next_progress_s = self._elapsed_s + PROGRESS_S
                print(self._progress(), flush=True)

    async def _run_once(self, row: Row) -> None:
        arguments = row.search.arguments(random.randrange(SEED_MAX))
        started_s = time.monotonic()
        row.active_runs += 1
        result = await self._run(arguments)
        row.active_runs -= 1
        row.finished_runs += 1
        row.spent_s += time.monotonic() - started_s
        if result.outcome is not Outcome.PASSED:
            failure = f"{result.outcome.value}: python {shlex.join(arguments)}"
            row.failures.append(failure)
            print(f"\n{failure}\n{result.output}\n", flush=True)

    def _progress(self) -> str:
        runs = sum(row.finished_runs for row in self.rows)
        covered = sum(row.finished_runs > 0 for row in self.rows)
        return (
            f"{self._elapsed_s:.0f} of {self._seconds:g} s: {runs} seeds, "
            f"{covered} of {len(self.rows)} searches covered, {len(self.failures)} failed"
        )

    def report(self) -> str:
        """Tables of the seeds per search and per simulator, followed by a replay command for each
        failure."""
        lines = [" seeds  failed  seconds  search"]
        by_simulator: dict[str, list[Row]] = {}
        for row in self.rows:
            lines.append(_totals(row.search.name, [row]))
            by_simulator.setdefault(row.search.simulator, []).append(row)
        lines += ["", " seeds  failed  seconds  simulator"]
        lines += [_totals(name, rows) for name, rows in by_simulator.items()]
        return "\n".join([*lines, "", self._progress(), *self.failures])


def _totals(name: str, rows: Sequence[Row]) -> str:
    seeds = sum(row.finished_runs for row in rows)
    failures = sum(len(row.failures) for row in rows)
    return f"{seeds:6}{failures:8}{sum(row.spent_s for row in rows):9.0f}  {name}"
