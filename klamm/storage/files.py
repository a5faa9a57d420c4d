"""The interface through which logs access the file system.

The simulator (`tests/sim/disk.py`) implements the same two protocols, with files that lose what was
not synced. After a power failure, these changes are certain to be on the disk:

    append, truncate            once `File.sync` has returned
    create, rename, remove      once `Files.sync_directory` has returned for the directory

All methods may raise OSError. A failed `append` may have written a part of the data. A failed
`sync` must not be repeated, since the kernel may have dropped the unwritten pages. Within
`page_cache.cached_only`, `read_at` and `slice` may also raise NotCachedError.
"""

import errno
import fcntl
import os
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Protocol

from klamm.common.clock import SystemClock
from klamm.storage import page_cache
from klamm.storage.disk_errors import NO_SPACE
from klamm.storage.disk_timer import DiskTimer
from klamm.storage.trust import Trust

Buffer = bytes | bytearray | memoryview

FSYNC_THREADS = ThreadPoolExecutor(8, thread_name_prefix="fsync")
"""Threads for fsyncs that a caller is waiting for. asyncio's own threads also resolve host names,
which can block them for a long time if no name server responds."""

REWRITE_BYTES = 1024 * 1024
"""Bytes that `rewrite` holds in memory at a time."""

FULL_FSYNC_UNSUPPORTED = (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL)
"""The errors with which macOS's file systems reject F_FULLFSYNC. Apple does not document them.
Other projects have seen ENOTSUP from SMB, ENOTTY from exFAT, and EINVAL from FUSE."""

_skips_fsync = False


def skip_fsync() -> None:
    """Omit the system call from all further syncs of this process. Only `klamm.run_node` calls
    this, for a node whose data nobody can open after a power failure."""
    global _skips_fsync
    _skips_fsync = True


def skips_fsync() -> bool:
    """Whether `skip_fsync` was called."""
    return _skips_fsync


