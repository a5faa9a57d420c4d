"""The Makefile's targets divide the tests among them, and CI runs each test once."""

import json
import os
import re
import shlex
import subprocess
import sys
from functools import cache
from itertools import pairwise, product
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
MARKS = ("slow", "process", "smoke", "kills", "long", "system", "docker", "other_images")
_ANY = [
    dict(zip(MARKS, values, strict=True)) for values in product((False, True), repeat=len(MARKS))
]
COMBINATIONS = [marks for marks in _ANY if marks["docker"] or not marks["other_images"]]


@cache
def arguments(target: str) -> list[str]:
    """The words of a target's command, without the arguments of the current `make`."""
    command = ["make", "--dry-run", "--old-file", ".venv/.dev", target]
    printed = subprocess.check_output(
        command, cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True
    )
    return shlex.split(printed)[1:]


def selects(target: str, marks: dict[str, bool]) -> bool:
    """Whether a target runs a test with these marks. pytest's expressions are valid Python."""
    expressions = [value for option, value in pairwise(arguments(target)) if option == "-m"]
    return bool(eval(expressions[-1], {}, marks))


def test_the_quick_and_the_slow_tests_together_are_all() -> None:
    for marks in COMBINATIONS:
        is_in_all = not (marks["long"] or marks["system"] or marks["docker"])
        assert selects("test-all", marks) == is_in_all, marks
        assert selects("test", marks) + selects("test-slow", marks) == is_in_all, marks


@pytest.mark.parametrize("target", ["test", "test-slow", "test-all"])
def test_only_marks_select_the_tests(target: str) -> None:
    selectors = ("-k", "--ignore", "--deselect")
    assert not [
        word for word in arguments(target) if word.startswith(selectors) or (ROOT / word).exists()
    ]


def test_ci_runs_the_readmes_command_and_then_each_other_test_once() -> None:
    stages = json.loads(subprocess.check_output([ROOT / ".ci/run", "--stages"]))
    targets = [stage for stage in stages if stage.startswith("test")]
    assert f"`make {targets[0]}`" in (ROOT / "README.md").read_text()
    for workflow, target in (("nightly", "test-other-images"), ("weekly", "test-long")):
        assert f".ci/on-github {target}" in (ROOT / f".github/workflows/{workflow}.yml").read_text()
        targets.append(target)
    for marks in COMBINATIONS:
        assert sum(selects(target, marks) for target in targets) == 1, marks


def test_each_subject_of_the_process_tests_has_a_smoke_test() -> None:
    files = list((ROOT / "tests" / "process").glob("*/test_*.py"))
    with_smoke = {path.parent.name for path in files if "mark.smoke" in path.read_text()}
    assert with_smoke == {path.parent.name for path in files}


SOME_TESTS = """
import pytest

def test_quick(): ...

@pytest.mark.parametrize("case", range(4))
def test_many_cases(case): ...

@pytest.mark.slow
@pytest.mark.parametrize("case", range(4))
def test_marked(case): ...
"""

FIXED_DURATIONS = """
def pytest_runtest_logreport(report):
    report.duration = 0.1
"""


@pytest.mark.slow
def test_a_slow_test_without_its_mark_is_listed_and_fails_no_run(tmp_path: Path) -> None:
    (tmp_path / "test_some.py").write_text(SOME_TESTS)
    (tmp_path / "conftest.py").write_text(FIXED_DURATIONS)
    assert "tests.slow_tests" in arguments("test-all")
    command = [sys.executable, "-m", "pytest", "-p", "xdist", "-n", "1", "-p", "tests.slow_tests"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    printed = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)
    assert re.findall(r"\S+s test_some.py::\w+", printed) == ["1.20s test_some.py::test_many_cases"]
