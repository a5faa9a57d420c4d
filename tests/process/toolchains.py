"""Runs programs in other languages: Kafka's Java tools, and the projects in `examples`."""

import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.deadline import PROCESSES_S
from tests.process.server import JARS, QUICK_JVM_START

needs_java = pytest.mark.skipif(
    shutil.which("java") is None or not JARS.exists(), reason="needs Java and `make kafka-jars`"
)

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
TIMEOUT_S = 800


def kafka_tool(name: str, *options: str) -> str:
    """The output of one of Kafka's tools."""
    java = ("java", QUICK_JVM_START, "-cp", f"{JARS}/*")
    command = [*java, f"org.apache.kafka.tools.{name}", *options]
    return subprocess.run(
        command, capture_output=True, text=True, timeout=PROCESSES_S, check=True
    ).stdout


def fetched(example: str, fetch: str, directory: Path) -> Path:
    """A copy of an example with its client library."""
    project = shutil.copytree(EXAMPLES / example, directory / "project")
    fetch_client(project, fetch.split())
    return project


def fetch_client(project: Path, command: Sequence[str]) -> None:
    """Run a command that downloads a client library. Skips the test if it is missing or fails."""
    if shutil.which(command[0]) is None:
        pytest.skip(f"needs {command[0]}")
    done = run(project, command)
    if done.returncode:
        output = f"{done.stdout[-300:]}{done.stderr[-300:]}"
        pytest.skip(f"`{' '.join(command)}` cannot fetch the client: {output}")


def run(
    project: Path, command: Sequence[str], **variables: str
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command,
        cwd=project,
        env={**os.environ, **variables},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
