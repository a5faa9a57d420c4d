"""Run pytest for a target of the Makefile, without overloading the machine.

Unit tests and simulators keep a CPU busy, while real nodes have timeouts and need to get a CPU
promptly. So the two kinds never run at the same time: first come the tests without the mark
`process`, and then those with it. Lowering priorities would not do instead, because each node has
its own session, and Linux shares the CPUs between sessions regardless of `nice`.

Each of the two runs leaves its report in build/reports/NAME-KIND: see `failure_reports.py`. The
last line of the output gives the totals of both. Other arguments are passed on to pytest.

Example:
    python -m tests.run test -m "not slow" -k vote
"""

import argparse
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

import loky
import pytest

REPORTS = Path("build/reports")

COMPLETED = (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED)
"""pytest's other exit codes mean that it was interrupted, or could not run the tests."""

WITHOUT_PROCESSES = ("tests/unit", "tests/sim")
"""No test in these directories has the mark `process`, and collecting them takes seconds."""


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of tests that can run beside each other."""

    name: str
    marks: str
    """The expression that selects them."""
    workers_per_cpu: float
    ignored: tuple[str, ...] = ()


KINDS = (
    Kind("unit", "not process", workers_per_cpu=1),
    # These tests spend much of their time waiting. CONTRIBUTING.md has the measurements.
    Kind("process", "process", workers_per_cpu=1.5, ignored=WITHOUT_PROCESSES),
)


def report_path(name: str, kind: Kind) -> Path:
    """The JUnit report of one kind of a target's tests."""
    return REPORTS / f"{name}-{kind.name}" / "junit.xml"


def pytest_arguments(name: str, marks: str, kind: Kind, cpus: int) -> list[str]:
    """The arguments that run one kind of a target's tests on this many CPUs."""
    workers = int(cpus * kind.workers_per_cpu)
    return [
        *("-m", f"({marks}) and {kind.marks}"),
        *(f"--ignore={directory}" for directory in kind.ignored),
        *("-n", str(workers), "--dist", "loadgroup"),
        *("-p", "tests.failure_reports"),
        f"--junitxml={report_path(name, kind)}",
    ]


def describe_totals(name: str) -> str:
    """Count the outcomes in a target's reports, such as "1 failed, 20 passed"."""
    counts: Counter[str] = Counter()
    for kind in KINDS:
        report = report_path(name, kind)
        if not report.exists():  # With an option such as --version, pytest writes none.
            continue
        for test in ElementTree.parse(report).iter("testcase"):
            tags = {child.tag for child in test}
            if tags & {"failure", "error"}:
                counts["failed"] += 1
            elif "skipped" in tags:
                counts["skipped"] += 1
            else:
                counts["passed"] += 1
    return ", ".join(f"{counts[outcome]} {outcome}" for outcome in sorted(counts)) or "no tests ran"


def main(argv: Sequence[str]) -> int:
    """Run both kinds of tests, even if the first fails. Returns an exit code of pytest."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.run",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("name", help="the name of the reports")
    parser.add_argument("-m", dest="marks", required=True, help="pytest's expression of marks")
    arguments, others = parser.parse_known_args(argv)

    # Ctrl-C also reaches pytest, which needs time to stop its clusters and print its summary.
    signal.signal(signal.SIGINT, lambda *_: None)
    for kind in KINDS:
        shutil.rmtree(report_path(arguments.name, kind).parent, ignore_errors=True)
    began_s = time.monotonic()
    codes = set()
    for kind in KINDS:
        own = pytest_arguments(arguments.name, arguments.marks, kind, loky.cpu_count())
        code = subprocess.call([sys.executable, "-m", "pytest", *own, *others])
        if code not in COMPLETED:
            return code
        codes.add(code)

    print()
    if pytest.ExitCode.TESTS_FAILED in codes:
        print(f"Some tests FAILED. Their reports and logs are in {REPORTS}/{arguments.name}-*.")
    print(f"{describe_totals(arguments.name)} in {time.monotonic() - began_s:.0f} s")

    if pytest.ExitCode.TESTS_FAILED in codes:
        return pytest.ExitCode.TESTS_FAILED
    if pytest.ExitCode.OK in codes:
        return pytest.ExitCode.OK
    return pytest.ExitCode.NO_TESTS_COLLECTED


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
