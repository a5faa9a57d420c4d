"""`klamm quorum add` and `remove` in a local cluster change the processes and the voters in the
right order."""

import json
import os
from pathlib import Path

import pytest

from klamm.common.errors import ApiError, ErrorCode, StartError
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import quorum_pb2 as quorum
from klamm.v1 import records_pb2 as records
from klamm_tools.cli.app import run
from klamm_tools.local_cluster import lifecycle
from klamm_tools.local_cluster.processes import cluster_file
from klamm_tools.local_cluster.processes.layout import new_layout
from tests.unit.klamm_tools.cli.fake_controllers import FakeControllers


class SupervisedCluster:
    """A cluster of two controllers with a fake supervisor."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.told: list[tuple[str, str]] = []
        self.there = True
        self.layout = new_layout(
            directory=directory,
            cluster_id="c",
            controllers=2,
            ports=(9092, 9093, 9094, 9644, 9645, 9646),
            overrides={},
        )
        directory.mkdir()
        cluster_file.write(self.layout, {"controller-1": os.getpid()})
        self.controllers = FakeControllers(
            results=[
                admin.ChangeVotersResponse(
                    before=admin.FaultTolerance(voters=2, healthy=2, can_lose=0),
                    after=admin.FaultTolerance(voters=3, healthy=3, can_lose=1),
                    voters=[records.Voter(voter_id=number) for number in (101, 102, 104)],
                    committed_offset=42,
                )
            ],
            quorum=quorum.DescribeQuorumResponse(
                voters=[records.Voter(voter_id=101), records.Voter(voter_id=102)]
            ),
        )

    def change(self, directory: Path, command: str, node: str) -> None:
        """A command to the supervisor."""
        assert directory == self.directory
        self.told.append((command, node))

    def run(self, *words: str) -> int:
        there = ("--dir", str(self.directory))
        return run(["quorum", *words, *there], self.controllers.network())

    @property
    def changes(self) -> list[admin.ChangeVotersRequest]:
        asked = self.controllers.asked
        return [request for request in asked if isinstance(request, admin.ChangeVotersRequest)]


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> SupervisedCluster:
    made = SupervisedCluster(tmp_path / "cluster")
    monkeypatch.setattr(lifecycle, "change_controllers", made.change)
    monkeypatch.setattr(lifecycle, "is_supervised", lambda _: made.there)
    return made


def test_a_new_controller_gets_an_unused_id_and_a_vote(
    cluster: SupervisedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    (cluster.directory / "controller-3").mkdir()
    assert cluster.run("add", "-o", "json") == 0
    assert cluster.told == [("add", "controller-4")]
    assert [change.add.voter_id for change in cluster.changes] == [104]
    assert json.loads(capsys.readouterr().out)["after"]["healthy"] == 3


def test_a_new_controller_that_becomes_no_voter_is_reported(
    cluster: SupervisedCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_: object, **__: object) -> admin.ChangeVotersResponse:
        raise ApiError(ErrorCode.REQUEST_TIMED_OUT, "3 lacks 7 records.")

    monkeypatch.setattr(FakeControllers, "change_voters", refuse)
    assert cluster.run("add") == 1
    told = capsys.readouterr().err
    assert "3 lacks 7 records. controller-3 is running but is not a voter" in told
    assert "Try again with `klamm quorum add --id controller-3`" in told


def test_a_controller_loses_its_vote_before_it_is_stopped(cluster: SupervisedCluster) -> None:
    assert cluster.run("remove", "--id", "102") == 0
    assert [change.remove.voter_id for change in cluster.changes] == [102]
    assert cluster.told == [("remove", "controller-2")]


def test_controllers_can_be_removed_by_name_or_id(
    cluster: SupervisedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    assert cluster.run("remove", "--id", "controller-2") == 0
    assert [change.remove.voter_id for change in cluster.changes] == [102]
    assert "The voters are controller-1, controller-2, controller 104, " in capsys.readouterr().out
    assert cluster.run("remove", "--id", "controller-7") == 2
    complaint = " ".join(capsys.readouterr().err.split())
    assert (
        "got controller-7; the known controllers are controller-1 (101), controller-2 (102)"
        in complaint
    )


def test_a_removed_controller_keeps_its_name(
    cluster: SupervisedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    (cluster.directory / "controller-3").mkdir()
    assert cluster_file.controller_label(103, cluster.directory) == "controller-3"
    assert cluster_file.controller_label(104, cluster.directory) == "controller 104"
    assert cluster.run("add", "--id", "controller-3") == 2
    complaint = " ".join(capsys.readouterr().err.split())
    assert "controller-3, which was removed from the local cluster. To add a new" in complaint


def test_a_controller_without_a_vote_can_be_removed(cluster: SupervisedCluster) -> None:
    del cluster.controllers.quorum.voters[1]
    assert cluster.run("remove", "--id", "102") == 0
    assert not cluster.changes
    assert cluster.told == [("remove", "controller-2")]


def test_a_controller_whose_removal_is_refused_is_not_stopped(
    cluster: SupervisedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_: object, **__: object) -> admin.ChangeVotersResponse:
        raise ApiError(ErrorCode.VOTER_NOT_FOUND, "2 is the only voter.")

    monkeypatch.setattr(FakeControllers, "change_voters", refuse)
    assert cluster.run("remove", "--id", "102") == 1
    assert not cluster.told


@pytest.mark.parametrize("words", [("--id", "7"), ("--id", "controller-2", "--dry-run")])
def test_dry_runs_and_controllers_on_other_machines_stop_no_process(
    cluster: SupervisedCluster, words: tuple[str, ...]
) -> None:
    assert cluster.run("remove", *words) == 0
    assert len(cluster.changes) == 1
    assert not cluster.told


def test_without_a_supervisor_only_the_vote_is_removed(cluster: SupervisedCluster) -> None:
    cluster.there = False
    assert cluster.run("remove", "--id", "102") == 0
    assert len(cluster.changes) == 1
    assert not cluster.told


def test_a_controller_that_does_not_start_gets_no_vote(
    cluster: SupervisedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise StartError("controller-3 exited during startup.")

    monkeypatch.setattr(lifecycle, "change_controllers", fail)
    assert cluster.run("add") == 1
    assert not cluster.changes


def test_an_id_is_needed_without_a_local_cluster(cluster: SupervisedCluster) -> None:
    words = ["quorum", "add", "--controller", "c1:9093"]
    assert run(words, cluster.controllers.network()) == 2
    assert cluster.run("add", "--dry-run") == 2
    assert not cluster.told
