"""What a controller with auto-join asks the leader for; see also
tests/process/controllers/test_dynamic_quorum.py."""

from dataclasses import replace
from unittest.mock import AsyncMock
from uuid import UUID

import pytest

from controller.active import auto_join
from controller.quorum.control_records import voter_to_wire
from controller.quorum.quorum_config import QuorumConfig
from controller.raft.voters import Voter, VoterSet
from klamm.common.ids import NO_NODE, DirectoryId, NodeId
from klamm.config.controller import ControllerConfig
from klamm.rpc.transport import Transport
from klamm.v1.admin_pb2 import ChangeVotersRequest
from klamm.v1.quorum_pb2 import DescribeQuorumResponse, ReplicaState
from tests.unit.controller.fake_quorum import ME, FakeQuorum

OWN_DISK = DirectoryId(UUID(int=1))
FORMER_DISK = DirectoryId(UUID(int=2))
CONFIG = QuorumConfig.from_config(ControllerConfig.for_tests(), OWN_DISK)
LEADER = Voter(node_id=NodeId(2), directory_id=DirectoryId(UUID(int=3)))
FORMER = Voter(node_id=ME, directory_id=FORMER_DISK)
NOW_MS = 100_000


class Observer(FakeQuorum):
    """Controller 1, which follows controller 2."""

    def __init__(self, voters: VoterSet, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__()
        self.voters = voters
        self.former_fetched_ms = -1
        self.asked: list[str | None] = []
        self.elect(2)
        self.auto_join = auto_join.AutoJoin(self, CONFIG, Transport())
        monkeypatch.setattr(auto_join, "ControllerClient", lambda *_, **__: Client(self.asked))

    async def describe(self, timeout_ms: int) -> DescribeQuorumResponse:
        rows = [
            ReplicaState(
                node_id=voter.node_id,
                directory_id=voter_to_wire(voter).directory_id,
                last_fetch_timestamp_ms=NOW_MS if voter == LEADER else self.former_fetched_ms,
            )
            for voter in self.voters.voters
        ]
        return DescribeQuorumResponse(
            leader_id=2, responder_id=2, leader_epoch=self.epoch, current_voters=rows
        )

    async def attempts(self, count: int) -> list[str | None]:
        """The kinds of all changes that were asked for, after so many more attempts."""
        for _ in range(count):
            await self.auto_join.run_once()
        return self.asked


class Client:
    def __init__(self, asked: list[str | None]) -> None:
        self._asked = asked

    async def change_voters(self, request: ChangeVotersRequest, timeout_ms: int) -> None:
        assert not request.readmit
        self._asked.append(request.WhichOneof("change"))

    async def close(self) -> None:
        pass


async def test_an_observer_asks_to_be_added_if_there_is_a_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    observer = Observer(VoterSet((LEADER,)), monkeypatch)
    observer.leader = NO_NODE
    assert await observer.attempts(1) == []
    observer.elect(2)
    assert await observer.attempts(1) == ["add"]


async def test_a_voter_and_a_removed_disk_ask_for_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    voters = VoterSet((replace(FORMER, directory_id=OWN_DISK), LEADER))
    for known in (voters, voters.without_voter(ME)):
        observer = Observer(known, monkeypatch)
        assert await observer.attempts(3) == []
        assert not observer.auto_join.is_pending


async def test_a_voter_with_the_same_id_is_replaced_only_when_it_is_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    observer = Observer(VoterSet((FORMER, LEADER)), monkeypatch)
    observer.former_fetched_ms = NOW_MS - CONFIG.raft.fetch_timeout_ms
    assert await observer.attempts(3) == []
    assert "may still be in use" in observer.auto_join.last_error
    observer.former_fetched_ms -= 1
    assert await observer.attempts(2) == ["replace"]


async def test_a_voter_is_not_replaced_because_a_new_leader_has_not_heard_it_yet(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    observer = Observer(VoterSet((FORMER, LEADER)), monkeypatch)
    for _ in range(3):
        observer.elect(2)
        assert await observer.attempts(1) == []


async def test_a_voter_that_resumes_fetching_is_not_replaced(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    observer = Observer(VoterSet((FORMER, LEADER)), monkeypatch)
    await observer.attempts(1)
    observer.former_fetched_ms = NOW_MS
    assert await observer.attempts(1) == []


async def test_only_the_leader_can_tell_that_a_voter_is_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    observer = Observer(VoterSet((FORMER, LEADER)), monkeypatch)
    own_view = await observer.describe(0)
    own_view.responder_id = ME
    monkeypatch.setattr(observer, "describe", AsyncMock(return_value=own_view))
    assert await observer.attempts(3) == []
