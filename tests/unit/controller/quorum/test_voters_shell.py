"""Changes of the voters, with real connections and files."""

import asyncio
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from controller.active.voter_changes import ReplaceVoter
from controller.quorum.state_machine import VotersUnchangedError
from controller.raft.effects import ChangeRefusal
from controller.raft.voters import (
    AddVoter,
    RemoveVoter,
    ReplicaKey,
    UpdateVoter,
    Voter,
    VoterChange,
)
from controller.server.grpc_server import GrpcServer
from klamm.common.errors import (
    ApiError,
    CommitUnknownError,
    ErrorCode,
    NotControllerError,
    UnreachableError,
)
from klamm.common.ids import DirectoryId, Epoch, NodeId, Offset
from klamm.metadata.records import Endpoint
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.controller.quorum.nodes import Member, VoterChanges, changes, members, place

pytestmark = pytest.mark.slow  # Each test waits for elections between real nodes.

NOT_LONG_MS = 50
LONG_MS = 30_000
EXPIRES_MS = 2_000
"""The timeout of a call that waits in vain for a leader."""


async def observer(group: VoterChanges, node_id: int) -> Member:
    """An observer that knows only the addresses of some voters."""
    new = Member(node_id, group.all[0].directory.parent / f"learner-{node_id}")
    await new.start(group.ports)
    group.all.append(new)
    return new


async def wait_all_healthy(active: Member) -> None:
    """Wait until all voters have fetched from the leader. Just after an election, fewer count as
    healthy."""
    asked = RemoveVoter(key=ReplicaKey(node_id=active.node_id))
    async with asyncio.timeout(DEADLINE_S):
        while (await changes(active).dry_run(asked)).before.healthy < 3:
            await asyncio.sleep(0.001)


async def test_an_observer_becomes_a_voter_with_the_endpoint_that_it_reports(
    tmp_path: Path,
) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        await wait_all_healthy(active)
        new = await observer(group, 4)
        voter = Voter(node_id=new.node_id)
        done = await changes(active).change(AddVoter(voter=_placed(new, voter)), LONG_MS)
        assert done.voters.ids == (1, 2, 3, 4)
        assert (done.before.can_lose, done.after.can_lose) == (1, 1)
        end = await group.write(active, b"with four")
        await new.machine.until(lambda: new.machine.end >= end)


async def test_adding_a_node_that_does_not_fetch_is_refused_in_time(
    tmp_path: Path,
) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        with pytest.raises(ApiError) as caught:
            await changes(active).change(AddVoter(voter=Voter(node_id=NodeId(9))), NOT_LONG_MS)
        assert caught.value.code is ErrorCode.REQUEST_TIMED_OUT
        assert active.node.voters.ids == (1, 2, 3)
        standby = next(member for member in group.all if member is not active)
        with pytest.raises(NotControllerError):
            await changes(standby).change(RemoveVoter(key=ReplicaKey(node_id=NodeId(1))), LONG_MS)


async def test_a_change_takes_effect_at_once_and_returns_after_its_commit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        await wait_all_healthy(active)
        committed = asyncio.Event()
        really = active.node.wait_committed

        async def held(epoch: Epoch, end: Offset, timeout_ms: int) -> None:
            await committed.wait()
            await really(epoch, end, timeout_ms)

        monkeypatch.setattr(active.node, "wait_committed", held)
        gone = next(member.node_id for member in group.all if member is not active)
        asked = RemoveVoter(key=ReplicaKey(node_id=gone))
        change = asyncio.create_task(changes(active).change(asked, LONG_MS))
        await wait_until(lambda: gone not in active.node.voters.ids)
        await asyncio.wait([change], timeout=NOT_LONG_MS / 1_000)
        assert not change.done(), "the call returned before the commit"
        committed.set()
        assert (await change).end_offset <= active.node.high_watermark


