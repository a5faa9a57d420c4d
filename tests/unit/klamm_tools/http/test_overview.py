"""The console names no leader once anything shows that its last report is out of date."""

import pytest

from klamm.quorum_status.status import LocalController, LocalControllers, Process, combine
from klamm.quorum_status.survey import OwnView, Survey
from klamm.v1 import metadata_pb2 as pb
from klamm_tools.http import overview
from tests.unit.klamm.quorum_status.views import follower, leader, leaderless

REPORT = overview.Report(
    pb.DescribeClusterResponse(brokers=[pb.Broker(broker_id=7, state=pb.BROKER_STATE_ACTIVE)]),
    topics=[],
)


@pytest.mark.parametrize(
    ("view", "process", "failure", "is_current"),
    [
        pytest.param(leader(1), Process.RUNNING, None, True, id="healthy"),
        pytest.param(follower(2, 1), Process.RUNNING, None, True, id="reachable through others"),
        pytest.param(leaderless(1), Process.RUNNING, None, False, id="resigned"),
        pytest.param(follower(2, 1), Process.PAUSED, None, False, id="paused"),
        pytest.param(leader(1), Process.RUNNING, "timed out", False, id="no report"),
    ],
)
def test_the_leader_is_shown_only_while_it_leads(
    view: OwnView, process: Process, failure: str | None, is_current: bool
) -> None:
    local = LocalControllers((LocalController(id=1, name="c1", address="", process=process),))
    shown = overview.describe(REPORT, combine(Survey((view,)), local), {}, failure)
    assert shown["leader"] == ("c1" if is_current else None)
    assert shown["brokers"][0]["state"] == ("active" if is_current else "unknown")
    assert shown["verdict"]["writes"]["answer"] == ("yes" if is_current else "unknown")


@pytest.mark.parametrize(
    ("survey", "cause"),
    [
        (Survey((leaderless(1, 2, 3),)), "The quorum has no majority, as far as controller-1"),
        (Survey((), {"c1:9093": "timed out"}), "No controller responded: c1:9093: timed out."),
        (Survey((leader(1),)), "the certificate has expired"),
    ],
)
def test_the_cause_of_a_failed_request_is_shown(survey: Survey, cause: str) -> None:
    shown = overview.describe(REPORT, combine(survey), {}, "the certificate has expired")
    assert (shown["problem"] or shown["notes"][-1]).startswith(cause)


def test_an_unresponsive_broker_is_not_shown_as_active() -> None:
    view = leader(1)
    assert view.description is not None
    view.description.responder_unresponsive_broker_ids.append(7)
    shown = overview.describe(REPORT, combine(Survey((view,))), {}, None)
    assert shown["brokers"][0]["state"] == "unresponsive"
    assert shown["verdict"]["writes"]["unresponsive"] == ("broker-7",)


def test_a_leader_whose_metadata_is_stuck_is_named() -> None:
    broker = pb.Broker(broker_id=7, state=pb.BROKER_STATE_ACTIVE, leader_count=1)
    report = overview.Report(pb.DescribeClusterResponse(brokers=[broker]), topics=[])
    view = leader(1)
    assert view.description is not None
    view.description.responder_stuck_broker_ids.append(7)
    shown = overview.describe(report, combine(Survey((view,))), {}, None)
    assert shown["brokers"][0]["state"] == "metadata stuck"
    assert shown["verdict"]["writes"]["answer"] == "unknown"
    assert shown["verdict"]["writes"]["stuck"] == ("broker-7",)


def test_a_lost_majority_gets_one_note_and_unknown_brokers_get_a_reason() -> None:
    shown = overview.describe(REPORT, combine(Survey((leaderless(1, 2, 3),))), {}, "timed out")
    (note,) = shown["notes"]
    assert "cannot reach controller-2" in note
    assert "may still be serving" in shown["broker_notes"][0]
