"""`klamm status` without access to the nodes' processes, as in containers."""

import json
import re
from dataclasses import replace

import pytest

from klamm.quorum_status.reasons import NoLeader, NoLeaderReason
from klamm.quorum_status.survey import Survey
from klamm.v1 import metadata_pb2 as pb
from klamm.v1 import quorum_pb2 as quorum
from klamm_tools.cli.app import run
from tests.unit.klamm.quorum_status.views import follower, leaderless
from tests.unit.klamm_tools.cli.fake_controllers import FakeControllers

STATUS = ["status", "--controller", "c1:9093"]


def test_it_shows_how_many_controllers_may_fail(capsys: pytest.CaptureFixture[str]) -> None:
    replicas = [quorum.ReplicaState(node_id=voter, is_heard=voter != 3) for voter in (1, 2, 3)]
    controllers = FakeControllers(
        voters=[1, 2, 3],
        quorum=quorum.DescribeQuorumResponse(leader_id=2, current_voters=replicas),
    )
    assert run(STATUS, controllers.network()) == 0
    said = capsys.readouterr().out
    assert re.search(r"Can it survive more failures\? +No\. .*Bring back controller-3\.", said)
    states = re.findall(r"^controller-\d +(\w+)", said, re.MULTILINE)
    assert states == ["standby", "active", "unreachable"]


def test_an_unregistered_broker_with_replicas_is_listed(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def describe_cluster(*_: object, **__: object) -> pb.DescribeClusterResponse:
        return pb.DescribeClusterResponse(unregistered_replica_counts={3: 7})

    monkeypatch.setattr(FakeControllers, "describe_cluster", describe_cluster)
    assert run(STATUS, FakeControllers().network()) == 0
    assert re.search(r"^broker-3 +unregistered +- +0 of 7$", capsys.readouterr().out, re.MULTILINE)
    assert run([*STATUS, "-o", "json"], FakeControllers().network()) == 0
    status = json.loads(capsys.readouterr().out)
    assert status["unregistered_brokers"] == [{"id": 3, "replicas": 7}]


def test_what_only_the_leader_knows_is_null_without_its_description(
    capsys: pytest.CaptureFixture[str],
) -> None:
    survey = Survey((follower(1, 2),))
    controllers = FakeControllers(survey=survey, brokers=[pb.Broker(broker_id=4)])
    assert run([*STATUS, "-o", "json"], controllers.network()) == 0
    (broker,) = json.loads(capsys.readouterr().out)["brokers"]
    assert (broker["unresponsive"], broker["stuck"]) == (None, None)


def test_a_claim_that_blocks_the_election_is_mentioned_once(
    capsys: pytest.CaptureFixture[str],
) -> None:
    claim = "broker 4 has applied the metadata log"
    why = NoLeader(reason=NoLeaderReason.BEHIND_BROKER, concerned={3: "c3:9093"}, broker_id=4)
    views = tuple(replace(leaderless(voter, 3), no_leader=why) for voter in (1, 2))
    network = FakeControllers(survey=Survey(views)).network()
    assert run(STATUS, network) == 3
    assert "".join(capsys.readouterr()).lower().count(claim) == 1
    assert run([*STATUS, "-o", "json"], network) == 3
    assert capsys.readouterr().out.lower().count(claim) == 1


def test_what_nodes_report_stays_text(capsys: pytest.CaptureFixture[str]) -> None:
    forged = "c\x1b[2J\nforged"
    why = NoLeader(reason=NoLeaderReason.OTHER_CLUSTER, concerned={3: forged})
    views = leaderless(1, 3), replace(leaderless(2), no_leader=why)
    assert run(STATUS, FakeControllers(survey=Survey(views)).network()) == 3
    assert r"another cluster id at c\x1b[2J\nforged" in capsys.readouterr().out