async def test_a_voter_that_has_just_died_does_not_count_for_the_new_set(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        await wait_all_healthy(active)
        dead, healthy = (member for member in group.all if member is not active)
        await dead.kill()
        removal = RemoveVoter(key=ReplicaKey(node_id=healthy.node_id))
        reason = f"controller {dead.node_id} has not been heard since the request"
        with monkeypatch.context() as patch:
            patch.setattr("controller.active.voter_changes.LIVENESS_CHECK_MS", NOT_LONG_MS)
            assert reason in (await changes(active).dry_run(removal)).refusal
            with pytest.raises(ApiError, match=reason) as caught:
                await changes(active).change(removal, LONG_MS)
        assert caught.value.code is ErrorCode.POLICY_VIOLATION
        removal = RemoveVoter(key=ReplicaKey(node_id=dead.node_id))
        assert (await changes(active).change(removal, LONG_MS)).after.healthy == 2


async def test_the_leader_can_remove_itself(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        gone = RemoveVoter(key=ReplicaKey(node_id=active.node_id))
        await wait_all_healthy(active)
        assert (await changes(active).dry_run(gone)).after.voters == 2
        done = await changes(active).change(gone, LONG_MS)
        assert active.node_id not in done.voters.ids
        second = await group.active(but=active.node_id)
        end = await group.write(second, b"without it")
        await active.machine.until(lambda: active.machine.end >= end)
        (observer,) = (await second.node.describe(0)).observers
        assert (observer.node_id, observer.is_removed) == (active.node_id, True)


async def test_a_replacement_waits_for_the_new_disk(tmp_path: Path) -> None:
    """The old disk keeps its vote until then. Nothing changes if the voter already has this
    disk."""
    async with members(tmp_path) as group:
        active = await group.active()
        victim = next(member for member in group.all if member is not active)
        asked = ReplaceVoter(voter=Voter(node_id=victim.node_id))
        with pytest.raises(ApiError) as caught:
            await changes(active).change(asked, NOT_LONG_MS)
        assert caught.value.code is ErrorCode.REQUEST_TIMED_OUT
        assert active.node.voters.ids == (1, 2, 3)
        shown = await changes(active).dry_run(asked)
        assert shown.refusal == f"{victim.node_id} is not following the leader with a new disk"
        assert shown.voters.ids == (1, 2, 3)
        assert shown.after.voters == 3, "a replacement removes one voter and adds another"


async def replaced(group: VoterChanges, victim: Member) -> DirectoryId:
    """Restart a voter with another disk, which becomes a voter. Returns the id of the old disk."""
    active = await group.active()
    old = victim.config({}).raft.directory_id
    key = ReplicaKey(node_id=victim.node_id, directory_id=old)
    active.node.endpoint_directory.add(key, place(victim.port))
    await victim.kill()
    asked = ReplaceVoter(voter=await on_new_disk(group, victim))
    done = await changes(active).change(asked, LONG_MS)
    assert done.voters.ids == (1, 2, 3)
    return old


async def on_new_disk(group: VoterChanges, victim: Member) -> Voter:
    """The same node, with its new disk."""
    new = Member(victim.node_id, victim.directory.parent / "new-disk")
    await new.start(group.ports, disk=1)
    group.all.append(new)
    disk = new.config({}, disk=1).raft.directory_id
    return replace(_placed(new, Voter(node_id=new.node_id)), directory_id=disk)


async def test_a_replaced_disk_does_not_replace_its_own_replacement(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A command was given twice, or with the id of the old disk. The new disk was removed, and the
    old one is not allowed to return, so neither could vote (simulator, seed 78)."""
    async with members(tmp_path) as group:
        active = await group.active()
        await wait_all_healthy(active)
        victim = next(member for member in group.all if member is not active)
        old = await replaced(group, victim)
        active = await group.active()
        before = active.node.voters
        # The leader has just heard from it.
        monkeypatch.setattr(active.node, "not_ready", lambda key: None)
        repeated = ReplaceVoter(voter=Voter(node_id=victim.node_id))
        assert (await changes(active).change(repeated, LONG_MS)).voters == before
        asked = ReplaceVoter(voter=Voter(node_id=victim.node_id, directory_id=old))
        shown = await changes(active).dry_run(asked)
        assert shown.refusal
        assert shown.voters.ids == (1, 2, 3)
        with pytest.raises(ApiError, match="The voters are unchanged") as caught:
            await changes(active).change(asked, NOT_LONG_MS)
        assert caught.value.code is ErrorCode.INVALID_VOTER_KEY
        assert active.node.voters == before
        asked = ReplaceVoter(voter=Voter(node_id=victim.node_id, directory_id=old), readmit=True)
        assert not (await changes(active).dry_run(asked)).refusal, (
            "the former disk is back, and may be added on explicit request"
        )


async def test_a_replacement_is_not_taken_for_complete_if_the_new_disk_is_lost_too(
    tmp_path: Path,
) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        await wait_all_healthy(active)
        victim = next(member for member in group.all if member is not active)
        await replaced(group, victim)
        await group.all[-1].kill()
        active = await group.active()
        await group.write(active, b"after its last fetch")
        asked = ReplaceVoter(voter=Voter(node_id=victim.node_id))
        with pytest.raises(ApiError, match="is not following the leader with a new disk"):
            await changes(active).change(asked, NOT_LONG_MS)


async def test_an_incomplete_replacement_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The old disk was removed, but the new one is refused."""
    async with members(tmp_path) as group:
        active = await group.active()
        await wait_all_healthy(active)
        victim = next(member for member in group.all if member is not active)
        await victim.kill()
        asked = ReplaceVoter(voter=await on_new_disk(group, victim))
        really = active.node.change_voters

        async def only_removed(change: VoterChange, liveness_round: int | None) -> Offset:
            if isinstance(change, AddVoter):
                raise VotersUnchangedError(ChangeRefusal.UNHEALTHY, "it has not been heard")
            return await really(change, liveness_round)

        monkeypatch.setattr(active.node, "change_voters", only_removed)
        with pytest.raises(CommitUnknownError, match="The old disk was removed") as caught:
            await changes(active).change(asked, LONG_MS)
        assert "are unchanged" not in str(caught.value)
        assert victim.node_id not in active.node.voters.ids
        monkeypatch.setattr(active.node, "change_voters", really)
        assert (await changes(active).change(asked, LONG_MS)).voters.ids == (1, 2, 3)


async def test_a_dry_run_after_an_incomplete_replacement_shows_the_missing_part(
    tmp_path: Path,
) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        victim = next(member for member in group.all if member is not active)
        gone = RemoveVoter(key=ReplicaKey(node_id=victim.node_id))
        await wait_all_healthy(active)
        await changes(active).change(gone, LONG_MS)
        await victim.kill()
        asked = ReplaceVoter(voter=await on_new_disk(group, victim))
        async with asyncio.timeout(DEADLINE_S):
            while (shown := await changes(await group.active()).dry_run(asked)).refusal:
                await asyncio.sleep(0.01)
        assert shown.voters.ids == (1, 2, 3)
        assert (shown.before.voters, shown.after.voters) == (2, 3)


async def test_a_dry_run_gives_the_same_refusals_as_a_change(
    tmp_path: Path,
) -> None:
    """For an unknown node, and for the leader, which is a voter already."""
    async with members(tmp_path) as group:
        active = await group.active()
        stranger = AddVoter(voter=Voter(node_id=NodeId(9)))
        assert (await changes(active).dry_run(stranger)).refusal == "9 is not following the leader"
        leader = AddVoter(voter=Voter(node_id=active.node_id))
        already = f"{active.node_id} is already a voter"
        assert (await changes(active).dry_run(leader)).refusal == already
        with pytest.raises(ApiError, match=already) as caught:
            await changes(active).change(leader, LONG_MS)
        assert caught.value.code is ErrorCode.DUPLICATE_VOTER


async def test_an_update_with_the_same_endpoint_writes_nothing(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        known = active.node.voters.find(active.node_id)
        assert known is not None
        before = active.node.log_end
        done = await changes(active).change(UpdateVoter(voter=known), LONG_MS)
        assert done.end_offset <= before.offset
        assert active.node.log_end == before


async def test_an_update_is_refused_if_the_voter_does_not_respond_there(
    tmp_path: Path,
) -> None:
    """Once, a typing error disconnected a voter, and caused an election if it was the leader."""
    async with members(tmp_path) as group:
        active = await group.active()
        await wait_all_healthy(active)
        other = next(member for member in group.all if member is not active)
        before = active.node.log_end
        with socket.socket() as nobody:
            nobody.bind(("127.0.0.1", 0))
            said = {
                nobody.getsockname()[1]: "no controller responded at 127.0.0.1:",
                other.port: f"belongs to controller {other.node_id}, not to {active.node_id}",
            }
            for port, what in said.items():
                asked = UpdateVoter(voter=_at_other_ports(active, port))
                shown = await changes(active).dry_run(asked)
                assert what in shown.refusal
                assert shown.voters == active.node.voters
                with pytest.raises(ApiError, match="The voters are unchanged") as caught:
                    await changes(active).change(asked, LONG_MS)
                assert what in caught.value.message
        assert active.node.log_end == before


async def test_an_update_to_an_address_of_another_cluster_is_refused(tmp_path: Path) -> None:
    async with members(tmp_path / "one") as group, members(tmp_path / "two") as others:
        active = await group.active()
        twin = next(member for member in others.all if member.node_id == active.node_id)
        active.node._config = replace(active.node._config, cluster_id="one")
        with pytest.raises(ApiError, match="of another cluster, 'quorum-test'") as caught:
            await changes(active).change(
                UpdateVoter(voter=_at_other_ports(active, twin.port)), LONG_MS
            )
        assert caught.value.code is ErrorCode.INCONSISTENT_CLUSTER_ID


async def test_an_update_is_written_if_the_voter_responds_there(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        await wait_all_healthy(active)
        voter = _at_other_ports(active, active.port)
        assert voter.endpoint is not None
        voter = replace(voter, endpoint=replace(voter.endpoint, host="localhost"))
        done = await changes(active).change(UpdateVoter(voter=voter), LONG_MS)
        assert done.voters.find(active.node_id) == voter


async def test_the_only_voter_cannot_be_removed(tmp_path: Path) -> None:
    async with members(tmp_path, 1) as group:
        active = await group.active()
        asked = RemoveVoter(key=ReplicaKey(node_id=active.node_id))
        with pytest.raises(ApiError, match=r"remove.voter_id: 1 is the only voter") as caught:
            await changes(active).change(asked, LONG_MS)
        assert caught.value.code is ErrorCode.INVALID_REQUEST


async def test_all_voters_may_get_new_addresses_while_they_are_down(tmp_path: Path) -> None:
    """The log has the old addresses, and the configuration the new ones."""
    async with members(tmp_path) as group:
        await group.write(await group.active(), b"kept")
        for member in group.all:
            await member.kill()
        for member in group.all:
            member.server = GrpcServer("127.0.0.1", 0)
            member.port = member.server.port
        group.ports = {member.node_id: member.port for member in group.all}
        for member in group.all:
            await member.start(group.ports)
        async with asyncio.timeout(DEADLINE_S):
            active = await group.active()
        assert active.machine.values == [b"kept"]
        assert active.node.epoch > Epoch(1)
        await group.write(active, b"more")


def _placed(member: Member, voter: Voter) -> Voter:
    return replace(
        voter,
        directory_id=member.config({}).raft.directory_id,
        endpoint=Endpoint(name="CONTROLLER", host="127.0.0.1", port=member.port),
    )


def _at_other_ports(member: Member, port: int) -> Voter:
    known = member.node.voters.find(member.node_id)
    assert known is not None
    return replace(known, endpoint=Endpoint(name="CONTROLLER", host="127.0.0.1", port=port))


async def test_a_leader_without_a_majority_reports_no_state(tmp_path: Path) -> None:
    """Its successor may have changed the voters. None of these requests writes anything."""
    async with members(tmp_path) as group:
        active = await group.active()
        await wait_all_healthy(active)
        me = active.node.voters.find(active.node_id)
        assert me is not None
        stranger = RemoveVoter(key=ReplicaKey(node_id=NodeId(9)))
        await asyncio.gather(*(member.kill() for member in group.all if member is not active))
        outcomes = await asyncio.gather(
            changes(active).change(stranger, LONG_MS),
            changes(active).change(AddVoter(voter=me), LONG_MS),
            changes(active).change(UpdateVoter(voter=me), LONG_MS),
            changes(active).dry_run(stranger),
            active.node.transfer(active.node_id, EXPIRES_MS),
            active.node.transfer(NodeId(9), EXPIRES_MS),
            return_exceptions=True,
        )
        assert set(map(type, outcomes)) <= {NotControllerError, UnreachableError}, outcomes
