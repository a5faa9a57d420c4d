"""Limits how many closed segments of a log keep their file open.

    read ──▶ use(segment) ──▶ the most recently read ones stay open ──▶ the others are released

A released segment reopens its file on the next read, which takes only a few microseconds. The limit
can therefore be small, and it applies per log, so that logs never touch each other's segments.
"""

from typing import Protocol

OPEN_SEGMENTS_MAX = 2
"""How many of a log's closed segments keep a file descriptor for readers. A segment also keeps its
descriptor until its last writes are flushed, so that the fsync reports their errors."""


class Releasable(Protocol):
    def release(self) -> None:
        """Give up the file descriptor and the memory of the indexes, as far as possible."""
        ...


class OpenSegments:
    """A log's most recently read closed segments. Use it only in the log's thread."""

    __slots__ = ("_recent",)

    def __init__(self) -> None:
        self._recent: list[Releasable] = []

    def use(self, segment: Releasable) -> None:
        """Note that a closed segment is being read, and release the least recently read one if
        there are too many."""
        if segment in self._recent:
            self._recent.remove(segment)
        self._recent.append(segment)
        if len(self._recent) > OPEN_SEGMENTS_MAX:
            self._recent.pop(0).release()
