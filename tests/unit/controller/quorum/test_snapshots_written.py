"""Snapshots of the controller's state on a real disk: when they are written and deleted, and what
happens if they are damaged."""

import asyncio
import errno
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count, pairwise
from operator import length_hint
from pathlib import Path
from types import SimpleNamespace

import pytest

from controller.active import snapshots
from controller.active.controller import ActiveController
from controller.active.snapshots import Snapshots
from controller.plan import retention
from controller.plan.decision import Decision
from controller.quorum.disk import scrub
from klamm.common.clock import SystemClock
from klamm.common.ids import Offset, OffsetAndEpoch
from klamm.config.controller import ControllerConfig
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import Cause, MetadataRecord
from klamm.storage.snapshot import PartFile, format_name
from klamm.telemetry import metrics
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.sim.disk import SimFiles
from tests.unit.controller.quorum.nodes import Member
from tests.unit.klamm.metadata.histories import history

CAUSE = Cause(principal="User:a", request="x")


class SingleVoter:
    """A single voter with the active controller's state."""

    def __init__(self, directory: Path, **keys: str) -> None:
        self.member = Member(1, directory)
        self.member.segment_bytes = 4 * 1024
        self.node = self.member.open({self.member.node_id: self.member.port})
        config = ControllerConfig.for_tests(**keys)
        clock = SystemClock()
        self.active = ActiveController(self.node, config, clock, random.Random(1))
        self.snapshots = Snapshots(self.node, self.active.metadata, config, clock, random.Random(1))
        self.rng = random.Random(5)

    @property
    def image(self) -> MetadataImage:
        return self.active.metadata.image

    async def write(self, count: int) -> None:
        records, _ = history(self.rng, count, self.image)
        for record in records:
            await self.decide(record)

    async def decide(self, record: MetadataRecord) -> None:
        await self.active.metadata.decide(lambda *_: Decision((record,), None), CAUSE, DEADLINE_MS)


@asynccontextmanager
async def world(directory: Path, **keys: str) -> AsyncIterator[SingleVoter]:
    it = SingleVoter(directory, **keys)
    task = asyncio.create_task(it.node.run(it.active.metadata))
    try:
        async with asyncio.timeout(DEADLINE_S):
            while not it.active.metadata.active:
                assert not task.done(), task
                await asyncio.sleep(0.001)
        yield it
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await it.node.close()


def parts(directory: Path) -> list[Path]:
    return list(directory.rglob("*.part"))


async def held(it: SingleVoter, count: int) -> None:
    await wait_until(lambda: len(it.node.snapshots) == count)


@pytest.mark.slow
async def test_after_a_restart_the_state_comes_from_the_snapshot(tmp_path: Path) -> None:
    async with world(tmp_path) as it:
        await it.write(80)
        snapshot_id = await it.snapshots.write()
        assert snapshot_id == it.image.provenance
        await held(it, 1)
        assert await it.snapshots.write() is None, "a snapshot was written without new records"
        await it.write(20)
        second = await it.snapshots.write()
        assert second is not None
        await held(it, 2)
        await it.write(20)
        before = it.image
    async with world(tmp_path) as it:
        assert it.snapshots.loaded_count == 1
        again = it.image
        assert (again.topics, again.brokers) == (before.topics, before.brokers)
        assert (again.configs, again.features) == (before.configs, before.features)
        assert again.next_producer_id == before.next_producer_id
        await it.write(20)


@pytest.mark.slow
async def test_commits_continue_while_a_snapshot_is_written(tmp_path: Path) -> None:
    async with world(tmp_path) as it:
        await it.write(60)
        point = it.image.provenance
        writing = asyncio.create_task(it.snapshots.write())
        await asyncio.sleep(0)
        await it.write(20)
        assert await writing == point
        assert it.image.provenance.offset == point.offset + 20


