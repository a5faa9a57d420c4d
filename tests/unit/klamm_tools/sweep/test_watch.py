"""What is said after a failed test that has left the cluster without a controller."""

from contextlib import closing
from pathlib import Path

import pytest

from klamm_tools.local_cluster.harness import Harness
from klamm_tools.local_cluster.processes.cluster import LocalCluster
from klamm_tools.sweep.watch import examine_data
from klamm_tools.testing import Cluster
from tests.loop_in_thread import loop_in_thread


def test_without_a_controller_the_report_says_so(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("klamm_tools.local_cluster.timeline.TIMEOUT_S", 0.05)
    never_started = LocalCluster.open(tmp_path, base_port=0, command=lambda *_: ["false"])
    with loop_in_thread() as loop, closing(Cluster.attach(never_started, loop)) as kafka:
        try:
            assert kafka.timeline().endswith(
                "later events are unknown: no controller is responding"
            )
            assert examine_data(kafka) == [
                "Not checked: the data, because no controller is responding."
            ]
        finally:
            kafka.remote.run(Harness.close)
