"""`klamm quorum add|remove|replace|update`: arguments and output."""

import json

import pytest

from klamm.v1 import admin_pb2 as admin
from klamm.v1 import records_pb2 as records
from klamm_tools.cli.app import run
from klamm_tools.cli.quorum.describe import replication_text
from klamm_tools.cli.quorum.voters import change_text
from tests.unit.klamm_tools.cli.fake_controllers import FakeControllers

HERE = ("--controller", "c1:9093")


@pytest.fixture
def controllers() -> FakeControllers:
    return FakeControllers(
        results=[
            admin.ChangeVotersResponse(
                before=admin.FaultTolerance(voters=3, healthy=3, can_lose=1),
                after=admin.FaultTolerance(voters=2, healthy=2, can_lose=0),
                voters=[records.Voter(voter_id=1), records.Voter(voter_id=2)],
                committed_offset=42,
            )
        ]
    )


def test_the_output_says_how_many_voters_may_fail(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["quorum", "remove", "--id", "3", *HERE], controllers.network()) == 0
    told = capsys.readouterr().out
    assert "before: 3 voters, 3 healthy: 1 more can fail" in told
    assert "The voters are controller-1, controller-2, as of offset 41." in told
    request = controllers.asked[-2]
    assert request.remove.voter_id == 3
    assert not request.dry_run


def test_a_dry_run_with_json_output(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    words = ["quorum", "add", "--id", "4", "--dry-run", "-o", "json", *HERE]
    assert run(words, controllers.network()) == 0
    assert json.loads(capsys.readouterr().out)["after"]["healthy"] == 2
    assert controllers.asked[-2].dry_run
    assert controllers.asked[-2].add.voter_id == 4


def test_a_refused_dry_run_shows_how_many_voters_would_be_left() -> None:
    answer = admin.ChangeVotersResponse(refusal="of the 2 voters that there would be, 1 is heard")
    answer.before.CopyFrom(admin.FaultTolerance(voters=1, healthy=1, can_lose=0))
    answer.after.CopyFrom(admin.FaultTolerance(voters=2, healthy=1, can_lose=-1))
    assert change_text(answer, dry_run=True).splitlines() == [
        "before: 1 voter, 1 healthy: 0 more can fail",
        "after:  2 voters, 1 healthy: no majority",
        "The change would be rejected: of the 2 voters that there would be, 1 is heard.",
    ]


@pytest.mark.parametrize("change", ["add", "replace"])
def test_a_removed_disk_can_be_readmitted(controllers: FakeControllers, change: str) -> None:
    assert run(["quorum", change, "--id", "4", "--readmit", *HERE], controllers.network()) == 0
    assert controllers.asked[-2].readmit
    assert controllers.asked[-2].HasField(change)


def test_an_update_needs_an_address(controllers: FakeControllers) -> None:
    assert run(["quorum", "update", "--id", "4", *HERE], controllers.network()) == 2
    words = ["quorum", "update", "--id", "4", "--endpoint", "h:9093", *HERE]
    assert run(words, controllers.network()) == 0
    assert controllers.asked[-2].update.endpoint.port == 9093


def test_ages_are_calculated_with_the_leaders_clock() -> None:
    """This machine's clock may be wrong by hours."""
    rows = [
        {
            "node_id": node,
            "directory_id": "",
            "log_end_offset": 1,
            "lag": 0,
            "last_fetch_timestamp": at,
            "last_caught_up_timestamp": at,
            "status": status,
            "recovering": False,
        }
        for node, at, status in (
            (1, 100_000, "Leader"),
            (2, 80_000, "Follower"),
            (3, -1, "Follower"),
        )
    ]
    leader, silent, unknown = replication_text(rows, human_readable=True).splitlines()[1:]
    assert "\t0 ms ago" in leader
    assert "\t20000 ms ago" in silent
    assert unknown.count("unknown") == 2
