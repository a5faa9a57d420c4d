"""Recovery of what ext4 leaves of unsynced appends after a power cut.

This checks the simulated disk (`scatters` in tests/sim/disk.py) against a real file system.
"""

import ctypes
import fcntl
import os
import struct
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from klamm.storage.files import SystemFile, SystemFiles
from klamm.storage.log import Log, LogConfig
from klamm.storage.log_config import OnCorruption
from tests.unit.klamm.storage.logs import everything, fill

EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2
WRITE_AND_WAIT = 7
"""Flags of sync_file_range(2) that write pages without the file system's journal."""
PAGE_BYTES = 4_096
CONFIG = LogConfig(on_corruption=OnCorruption.REFUSE)


@pytest.fixture
def power_cut(tmp_path: Path) -> Iterator[tuple[Path, Callable[[], None]]]:
    """A directory on a file system of its own, whose disk can be removed and restored."""
    image = tmp_path / "image"
    place = tmp_path / "mounted"
    place.mkdir()
    with image.open("wb") as file:
        file.truncate(64 * 1024 * 1024)

    def mount() -> None:
        command: list[str] = ["mount", "-o", "loop", str(image), str(place)]
        subprocess.run(command, check=True, capture_output=True)

    def unmount() -> None:
        subprocess.run(["umount", str(place)], check=True, capture_output=True)

    def cut() -> None:
        root = os.open(place, os.O_RDONLY)
        fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        os.close(root)
        unmount()
        mount()

    try:
        subprocess.run(["mkfs.ext4", "-q", "-F", str(image)], check=True, capture_output=True)
        mount()
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("needs root, mkfs.ext4 and a loop device")
    yield place, cut
    # A failed test may have left files open.
    subprocess.run(["umount", "-l", str(place)], check=True)


def write_back(file: SystemFile, start: int, size: int) -> None:
    """Write some pages, as the kernel does from time to time."""
    libc = ctypes.CDLL(None, use_errno=True)
    offset = ctypes.c_int64(start)
    count = ctypes.c_int64(size)
    assert libc.sync_file_range(file.fileno(), offset, count, WRITE_AND_WAIT) == 0


def commit_the_journal(place: Path) -> None:
    """As the saving of a vote does."""
    file = SystemFiles().open(place / "other")
    file.append(b"x")
    os.fsync(file.fileno())
    file.close()


def test_synced_records_are_left_whatever_else_is(
    power_cut: tuple[Path, Callable[[], None]],
) -> None:
    place, cut = power_cut
    directory = place / "log"
    log = Log.open(SystemFiles(), directory, CONFIG)
    batches = fill(log, [1] * 20)
    durable = log.flush()
    batches += fill(log, [30] * 100)
    file = log._segments.active.file._file
    assert isinstance(file, SystemFile)
    assert file.size > 8 * PAGE_BYTES
    write_back(file, 4 * PAGE_BYTES, 3 * PAGE_BYTES)
    commit_the_journal(place)
    file._descriptor = None  # The machine is off, so nothing is written back.
    cut()
    again = Log.open(SystemFiles(), directory, CONFIG, known_durable=durable)
    kept = everything(again)
    assert kept == batches[: len(kept)]
    assert again.end_offset >= durable
    again.close()
