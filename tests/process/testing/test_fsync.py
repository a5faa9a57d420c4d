"""Only the nodes of a `Cluster` without `directory` skip fsync."""

import subprocess
import sys
from pathlib import Path

import pytest

from klamm.run_node import SKIP_FSYNC
from klamm_tools.local_cluster.processes.environment import node_environment
from tests.deadline import PROCESSES_S
from tests.process.commands import klamm

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(sys.platform != "linux", reason="the spy reads /proc"),
]

SEGMENT = "00000000000000000000.log"
LOGS = {"orders-0", "__cluster_metadata-0"}
TWO_CLUSTERS = """
import sys
from klamm_tools.testing import Cluster

for directory in (None, sys.argv[1]):
    with Cluster(topics="orders:1:1", directory=directory) as kafka:
        kafka.produce("orders", "apples")
        if directory is None:
            kafka.kill("broker-1")
            kafka.start_node("broker-1")
            assert len(kafka.records("orders")) == 1
            assert "skipping fsync" in (kafka.layout.directory / "logs/broker-1.log").read_text()
            print(kafka.layout.directory)
"""


def spy_variables(tmp_path: Path) -> dict[str, str]:
    return {
        "PYTHONPATH": str(Path(__file__).with_name("fsync_spy")),
        "FSYNC_SPY": str(tmp_path / "synced"),
        "TMPDIR": str(tmp_path),
        "KLAMM_STATE_DIR": str(tmp_path / "state"),
    }


def synced_logs(tmp_path: Path, cluster: Path) -> set[str]:
    """The logs of a cluster whose first segment was synced."""
    paths = map(Path, (tmp_path / "synced").read_text().splitlines())
    own = {path for path in paths if path.is_relative_to(cluster)}
    return {path.parent.name for path in own if path.name == SEGMENT}


def test_a_cluster_syncs_if_it_has_a_directory_whatever_its_path(tmp_path: Path) -> None:
    """The two directories have the same parent and prefix, and all nodes have one fork server."""
    kept = tmp_path / "klamm-kept"
    printed = subprocess.check_output(
        [sys.executable, "-c", TWO_CLUSTERS, kept],
        env=node_environment() | spy_variables(tmp_path),
        text=True,
        timeout=PROCESSES_S,
    )
    temporary = Path(printed.strip())
    assert temporary.parent == kept.parent
    assert synced_logs(tmp_path, temporary) == set()
    assert synced_logs(tmp_path, kept) == LOGS


def test_klamm_up_syncs(tmp_path: Path) -> None:
    cluster = tmp_path / "klamm-up"
    where = ("--dir", str(cluster))
    sizes = ("--controllers=1", "--brokers=1", "--base-port=0", "--topics=orders:1:1")
    variables = spy_variables(tmp_path)
    try:
        status, _, errors = klamm("up", "--detach", *sizes, *where, environment=variables)
        assert status == 0, errors
        status, _, errors = klamm("produce", "orders", *where, typed="apples\n")
        assert status == 0, errors
    finally:
        klamm("down", *where, environment=variables)
    assert synced_logs(tmp_path, cluster) == LOGS


def test_kafka_server_start_rejects_the_switch() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "klamm_tools.server", SKIP_FSYNC],
        env=node_environment(),
        capture_output=True,
        text=True,
        timeout=PROCESSES_S,
        check=False,
    )
    assert done.returncode == 2
    assert f"unrecognized arguments: {SKIP_FSYNC}" in done.stderr
