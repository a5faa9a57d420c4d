"""Keeps background threads from touching the files of a recreated topic.

Retention, compaction and flushes run in threads and access files by path. Meanwhile, the event loop
may rename the directory and create a new one at the same path. Each directory therefore gets its
own `Files` object, which is revoked before the rename:

    revoke ──▶ later calls find no files ──▶ rename ──▶ no call is under way ──▶ the name is free

The event loop never blocks on these calls, however slow the disk is.
"""

import errno
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import ParamSpec, TypeVar

from klamm.storage.files import File, Files

Parameters = ParamSpec("Parameters")
Result = TypeVar("Result")


class DirectoryFiles:
    """Implements `Files` for one partition's directory. Thread-safe."""

    def __init__(self, files: Files, directory: Path) -> None:
        self.disk_timer = files.disk_timer
        self.trust = files.trust
        self._files = files
        self._directory = directory
        self._lock = threading.Lock()
        self._is_revoked = False
        self._calls_in_progress = 0

    def revoke(self) -> None:
        """Make all later calls behave as if the directory did not exist."""
        with self._lock:
            self._is_revoked = True

    @property
    def is_idle(self) -> bool:
        """Whether no call is in progress."""
        return not self._calls_in_progress

    def _call(
        self,
        call: Callable[Parameters, Result],
        *args: Parameters.args,
        **kwargs: Parameters.kwargs,
    ) -> Result:
        with self._lock:
            if self._is_revoked:
                reason = os.strerror(errno.ENOENT)
                raise FileNotFoundError(errno.ENOENT, reason, str(self._directory))
            self._calls_in_progress += 1
        try:
            with self.disk_timer.timing():
                return call(*args, **kwargs)
        finally:
            with self._lock:
                self._calls_in_progress -= 1

    def open(self, path: Path) -> File:
        return self._call(self._files.open, path)

    def open_existing(self, path: Path) -> File | None:
        with suppress(FileNotFoundError):
            return self._call(self._files.open_existing, path)
        return None

    def open_to_read(self, path: Path) -> File | None:
        return self.open_existing(path)  # A broker may write all of its files.

    def open_later(self, path: Path, size: int) -> File:
        """The log closes such files before its directory is renamed."""
        return self._files.open_later(path, size)

    def exists(self, path: Path) -> bool:
        with suppress(FileNotFoundError):
            return self._call(self._files.exists, path)
        return False

    def stat(self, path: Path) -> tuple[int, int] | None:
        with suppress(FileNotFoundError):
            return self._call(self._files.stat, path)
        return None

    def set_modified(self, path: Path, modified_ns: int) -> None:
        self._call(self._files.set_modified, path, modified_ns)

    def list(self, directory: Path) -> tuple[str, ...]:
        return self._call(self._files.list, directory)

    def make_directory(self, path: Path) -> None:
        self._call(self._files.make_directory, path)

    def rename(self, source: Path, target: Path) -> None:
        self._call(self._files.rename, source, target)

    def remove(self, path: Path) -> None:
        self._call(self._files.remove, path)

    def remove_directory(self, path: Path) -> None:
        self._call(self._files.remove_directory, path)

    def sync_directory(self, path: Path) -> None:
        """This cannot harm a recreated directory, so nobody has to wait for it."""
        self._files.sync_directory(path)

    def disk_space(self, directory: Path) -> tuple[int, int]:
        return self._files.disk_space(directory)

    def probe(self, directory: Path) -> None:
        self._call(self._files.probe, directory)
