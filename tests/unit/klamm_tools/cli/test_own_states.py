"""`klamm quorum describe` and `klamm status` if the controllers disagree, or do not respond."""

import asyncio
import json
import re
from collections.abc import Sequence
from dataclasses import replace

import pytest

from klamm.quorum_status.reasons import NoVoteReason
from klamm.quorum_status.survey import OwnView, Survey
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1 import quorum_pb2 as quorum
from klamm_tools.cli.app import run
from tests.unit.klamm.quorum_status.views import follower, leader, leaderless
from tests.unit.klamm_tools.cli.fake_controllers import FakeControllers

HERE = ("--controller", "host:1", "--timeout", "0.1")


def responding(*views: OwnView) -> FakeControllers:
    """Controllers that describe only themselves."""
    return FakeControllers(down=True, survey=Survey(views))


def rows(capsys: pytest.CaptureFixture[str]) -> list[str]:
    return [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()[1:]]


def test_both_sides_of_a_cut_are_shown(capsys: pytest.CaptureFixture[str]) -> None:
    controllers = responding(
        leader(1, epoch=1, is_confirmed=False),
        leader(2, hears=(3,)),
        follower(3, 2),
        follower(4, 2, no_vote=NoVoteReason.OBSERVER),
    )
    assert run(["quorum", "describe", *HERE], controllers.network()) == 0
    *table, tolerance, advice = rows(capsys)
    assert table == [
        "controller-1 1 leader (unconfirmed) 1 controller-1 controller-1 10 host:1",
        "controller-2 2 leader 2 controller-2 controller-2 20 host:2",
        "controller-3 3 follower 2 controller-2 controller-2 20 host:3",
        "controller-4 4 observer 2 controller-2 controller-2 20 host:4",
    ]
    assert tolerance == "Controllers: 3 voters, 2 healthy: 0 more can fail."
    assert "`klamm quorum add --id controller-4`" in advice


def test_raft_events_are_shown_by_controller_without_a_majority(
    capsys: pytest.CaptureFixture[str],
) -> None:
    survivor = leaderless(1, 2, 3)
    assert survivor.description is not None
    events = survivor.description.responder_events
    events.add(kind=quorum.RAFT_EVENT_KIND_GRANTED_VOTE, epoch=2, peer_id=3, count=1)
    # The 40th round is under way, so the controller sends the failed rounds first.
    for kind, count, first_ms in (
        (quorum.RAFT_EVENT_KIND_TOO_FEW_VOTES, 39, 2),
        (quorum.RAFT_EVENT_KIND_ASKED_FOR_VOTES, 40, 1),
    ):
        events.add(kind=kind, epoch=2, pre_vote=True, count=count, first_timestamp_ms=first_ms)
    network = responding(survivor).network()
    assert run(["quorum", "events", *HERE], network) == 0
    assert re.sub(r"\S+ \d\d:\d\d:[\d.]+", "TIME", capsys.readouterr().out).splitlines()[:6] == [
        "controller-1",
        "  TIME  voted for controller-3 in epoch 2",
        "  TIME  asked for pre-votes in epoch 2 (40 times, last at TIME)",
        "  TIME  got too few pre-votes in epoch 2: granted by nobody (39 times, last at TIME)",
        "",
        "controller-2 (unreachable): its events are unknown",
    ]
    assert run(["quorum", "events", *HERE, "-o", "json"], network) == 0
    first, *others = json.loads(capsys.readouterr().out)
    counts = [(event["kind"], event["count"]) for event in first["events"]]
    assert counts == [("granted_vote", 1), ("asked_for_votes", 40), ("too_few_votes", 39)]
    assert [other["events"] for other in others] == [None, None]
    assert run(["quorum", "events", *HERE], responding().network()) == 3


def test_a_leader_needs_a_majority_of_the_voters(capsys: pytest.CaptureFixture[str]) -> None:
    controllers = responding(
        leader(1, is_confirmed=False),
        follower(4, 1, is_confirmed=False, no_vote=NoVoteReason.OBSERVER),
    )
    assert run(["quorum", "describe", *HERE], controllers.network()) == 3
    assert rows(capsys)[1] == "controller-2 2 unreachable - - - - c2:9093"
    assert run(["quorum", "describe", *HERE, "-o", "json"], controllers.network()) == 3
    described = json.loads(capsys.readouterr().out)
    assert described["leader_id"] == -1
    roles = [row["role"] for row in described["controllers"]]
    assert roles == ["leader", None, None, "follower"]


@pytest.mark.parametrize(
    ("command", "word"), [("status", "no vote"), ("quorum describe", "follower (no vote)")]
)
def test_a_controller_with_a_new_disk_is_shown_with_the_way_out(
    command: str, word: str, capsys: pytest.CaptureFixture[str]
) -> None:
    views = (leader(2, hears=(1,)), follower(1, 2), follower(3, 2, no_vote=NoVoteReason.NEW_DISK))
    assert run([*command.split(), *HERE], FakeControllers(survey=Survey(views)).network()) == 0
    row, advice = (line for line in rows(capsys) if line.startswith("controller-3 "))
    assert word in row
    assert "`klamm quorum replace --id controller-3`" in advice


def test_a_controller_that_the_leader_does_not_hear_is_offline_in_json(
    capsys: pytest.CaptureFixture[str],
) -> None:
    survey = Survey((leaderless(1, 2, 3), leader(2, hears=(3,))))
    assert run(["status", *HERE, "-o", "json"], FakeControllers(survey=survey).network()) == 0
    status = json.loads(capsys.readouterr().out)
    rows = [(row["state"], row["offline"]) for row in status["controllers"]]
    assert rows == [("leaderless", True), ("active", False), ("standby", False)]
    assert status["can_lose"] == 0


def test_status_has_the_same_fields_without_a_leader(capsys: pytest.CaptureFixture[str]) -> None:
    words = ["status", *HERE, "-o", "json"]
    assert run(words, FakeControllers(brokers=[metadata.Broker(broker_id=1)]).network()) == 0
    healthy = json.loads(capsys.readouterr().out)
    assert run(words, responding(leaderless(1, 2, 3)).network()) == 3
    status = json.loads(capsys.readouterr().out)
    assert list(status) == list(healthy)
    assert list(status["controllers"][0]) == list(healthy["controllers"][0])
    assert status["leader_id"] is None
    assert status["offline_partitions"] is None
    states = [row["state"] for row in status["controllers"]]
    assert states == ["leaderless", "unreachable", "unreachable"]


def test_all_requests_of_a_command_share_an_event_loop() -> None:
    """Otherwise gRPC prints a traceback about the closed one."""
    controllers = responding()
    loops = []

    def connect(addresses: Sequence[str]) -> FakeControllers:
        loops.append(asyncio.get_running_loop())
        return controllers

    assert run(["status", *HERE], replace(controllers.network(), connect=connect)) == 3
    (loop,) = set(loops)
    assert loop.is_closed()
