"""Gets the source of a commit from git, and runs its nodes with this environment's packages."""

import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from klamm_tools.local_cluster.processes.cluster import LocalCluster
from klamm_tools.local_cluster.processes.environment import node_environment
from tests.deadline import PROCESSES_S

ROOT = Path(__file__).resolve().parents[2]

BASELINE = "6beb3b15d5769b76bf9d56401c6d8ead0bf7c4fb"
"""The oldest commit from which a rolling upgrade works. It never moves."""
PROTOS_FILE = ROOT / "tests" / "golden" / "baseline" / "protos.binpb"

BUF = Path(sys.executable).with_name("buf")
NODES = ("klamm", "klamm_tools", "controller", "broker")
"""The directories that are needed to format and run a node."""

NO_HISTORY = "git does not have the baseline commit; in a shallow clone, run git fetch --unshallow"


def require_baseline() -> str:
    """Return the baseline's hash. If git lacks that commit, skip the test, or fail it in CI."""
    commit = resolve(BASELINE)
    if commit is not None:
        return commit
    if os.environ.get("CI"):
        pytest.fail(NO_HISTORY)
    pytest.skip(NO_HISTORY)


def resolve(revision: str) -> str | None:
    """The full hash of a commit; None if git does not have it, or is not installed."""
    if shutil.which("git") is None or not (ROOT / ".git").exists():
        return None
    command = ["git", "rev-parse", "--verify", "--quiet", f"{revision}^{{commit}}"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return result.stdout.strip() or None


def export(commit: str, target: Path, *directories: str) -> Path:
    """Write these directories of a commit into the new directory `target`, and return that."""
    target.mkdir()
    archive = _output("git", "archive", commit, *directories)
    subprocess.run(["tar", "-x", "-C", target], input=archive, check=True, timeout=PROCESSES_S)
    return target


def compile_protos(source: Path) -> bytes:
    """The protos of an exported commit as a FileDescriptorSet, without their comments."""
    options = ("--exclude-source-info", "--as-file-descriptor-set")
    return _output(BUF, "build", source / "proto", *options, "--output", "-")


def with_source(source: Path, command: Sequence[str]) -> tuple[str, ...]:
    """A command of Python that imports Klamm from `source`."""
    return ("env", f"PYTHONPATH={source}", *command)


def format_with(source: Path, cluster: LocalCluster) -> None:
    """Format the data directories of a new cluster again, with the `kafka-storage` of `source`."""
    script = "import sys; from klamm_tools.kafka_cli.storage import main; sys.exit(main())"
    layout = cluster.layout
    for node in layout.nodes:
        shutil.rmtree(data_directory(cluster, node.name), ignore_errors=True)
        config = os.fspath(layout.properties_file(node))
        arguments = ("format", "--cluster-id", layout.cluster_id, "--config", config)
        _output(*with_source(source, (sys.executable, "-P", "-c", script, *arguments)))


def data_directory(cluster: LocalCluster, node: str) -> Path:
    return cluster.layout.directory / node / "data"


def _output(*command: str | Path) -> bytes:
    return subprocess.run(
        command,
        cwd=ROOT,
        env=node_environment(),
        stdout=subprocess.PIPE,
        check=True,
        timeout=PROCESSES_S,
    ).stdout