class Part(PartFile):
    """A file that records its length at each sync."""

    def __init__(self) -> None:
        files = SimFiles()
        directory = Path("/metadata")
        files.make_directory(directory)
        super().__init__(files, directory / "part")
        self.synced: list[int] = []

    def sync(self) -> None:
        super().sync()
        self.synced.append(self.position)


@pytest.mark.parametrize(("pause_ms", "pieces_a_slice"), [(3, 2), (12, 8), (1_000, 80)])
async def test_writing_a_snapshot_pauses_often_and_keeps_its_share_of_a_busy_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pause_ms: int, pieces_a_slice: int
) -> None:
    """It also syncs the file often."""
    it = SingleVoter(tmp_path)
    part = Part()
    sleep = asyncio.sleep
    pieces = [(b"x" * (snapshots.SYNC_BYTES // 128), Offset(1))] * 300
    left = iter(pieces)
    rests = list[int]()
    time_ns = count(step=snapshots.ENCODE_US_MAX * 1_000 // 2)
    clock = SimpleNamespace(monotonic_ms=lambda: pause_ms * len(rests))
    monkeypatch.setattr(it.snapshots, "_now_ns", lambda: next(time_ns))
    monkeypatch.setattr(it.snapshots, "_clock", clock)

    async def rest(_: float) -> None:
        rests.append(len(pieces) - length_hint(left))
        await sleep(0)

    monkeypatch.setattr(asyncio, "sleep", rest)
    await it.snapshots._write_batches(part, left)
    assert max(after - before for before, after in pairwise(rests)) == pieces_a_slice
    owed = [after - before for before, after in pairwise([0, *part.synced, part.position])]
    assert max(owed) <= snapshots.SYNC_BYTES
    await it.node.close()


@pytest.mark.parametrize(
    ("latest_mb", "decision_bytes", "decisions", "waited_s"),
    [
        pytest.param(20, retention.LARGE_DECISION_BYTES, 6, 3, id="until a failover has ended"),
        pytest.param(20, retention.LARGE_DECISION_BYTES, 10**9, 20, id="not for ever"),
        pytest.param(20, 1_000, 10**9, 0, id="not for small decisions"),
        pytest.param(0, retention.LARGE_DECISION_BYTES, 6, 0, id="not the first snapshot"),
    ],
)
async def test_a_snapshot_gives_way_to_large_decisions(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    latest_mb: int,
    decision_bytes: int,
    decisions: int,
    waited_s: int,
) -> None:
    """A decision is committed during each pause."""
    voter = SingleVoter(tmp_path)
    part = Part()
    pieces = [(b"x" * snapshots.SYNC_BYTES, Offset(1))] * 5
    pauses_s = list[float]()
    monkeypatch.setattr(Snapshots, "_latest_bytes", latest_mb * 1_000_000)

    async def pause(duration_s: float) -> None:
        pauses_s.append(duration_s)
        if len(pauses_s) <= decisions:
            voter.active.metadata.loader.loaded_bytes += decision_bytes

    monkeypatch.setattr(asyncio, "sleep", pause)
    await voter.snapshots._write_batches(part, iter(pieces))
    assert sum(pauses_s) == pytest.approx(waited_s, abs=0.1)
    assert part.position == len(pieces) * snapshots.SYNC_BYTES
    await voter.node.close()


async def test_snapshots_are_written_by_size_and_old_ones_are_deleted(tmp_path: Path) -> None:
    """The log before the newer snapshot is deleted too."""
    keys = {
        "metadata_log_max_record_bytes_between_snapshots": "3000",
        "metadata_max_retention_bytes": "1",
    }
    async with world(tmp_path, **keys) as it:
        await it.snapshots.run_once()
        assert list(it.node.snapshots) == []
        for _ in range(2):
            await it.write(60)
            written = it.image.provenance
            await it.snapshots.run_once()
            async with asyncio.timeout(DEADLINE_S):
                while written not in [snapshot.snapshot_id for snapshot in it.node.snapshots]:
                    await asyncio.sleep(0.001)
            await it.snapshots.run_once()
            await held(it, 1)
            assert it.node.snapshots[0].snapshot_id == written, "the older snapshot was not deleted"
        assert it.node.log_start_offset == it.node.snapshots[0].snapshot_id.offset > 0
        before = it.image
    async with world(tmp_path, **keys) as it:
        assert it.image.topics == before.topics


async def test_the_records_replayed_at_a_start_count_for_the_next_snapshot(tmp_path: Path) -> None:
    """Otherwise the log of a controller that is restarted often would grow without a limit."""
    keys = {"metadata_log_max_record_bytes_between_snapshots": "3000"}
    async with world(tmp_path, **keys) as it:
        await it.write(60)
        await it.snapshots.write()
        await held(it, 1)
        await it.write(60)
        before = it.image.provenance.offset
    async with world(tmp_path, **keys) as it:
        await it.snapshots.run_once()
        await wait_until(lambda: it.node.snapshots[-1].snapshot_id.offset >= before)


def flip(directory: Path, snapshot_id: OffsetAndEpoch) -> Path:
    """Change a bit of a snapshot. Returns its path."""
    (path,) = directory.rglob(format_name(snapshot_id))
    data = path.read_bytes()
    path.write_bytes(data[:-9] + bytes([data[-9] ^ 1]) + data[-8:])
    return path


async def test_a_snapshot_that_was_damaged_on_the_disk_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The damage is found and logged, the snapshot is not sent any more, and another one is
    written."""
    monkeypatch.setattr(scrub, "SCRUB_EVERY_MS", 5)
    before = metrics.RAFT_LOG_DAMAGE._value.get()
    async with world(tmp_path) as it:
        await it.write(60)
        first = await it.snapshots.write()
        assert first is not None
        await held(it, 1)
        downloads = it.node._service.downloads
        assert await downloads.is_intact(first, it.node.snapshots)
        path = flip(tmp_path, first)
        await wait_until(lambda: it.node.damaged_snapshots == {first})
        assert metrics.RAFT_LOG_DAMAGE._value.get() == before + 1, (
            "the damage was reported more than once"
        )
        assert not await downloads.is_intact(first, it.node.snapshots)
        await it.snapshots.run_once()
        assert len(it.node.snapshots) == 1, "a snapshot was written without new records"
        await it.write(1)
        await it.snapshots.run_once()
        await held(it, 2)
        await it.snapshots.run_once()
        async with asyncio.timeout(DEADLINE_S):
            while it.node.damaged_snapshots or path.exists():
                await asyncio.sleep(0.001)
        assert it.node.log_start_offset == it.node.snapshots[0].snapshot_id.offset > first.offset
        topics = it.image.topics
    async with world(tmp_path) as it:
        assert it.image.topics == topics


async def test_a_snapshot_that_finds_a_full_disk_is_removed_and_tried_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Commits continue. Kafka's TestEmitterProblem."""
    keys = {"metadata_log_max_record_bytes_between_snapshots": "1"}
    async with world(tmp_path, **keys) as it:
        await it.write(10)

        def full(self: PartFile, data: object) -> None:
            raise OSError(errno.ENOSPC, "no space")

        with monkeypatch.context() as patched:
            patched.setattr(PartFile, "append", full)
            await it.snapshots.run_once()
        assert not parts(tmp_path)
        await it.write(10)
        await it.snapshots.run_once()
        assert it.node.snapshots == (), "the snapshot was repeated without a pause"
        it.snapshots._retry_ms = 0
        await it.snapshots.run_once()
        await held(it, 1)


async def test_a_cancelled_snapshot_is_removed(tmp_path: Path) -> None:
    async with world(tmp_path) as it:
        await it.write(30)
        task = asyncio.create_task(it.snapshots.write())
        async with asyncio.timeout(DEADLINE_S):
            while not parts(tmp_path):
                await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        assert not parts(tmp_path)
        assert Offset(0) == it.node.log_start_offset
