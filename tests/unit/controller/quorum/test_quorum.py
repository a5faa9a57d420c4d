"""Three voters with real connections and files."""

import asyncio
import re
from pathlib import Path

import pytest

from controller.quorum.disk.startup_recovery import mark_new_disk
from controller.quorum.state_machine import LogMovedError
from klamm.common.errors import (
    ApiError,
    CommitUnknownError,
    CorruptLogError,
    ErrorCode,
    NotControllerError,
    OverloadedError,
    StartError,
    UnreachableError,
)
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset
from klamm.quorum_status.event_codec import cause_of
from klamm.quorum_status.events import ElectionCause, LossReason
from klamm.storage.files import SystemFiles
from klamm.storage.record_batch import iter_batches, read_records
from klamm.storage.records import ControlType, NewRecord, control_type
from klamm.v1 import records_pb2
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.unit.controller.quorum.nodes import SILENCE_MS, Member, VoterChanges, members

pytestmark = pytest.mark.slow  # Each test waits for elections between real nodes.

LAST_OFFSET_DELTA_AT = 23
"""Position in the header of a batch."""


def last_cause(member: Member) -> ElectionCause:
    """The cause in the last committed LeaderChange record."""
    changes = [
        records_pb2.LeaderChangeRecord.FromString(record.value or b"")
        for header, batch in iter_batches(member.node.read_committed(Offset(0), 1 << 20))
        for record in read_records(batch)
        if header.is_control and control_type(record.key) == ControlType.LEADER_CHANGE
    ]
    return cause_of(changes[-1])


