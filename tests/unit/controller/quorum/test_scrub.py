"""The scrub reads all snapshots again, in small parts, although some may be deleted meanwhile."""

import asyncio

import pytest

from controller.quorum.disk import scrub
from controller.quorum.disk.scrub import SnapshotScrub
from klamm.common.ids import OffsetAndEpoch
from klamm.storage import snapshot
from klamm.storage.snapshot import SnapshotFiles, format_name
from tests.deadline import wait_until
from tests.unit.controller.quorum.stores import DIRECTORY, at, data_of, disk, put


class Scrub:
    """Reads as many parts as the test says."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._turns = asyncio.Semaphore(0)
        self.taken = 0
        monkeypatch.setattr(scrub, "_pause", self._pause)
        monkeypatch.setattr(scrub, "SCRUB_BYTES", 1_000)
        monkeypatch.setattr(snapshot, "VERIFY_BYTES", 1_000)

    async def _pause(self) -> None:
        await self._turns.acquire()
        self.taken += 1

    async def give(self, count: int) -> None:
        goal = self.taken + count
        for _ in range(count):
            self._turns.release()
        await wait_until(lambda: self.taken >= goal)


LARGE = at(400)


@pytest.mark.parametrize("flip", range(0, len(data_of(LARGE)), 997))
async def test_damage_is_found_and_reported_once(
    flip: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rests = Scrub(monkeypatch)
    files = disk(0)
    put(files, at(3), LARGE)
    snapshots = SnapshotFiles(files, DIRECTORY)
    told = list[str]()
    it = SnapshotScrub(snapshots)
    task = asyncio.create_task(it.run(lambda error: told.append(str(error))))
    await rests.give(2 * len(data_of(LARGE)) // 1_000)
    assert (it.damaged, told) == (frozenset(), [])
    files.damage(DIRECTORY / format_name(LARGE), flip, 4)
    await rests.give(3 * len(data_of(LARGE)) // 1_000)
    assert it.damaged == {LARGE}
    assert len(told) == 1
    assert format_name(LARGE) in told[0]
    snapshots.delete(LARGE)
    assert it.damaged == frozenset(), "a deleted snapshot is still listed"
    task.cancel()


@pytest.mark.parametrize("pieces", range(6))
async def test_a_snapshot_that_is_deleted_meanwhile_does_not_count_as_damaged(
    pieces: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rests = Scrub(monkeypatch)
    files = disk(0)
    put(files, LARGE)
    snapshots = SnapshotFiles(files, DIRECTORY)
    told = list[object]()
    it = SnapshotScrub(snapshots)
    task = asyncio.create_task(it.run(told.append))
    await rests.give(pieces)
    snapshots.delete(LARGE)
    await rests.give(5)
    assert (it.damaged, told, task.done()) == (frozenset[OffsetAndEpoch](), [], False)
    task.cancel()


async def test_a_read_error_ends_the_scrub(monkeypatch: pytest.MonkeyPatch) -> None:
    """EIO."""
    rests = Scrub(monkeypatch)
    files = disk(0)
    put(files, LARGE)
    it = SnapshotScrub(SnapshotFiles(files, DIRECTORY))

    async def run() -> None:
        with pytest.raises(OSError, match="Input/output error"):
            await it.run(lambda error: None)

    files.fail("read", path=format_name(LARGE))
    task = asyncio.create_task(run())
    await rests.give(1)
    await task
