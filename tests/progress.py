"""Pytest plugin: how far a run is, how long the rest will take, and what each file costs.

    pytest --progress

writes a line every few seconds instead of a dot for each test:

     34 %   2,410 of 8,100 tests   1 failed   2:05 gone, about 4:10 left

The estimate weighs each test with the seconds that its file took when `tests/durations.json` was
written, and corrects them by how quick this run is so far. Wall and processor time of each file go
to `build/tests.json`, from which `make report` makes a page; `python -m tests.report --durations`
takes them over into `tests/durations.json`.
"""

import json
import os
import resource
import time
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

DURATIONS = Path(__file__).with_name("durations.json")
RESULTS = Path(__file__).parents[1] / "build" / "tests.json"

EVERY_S = 10.0
"""Seconds between two lines."""
UNKNOWN_S = 0.05
"""The estimate for a test in a file without recorded durations."""
TRUSTED_S = 20.0
"""Recorded durations have the same weight as this many seconds of the present run."""

PROCESSOR = "processor_s"

RERUN = "rerun"
"""The outcome that pytest-rerunfailures gives to a failure that has a second attempt."""


def processor_s() -> float:
    """Processor time of this process and its descendants. On macOS, those count that have ended."""
    spent = (resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in spent) + _running_s("self")


def _running_s(process: str) -> float:
    """Processor time of a process's descendants that run, and of their children that have ended."""
    spent_s = 0.0
    for children in Path(f"/proc/{process}/task").glob("*/children"):
        running: list[str] = []
        with suppress(OSError):  # The thread has ended.
            running = children.read_text().split()
        for child in running:
            with suppress(OSError):  # It has ended.
                fields = Path(f"/proc/{child}/stat").read_text().rpartition(")")[2].split()
                spent_s += sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
                spent_s += _running_s(child)
    return spent_s


def clock(seconds: float) -> str:
    """125 is 2:05."""
    return f"{int(seconds) // 60}:{int(seconds) % 60:02}"


def remaining_s(done: float, rest: float, elapsed_s: float, workers: int) -> float:
    """Seconds until the end.

    Args:
        done: Seconds that the finished tests should have taken, by the record.
        rest: The same of the others.
        elapsed_s: Since the first test began.
        workers: Processes that run tests at the same time.
    """
    speed = (done + TRUSTED_S * workers) / (elapsed_s + TRUSTED_S)
    return rest / speed


class Progress:
    """Where the tests are counted: in the only process, or in the one that has the workers."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._means: dict[str, float] = json.loads(DURATIONS.read_text())
        self._total = 0
        self._done = 0
        self._seconds_rest = 0.0
        self._seconds_done = 0.0
        self._outcomes: Counter[str] = Counter()
        self._files: dict[str, defaultdict[str, float]] = {}
        self._began = self._told = time.monotonic()

    @property
    def _workers(self) -> int:
        return len(getattr(self._config.option, "tx", None) or [1])

    def _expected_s(self, nodeid: str) -> float:
        return self._means.get(nodeid.partition("::")[0], UNKNOWN_S)

    def _begin(self, nodeids: list[str]) -> None:
        self._total = len(nodeids)
        self._seconds_rest = sum(map(self._expected_s, nodeids))
        self._began = self._told = time.monotonic()

    def pytest_sessionstart(self) -> None:
        terminal = self._config.pluginmanager.get_plugin("terminalreporter")
        if terminal is not None:
            terminal.showfspath = False

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        if session.items:
            self._begin([item.nodeid for item in session.items])

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, node: Any, ids: list[str]) -> None:
        if not self._total:
            self._begin(ids)

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(
        self, report: pytest.CollectReport | pytest.TestReport
    ) -> tuple[str, str, str] | None:
        """No letter for a test: the terminal then counts it, and writes nothing."""
        if report.when != "call" and report.passed:
            return "", "", ""
        if report.failed and report.when != "call":
            return "error", "", ""
        return None if hasattr(report, "wasxfail") else (report.outcome, "", "")

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = self._files.setdefault(report.nodeid.partition("::")[0], defaultdict(float))
        file["wall_s"] += report.duration
        if report.outcome != "passed":
            self._outcomes[report.outcome] += 1
            file[report.outcome] += 1
        if report.failed:
            self._write(f"FAILED {report.nodeid}", red=True)
        elif report.outcome == RERUN:
            self._write(f"TRIED AGAIN {report.nodeid}\n{report.longreprtext}", red=True)
        if report.when != "teardown":
            return
        file["tests"] += 1
        properties: dict[str, Any] = dict(report.user_properties)
        file[PROCESSOR] += properties.get(PROCESSOR, 0.0)
        self._done += 1
        expected_s = self._expected_s(report.nodeid)
        self._seconds_done += expected_s
        self._seconds_rest -= expected_s
        if time.monotonic() - self._told >= EVERY_S:
            self._told = time.monotonic()
            self._write(self._line())

    def _line(self) -> str:
        elapsed_s = time.monotonic() - self._began
        left_s = remaining_s(self._seconds_done, self._seconds_rest, elapsed_s, self._workers)
        failed = f"   {self._outcomes['failed']} failed" if self._outcomes["failed"] else ""
        return (
            f"{elapsed_s / (elapsed_s + left_s):4.0%}   {self._done:,} of {self._total:,} tests"
            f"{failed}   {clock(elapsed_s)} gone, about {clock(left_s)} left"
        )

    def _write(self, line: str, *, red: bool = False) -> None:
        terminal = self._config.pluginmanager.get_plugin("terminalreporter")
        if terminal is not None:
            terminal.write_line(line, red=red)

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        # The workers have ended by now.
        terminalreporter.write_line(
            f"{clock(time.monotonic() - self._began)} minutes, "
            f"{clock(processor_s())} of processor time"
        )
        before = json.loads(RESULTS.read_text()) if RESULTS.exists() else {}
        RESULTS.parent.mkdir(exist_ok=True)
        RESULTS.write_text(json.dumps({**before, **self._files}, indent=1, sort_keys=True))


class Measuring:
    """Where tests run: says with the last test of a file how much processor time that took. To ask
    for it after each test would take longer than most tests."""

    def __init__(self) -> None:
        self._spent_s = 0.0
        self._is_last = False

    def pytest_collection_finish(self) -> None:
        self._spent_s = processor_s()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_teardown(self, item: pytest.Item, nextitem: pytest.Item | None) -> None:
        self._is_last = nextitem is None or nextitem.path != item.path

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        if call.when == "teardown" and self._is_last:
            before_s, self._spent_s = self._spent_s, processor_s()
            item.user_properties.append((PROCESSOR, self._spent_s - before_s))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--progress", action="store_true", help="say how far the run is, and how long it will take"
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--progress"):
        config.pluginmanager.register(Measuring())
        if not hasattr(config, "workerinput"):
            config.pluginmanager.register(Progress(config))
