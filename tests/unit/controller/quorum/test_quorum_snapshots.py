"""Three voters with real connections, files and snapshots, of which one was down for a long
time."""

import asyncio
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

from controller.quorum.disk.store import LogStore
from controller.quorum.wire import downloads
from controller.raft import download
from klamm.common.errors import CommitUnknownError, DefiniteError, StartError
from klamm.common.ids import Offset
from klamm.rpc.channel import open_channel
from klamm.rpc.status import CompactedError
from klamm.storage.snapshot import format_name
from klamm.v1 import quorum_pb2 as pb
from klamm.v1 import quorum_pb2_grpc as pb_grpc
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.controller.quorum.nodes import CLUSTER, Member, VoterChanges, members

pytestmark = pytest.mark.slow  # Each test waits for elections between real nodes.


async def filled(group: VoterChanges, active: Member, rounds: int = 4) -> None:
    """Commit enough batches for several small segments."""
    for round_number in range(rounds):
        values = [
            f"{active.machine.end}.{round_number}.{at}".ljust(200).encode() for at in range(20)
        ]
        async with asyncio.timeout(DEADLINE_S):
            while True:
                if active.machine.epoch is None:
                    active = await group.active()
                try:
                    await group.write(active, *values)
                    break
                except (CommitUnknownError, DefiniteError):
                    active = await group.active()


async def everywhere(group: VoterChanges, end: Offset) -> None:
    for member in group.all:
        if member.running:
            await member.machine.until(lambda member=member: member.machine.end >= end)  # type: ignore[misc]


def small_segments(group: VoterChanges) -> None:
    for member in group.all:
        member.segment_bytes = 8 * 1024


async def restart_all(group: VoterChanges) -> Member:
    for member in group.all:
        if member.running:
            await member.kill()
    for member in group.all:
        await member.restart(group.ports)
    return await group.active()


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(download, "CHUNK_BYTES_FIRST", 5_000)
    monkeypatch.setattr(download, "CHUNK_BYTES_MAX", 5_000)


@pytest.fixture
def without_holds(monkeypatch: pytest.MonkeyPatch) -> None:
    """Snapshots may be deleted during a download."""
    monkeypatch.setattr(downloads, "HOLD_MS", 0)


@pytest.mark.usefixtures("without_holds")
async def test_a_follower_that_was_down_catches_up_by_snapshot_while_writes_continue(
    tmp_path: Path,
) -> None:
    """The snapshot and the log after it give the same state as the whole log."""
    async with members(tmp_path) as group:
        small_segments(group)
        active = await restart_all(group)
        await filled(group, active)
        laggard = next(member for member in group.all if member is not active)
        await laggard.kill()
        for _ in range(3):
            await filled(group, active)
            await active.trim(await active.snapshot())
        names = {path.name for path in active.directory.rglob("*.log")}
        assert "00000000000000000000.log" not in names, (
            "segments before the snapshot were not deleted"
        )
        await laggard.restart(group.ports)
        writing = asyncio.create_task(filled(group, active, rounds=20))
        await laggard.machine.until(lambda: laggard.node.log_start_offset > 0)
        await writing
        await everywhere(group, active.machine.end)
        assert laggard.machine.values == active.machine.values
        assert laggard.machine.turns[0].startswith("load ")
        assert laggard.node.log_start_offset == active.node.log_start_offset
        # Twice, because a follower can fall behind again.
        await laggard.kill()
        await filled(group, active)
        await active.trim(await active.snapshot())
        await laggard.restart(group.ports)
        await everywhere(group, active.machine.end)
        assert laggard.machine.values == active.machine.values


async def test_the_log_can_be_trimmed_as_soon_as_a_download_has_ended(tmp_path: Path) -> None:
    """A follower that fetches the log again needs no old records."""
    async with members(tmp_path) as group:
        small_segments(group)
        active = await restart_all(group)
        laggard = next(member for member in group.all if member is not active)
        await laggard.kill()
        await filled(group, active)
        await active.trim(await active.snapshot())
        await laggard.restart(group.ports)
        await laggard.machine.until(lambda: laggard.node.log_start_offset > 0)
        await filled(group, active)
        await everywhere(group, active.machine.end)
        newer = await active.snapshot()
        # The follower's next fetch is still on its way.
        await wait_until(lambda: active.node.trim(newer))


