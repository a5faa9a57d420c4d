"""How long a snapshot, and the log after it, are kept for followers that download it."""

import errno
import os
import uuid
from pathlib import Path

import pytest

from controller.quorum.disk.scrub import SnapshotScrub
from controller.quorum.wire import downloads
from controller.quorum.wire.downloads import HOLD_MS, Downloads
from controller.raft.state import LocalSnapshot
from controller.raft.voters import ReplicaKey
from klamm.common.ids import NO_NODE, DirectoryId, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.storage.files import SystemFiles
from klamm.storage.snapshot import SnapshotFiles, format_name
from tests.clock import FakeClock
from tests.unit.controller.quorum.stores import DIRECTORY, disk, put


def at(offset: int) -> OffsetAndEpoch:
    return OffsetAndEpoch(offset=Offset(offset), epoch=Epoch(1))


def key(node_id: int) -> ReplicaKey:
    return ReplicaKey(node_id=NodeId(node_id), directory_id=DirectoryId(uuid.UUID(int=node_id)))


HELD = tuple(LocalSnapshot(snapshot_id=at(number), size_bytes=1) for number in (100, 200, 300))
FILES = SnapshotFiles(disk(0), DIRECTORY)
SLOW = key(2)
QUICK = key(3)
NAMELESS = ReplicaKey(node_id=NO_NODE, directory_id=None)


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def held(clock: FakeClock) -> Downloads:
    return Downloads(clock, FILES, SnapshotScrub(FILES))


def test_a_snapshot_is_kept_during_the_download_and_some_time_afterwards(
    clock: FakeClock, held: Downloads
) -> None:
    held.record_request(SLOW, at(200), HELD)
    clock.now_ms += HOLD_MS - 1
    assert held.any_before(at(300))
    assert not held.any_before(at(200)), "the log may begin at the snapshot that is downloaded"
    held.record_request(SLOW, at(200), HELD)
    clock.now_ms += HOLD_MS - 1
    assert held.any_before(at(300)), "a later chunk must extend the hold"
    clock.now_ms += 1
    assert not held.any_before(at(300)), "the download was abandoned"


def test_the_log_can_be_trimmed_when_all_downloading_followers_have_fetched_beyond(
    held: Downloads,
) -> None:
    held.record_request(SLOW, at(200), HELD)
    held.record_request(QUICK, at(100), HELD)
    held.record_fetch(QUICK, Offset(300))
    held.record_fetch(SLOW, Offset(299))
    assert held.any_before(at(300))
    held.record_fetch(SLOW, Offset(0))
    held.record_fetch(key(4), Offset(1_000))
    assert held.any_before(at(300)), (
        "only a fetch of the same follower from behind this offset ends the hold"
    )
    held.record_fetch(SLOW, Offset(300))
    assert not held.any_before(at(300))
    assert held.any_before(at(301))
    held.record_request(QUICK, at(100), HELD)
    assert held.any_before(at(200)), "a second download must hold the log again"


def test_observers_without_an_id_hold_the_oldest_snapshot_for_a_fixed_time(
    clock: FakeClock, held: Downloads
) -> None:
    held.record_request(NAMELESS, at(100), HELD)
    held.record_request(NAMELESS, at(300), HELD)
    held.record_fetch(NAMELESS, Offset(1_000))
    assert held.any_before(at(101))
    clock.now_ms += HOLD_MS
    assert not held.any_before(at(101))


def test_a_snapshot_that_does_not_exist_is_not_held(held: Downloads) -> None:
    held.record_request(SLOW, at(150), HELD)
    assert not held.any_before(at(300))


async def test_a_snapshot_is_verified_again_after_a_read_error_but_not_after_damage(
    held: Downloads,
) -> None:
    """There may have been no file descriptor, or a single error of the disk. The snapshot is not
    written again by itself."""
    files = disk(0)
    snapshot_id = HELD[0].snapshot_id
    put(files, snapshot_id)
    snapshots = SnapshotFiles(files, DIRECTORY)
    held = Downloads(FakeClock(), snapshots, SnapshotScrub(snapshots))
    files.fail("read", errno.EMFILE, path=format_name(snapshot_id))
    assert not await held.is_intact(snapshot_id, HELD)
    assert await held.is_intact(snapshot_id, HELD)
    again = Downloads(FakeClock(), snapshots, SnapshotScrub(snapshots))
    files.damage(DIRECTORY / format_name(snapshot_id), 100, 4)
    assert not await again.is_intact(snapshot_id, HELD)
    files.damage(DIRECTORY / format_name(snapshot_id), 100, 4)
    assert not await again.is_intact(snapshot_id, HELD), "one damaged read is enough"


@pytest.mark.parametrize("verifies", [True, False])
async def test_a_snapshot_that_is_deleted_just_as_it_is_opened_is_gone_and_not_damaged(
    verifies: bool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Other threads delete snapshots than read them."""
    snapshots = SnapshotFiles(SystemFiles(), tmp_path)
    system_open = os.open
    (tmp_path / format_name(at(100))).write_bytes(b"records")

    def too_late(file: Path, flags: int, mode: int) -> int:
        monkeypatch.undo()
        snapshots.delete(at(100))
        return system_open(file, flags, mode)

    monkeypatch.setattr(os, "open", too_late)
    if verifies:
        serving = Downloads(FakeClock(), snapshots, SnapshotScrub(snapshots))
        assert not await serving.is_intact(at(100), HELD)
    else:
        assert snapshots.read(at(100), 0, 100) == b""
    assert snapshots.list() == ()
    assert "damaged" not in caplog.text


def test_the_number_of_held_snapshots_is_limited(
    clock: FakeClock, held: Downloads, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(downloads, "HOLDS_MAX", 1)
    held.record_request(SLOW, at(200), HELD)
    held.record_request(QUICK, at(100), HELD)
    assert not held.any_before(at(200)), (
        "the second download was not held, because there was no room"
    )
    clock.now_ms += HOLD_MS
    held.record_request(QUICK, at(100), HELD)
    assert held.any_before(at(200)), "the hold has expired, so there is room for another one"