async def test_a_killed_leader_is_replaced_and_can_follow_again(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        first = await group.active()
        await group.write(first, b"before")
        await first.kill()
        second = await group.active(but=first.node_id)
        end = await group.write(second, b"after")
        await first.restart(group.ports)
        await first.machine.until(lambda: first.machine.end >= end)
        assert first.machine.values == [b"before", b"after"]
        assert second.machine.epoch is not None, "a restarted voter has caused an election"
        cause = last_cause(second)
        assert cause.reason is LossReason.CONNECTION_CLOSED
        assert cause.previous_leader == first.node_id


async def test_committed_records_survive_a_restart_of_all_voters(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        await group.write(await group.active(), b"kept")
        epoch = group.all[0].node.epoch
        for member in group.all:
            await member.kill()
        for member in group.all:
            await member.restart(group.ports)
        active = await group.active()
        assert active.node.epoch > epoch, "the epoch did not change with the leader"
        assert active.machine.values == [b"kept"]
        await group.write(active, b"more")


async def test_a_proposal_is_appended_at_its_base_offset_or_refused(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        epoch = active.machine.epoch
        assert epoch is not None
        end = active.node.log_end.offset
        with pytest.raises(LogMovedError) as moved:
            await active.node.propose(epoch, Offset(end + 1), [NewRecord(value=b"x")])
        assert moved.value.end_offset == end
        with pytest.raises(NotControllerError):
            await active.node.propose(Epoch(epoch - 1), end, [NewRecord(value=b"x")])
        standby = next(member for member in group.all if member is not active)
        # It may have no leader for a moment.
        await wait_until(lambda: standby.node.leader == active.node_id)
        with pytest.raises(NotControllerError) as refused:
            await standby.node.propose(epoch, end, [NewRecord(value=b"x")])
        assert refused.value.leader == active.node_id
        assert active.node.log_end.offset == end


async def test_without_a_majority_there_are_no_commits_no_reads_and_no_successor(
    tmp_path: Path,
) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        epoch = active.machine.epoch
        assert epoch is not None
        end = await group.write(active, b"safe")
        await group.kill_all_but(active)
        proposed = await active.node.propose(epoch, end, [NewRecord(value=b"lost?")])
        with pytest.raises(UnreachableError):
            await active.node.read_index(100)
        async with asyncio.timeout(DEADLINE_S):
            await active.node.resign(400)
            with pytest.raises(CommitUnknownError):  # When the epoch ends, not at the deadline.
                await active.node.wait_committed(epoch, proposed, 2 * DEADLINE_MS)
        await active.machine.until(lambda: active.machine.turns[-1] == f"renounce {epoch}")
        assert active.node.leader == NO_NODE


async def test_each_controller_can_serve_linearizable_reads(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        end = await group.write(active, b"seen")
        for member in group.all:
            await member.machine.until(lambda member=member: member.node.leader != -1)  # type: ignore[misc]
            assert await member.node.read_index(DEADLINE_MS) >= end


async def test_a_follower_or_a_single_voter_resigns_at_once(tmp_path: Path) -> None:
    async with members(tmp_path / "three") as group:
        active = await group.active()
        epoch = active.node.epoch
        for member in group.all:
            if member is not active:
                await member.node.resign(3_600_000)
        assert (active.node.role, active.node.epoch) == ("leader", epoch)
    async with members(tmp_path / "one", count=1) as group:
        active = await group.active()
        await active.node.resign(3_600_000)
        assert active.node.role == "leader"


async def test_a_transfer_reaches_its_target_and_loses_no_acknowledged_write(
    tmp_path: Path,
) -> None:
    """Writes continue during the transfer. Acknowledged ones are in the log, refused ones are
    not."""
    async with members(tmp_path) as group:
        first = await group.active()
        await group.write(first, b"before")
        outcomes: dict[bytes, str] = {}

        async def writing() -> None:
            number = 0
            while first.machine.epoch is not None:
                number += 1
                value = str(number).encode()
                try:
                    await group.write(first, value)
                    outcomes[value] = "kept"
                except (NotControllerError, OverloadedError):
                    outcomes[value] = "refused"
                    await asyncio.sleep(0)

        load = asyncio.create_task(writing())
        await first.machine.until(lambda: len(first.machine.values) > 5)
        target = next(member for member in group.all if member is not first)
        done = await first.node.transfer(target.node_id, DEADLINE_MS)
        await load
        assert (done.former, done.leader) == (first.node_id, target.node_id)
        assert done.epoch == target.machine.epoch
        await group.write(target, b"after")
        kept = [value for value, outcome in outcomes.items() if outcome == "kept"]
        assert target.machine.values == [b"before", *kept, b"after"]
        assert last_cause(target).reason is LossReason.TRANSFER
        # A repeated transfer succeeds, and a former leader names the new one.
        again = await target.node.transfer(target.node_id, DEADLINE_MS)
        assert (again.former, again.epoch) == (target.node_id, done.epoch)
        with pytest.raises(NotControllerError) as refused:
            await first.node.transfer(first.node_id, DEADLINE_MS)
        assert refused.value.leader == target.node_id


async def test_a_transfer_to_an_invalid_target_is_refused(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        epoch = active.machine.epoch
        with pytest.raises(
            ApiError, match="controller 9 is not a voter; the voters are 1, 2, 3"
        ) as refused:
            await active.node.transfer(NodeId(9), DEADLINE_MS)
        assert refused.value.code is ErrorCode.VOTER_NOT_FOUND
        target = next(member for member in group.all if member is not active)
        await target.kill()
        await group.write(active, b"without it")
        with pytest.raises(ApiError, match=f"controller {target.node_id} cannot") as refused:
            await active.node.transfer(target.node_id, DEADLINE_MS)
        assert refused.value.code is ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE
        await group.write(active, b"still here")
        assert active.machine.epoch == epoch


async def test_a_single_voter_becomes_leader(tmp_path: Path) -> None:
    async with members(tmp_path, count=1) as group:
        active = await group.active()
        end = await group.write(active, b"alone")
        assert await active.node.read_index(DEADLINE_MS) == end


async def test_a_single_voter_without_its_vote_file_does_not_start(tmp_path: Path) -> None:
    """It might vote twice in one epoch."""
    async with members(tmp_path) as group:
        await group.write(await group.active(), b"x")
        victim = group.all[0]
        await victim.machine.until(lambda: victim.machine.end > 0)
        await victim.kill()
        (victim.directory / "quorum-bounds").unlink()
        state = victim.directory / "__cluster_metadata-0" / "quorum-state"
        text = state.read_text()
        bare = re.sub(',"crc32c":"[0-9a-f]+"', "", text)
        for damage, sentence in (
            (None, "forgotten a vote"),
            (text.replace('"data_version":1', '"data_version":7'), "its checksum"),
            (bare.replace('"data_version":1', '"data_version":7'), "data_version is 7"),
            (re.sub('"leaderEpoch":[0-9]+', '"leaderEpoch":0', bare), "a stale copy"),
            ("{", "not valid JSON"),
        ):
            state.unlink(missing_ok=True)
            if damage is not None:
                state.write_text(damage)
            with pytest.raises(StartError, match=sentence):
                victim.open(group.ports)


async def test_the_loss_of_a_vote_file_costs_one_election(tmp_path: Path) -> None:
    async with members(tmp_path, fetch_timeout_ms=SILENCE_MS) as group:
        active = await group.active()
        await group.write(active, b"x")
        victim = next(member for member in group.all if member is not active)
        await victim.kill()
        (victim.directory / "__cluster_metadata-0" / "quorum-state").unlink()
        await victim.restart(group.ports)
        await victim.machine.until(lambda: victim.machine.values == [b"x"])
        await victim.node.wait_leader(1_000, DEADLINE_MS)
        assert victim.node.epoch > 1_000
        assert victim.node.recovering == ""


async def test_a_voter_with_a_damaged_log_votes_again_after_fetching_it(tmp_path: Path) -> None:
    """Over real sockets and files."""
    async with members(tmp_path) as group:
        active = await group.active()
        for value in (b"a", b"b", b"c"):
            await group.write(active, value)
        victim = next(member for member in group.all if member is not active)
        await victim.machine.until(lambda: victim.machine.values == [b"a", b"b", b"c"])
        await victim.kill()
        log = victim.directory / "__cluster_metadata-0" / "00000000000000000000.log"
        whole = log.read_bytes()
        log.write_bytes(whole[:70] + bytes([whole[70] ^ 1]) + whole[71:])
        await victim.restart(group.ports)
        assert "damaged at byte 0" in victim.node.recovering
        described = await victim.node.describe(0)
        assert described.responder_recovering == victim.node.recovering
        await victim.machine.until(lambda: victim.machine.values == [b"a", b"b", b"c"])
        await group.write(active, b"d")
        await victim.machine.until(lambda: victim.machine.values[-1] == b"d")
        assert victim.node.recovering == ""
        assert log.read_bytes().startswith(whole)


@pytest.mark.parametrize("who", ["the leader", "a follower"])
async def test_a_node_ends_when_it_finds_damage_in_its_log(
    tmp_path: Path, who: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It never sends damaged records. The scrub or the fetch of an observer finds them first."""
    # Otherwise, the read is answered from memory.
    monkeypatch.setattr("controller.quorum.disk.recent_batches.TAIL_BATCHES_MAX", 1)
    monkeypatch.setattr("controller.quorum.disk.store.SCRUB_EVERY_MS", 10)
    async with members(tmp_path) as group:
        active = await group.active()
        await group.write(active, b"a")
        victim = active
        if who == "a follower":
            victim = next(member for member in group.all if member is not active)
        await victim.machine.until(lambda: victim.machine.values == [b"a"])
        log = victim.directory / "__cluster_metadata-0" / "00000000000000000000.log"
        with log.open("r+b") as file:
            file.seek(70)
            byte = file.read(1)
            file.seek(70)
            file.write(bytes([byte[0] ^ 4]))
        with pytest.raises(CorruptLogError, match="byte 0: the checksum does not match the data"):
            await victim.ended()
        with pytest.raises(CorruptLogError):
            victim.node.read_committed(Offset(0), DEADLINE_MS)
        await victim.kill()
        await victim.restart(group.ports)
        assert victim.node.recovering
        await victim.machine.until(lambda: victim.machine.values == [b"a"])
        await group.write(await group.active(), b"b")
        await victim.machine.until(lambda: victim.machine.values == [b"a", b"b"])
        assert not victim.node.recovering


async def test_a_first_start_with_new_disks_needs_all_voters(tmp_path: Path) -> None:
    """Then the first Voters record names their disks."""
    group = VoterChanges(tmp_path)
    for member in group.all:
        mark_new_disk(SystemFiles(), member.directory)
    try:
        for member in group.all[:2]:
            await member.start(group.ports)
            assert "the disk is new" in member.node.recovering
        await group.all[0].node.wait_leader(0, 1_500)
        assert group.all[0].node.leader == NO_NODE, (
            "the third voter may have records that the other two have lost"
        )
        await group.all[2].start(group.ports)
        active = await group.active()
        await group.write(active, b"x")
        for member in group.all:
            await member.machine.until(lambda member=member: member.machine.values == [b"x"])  # type: ignore[misc]
            async with asyncio.timeout(DEADLINE_S):
                while member.node.recovering:
                    await asyncio.sleep(0)
        disks = [voter.directory_id for voter in active.node.voters.voters]
        assert disks == [member.config(group.ports).raft.directory_id for member in group.all]
    finally:
        for member in group.all:
            await member.kill()


async def test_damage_that_is_found_by_writing_a_snapshot_ends_the_node(
    tmp_path: Path,
) -> None:
    """Once, a damaged header looked like a wrong offset of the caller."""
    async with members(tmp_path) as group:
        active = await group.active()
        await group.write(active, b"a")
        end = active.node.high_watermark
        log = active.directory / "__cluster_metadata-0" / "00000000000000000000.log"
        *earlier, _ = iter_batches(log.read_bytes().rstrip(b"\0") + b"\0")
        with log.open("r+b") as file:  # The last batch: a read may skip earlier ones.
            file.seek(sum(len(batch) for _, batch in earlier) + LAST_OFFSET_DELTA_AT + 1)
            file.write(b"\x01")
        with pytest.raises(CorruptLogError, match="the checksum does not match the data"):
            active.node.snapshot_point(end)
        with pytest.raises(CorruptLogError):
            await active.ended()


async def test_a_voter_with_a_wiped_disk_gets_all_records_before_it_votes(tmp_path: Path) -> None:
    """Another leader is elected, and nothing is lost."""
    async with members(tmp_path) as group:
        first = await group.active()
        await group.write(first, b"kept")
        # The second leader knows all disks, and writes them to the log.
        await first.node.resign(DEADLINE_MS)
        active = await group.active(but=first.node_id)
        await group.write(active, b"more")
        victim = next(member for member in group.all if member is not active)
        await victim.kill()
        wipe(victim)
        await victim.restart(group.ports, disk=7)
        await victim.machine.until(lambda: victim.machine.values == [b"kept", b"more"])
        described = await active.node.describe(0)
        row = next(voter for voter in described.current_voters if voter.node_id == victim.node_id)
        assert row.directory_id != victim.config(group.ports, 7).raft.directory_id.bytes
        await group.kill_all_but(active, victim)
        with pytest.raises(CommitUnknownError):
            await group.write(active, b"needs a majority that is not there", timeout_ms=500)


def wipe(member: Member) -> None:
    for path in sorted(member.directory.rglob("*"), reverse=True):
        if path.is_file():
            path.unlink()