async def test_all_voters_restart_from_their_snapshots(tmp_path: Path) -> None:
    """Epochs, voters and high watermarks come from the snapshots."""
    async with members(tmp_path) as group:
        small_segments(group)
        active = await restart_all(group)
        await filled(group, active)
        await everywhere(group, active.machine.end)
        for member in group.all:
            await member.trim(await member.snapshot())
        expected = list(active.machine.values)
        start = active.node.log_start_offset
        voters = active.node.snapshots
        active = await restart_all(group)
        assert active.machine.values == expected
        assert active.machine.turns[0] == f"load {start}"
        assert active.node.log_start_offset == start
        assert [snapshot.snapshot_id for snapshot in active.node.snapshots] == [
            voter.snapshot_id for voter in voters
        ]
        await filled(group, active)
        await everywhere(group, active.machine.end)
        with pytest.raises(CompactedError):
            active.node.read_committed(Offset(0), 1_000)


async def test_snapshots_end_with_a_committed_batch(tmp_path: Path) -> None:
    """An offset within a batch, an uncommitted one, or that of an existing snapshot is refused."""
    async with members(tmp_path) as group:
        active = await group.active()
        end = await group.write(active, b"a", b"b")
        with pytest.raises(ValueError, match="in the middle of a batch"):
            active.node.snapshot_point(Offset(end - 1))
        with pytest.raises(ValueError, match="above the high watermark"):
            active.node.snapshot_point(Offset(end + 1))
        point = active.node.snapshot_point(end)
        assert point is not None
        assert point.voters.ids == (1, 2, 3)
        assert all(voter.directory_id is not None for voter in point.voters.voters)
        await active.snapshot()
        assert active.node.snapshot_point(end) is None


async def test_a_snapshot_is_not_deleted_during_its_download(tmp_path: Path) -> None:
    async with members(tmp_path, count=1) as group:
        active = await group.active()
        await group.write(active, b"a")
        first = await active.snapshot()
        await group.write(active, b"b")
        second = await active.snapshot()
        answer = await ask(active, first.offset, first.epoch, observer=True)
        size = active.node.snapshot_files.size(first)
        assert (answer.error, answer.size_bytes, len(answer.chunk)) == (0, size, size)
        assert answer.chunk == active.node.snapshot_files.read(first, 0, 1 << 20)
        assert not active.node.trim(second)
        assert active.node.trim(first)


@pytest.mark.parametrize(
    ("offset", "position", "error"),
    [
        (7, 0, pb.QUORUM_ERROR_SNAPSHOT_NOT_FOUND),
        (0, 0, pb.QUORUM_ERROR_SNAPSHOT_NOT_FOUND),
        (4, 1 << 20, pb.QUORUM_ERROR_POSITION_OUT_OF_RANGE),
    ],
)
@pytest.mark.parametrize("observer", [True, False])
async def test_invalid_requests_for_chunks_are_refused_with_a_reason(
    tmp_path: Path, offset: int, position: int, error: int, observer: bool
) -> None:
    async with members(tmp_path, count=1) as group:
        active = await group.active()
        assert await group.write(active, b"a", b"b") == 4
        await active.snapshot()
        epoch = active.node.epoch
        assert (await ask(active, offset, epoch, position, observer=observer)).error == error


async def test_the_number_of_concurrent_downloads_is_limited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("controller.quorum.wire.service.DOWNLOADS_MAX", 0)
    assert downloads.DOWNLOADS_MAX > 0
    async with members(tmp_path, count=1) as group:
        active = await group.active()
        assert (await ask(active, 4, 1, observer=True)).error == pb.QUORUM_ERROR_OVERLOADED


async def test_a_new_observer_gets_a_snapshot(tmp_path: Path) -> None:
    async with members(tmp_path, count=1) as group:
        active = await group.active()
        await group.write(active, b"a", b"b")
        snapshot_id = await active.snapshot()
        channel = open_channel(f"127.0.0.1:{active.port}")
        try:
            call = pb_grpc.QuorumServiceStub(channel).Fetch()
            caller = pb.Caller(cluster_id=CLUSTER, node_id=9, receiver_id=active.node_id)
            end = pb.OffsetAndEpoch(offset=0, epoch=-1)
            await call.write(pb.FetchRequest(caller=caller, log_end=end, observer=True))
            answer = await call.read()
            assert isinstance(answer, pb.FetchResponse)
            told = (answer.snapshot_id.offset, answer.snapshot_id.epoch)
            assert told == (snapshot_id.offset, snapshot_id.epoch)
            assert not answer.batches
            call.cancel()
        finally:
            await channel.close()


async def test_a_single_voter_without_the_beginning_of_its_log_does_not_start(
    tmp_path: Path,
) -> None:
    """See KAFKA-14240."""
    async with members(tmp_path, count=1) as group:
        small_segments(group)
        active = await restart_all(group)
        await filled(group, active)
        snapshot_id = await active.snapshot()
        await filled(group, active)
        await active.trim(snapshot_id)
        await active.kill()
        (path,) = active.directory.rglob(format_name(snapshot_id))
        path.rename(path.with_name(path.name + ".deleted"))
        with pytest.raises(StartError, match="no intact snapshot of the state before"):
            active.open(group.ports)


