"""`make sim` keeps to its budget, shares it fairly, and reports every failure."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.deadline import DEADLINE_S
from tests.sim import __main__ as command
from tests.sim import loop
from tests.sim.budget import Budget, Outcome, Result, Search, run_python
from tests.sim.searches import SEARCHES

ROOT = Path(__file__).resolve().parents[2]
NOT_RANDOMIZED_SEARCHES = {
    "tests.sim.__main__",
    "tests.sim.histories",
    "tests.sim.model.search",
    "tests.sim.mutants",
}

STUBS = {
    "quick": (1, Outcome.PASSED),
    "slow": (10, Outcome.PASSED),
    "broken": (10, Outcome.FAILED),
    "stuck": (50, Outcome.HUNG),
}
"""How many simulated seconds a run of each stub search takes, and how it ends."""


class StubSearches:
    """Spends a budget on some of the `STUBS`, in simulated time."""

    def __init__(self, *names: str, seconds: float, jobs: int = 1) -> None:
        self.seeds: dict[str, list[str]] = {name: [] for name in names}
        searches = [Search(name, name, ("two words",)) for name in names]

        async def main(simulated: loop.SimulatedLoop) -> tuple[str, float]:
            budget = Budget(searches, seconds, self._run)
            await budget.spend(jobs)
            return budget.report(), simulated.time()

        self.report, self.took_s = loop.run(0, main)

    async def _run(self, arguments: Sequence[str]) -> Result:
        _, name, _, seed = arguments
        self.seeds[name].append(seed)
        duration_s, outcome = STUBS[name]
        await asyncio.sleep(duration_s)
        return Result(outcome, f"output of {name}")


@pytest.mark.parametrize("jobs", [1, 4])
def test_every_worker_stays_busy_and_overruns_by_less_than_one_run(jobs: int) -> None:
    stubs = StubSearches("slow", seconds=25, jobs=jobs)
    assert stubs.took_s == 30
    assert len(set(stubs.seeds["slow"])) == 3 * jobs


def test_searches_get_equal_time() -> None:
    stubs = StubSearches("quick", "slow", seconds=100)
    assert [line.split() for line in stubs.report.splitlines()[:3]] == [
        ["seeds", "failed", "seconds", "search"],
        ["50", "0", "50", "quick"],
        ["5", "0", "50", "slow"],
    ]


def test_the_controllers_get_half_of_the_time() -> None:
    async def one_second(_: Sequence[str]) -> Result:
        await asyncio.sleep(1)
        return Result(Outcome.PASSED)

    async def main(_: loop.SimulatedLoop) -> str:
        budget = Budget(SEARCHES, 1_000, one_second)
        await budget.spend(jobs=1)
        return budget.report()

    by_simulator = loop.run(0, main).split("\n\n")[1].splitlines()[1:]
    seeds = {name: int(count) for count, _, _, name in map(str.split, by_simulator)}
    assert sum(seeds.values()) == 1_000
    assert seeds["quorum"] + seeds["driver"] == pytest.approx(500, abs=50)


def test_a_search_that_hangs_does_not_take_every_worker() -> None:
    stubs = StubSearches("quick", "stuck", seconds=40, jobs=2)
    assert len(stubs.seeds["quick"]) == 40


def test_failures_are_reported_and_do_not_stop_the_loop(capsys: pytest.CaptureFixture[str]) -> None:
    stubs = StubSearches("quick", "broken", "stuck", seconds=150)
    assert stubs.report.splitlines()[-7:] == [
        "150 of 150 s: 56 seeds, 3 of 3 searches covered, 6 failed",
        *(f"failed: python -m broken 'two words' {seed}" for seed in stubs.seeds["broken"]),
        *(f"hung: python -m stuck 'two words' {seed}" for seed in stubs.seeds["stuck"]),
    ]
    progress = capsys.readouterr().out
    assert "output of broken" in progress
    assert "1 of 3 searches covered" in progress


def test_the_report_shows_that_a_budget_was_too_short() -> None:
    assert "1 of 2 searches covered" in StubSearches("quick", "slow", seconds=1).report


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("pass", Result(Outcome.PASSED)),
        ("raise SystemExit('lost')", Result(Outcome.FAILED, "lost\nExit status 1.")),
        ("import os; os.kill(os.getpid(), 9)", Result(Outcome.FAILED, "Exit status -9.")),
    ],
)
async def test_the_exit_status_decides_the_outcome(code: str, expected: Result) -> None:
    assert await run_python(["-c", code], DEADLINE_S) == expected


async def test_a_run_that_hangs_is_killed() -> None:
    result = await run_python(["-c", "while True: pass"], 0.01)
    assert result.outcome is Outcome.HUNG


@pytest.mark.parametrize(("failures", "status"), [([], 0), (["hung: python"], 1)])
def test_the_command_selects_searches_and_fails_if_a_run_did(
    monkeypatch: pytest.MonkeyPatch, failures: list[str], status: int
) -> None:
    async def spend(budget: Budget, jobs: int) -> None:
        assert [row.search.name for row in budget.rows] == ["driver/registers", "offsets"]
        budget.rows[0].failures += failures

    monkeypatch.setattr(Budget, "spend", spend)
    assert command.main(["offsets", "driver/reg"]) == status


@pytest.mark.parametrize("argv", [["driver", "typo"], ["--jobs", "0"]])
def test_the_command_rejects_arguments_that_would_run_nothing(argv: list[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        command.main(argv)


def test_every_simulator_is_in_the_table() -> None:
    commands = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts)
        for path in (ROOT / "tests" / "sim").rglob("*.py")
        if '\nif __name__ == "__main__":' in path.read_text()
    }
    assert {search.module for search in SEARCHES} == commands - NOT_RANDOMIZED_SEARCHES
