"""Limits how much uncached data a fetch loads from disk to what fits in its response.

    a partition is cold ──▶ does it fit? ──── yes ──▶ admitted ──▶ read, and released
                                 └─ no ──▶ waiting ───────┘ in the order of arrival

A partition is *cold* if the requested records are not in the page cache, and is *admitted* when the
fetch may start loading them. Loading more than fits in the response would only delay other readers,
and the loads would evict each other's pages from the cache.
"""

from collections.abc import Hashable
from typing import Generic, TypeVar

Key = TypeVar("Key", bound=Hashable)

LOAD_BYTES_MIN = 64 * 1024
"""A load counts as at least this size. However few bytes a client asks for, the disk has to read
indexes and a whole batch."""


class LoadBudget(Generic[Key]):
    """The cold partitions of one reader, with the bytes that the reader wants of each."""

    __slots__ = ("_admitted", "_admitted_bytes", "_waiting")

    def __init__(self) -> None:
        self._admitted: dict[Key, int] = {}
        self._admitted_bytes = 0
        self._waiting: dict[Key, int] = {}

    def admits(self, key: Key, size_bytes: int, bytes_left: int) -> bool:
        """Whether a partition may be loaded for a response that has `bytes_left` left."""
        return key in self._admitted or (not self._waiting and self._fits(size_bytes, bytes_left))

    def on_cold(self, key: Key, size_bytes: int, *, is_admitted: bool) -> None:
        """Record that a read missed the page cache. `is_admitted` is what `admits` returned for
        it."""
        if is_admitted:
            self._admit(key, size_bytes)
        else:
            self._waiting[key] = size_bytes

    def release(self, key: Key) -> None:
        """Record that the partition no longer needs a load, or is no longer being fetched."""
        if self._admitted or self._waiting:
            self._admitted_bytes -= self._admitted.pop(key, 0)
            self._waiting.pop(key, None)

    def admit_waiting(self, bytes_left: int) -> list[Key]:
        """Admit the waiting partitions that fit into the next response, and return them."""
        admitted = []
        while self._waiting:
            key, size_bytes = next(iter(self._waiting.items()))
            if not self._fits(size_bytes, bytes_left):
                break
            self._admit(key, size_bytes)
            admitted.append(key)
        return admitted

    def _fits(self, size_bytes: int, bytes_left: int) -> bool:
        """The first load always fits, as the first batch of a response does."""
        return not self._admitted or self._admitted_bytes + size_bytes <= bytes_left

    def _admit(self, key: Key, size_bytes: int) -> None:
        self.release(key)
        self._admitted[key] = max(size_bytes, LOAD_BYTES_MIN)
        self._admitted_bytes += self._admitted[key]