async def test_a_damaged_first_snapshot_is_fetched_from_another_voter(tmp_path: Path) -> None:
    """It was damaged while the node was down."""
    async with members(tmp_path) as group:
        small_segments(group)
        active = await restart_all(group)
        victim, other = (member for member in group.all if member is not active)
        await filled(group, active)
        await everywhere(group, active.machine.end)
        snapshot_id = await victim.snapshot()
        await victim.trim(snapshot_id)
        await victim.kill()
        (path,) = victim.directory.rglob(format_name(snapshot_id))
        damaged = bytearray(path.read_bytes())
        damaged[len(damaged) // 2] ^= 4
        path.write_bytes(damaged)
        await victim.restart(group.ports)
        assert "no intact snapshot" in victim.node.recovering
        assert path.with_name(path.name + ".damaged").exists()
        active = await group.active()
        await group.write(active, b"meanwhile")
        await everywhere(group, active.machine.end)
        assert victim.machine.values == active.machine.values
        await wait_until(lambda: not victim.node.recovering)
        # The follower votes like any other: without it there is no majority.
        await other.kill()
        await filled(group, await group.active(), 1)


async def test_a_damaged_snapshot_is_not_sent(tmp_path: Path) -> None:
    """A follower that needs it waits for the next one."""
    async with members(tmp_path, count=1) as group:
        active = await group.active()
        await group.write(active, b"a")
        first = await active.snapshot()
        (path,) = active.directory.rglob(format_name(first))
        damaged = bytearray(path.read_bytes())
        damaged[-9] ^= 1
        path.write_bytes(damaged)
        for observer in (True, False):
            answer = await ask(active, first.offset, first.epoch, observer=observer)
            assert (answer.error, answer.chunk) == (pb.QUORUM_ERROR_SNAPSHOT_NOT_FOUND, b"")
        await group.write(active, b"b")
        second = await active.snapshot()
        answer = await ask(active, second.offset, second.epoch, observer=True)
        assert answer.chunk == active.node.snapshot_files.read(second, 0, 1 << 20)


async def test_a_download_that_was_damaged_on_its_way_is_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is verified before it is installed."""
    async with members(tmp_path) as group:
        active = await group.active()
        laggard = next(member for member in group.all if member is not active)
        await laggard.kill()
        await filled(group, active)
        await active.snapshot()
        honest = LogStore.read_chunk
        flips = [True]

        def read_chunk(self: LogStore, *args: Any) -> bytes:
            data = bytearray(honest(self, *args))
            if flips and len(data) > 4_000:
                flips.pop()
                data[3_000] ^= 16
            return bytes(data)

        monkeypatch.setattr(LogStore, "read_chunk", read_chunk)
        for path in laggard.directory.rglob("*"):
            if path.is_file():
                path.unlink()
        await laggard.restart(group.ports)
        await everywhere(group, active.machine.end)
        assert not flips
        assert laggard.machine.values == active.machine.values


@pytest.mark.usefixtures("without_holds")
async def test_a_download_succeeds_although_the_next_snapshot_replaces_it(tmp_path: Path) -> None:
    """The older snapshot is deleted when the download has just begun (etcd issue 18055)."""
    async with members(tmp_path) as group:
        active = await group.active()
        laggard = next(member for member in group.all if member is not active)
        await laggard.kill()
        await filled(group, active)
        await active.trim(await active.snapshot())
        await laggard.restart(group.ports)
        for _ in range(5):
            await filled(group, active, rounds=1)
            snapshot_id = await active.snapshot()
            await active.trim(snapshot_id)
        await everywhere(group, active.machine.end)
        assert laggard.machine.values == active.machine.values


async def ask(
    member: Member, offset: int, epoch: int, position: int = 0, *, observer: bool
) -> pb.FetchSnapshotResponse:
    """Request one chunk."""
    channel: grpc.aio.Channel = open_channel(f"127.0.0.1:{member.port}")
    try:
        call = pb_grpc.QuorumServiceStub(channel).FetchSnapshot()
        request = pb.FetchSnapshotRequest(
            caller=pb.Caller(cluster_id=CLUSTER, node_id=9, receiver_id=member.node_id),
            epoch=member.node.epoch,
            snapshot_id=pb.OffsetAndEpoch(offset=offset, epoch=epoch),
            position=position,
            max_bytes=1 << 20,
            observer=observer,
        )
        await call.write(request)
        answer = await call.read()
        assert isinstance(answer, pb.FetchSnapshotResponse)
        await call.done_writing()
        return answer
    finally:
        await channel.close()
