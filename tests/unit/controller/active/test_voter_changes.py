"""Voter changes that race with elections. tests/unit/controller/quorum/test_voters_shell.py has
the usual cases, with real nodes."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock, Mock
from uuid import UUID

import pytest

from controller.active import voter_changes
from controller.active.decisions import MetadataStateMachine
from controller.active.voter_changes import ReplaceVoter, VoterChanges
from controller.quorum.endpoint_directory import EndpointDirectory
from controller.quorum.quorum import Quorum
from controller.raft.effects import ChangeRefusal
from controller.raft.membership import FaultTolerance, Preview, Refused
from controller.raft.voters import AddVoter, RemoveVoter, Voter, VoterSet
from klamm.common.errors import ApiError, CommitUnknownError, NotControllerError
from klamm.common.ids import DirectoryId, NodeId, Offset
from klamm.v1.quorum_pb2 import DescribeQuorumResponse, ReplicaState
from tests.clock import FakeClock
from tests.deadline import DEADLINE_MS, DEADLINE_S
from tests.unit.controller.quorum.nodes import place
from tests.unit.controller.raft.voter import at, key


def voter(node_id: int, disk: int) -> Voter:
    directory_id = DirectoryId(UUID(int=disk))
    return Voter(node_id=NodeId(node_id), directory_id=directory_id, endpoint=place(node_id))


BEFORE = VoterSet(tuple(voter(node_id, disk=node_id) for node_id in (1, 2, 3)))
AFTER = BEFORE.without_voter(NodeId(3))
REMOVAL = RemoveVoter(key=key(3))
END = Offset(10)
"""The end offset of the change."""
HEALTHY = FaultTolerance(voters=3, healthy=3)
ALLOWED = Preview(before=HEALTHY, after=HEALTHY, voters=AFTER, refused=None, awaits_responses=False)


class Leader:
    """Controller 1, whose quorum allows REMOVAL unless a test says otherwise."""

    def __init__(self) -> None:
        self.quorum = Mock(Quorum, node_id=1, leader=1, epoch=1, voters=BEFORE)
        self.quorum.log_end = at(END - 1, 1)
        self.quorum.endpoint_directory = EndpointDirectory()
        self.quorum.preview_voters.return_value = ALLOWED
        self.append = AsyncMock(return_value=END)
        self.clock = FakeClock()
        log = Mock(MetadataStateMachine, append_between_decisions=self.append)
        self.changes = VoterChanges(self.quorum, log, self.clock)

    def depose(self, *_: object) -> None:
        self.quorum.leader = 2


@pytest.fixture
def leader(monkeypatch: pytest.MonkeyPatch) -> Leader:
    monkeypatch.setattr(voter_changes, "RETRY_S", 0)
    return Leader()


@pytest.mark.parametrize(
    ("epoch", "high_watermark", "voters"),
    [
        pytest.param(1, END - 1, AFTER, id="not committed yet"),
        pytest.param(2, END, BEFORE, id="overwritten by the next leader"),
        pytest.param(2, END, AFTER, id="proposed again by the next leader"),
    ],
)
async def test_an_uncommitted_change_is_not_reported_as_done(
    leader: Leader, epoch: int, high_watermark: int, voters: VoterSet
) -> None:
    def end_epoch(*_: object) -> None:
        leader.quorum.epoch = epoch
        leader.quorum.high_watermark = high_watermark
        leader.quorum.voters = voters
        raise CommitUnknownError("the epoch ended")

    leader.quorum.wait_committed.side_effect = end_epoch
    with pytest.raises(CommitUnknownError):
        await leader.changes.change(REMOVAL, DEADLINE_MS)


async def test_a_change_is_done_if_the_leader_resigns_after_committing_it(leader: Leader) -> None:
    """That is what a leader does after removing itself."""
    leader.quorum.high_watermark = END
    leader.quorum.wait_committed.side_effect = CommitUnknownError("the leader resigned")
    changed = await leader.changes.change(REMOVAL, DEADLINE_MS)
    assert changed.end_offset == END


async def test_a_dry_run_fails_if_the_leader_is_deposed_during_the_liveness_check(
    leader: Leader,
) -> None:
    leader.quorum.check_liveness.side_effect = leader.depose
    with pytest.raises(NotControllerError):
        await leader.changes.dry_run(REMOVAL)


async def test_a_deposed_leader_stops_waiting_for_a_new_voter(leader: Leader) -> None:
    asyncio.get_running_loop().call_soon(leader.depose)
    with pytest.raises(NotControllerError):
        async with asyncio.timeout(DEADLINE_S):
            await leader.changes.change(AddVoter(voter=Voter(node_id=NodeId(4))), DEADLINE_MS)


async def test_the_liveness_check_is_repeated_after_a_temporary_refusal(leader: Leader) -> None:
    """A refusal ends the liveness check early, so healthy voters would seem to be missing."""
    busy = Refused(why=ChangeRefusal.CHANGE_IN_PROGRESS, message="another change is in progress")
    leader.quorum.preview_voters.side_effect = [replace(ALLOWED, refused=busy), ALLOWED]
    await leader.changes.change(REMOVAL, DEADLINE_MS)
    assert leader.quorum.check_liveness.await_count == 2


async def test_a_disk_is_not_replaced_by_one_that_lags(leader: Leader) -> None:
    """Voter 3 was replaced before and still fetches, but this request is not a retry of that."""
    leader.quorum.voters = AFTER.with_voter(voter(3, disk=30))
    fetching = ReplicaState(node_id=3, last_fetch_timestamp_ms=leader.clock.wall_ms() + 1)
    leader.quorum.describe.return_value = DescribeQuorumResponse(current_voters=[fetching])
    leader.quorum.not_ready.return_value = Refused(why=ChangeRefusal.LAGGING, message="it lags")
    with pytest.raises(ApiError, match="it lags"):
        await leader.changes.change(ReplaceVoter(voter=voter(3, disk=31)), timeout_ms=0)
    leader.append.assert_not_awaited()


async def test_a_voter_is_not_removed_before_its_disk_is_known(leader: Leader) -> None:
    """Its disk may turn out to be the one to add, and a removed disk is not admitted again."""
    leader.quorum.voters = BEFORE.with_updated(Voter(node_id=NodeId(3), endpoint=place(3)))
    with pytest.raises(ApiError, match="not known yet which disk 3 has"):
        await leader.changes.change(ReplaceVoter(voter=voter(3, disk=3)), timeout_ms=0)
    leader.append.assert_not_awaited()
