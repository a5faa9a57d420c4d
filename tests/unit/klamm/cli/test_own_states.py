"""`klamm quorum describe` and `klamm status` if the controllers disagree, or do not respond."""

import asyncio
import json
from collections.abc import Sequence
from dataclasses import replace

import pytest

from klamm.cli.app import run
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1.quorum_pb2 import DescribeQuorumResponse
from tests.unit.klamm.cli.fake_controllers import FakeControllers

HERE = ("--controller", "host:1")


def view(
    node_id: int, role: str, epoch: int, leader_id: int, voted_id: int
) -> DescribeQuorumResponse:
    response = DescribeQuorumResponse(
        responder_id=node_id,
        responder_role=role,
        leader_epoch=epoch,
        leader_id=leader_id,
        responder_voted_id=voted_id,
        responder_log_end_offset=10 * epoch,
    )
    for voter_id in (1, 2, 3):
        response.voters.add(voter_id=voter_id, endpoint={"host": f"c{voter_id}", "port": 9093})
    return response


def responding(*views: DescribeQuorumResponse) -> FakeControllers:
    """Controllers at published ports, which describe only themselves."""
    return FakeControllers(down=True, own_views={f"host:{own.responder_id}": own for own in views})


def rows(capsys: pytest.CaptureFixture[str]) -> list[str]:
    return [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()[1:]]


def test_both_sides_of_a_cut_are_shown(capsys: pytest.CaptureFixture[str]) -> None:
    controllers = responding(
        view(1, "leader", 1, 1, 1),
        view(2, "leader", 2, 2, 2),
        view(3, "follower", 2, 2, 2),
        view(4, "follower", 2, 2, -1),
    )
    assert run(["quorum", "describe", *HERE], controllers.network()) == 0
    assert rows(capsys) == [
        "controller-1 1 leader (unconfirmed) 1 controller-1 controller-1 10 host:1",
        "controller-2 2 leader 2 controller-2 controller-2 20 host:2",
        "controller-3 3 follower 2 controller-2 controller-2 20 host:3",
        "controller-4 4 observer 2 none controller-2 20 host:4",
    ]


def test_a_leader_needs_a_majority_of_the_voters(capsys: pytest.CaptureFixture[str]) -> None:
    controllers = responding(view(1, "leader", 1, 1, 1), view(4, "follower", 1, 1, -1))
    assert run(["quorum", "describe", *HERE], controllers.network()) == 3
    assert rows(capsys)[1] == "controller-2 2 unknown - - - - c2:9093"
    assert run(["quorum", "describe", *HERE, "-o", "json"], controllers.network()) == 3
    described = json.loads(capsys.readouterr().out)
    assert described["leader_id"] == -1
    assert [row["role"] for row in described["controllers"]] == ["leader", None, None, "observer"]


def test_status_has_the_same_fields_without_a_leader(capsys: pytest.CaptureFixture[str]) -> None:
    words = ["status", *HERE, "-o", "json"]
    assert run(words, FakeControllers(brokers=[metadata.Broker(broker_id=1)]).network()) == 0
    healthy = json.loads(capsys.readouterr().out)
    assert run(words, responding(view(1, "prospective", 1, -1, 1)).network()) == 3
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
