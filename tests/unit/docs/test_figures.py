"""The published tables of measurements are copies of the output in benchmarks/recorded."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
OUTPUTS = Path("benchmarks/recorded")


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


def test_the_sizing_guide_has_the_recorded_table() -> None:
    [recorded] = tables(ROOT / OUTPUTS / "sizing.txt")
    assert recorded in tables(ROOT / "docs/how-to/size-a-cluster.md")


def test_each_link_to_a_benchmarks_output_names_its_commit_and_machine() -> None:
    paragraphs = [
        (page.name, " ".join(paragraph.split()))
        for page in (ROOT / "README.md", *(ROOT / "docs").rglob("*.md"))
        for paragraph in page.read_text().split("\n\n")
    ]
    for output in (ROOT / OUTPUTS).iterdir():
        if output.stem in ("kafka-suite", "soak-cluster"):  # These are checks, not benchmarks.
            continue
        [origin] = set(re.findall(r"^Measured (at .*)\.$", output.read_text(), re.MULTILINE))
        assert re.match(r"at commit \w+ on ", origin), f"{output.name}: commit first, then measure"
        citing = [(name, text) for name, text in paragraphs if f"recorded/{output.name}" in text]
        assert citing, f"no page links to {output.name}"
        for name, text in citing:
            assert origin in text, f"{name}: copy the commit and the machine from {output.name}"


def test_the_score_in_kafkas_suite_is_the_recorded_one() -> None:
    output = (ROOT / OUTPUTS / "kafka-suite.txt").read_text()
    [(passed, total)] = re.findall(r"(\d+) of (\d+) tests passed", output)
    readme = (ROOT / "README.md").read_text()
    assert f"of {total} Apache Kafka integration tests, it passed {passed}." in readme
    assert f"{passed} of {total} tests passed" in (ROOT / "docs/development/testing.md").read_text()
