"""The console names no leader once anything shows that its last report is out of date."""

import pytest

from klamm.admin_client.controller_states import ControllerState
from klamm.common.errors import NO_MAJORITY, UnreachableError
from klamm.http import overview
from klamm.v1 import metadata_pb2 as pb
from klamm.v1.quorum_pb2 import DescribeQuorumResponse, ReplicaState

REPORT = overview.Report(
    pb.DescribeClusterResponse(
        header=pb.ResponseHeader(leader_id=1, epoch=5),
        brokers=[pb.Broker(broker_id=7, state=pb.BROKER_STATE_ACTIVE)],
    ),
    DescribeQuorumResponse(leader_id=1, current_voters=[ReplicaState(node_id=1)]),
    topics=[],
)


@pytest.mark.parametrize(
    ("role", "epoch", "process", "has_failed", "is_active"),
    [
        pytest.param("leader", 5, "running", False, True, id="healthy"),
        pytest.param(None, None, "running", False, True, id="reachable only through others"),
        pytest.param("follower", 4, "running", False, True, id="own state is older"),
        pytest.param("resigned", 5, "running", False, False, id="resigned"),
        pytest.param("leader", 5, "paused", False, False, id="paused"),
        pytest.param("leader", 5, "running", True, False, id="no majority"),
    ],
)
def test_the_leader_is_shown_only_while_it_leads(
    role: str | None, epoch: int | None, process: str, has_failed: bool, is_active: bool
) -> None:
    states = [ControllerState(id=1, address="c1:9093", role=role, epoch=epoch)]
    shown = overview.describe(REPORT, states, {"c1": process}, "c{}".format, has_failed=has_failed)
    assert shown["leader"] == ("c1" if is_active else None)
    assert shown["controllers"][0]["active"] == is_active
    assert shown["brokers"][0]["state"] == ("active" if is_active else "unknown")


@pytest.mark.parametrize(
    ("error", "banner"),
    [
        (
            f"no active controller within 2000 ms: {NO_MAJORITY}: 2 of 3 voters are needed",
            "The quorum has no majority: 2 of 3 voters are needed.",
        ),
        (
            "no controller answered the query within 2000 ms: c1:9093: timed out",
            "No controller answers: c1:9093: timed out.",
        ),
        ("the certificate has expired", "the certificate has expired"),
    ],
)
def test_the_banner_begins_with_the_cause(error: str, banner: str) -> None:
    assert overview.problem(UnreachableError(error)).startswith(banner)
