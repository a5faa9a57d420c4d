"""Kafka's commands of Klamm do and print what those of Apache Kafka do."""

import io
import sys
from contextlib import redirect_stderr, redirect_stdout
from importlib.metadata import entry_points
from pathlib import Path

import pytest
from _pytest.mark import ParameterSet

from klamm_tools.testing import Cluster
from tests.process.kafka_cli import cases
from tests.process.kafka_cli.cases import Case

pytestmark = pytest.mark.process

FILES = sorted(cases.HERE.glob("*.toml"))
SMOKE = ("topics", "acls", "configs")
EXCEPTIONS_MAX = 5


def _in_a_cluster(path: Path) -> ParameterSet:
    # A new Kafka cluster stores its default for this key, so it is part of the recorded output.
    config = {"min.insync.replicas": "1", **cases.config(path)}
    mark = pytest.mark.klamm(controllers=1, brokers=1, config=config)
    marks = [mark, pytest.mark.smoke] if path.stem in SMOKE else [mark]
    return pytest.param(path, id=path.stem, marks=marks)


@pytest.mark.parametrize("path", [_in_a_cluster(path) for path in FILES])
def test_like_kafkas_own(
    path: Path, kafka: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    differences = []
    for case in cases.read(path):
        expected = case.result(case.status, case.out, case.err)
        result = _run(case, kafka.bootstrap_servers, tmp_path, monkeypatch)
        if result != expected and not case.klamm:
            differences.append(f"$ {case.run}\n{result}\n=== Apache Kafka:\n{expected}\n")
    assert not differences, "\n".join(differences)


def test_exceptions_are_few() -> None:
    exceptions = [case for path in FILES for case in cases.read(path) if case.klamm]
    assert len(exceptions) <= EXCEPTIONS_MAX


def _run(
    case: Case, bootstrap_servers: str, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> str:
    """Run a command in this process, which is ten times as fast as a process for each."""
    tool, *arguments = case.arguments(bootstrap_servers, directory)
    (entry,) = entry_points(group="console_scripts", name=tool)
    out, err = (io.TextIOWrapper(io.BytesIO(), write_through=True) for _ in range(2))
    monkeypatch.setattr(sys, "argv", [tool, *arguments])
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(case.stdin.encode())))
    with redirect_stdout(out), redirect_stderr(err), pytest.raises(SystemExit) as done:
        entry.load()()
    texts = [stream.buffer.getvalue().decode() for stream in (out, err)]
    return case.result(int(done.value.code or 0), *texts)
