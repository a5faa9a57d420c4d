"""The log leaves space on the disk for votes and the next snapshot."""

from pathlib import Path

import pytest

from controller.quorum.disk.reserved_space import (
    CHECK_BYTES,
    RESERVE_BYTES_MAX,
    RESERVE_DIVISOR,
    ReservedSpace,
)
from klamm.common.errors import NoSpaceError
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.storage.snapshot import SnapshotFiles
from tests.sim.disk import SimFiles

DIRECTORY = Path("/log")
SNAPSHOT_BYTES = 40_000


def disk(capacity: int) -> tuple[SimFiles, SnapshotFiles]:
    files = SimFiles(capacity=capacity)
    files.make_directory(DIRECTORY)
    return files, SnapshotFiles(files, DIRECTORY)


def spare(room: ReservedSpace, batch_bytes: int, files: SimFiles) -> int:
    """Fill the disk. Returns how many bytes it took before it counted as full."""
    file = files.open(DIRECTORY / "log")
    taken = 0
    while True:
        try:
            room.take(batch_bytes)
        except NoSpaceError:
            return taken
        file.append(bytes(batch_bytes))
        taken += batch_bytes


@pytest.mark.slow
@pytest.mark.parametrize("capacity", [1 << 20, 20 << 20])
def test_a_part_of_the_disk_is_left_free(capacity: int) -> None:
    files, snapshots = disk(capacity)
    reserve = min(RESERVE_BYTES_MAX, capacity // RESERVE_DIVISOR)
    batch_bytes = CHECK_BYTES // 7
    taken = spare(ReservedSpace(files, DIRECTORY, snapshots), batch_bytes, files)
    assert capacity - reserve - batch_bytes < taken <= capacity - reserve


def test_the_space_for_the_next_snapshot_is_left_free_too() -> None:
    capacity = 1 << 20
    files, snapshots = disk(capacity)
    part = snapshots.create(OffsetAndEpoch(Epoch(1), Offset(10)))
    part.append(bytes(SNAPSHOT_BYTES))
    part.finish()
    taken = spare(ReservedSpace(files, DIRECTORY, snapshots), 1_000, files)
    left = capacity - taken - SNAPSHOT_BYTES
    assert left >= capacity // RESERVE_DIVISOR + SNAPSHOT_BYTES * 5 // 4


def test_deleted_files_make_space_at_once() -> None:
    """While the disk is full, the free space is checked each time."""
    files, snapshots = disk(1 << 20)
    room = ReservedSpace(files, DIRECTORY, snapshots)
    ballast = files.open(DIRECTORY / "ballast")
    ballast.append(bytes(1 << 20))
    with pytest.raises(NoSpaceError):
        room.take(1)
    assert room.is_full()
    files.remove(DIRECTORY / "ballast")
    assert not room.is_full()
    room.take(1)


def test_a_file_system_that_reports_no_size_is_not_full(monkeypatch: pytest.MonkeyPatch) -> None:
    files, snapshots = disk(1 << 20)
    monkeypatch.setattr(files, "disk_space", lambda _: (0, 0))
    room = ReservedSpace(files, DIRECTORY, snapshots)
    room.take(1_000)
    assert not room.is_full()
