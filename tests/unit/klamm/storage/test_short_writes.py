"""The kernel may write or read fewer bytes than requested, and may then report a full disk."""

import errno
import os
import signal
from pathlib import Path
from random import Random

import pytest

from klamm.common.errors import NoSpaceError
from klamm.common.ids import Offset
from klamm.storage import files as files_module
from klamm.storage.checkpoint import read_whole, write_atomically
from klamm.storage.checksummed_text import decode_json, encode_json
from klamm.storage.files import Buffer, SystemFiles
from klamm.storage.log import Log
from tests.unit.klamm.storage.logs import SMALL, batch


class ShortOs:
    """The operating system, with a limit for the size of each read and write."""

    def __init__(self, seed: int, room_bytes: int = 1 << 40) -> None:
        self.rng = Random(seed)
        self.room_bytes = room_bytes
        self.short = 0

    def __getattr__(self, name: str) -> object:
        return getattr(os, name)

    def write(self, fd: int, data: Buffer) -> int:
        return os.write(fd, self._some(data))

    def pwrite(self, fd: int, data: Buffer, position: int) -> int:
        return os.pwrite(fd, self._some(data), position)

    def pread(self, fd: int, size: int, position: int) -> bytes:
        return os.pread(fd, self.rng.randint((size + 1) // 2, size), position)

    def _some(self, data: Buffer) -> memoryview:
        view = memoryview(data)
        taken = min(self.rng.randint(1, len(view)), self.room_bytes)
        if not taken:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.room_bytes -= taken
        self.short += taken < len(view)
        return view[:taken]


def patched(monkeypatch: pytest.MonkeyPatch, seed: int, room_bytes: int = 1 << 40) -> ShortOs:
    it = ShortOs(seed, room_bytes)
    monkeypatch.setattr(files_module, "os", it)
    return it


def everything(log: Log) -> bytes:
    return b"".join(log.read(Offset(at), 1) for at in range(log.end_offset))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_logs_and_small_files_are_complete_after_short_writes(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Appends, rolls, rewrites and small files are read again."""
    short = patched(monkeypatch, seed)
    log = Log.open(SystemFiles(), tmp_path / "log", SMALL)
    whole = b"".join(batch(at, size=70) for at in range(40))
    for at in range(40):
        log.append(batch(at, size=70))
    assert everything(log) == whole
    log.rewrite_unflushed(Offset(20))
    log.close()
    assert everything(Log.open(SystemFiles(), tmp_path / "log", SMALL)) == whole
    write_atomically(SystemFiles(), tmp_path / "vote", encode_json({"epoch": 7, "why": "x" * 300}))
    data = read_whole(SystemFiles(), tmp_path / "vote")
    assert data is not None
    assert decode_json(data)["epoch"] == 7
    assert short.short > 40


@pytest.mark.parametrize("room_bytes", range(0, 140, 9))
def test_an_append_that_was_partly_written_is_undone(
    room_bytes: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = Log.open(SystemFiles(), tmp_path, SMALL)
    log.append(batch(0, size=70))
    patched(monkeypatch, 1, room_bytes)
    with pytest.raises(NoSpaceError):
        log.append(batch(1, size=70))
    monkeypatch.undo()
    assert (tmp_path / f"{0:020d}.log").read_bytes() == batch(0, size=70)
    log.append(batch(1, size=80))
    log.close()
    again = Log.open(SystemFiles(), tmp_path, SMALL)
    assert everything(again) == batch(0, size=70) + batch(1, size=80)


def test_signals_do_not_interrupt_reads_and_writes(tmp_path: Path) -> None:
    """Many signals arrive while megabytes are written, synced and read (EINTR)."""
    seen: list[int] = []  # An Event has a lock, and a second signal would wait for it forever.
    before = signal.signal(signal.SIGALRM, lambda number, _: seen.append(number))
    timer = signal.setitimer(signal.ITIMER_REAL, 0.001, 0.001)
    try:
        file = SystemFiles().open(tmp_path / "file")
        blocks = [bytes([at]) * 1_000_003 for at in range(8)]
        for block in blocks:
            file.append(block)
            file.sync()
        assert file.read_at(0, file.size) == b"".join(blocks)
        file.close()
    finally:
        signal.setitimer(signal.ITIMER_REAL, *timer)
        signal.signal(signal.SIGALRM, before)
    assert seen
