"""A table names a commit only if that commit is what was measured."""

import subprocess
from pathlib import Path

import pytest

from benchmarks.provenance import describe_commit


def commit_all(checkout: Path) -> str:
    """Create a repository with one commit of all files, and return its abbreviated hash."""
    identity = ("-c", "user.name=test", "-c", "user.email=test@example.com")
    for arguments in ("init",), ("add", "."), (*identity, "commit", "--no-gpg-sign", "-m", "test"):
        subprocess.run(["git", *arguments], cwd=checkout, capture_output=True, check=True)
    return subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=checkout, text=True)[:8]


@pytest.mark.parametrize(
    ("changed", "suffix"),
    [
        ("benchmarks/recorded/quorum.txt", ""),
        ("broker.py", " with uncommitted changes"),
        ("untracked.py", " with uncommitted changes"),
    ],
)
def test_changes_are_reported_unless_they_are_recorded_output(
    tmp_path: Path, changed: str, suffix: str
) -> None:
    (tmp_path / "benchmarks/recorded").mkdir(parents=True)
    (tmp_path / "benchmarks/recorded/quorum.txt").touch()
    (tmp_path / "broker.py").touch()
    commit = commit_all(tmp_path)
    (tmp_path / changed).write_text("changed")
    assert describe_commit(tmp_path) == f"commit {commit}{suffix}"


def test_the_commit_is_unknown_outside_a_repository(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GIT_CEILING_DIRECTORIES", str(tmp_path.parent))
    assert describe_commit(tmp_path) == "an unknown commit"
