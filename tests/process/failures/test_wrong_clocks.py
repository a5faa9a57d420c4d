"""Real nodes on a machine whose clock is a month ahead."""

import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from klamm import run_node
from klamm_tools.local_cluster.processes.layout import NodeLayout
from klamm_tools.local_cluster.processes.node_process import python_module
from tests.deadline import until
from tests.process.commands import klamm
from tests.process.running import running

pytestmark = pytest.mark.process

MONTH_S = 31 * 86_400
WRONG = "broker-1", "controller-1"
AHEAD = f"""
import sys, time
real = time.time_ns
time.time_ns = lambda: real() + {MONTH_S} * 10**9
from klamm import run_node
run_node.main(sys.argv[1:])
"""


def command(node: NodeLayout, properties: Path) -> Sequence[str]:
    usual = python_module(node, properties)
    arguments = usual[len(run_node.PYTHON) :]
    return (sys.executable, "-c", AHEAD, *arguments) if node.name in WRONG else usual


def test_one_wrong_clock_expires_nothing_and_is_reported(tmp_path: Path) -> None:
    settings = {"log.retention.check.interval.ms": "100"}
    with running(tmp_path / "dir", settings, command=command, brokers=1) as cluster:
        cluster.create_topic("kept")
        cluster.create_topic("brief", retention_ms="1")
        for topic in ("kept", "brief"):
            cluster.produce(topic, "three apples")
        until(lambda: cluster.records("brief") == [], "a round of retention")

        def is_reported() -> bool:
            shown = " ".join(klamm("status", "--dir", str(cluster.directory))[1].split())
            return all(f"The clock of {node} is 31 days ahead" in shown for node in WRONG)

        until(is_reported, "both clocks to be reported")
        assert cluster.records("kept") == ["three apples"]
        for series in (
            'broker_clock_ahead_seconds{node="broker-1"}',
            "broker_expiry_delay_seconds",
        ):
            assert cluster.metric("broker-1", series) == pytest.approx(MONTH_S, abs=600)
