"""`make evidence` records what really happened, and continues where it stopped."""

import subprocess
from pathlib import Path

import pytest

from tests.evidence import page, results
from tests.evidence.__main__ import main
from tests.evidence.page import PAGE
from tests.evidence.results import OUTPUTS, RESULTS
from tests.evidence.rows import ROWS, Need, Row

ROOT = Path(__file__).resolve().parents[3]

TABLE = (
    Row("fails", "", 1, "echo 2 failed in $PWD/tests; exit 1"),
    Row("hangs", "", 0.001, "tail -f /dev/null"),
    Row("lacks", "", 1, "true", (Need("a unicorn", "false"),)),
    Row("skips-all", "", 1, "echo == 3 skipped in 0.1s =="),
    Row("skips-some", "", 1, "echo == 1 passed, 2 skipped in 0.1s =="),
    Row("measures", "", 1, r"echo progress >&2; printf '\033[0mrun %s' $$", keeps_output=True),
)


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    for path in (RESULTS, PAGE):
        (tmp_path / path).parent.mkdir(parents=True)
    (tmp_path / RESULTS).write_text("{}")
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    commit_file(tmp_path, "klamm/library.py")
    return tmp_path


def commit_file(repository: Path, name: str) -> None:
    """Commit a new file."""
    path = repository / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"# {name}")
    script = f"git add {name} && git -c user.name=a -c user.email=a@b commit -qm a"
    subprocess.run(script, shell=True, cwd=repository, check=True)


@pytest.mark.slow
def test_each_outcome_is_recorded_with_its_reason(repository: Path) -> None:
    assert main([], repository, TABLE) == 1
    assert main(["fails", "--note", "A known bug."], repository, TABLE) == 0
    summary, *sections = (repository / PAGE).read_text().split("### ")
    assert "**2 of 6 rows have passed.**" in summary
    assert "\n\n- Failed: [fails](#fails).\n- Timed out: " in summary
    lines = [section.strip().splitlines() for section in sections]
    assert [(row[3].split(" on ")[0], row[-1]) for row in lines] == [
        ("- Failed", "- A known bug."),
        ("- Timed out", "- It ended with: stopped at its limit of 0.001 minutes"),
        ("- Skipped", "- It ended with: needs a unicorn"),
        ("- Skipped", "- It ended with: 3 skipped in 0.1s"),
        ("- Passed", "- It ended with: 1 passed, 2 skipped in 0.1s"),
        ("- Passed", "- [The whole output](../../benchmarks/recorded/measures.txt)"),
    ]
    assert "- It ended with: 2 failed in tests" in lines[0]
    assert "Load average" in sections[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "runs_again"), [([], False), (["measures"], True), (["--restart"], True)]
)
def test_a_row_that_passed_runs_again_only_on_request(
    repository: Path, arguments: list[str], runs_again: bool
) -> None:
    output = repository / OUTPUTS / "measures.txt"
    assert main(["measures"], repository, TABLE) == 0
    first = output.read_text()
    assert first.startswith("run ")
    main(arguments, repository, TABLE)
    assert (output.read_text() != first) == runs_again


@pytest.mark.slow
def test_a_failed_row_keeps_its_output(repository: Path) -> None:
    row = Row("suite", "", 1, "echo 8 of 9 passed; exit 1", keeps_output=True)
    assert main([], repository, [row]) == 1
    assert (repository / OUTPUTS / "suite.txt").read_text() == "8 of 9 passed\n"
    assert "recorded/suite.txt" in (repository / PAGE).read_text()


@pytest.mark.slow
def test_a_note_survives_a_row_that_was_running(repository: Path) -> None:
    add_note = f"""sed -i.old 's/"note": ""/"note": "Known."/' {RESULTS}"""
    main([], repository, [Row("first", "", 1, "false"), Row("second", "", 1, add_note)])
    assert results.load(repository)["first"].note == "Known."


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("docs/page.md", "All results describe the build "),
        ("broker/fix.py", "The results describe 2 different builds."),
    ],
)
def test_the_page_says_whether_the_nodes_changed_between_rows(
    repository: Path, changed: str, expected: str
) -> None:
    rows = [Row("first", "", 1, "true"), Row("second", "", 1, "true")]
    main(["first"], repository, rows)
    commit_file(repository, changed)
    main(["second"], repository, rows)
    assert expected in (repository / PAGE).read_text()


@pytest.mark.slow
def test_uncommitted_code_is_not_recorded_as_a_commit(repository: Path) -> None:
    (repository / "fix.py").touch()
    with pytest.raises(SystemExit, match=r"fix\.py"):
        main([], repository, TABLE)


def test_the_page_shows_the_recorded_results() -> None:
    expected = page.render(ROWS, results.load(ROOT))
    assert (ROOT / PAGE).read_text() == expected, "run `make evidence ARGS=--page`"