def _sync(fd: int) -> None:
    """Flush a file or a directory to the disk, and through the drive's own cache.

    On macOS, fsync leaves the data in that cache, so F_FULLFSYNC is used where it is supported.
    Any other error is raised, because an fsync after a failed flush could report success for pages
    that the kernel has dropped.
    """
    if _skips_fsync:
        return
    if (full_fsync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        try:
            fcntl.fcntl(fd, full_fsync)
            return
        except OSError as error:
            if error.errno not in FULL_FSYNC_UNSUPPORTED:
                raise
    os.fsync(fd)


@contextmanager
def unless_disk_is_full() -> Iterator[None]:
    """Skip a file that can be written later if the disk is full, because only an open log can free
    space by deleting segments."""
    try:
        yield
    except OSError as error:
        if error.errno not in NO_SPACE:
            raise


class SliceGuard(Protocol):
    """Watches over a `FileSlice` while it waits to be sent."""

    def before_read(self, read_whole: Callable[[], bytes]) -> None:
        """Raise OSError if the slice must not be sent any further. `read_whole` returns all its
        bytes, including those that were sent."""
        ...

    def on_unreadable(self) -> None: ...


class File(Protocol):
    """An open file. Data is written only at its end."""

    @property
    def size(self) -> int:
        """The size in bytes."""
        ...

    def append(self, data: Buffer) -> None:
        """Write all of `data` at the end of the file."""
        ...

    def read_at(self, position: int, size: int) -> bytes:
        """Read `size` bytes; fewer only at the end of the file."""
        ...

    def slice(
        self, position: int, size: int, guard: SliceGuard | None = None
    ) -> "bytes | FileSlice":
        """As `read_at`, but the bytes may be read later, when they are sent. See `FileSlice`."""
        ...

    def overwrite(self, position: int, data: Buffer) -> None:
        """Replace the bytes from `position` on, all of which are in the file."""
        ...

    def rewrite(self, position: int, size: int) -> None:
        """Write the same bytes again at the same position, so that the next `sync` includes
        them."""
        ...

    def truncate(self, size: int) -> None:
        """Delete all bytes from position `size` on."""
        ...

    def sync(self) -> None:
        """Flush the content to the disk. May be called in another thread."""
        ...

    def close(self) -> None:
        """Close the file. May be called repeatedly."""
        ...


class Files(Protocol):
    """The operations of a file system that logs need."""

    disk_timer: DiskTimer
    trust: Trust

    def open(self, path: Path) -> File:
        """Open a file for reading and appending. It is created if it does not exist."""
        ...

    def open_existing(self, path: Path) -> File | None:
        """Like `open`, but returns None if the file does not exist, even if another thread has only
        just deleted it."""
        ...

    def open_to_read(self, path: Path) -> File | None:
        """Like `open_existing`, but needs no write permission. The file must not be written to."""
        ...

    def open_later(self, path: Path, size: int) -> File:
        """Like `open`, for an existing file of this size, but deferred until the file is first
        needed. A broker may have thousands of logs that nobody uses."""
        ...

    def exists(self, path: Path) -> bool: ...

    def stat(self, path: Path) -> tuple[int, int] | None:
        """A file's size in bytes and its modification time in nanoseconds since the Unix epoch, or
        None if it does not exist. Also works for a directory."""
        ...

    def set_modified(self, path: Path, modified_ns: int) -> None:
        """Change when a file was last modified; see `stat`."""
        ...

    def list(self, directory: Path) -> tuple[str, ...]:
        """The names in `directory`, sorted."""
        ...

    def make_directory(self, path: Path) -> None:
        """Create a directory and its parents, unless they exist."""
        ...

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file atomically. `target` is replaced if it exists."""
        ...

    def remove(self, path: Path) -> None: ...

    def remove_directory(self, path: Path) -> None:
        """Remove an empty directory."""
        ...

    def sync_directory(self, path: Path) -> None:
        """Flush the names in a directory to the disk."""
        ...

    def disk_space(self, directory: Path) -> tuple[int, int]:
        """Free bytes and total bytes of the file system."""
        ...

    def probe(self, directory: Path) -> None:
        """Create a file in `directory` and write to it, without leaving a trace."""
        ...


def read_last_byte(files: Files, path: Path) -> None:
    """Read the end of a file, if it exists. The kernel needs the last page in order to extend the
    file, so this reveals whether an append would wait for the disk (see `page_cache`)."""
    if (file := files.open_existing(path)) is not None:
        with closing(file):
            file.read_at(max(0, file.size - 1), 1)


def rewrite_whole(files: Files, path: Path) -> None:
    """Write a file's content again, if the file exists; see `File.rewrite`."""
    if (file := files.open_existing(path)) is not None:
        with closing(file):
            file.rewrite(0, file.size)


class Descriptor:
    """An open file descriptor. It is closed when this object is deleted."""

    __slots__ = ("number",)

    def __init__(self, number: int) -> None:
        self.number = number

    def __del__(self) -> None:
        os.close(self.number)


_NO_SENDFILE = frozenset({errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP})


class SendfileError(Exception):
    """The file system cannot be the source of sendfile(2), like ZFS on some kernels."""


class FileSlice:
    """A range of a file that is sent to a socket, if possible without copying it into this process.

    It can still be read after the file was closed or removed, but not after it was truncated.
    """

    __slots__ = ("_descriptor", "_end", "_guard", "_position", "_start")

    def __init__(
        self, descriptor: Descriptor, position: int, size: int, guard: SliceGuard | None = None
    ) -> None:
        self._descriptor = descriptor
        self._guard = guard
        self._start = self._position = position
        self._end = position + size

    def __len__(self) -> int:
        """The number of bytes that were not read or sent yet."""
        return self._end - self._position

    def __bytes__(self) -> bytes:
        """The remaining bytes, without consuming them.

        Raises:
            OSError: They cannot be read.
        """
        self._ask_guard()
        return self._read(self._position, len(self), len(self))

    def read(self, size: int) -> bytes:
        """Consume up to `size` bytes.

        Raises:
            OSError: They cannot be read.
        """
        self._ask_guard()
        data = self._read(self._position, min(size, len(self)), 1)
        self._position += len(data)
        return data

    def send(self, socket: int) -> int:
        """Send as much as the socket accepts, directly from the file. Returns the number of bytes.

        Raises:
            SendfileError: Nothing was sent; use `read`.
            OSError: The file cannot be read, or the socket is closed.
        """
        self._ask_guard()
        try:
            sent = os.sendfile(socket, self._descriptor.number, self._position, len(self))
        except BlockingIOError:
            return 0
        except ConnectionError:
            raise
        except OSError as error:
            if error.errno == errno.ENOTCONN:  # macOS reports this if the client is gone.
                raise ConnectionResetError(errno.ECONNRESET, error.strerror) from error
            if error.errno in _NO_SENDFILE:
                raise SendfileError from error
            self._on_unreadable()
            raise
        self._check(sent, 1)
        self._position += sent
        return sent

    def _ask_guard(self) -> None:
        if self._guard is not None:
            size = self._end - self._start
            self._guard.before_read(lambda: self._read(self._start, size, size))

    def _on_unreadable(self) -> None:
        if self._guard is not None:
            self._guard.on_unreadable()

    def _read(self, position: int, size: int, at_least: int) -> bytes:
        try:
            data = os.pread(self._descriptor.number, size, position)
        except OSError:
            self._on_unreadable()
            raise
        self._check(len(data), at_least)
        return data

    def _check(self, size: int, at_least: int) -> None:
        if size < at_least:
            self._on_unreadable()
            raise OSError(errno.EIO, f"the file ends before byte {self._end}")


_OPEN_LOCK = threading.Lock()


class SystemFile:
    """A file of the operating system."""

    __slots__ = ("_descriptor", "_disk_timer", "_path", "_size")

    def __init__(
        self,
        path: Path,
        disk_timer: DiskTimer,
        size: int | None = None,
        *,
        flags: int = os.O_RDWR | os.O_CREAT,
    ) -> None:
        """Open the file immediately, with the `flags` of `os.open`. If `size` is given, the file
        must exist, and is only opened, for reading and writing, when it is first needed."""
        self._path: Path | None = path
        """None once the file was opened, or closed."""
        self._descriptor: Descriptor | None = None
        self._size = size or 0
        self._disk_timer = disk_timer
        if size is None:
            self._open_once(flags)
            self._size = os.fstat(self._fd).st_size

    def _open_once(self, flags: int = os.O_RDWR) -> None:
        with _OPEN_LOCK:  # Two threads may need the file at the same time.
            if self._path is not None:
                # Do not use O_APPEND, which makes Linux ignore the position passed to pwrite.
                self._descriptor = Descriptor(os.open(self._path, flags, 0o644))
                self._path = None

    @property
    def _fd(self) -> int:
        """The file descriptor; -1 if the file was closed."""
        if self._path is not None:
            self._open_once()
        return -1 if self._descriptor is None else self._descriptor.number

    @property
    def _open_descriptor(self) -> Descriptor:
        """The descriptor, for a caller that may outlive `close`.

        Raises:
            OSError: The file was closed, or cannot be opened.
        """
        if self._path is not None:
            self._open_once()
        descriptor = self._descriptor
        if descriptor is None:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        return descriptor

    @property
    def size(self) -> int:
        return self._size

    def append(self, data: Buffer) -> None:
        written = os.pwrite(self._fd, data, self._size)
        self._size += written
        if written == len(data):
            return
        rest = memoryview(data)[written:]
        while rest:
            written = os.pwrite(self._fd, rest, self._size)
            self._size += written
            rest = rest[written:]

    def read_at(self, position: int, size: int) -> bytes:
        data = page_cache.read(self._open_descriptor, position, size)
        if len(data) == size or not data or position + len(data) >= self._size:
            return data
        return data + self.read_at(position + len(data), size - len(data))

    def slice(self, position: int, size: int, guard: SliceGuard | None = None) -> FileSlice:
        descriptor = self._open_descriptor
        page_cache.check(descriptor, position, size)
        return FileSlice(descriptor, position, size, guard)

    def overwrite(self, position: int, data: Buffer) -> None:
        rest = memoryview(data)
        while rest:
            written = os.pwrite(self._fd, rest, position)
            position += written
            rest = rest[written:]

    def rewrite(self, position: int, size: int) -> None:
        while size > 0:
            data = self.read_at(position, min(size, REWRITE_BYTES))
            if not data:
                return
            self.overwrite(position, data)
            position += len(data)
            size -= len(data)

    def truncate(self, size: int) -> None:
        if self._path is not None and size == self._size:
            return  # It was not opened, so nothing has changed.
        with self._disk_timer.timing():
            os.ftruncate(self._fd, size)
        self._size = size

    def sync(self) -> None:
        descriptor = self._open_descriptor  # Another thread may close the file meanwhile.
        with self._disk_timer.timing():
            _sync(descriptor.number)

    def fileno(self) -> int:
        return self._fd

    def close(self) -> None:
        self._path = self._descriptor = None


class SystemFiles:
    """The operating system's files."""

    def __init__(self) -> None:
        self.disk_timer = DiskTimer()
        self.trust = Trust(SystemClock().monotonic_ms)

    def open(self, path: Path) -> SystemFile:
        return SystemFile(path, self.disk_timer)

    def open_existing(self, path: Path) -> SystemFile | None:
        try:
            return SystemFile(path, self.disk_timer, flags=os.O_RDWR)
        except FileNotFoundError:
            return None

    def open_to_read(self, path: Path) -> SystemFile | None:
        try:
            return SystemFile(path, self.disk_timer, flags=os.O_RDONLY)
        except FileNotFoundError:
            return None

    def open_later(self, path: Path, size: int) -> SystemFile:
        return SystemFile(path, self.disk_timer, size)

    def exists(self, path: Path) -> bool:
        return os.path.exists(path)

    def stat(self, path: Path) -> tuple[int, int] | None:
        try:
            found = os.stat(path)
        except FileNotFoundError:
            return None
        return found.st_size, found.st_mtime_ns

    def set_modified(self, path: Path, modified_ns: int) -> None:
        os.utime(path, ns=(modified_ns, modified_ns))

    def list(self, directory: Path) -> tuple[str, ...]:
        return tuple(sorted(os.listdir(directory)))

    def make_directory(self, path: Path) -> None:
        path.mkdir(parents=True, exist_ok=True)

    def rename(self, source: Path, target: Path) -> None:
        os.replace(source, target)

    def remove(self, path: Path) -> None:
        path.unlink()

    def remove_directory(self, path: Path) -> None:
        path.rmdir()

    def sync_directory(self, path: Path) -> None:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            with self.disk_timer.timing():
                _sync(fd)
        finally:
            os.close(fd)

    def disk_space(self, directory: Path) -> tuple[int, int]:
        found = os.statvfs(directory)
        return found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize

    def probe(self, directory: Path) -> None:
        with tempfile.TemporaryFile(buffering=0, prefix=".probe-", dir=directory) as file:
            file.write(b"\0")
