"""What `.ci/run` runs, and when a missing tool fails it."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

ROOT = Path(__file__).resolve().parents[3]

STAGES = ["lint", "test", "test-slow", "test-system", "test-docker"]

STUBS = {
    "id": "echo 1000",  # Not root, so nothing is installed.
    "make": 'echo "make $*"; test "$1" != "$BROKEN"',
    "docker-engine": 'test "$BROKEN" != docker',
}

SKIPPING_TESTS = """
import pytest

@pytest.fixture
def tool():
    pytest.skip("no tool")

def test_fixture(tool): ...

def test_body():
    pytest.skip("no tool")

@pytest.mark.skipif(True, reason="no tool")  # A sample: must fail if tools are required.
def test_mark(): ...

@pytest.mark.may_skip
def test_allowed():
    pytest.skip("not as root")

@pytest.mark.xfail  # A sample: must not be mistaken for a missing tool.
def test_expected_failure():
    assert False
"""
"""Input for a nested pytest run, with each way to skip a test. None of our own is skipped here."""


def run_ci(clone: Path, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run a copy of `.ci/run` with stub commands. BROKEN names a target, or docker, that fails."""
    scripts = shutil.copytree(ROOT / ".ci", clone / ".ci")
    for name, body in STUBS.items():
        (scripts / name).write_text(f"#!/bin/sh\n{body}\n")
        (scripts / name).chmod(0o755)
    environment = {"PATH": f"{scripts}:{os.environ['PATH']}", **variables}
    command = ["bash", str(scripts / "run"), *arguments]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def make_calls(output: str) -> list[str]:
    return re.findall(r"^make (.*)", output, re.MULTILINE)


def test_a_failed_target_fails_the_run_but_does_not_stop_it(tmp_path: Path) -> None:
    result = run_ci(tmp_path, BROKEN="lint")
    assert result.returncode == 1
    assert make_calls(result.stdout) == STAGES
    assert re.findall(r"^FAILED in \d+ s: make (.*)", result.stdout, re.MULTILINE) == ["lint"]


def test_github_runs_each_stage_that_the_script_lists(tmp_path: Path) -> None:
    assert json.loads(run_ci(tmp_path, "--stages").stdout) == STAGES
    jobs = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())["jobs"]
    assert "$(.ci/run --stages)" in jobs["list-stages"]["steps"][-1]["run"]
    assert "needs.list-stages.outputs.stages" in jobs["stage"]["strategy"]["matrix"]["stage"]
    assert {"run": ".ci/on-github ${{ matrix.stage }}"} in jobs["stage"]["steps"]


@pytest.mark.parametrize("workflow", ["ci", "nightly", "weekly", "release"])
def test_each_job_with_tests_uploads_its_reports_even_if_it_fails(workflow: str) -> None:
    jobs = yaml.safe_load((ROOT / ".github/workflows" / f"{workflow}.yml").read_text())["jobs"]
    for name, job in jobs.items():
        commands = "\n".join(step.get("run", "") for step in job["steps"])
        if re.search(r"(make|on-github) (test|release|.*matrix\.)", commands):
            uploads = [step for step in job["steps"] if step.get("if") == "always()"]
            assert [step["with"]["path"] for step in uploads] == ["build/reports"], name


def test_arguments_replace_the_default_targets(tmp_path: Path) -> None:
    result = run_ci(tmp_path, "test-long", "PYTEST_ARGS=tests/sim", KLAMM_REQUIRE_TOOLS="1")
    assert result.returncode == 0
    assert make_calls(result.stdout) == ["test-long PYTEST_ARGS=tests/sim"]


@pytest.mark.parametrize(("required", "status"), [("", 0), ("1", 1)])
def test_a_missing_tool_fails_only_if_required(tmp_path: Path, required: str, status: int) -> None:
    result = run_ci(tmp_path, BROKEN="docker", KLAMM_REQUIRE_TOOLS=required)
    assert result.returncode == status
    assert re.search("NOT AVAILABLE.*Docker", result.stdout)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("required", "summary"),
    [("", "4 skipped, 1 xfailed in"), ("1", "1 failed, 1 skipped, 1 xfailed, 2 errors in")],
)
def test_a_skip_fails_only_if_tools_are_required(
    tmp_path: Path, required: str, summary: str
) -> None:
    (tmp_path / "test_some.py").write_text(SKIPPING_TESTS)
    result = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-o", "markers=may_skip"],
        cwd=tmp_path,
        env={
            **os.environ,
            "PYTHONPATH": str(ROOT),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "KLAMM_REQUIRE_TOOLS": required,
        },
        capture_output=True,
        text=True,
        check=False,
    )
    assert summary in result.stdout


@pytest.mark.parametrize("workflow", ["ci", "nightly", "weekly"])
def test_workflows_leave_installing_tools_to_the_script(workflow: str) -> None:
    text = (ROOT / ".github" / "workflows" / f"{workflow}.yml").read_text()
    assert "run: .ci/on-github" in text
    assert not re.findall("apt-get|go install|setup-java|kafka-jars", text)
