"""The published tables of measurements are copies of what `make evidence` has recorded."""

import re
from pathlib import Path

import pytest

from tests.evidence.results import OUTPUTS

ROOT = Path(__file__).resolve().parents[3]


def tables(path: Path) -> list[str]:
    return re.findall(r"(?:^\|.*\n)+", path.read_text(), re.MULTILINE)


def test_the_readme_has_rows_of_the_recorded_comparison() -> None:
    recorded = tables(ROOT / OUTPUTS / "compare.txt")[0].splitlines()
    [published] = tables(ROOT / "README.md")
    rows = published.splitlines()
    assert rows[0] == recorded[0]
    assert rows == [row for row in recorded if row in rows], f"copy the rows from {OUTPUTS}"


def test_each_table_about_performance_comes_from_a_recorded_run() -> None:
    recorded = {table for output in (ROOT / OUTPUTS).iterdir() for table in tables(output)}
    published = tables(ROOT / "docs/explanation/performance.md")
    assert published
    for table in published:
        assert table in recorded, f"copy the table from {OUTPUTS}, and check the text around it"


@pytest.mark.parametrize(
    ("row", "page"),
    [("sizing", "docs/how-to/size-a-cluster.md"), ("yardstick", "benchmarks/yardstick/README.md")],
)
def test_a_page_has_the_table_of_its_row(row: str, page: str) -> None:
    [recorded] = tables(ROOT / OUTPUTS / f"{row}.txt")
    assert recorded in tables(ROOT / page)


def test_the_score_in_kafkas_suite_is_the_recorded_one() -> None:
    output = (ROOT / OUTPUTS / "kafka-suite.txt").read_text()
    [(passed, total)] = re.findall(r"(\d+) of (\d+) tests passed", output)
    readme = (ROOT / "README.md").read_text()
    assert f"of {total} Apache Kafka integration tests, it passed {passed}." in readme
    assert f"{passed} of {total} tests passed" in (ROOT / "docs/development/testing.md").read_text()
