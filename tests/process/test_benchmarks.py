"""The benchmark behind the README's table still works. Its figures are not judged."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
SMALL = ("--partitions", "100", "--imitated", "1000", "--brokers", "20", "--repeats", "1")

pytestmark = [
    pytest.mark.process,
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="the benchmark reads /proc"),
]


def test_the_comparison_has_a_figure_in_every_row() -> None:
    command = [sys.executable, "-m", "benchmarks.beside_kafka", "--only", "klamm", "-o", "json"]
    done = subprocess.run([*command, *SMALL], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    tables = [report["summary"], *report["tables"].values()]
    assert len(tables) == 4
    assert [row for table in tables for row in table if row["figures"]["Klamm"] is None] == []
