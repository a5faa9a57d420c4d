"""Every benchmark runs to its end with --small. No time is judged."""

import os
import platform
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
COMMANDS = sorted(
    path.stem
    for path in (ROOT / "benchmarks").glob("*.py")
    if '__name__ == "__main__"' in path.read_text() and path.stem != "counted_broker"
)
"""Found in the directory, so that a new benchmark cannot be left out."""
NEED_TOOLS = ("flushing", "moves", "quorum", "replays")
"""These need special tools or root. They are skipped if they report that something is missing."""

Table = list[list[str]]
"""The cells of each row, without the header."""

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks read /proc"),
]


def run(name: str, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", f"benchmarks.{name}", *arguments]
    environment = os.environ | variables
    return subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False
    )


def check_comparison(tables: list[Table]) -> None:
    assert len(tables) == 5


def check_sizing_counts_open_files(tables: list[Table]) -> None:
    [[(description, _, _, broker_files, _, _, controller_files)]] = tables
    load = {what: int(count) for count, what in re.findall(r"(\d+) ([a-z ]+)", description)}
    assert int(broker_files) > load["replicas"] + load["idle connections"] + load["consumers"]
    assert int(controller_files) > load["watchers"]


def check_quiet_partitions_cause_few_calls(tables: list[Table]) -> None:
    narrow, wide, _, empty_poll = (int(row[-1].replace(",", "")) for row in tables[0])
    assert wide < 2 * narrow
    assert 0 < empty_poll < narrow


CHECKS: dict[str, Callable[[list[Table]], None]] = {
    "beside_kafka": check_comparison,
    "sizing": check_sizing_counts_open_files,
    "function_calls": check_quiet_partitions_cause_few_calls,
}


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    # No package provides cgroup v1, which `replays` needs.
    [
        pytest.param(name, marks=pytest.mark.may_skip if name == "replays" else ())
        for name in sorted({*COMMANDS, *CHECKS})
    ],
)
def test_benchmark_prints_complete_tables(name: str) -> None:
    only_klamm = ["--only=klamm"] if "--only" in run(name, "--help").stdout else []
    done = run(name, "--small", *only_klamm)
    if name in NEED_TOOLS and done.stderr.startswith("This benchmark needs"):
        pytest.skip(done.stderr.strip())
    assert done.returncode == 0, done.stderr
    print(done.stdout)
    tables = [
        [line[2:-2].split(" | ") for line in paragraph.splitlines()[2:]]
        for paragraph in done.stdout.split("\n\n")
        if paragraph.startswith("|")
    ]
    assert tables
    assert all(tables)
    assert not {"", "missing"} & {cell for table in tables for row in table for cell in row}
    assert done.stdout.count(f"Python {platform.python_version()}") == len(tables)
    if name in CHECKS:
        CHECKS[name](tables)


def test_benchmark_names_all_missing_tools_before_it_starts(tmp_path: Path) -> None:
    done = run("moves", PATH=str(tmp_path))
    assert (done.returncode, done.stdout) == (2, "")
    assert "`tc`" in done.stderr
    assert "Java" in done.stderr
