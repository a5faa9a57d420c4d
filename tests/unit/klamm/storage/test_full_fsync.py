"""Files and directories are flushed with F_FULLFSYNC where it exists, which is on macOS.

A stand-in replaces `fcntl`, so these tests do not show what macOS itself does.
"""

import errno
import os
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

import pytest

from klamm.storage.files import SystemFiles

Sync = Callable[[], None]


@dataclass
class MacOS:
    """Stands in for the module `fcntl` and for `os.fsync`, and records the calls for one inode."""

    F_FULLFSYNC = 51

    inode: int = 0
    errors: dict[str, int] = field(default_factory=dict)
    calls: list[str] = field(default_factory=list)

    def fcntl(self, fd: int, command: int) -> None:
        assert command == self.F_FULLFSYNC
        self._call("F_FULLFSYNC", fd)

    def fsync(self, fd: int) -> None:
        self._call("fsync", fd)

    def _call(self, name: str, fd: int) -> None:
        assert os.fstat(fd).st_ino == self.inode
        self.calls.append(name)
        if name in self.errors:
            raise OSError(self.errors[name], os.strerror(self.errors[name]))


@pytest.fixture
def macos(monkeypatch: pytest.MonkeyPatch) -> MacOS:
    stand_in = MacOS()
    monkeypatch.setattr("klamm.storage.files.fcntl", stand_in)
    monkeypatch.setattr(os, "fsync", stand_in.fsync)
    return stand_in


@pytest.fixture(params=["file", "directory"])
def sync(request: pytest.FixtureRequest, tmp_path: Path, macos: MacOS) -> Sync:
    path = tmp_path / "file"
    path.touch()

    def sync_file() -> None:
        with closing(SystemFiles().open(path)) as file:
            file.sync()

    if request.param == "file":
        macos.inode = path.stat().st_ino
        return sync_file
    macos.inode = tmp_path.stat().st_ino
    return lambda: SystemFiles().sync_directory(tmp_path)


def test_full_fsync_replaces_fsync(macos: MacOS, sync: Sync) -> None:
    sync()
    assert macos.calls == ["F_FULLFSYNC"]


@pytest.mark.parametrize("name", ["ENOTSUP", "ENOTTY", "EINVAL"])
def test_a_rejection_falls_back_to_fsync_for_that_call_only(
    macos: MacOS, sync: Sync, name: str
) -> None:
    """The next file may be on another file system."""
    macos.errors["F_FULLFSYNC"] = getattr(errno, name)
    sync()
    macos.errors.clear()
    sync()
    assert macos.calls == ["F_FULLFSYNC", "fsync", "F_FULLFSYNC"]


@pytest.mark.parametrize("name", ["EIO", "ENOSPC", "EDQUOT", "ENXIO", "EROFS"])
def test_a_failed_flush_does_not_fall_back(macos: MacOS, sync: Sync, name: str) -> None:
    macos.errors["F_FULLFSYNC"] = getattr(errno, name)
    with pytest.raises(OSError, match=os.strerror(getattr(errno, name))):
        sync()
    assert macos.calls == ["F_FULLFSYNC"]


def test_an_error_of_the_fallback_is_raised(macos: MacOS, sync: Sync) -> None:
    macos.errors = {"F_FULLFSYNC": errno.ENOTSUP, "fsync": errno.EIO}
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        sync()


def test_other_systems_use_fsync(macos: MacOS, sync: Sync, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("klamm.storage.files.fcntl", SimpleNamespace())
    sync()
    assert macos.calls == ["fsync"]
