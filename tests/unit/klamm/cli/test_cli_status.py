"""`klamm status` without access to the nodes' processes, as in containers."""

import re

import pytest

from klamm.cli.app import run
from klamm.v1 import quorum_pb2 as quorum
from tests.unit.klamm.cli.fake_controllers import FakeControllers


def test_it_shows_how_many_controllers_may_fail(capsys: pytest.CaptureFixture[str]) -> None:
    fetches_ms = {1: 99_500, 2: 100_000, 3: 90_000}
    replicas = [
        quorum.ReplicaState(node_id=node_id, last_fetch_timestamp_ms=at_ms)
        for node_id, at_ms in fetches_ms.items()
    ]
    controllers = FakeControllers(
        voters=list(fetches_ms),
        quorum=quorum.DescribeQuorumResponse(leader_id=2, current_voters=replicas),
    )
    assert run(["status", "--controller", "c1:9093"], controllers.network()) == 0
    said = capsys.readouterr().out
    assert "Controllers: 3 voters, 2 healthy: 0 more can fail." in said
    states = re.findall(r"^controller-\d +(\w+)", said, re.MULTILINE)
    assert states == ["standby", "active", "offline"]
