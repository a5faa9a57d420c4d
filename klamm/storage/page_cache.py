"""Non-blocking reads, which fail if the data is not in the page cache.

    with cached_only():                     the data is in the page cache ──▶ as usual
        log.read(…)  ──▶ File.read_at ──┤
                                            it is not ──▶ NotCachedError, whose `load` caches it

The event loop can thus attempt any read, load the missing data in a thread, and try again. Only
`load` runs in the thread, and it touches nothing but a file descriptor. A read that fails this way
leaves the log unchanged.

This relies on Linux's RWF_NOWAIT flag, which ext4, XFS and Btrfs support (see preadv2(2)). On other
systems, and with a Python that was built without the flag, reads simply block as usual.
"""

import errno
import os
import threading
from collections.abc import Iterator
from functools import partial
from typing import Protocol

STEP_BYTES = 256 * 1024
"""Bytes that one step of a load reads."""

SAMPLE_BYTES = 128 * 1024
"""`check` tests one byte in this many. The kernel reads and evicts files in runs of pages."""

KEPT_BUFFER_BYTES_MAX = 4 * 1024 * 1024
"""The largest buffer that a thread keeps for its next read. With a new buffer for each read, malloc
returns the memory to the system every time, and the page faults cost more than the read."""

_NOWAIT: int | None = getattr(os, "RWF_NOWAIT", None)
_UNSUPPORTED = frozenset({errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL})


class NotCachedError(Exception):
    """A read within `cached_only` needs data that is not in the page cache."""

    def __init__(self, load: Iterator[None]) -> None:
        self.load = load
        """Each step reads a piece of that data from the disk, and may raise OSError. Run the steps
        in a thread. They are harmless no matter what has happened to the file in the meantime."""


class _Mode(threading.local):
    is_cached_only = False
    buffer = bytearray()


_mode = _Mode()


class _ModeContext:
    """Sets the mode of this thread for a block, which must not await anything."""

    __slots__ = ("_before", "_is_cached_only")

    def __init__(self, is_cached_only: bool) -> None:
        self._is_cached_only = is_cached_only

    def __enter__(self) -> None:
        self._before = _mode.is_cached_only
        _mode.is_cached_only = self._is_cached_only

    def __exit__(self, *_: object) -> None:
        _mode.is_cached_only = self._before


cached_only = partial(_ModeContext, is_cached_only=True)
"""A block in which reads of files raise NotCachedError instead of waiting for the disk."""

waiting_for_disk = partial(_ModeContext, is_cached_only=False)
"""Suspends `cached_only`, for work that is too long to be repeated after each miss."""


def is_cached_only() -> bool:
    return _mode.is_cached_only


class OpenFile(Protocol):
    """A file descriptor that stays open as long as this object exists."""

    @property
    def number(self) -> int: ...


def read(file: OpenFile, position: int, size: int) -> bytes:
    """Like `os.pread`, this may return fewer than `size` bytes even before the end of the file.

    Raises:
        NotCachedError: Within `cached_only`, the first of these bytes is not cached.
        OSError: The file cannot be read.
    """
    if _mode.is_cached_only and (data := _read_cached(file, position, size)):
        return data
    return os.pread(file.number, size, position)


def check(file: OpenFile, position: int, size: int) -> None:
    """Within `cached_only`, check that a range is cached, without copying it. Raises as `read`."""
    if not _mode.is_cached_only or not size:
        return
    end = position + size
    for sample in (*range(position, end, SAMPLE_BYTES), end - 1):
        start = max(position, sample - SAMPLE_BYTES)
        try:
            if not _read_cached(file, sample, 1):
                return
        except NotCachedError:
            raise NotCachedError(_load(file, start, end)) from None


def _read_cached(file: OpenFile, position: int, size: int) -> bytes:
    """The cached bytes from `position` on. The result is empty at the end of the file or if the
    system cannot tell, and also on Linux 5.9 and 5.10, which return nothing instead of EAGAIN."""
    if _NOWAIT is None:
        return b""
    buffer = _buffer(size)
    try:
        count = os.preadv(file.number, [buffer], position, _NOWAIT)
    except BlockingIOError:
        raise NotCachedError(_load(file, position, position + size)) from None
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        return b""
    return bytes(buffer[:count])


def _buffer(size: int) -> memoryview:
    if size > KEPT_BUFFER_BYTES_MAX:
        return memoryview(bytearray(size))
    if size > len(_mode.buffer):
        _mode.buffer = bytearray(size)
    return memoryview(_mode.buffer)[:size]


def _load(file: OpenFile, start: int, end: int) -> Iterator[None]:
    for position in range(start, end, STEP_BYTES):
        os.pread(file.number, min(STEP_BYTES, end - position), position)
        yield
