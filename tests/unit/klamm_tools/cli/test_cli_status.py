"""`klamm status` without access to the nodes' processes, as in containers."""

import re

import pytest

from klamm.v1 import quorum_pb2 as quorum
from klamm_tools.cli.app import run
from tests.unit.klamm_tools.cli.fake_controllers import FakeControllers


def test_it_shows_how_many_controllers_may_fail(capsys: pytest.CaptureFixture[str]) -> None:
    replicas = [quorum.ReplicaState(node_id=voter, is_heard=voter != 3) for voter in (1, 2, 3)]
    controllers = FakeControllers(
        voters=[1, 2, 3],
        quorum=quorum.DescribeQuorumResponse(leader_id=2, current_voters=replicas),
    )
    assert run(["status", "--controller", "c1:9093"], controllers.network()) == 0
    said = capsys.readouterr().out
    assert re.search(r"Can it survive more failures\? +No\. .*Bring back controller-3\.", said)
    states = re.findall(r"^controller-\d +(\w+)", said, re.MULTILINE)
    assert states == ["standby", "active", "unreachable"]
