"""A fuzz target: a decoder, random valid inputs for it, and its allowed errors.

    grow(random)   returns a valid input
    check(data)    reads any bytes. Returns True if they were accepted; raises if there is a bug

`check` ignores only the documented errors of the decoder. What the decoder accepts must be the same
after encoding and decoding it again. The first bytes of an input determine how the rest is used, so
that an engine can change one kind of message into another; see `Choice`.
"""

import tracemalloc
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

MEMORY_BYTES = 2 * 1024 * 1024
"""The memory that any input may take, in addition to MEMORY_PER_BYTE for each of its bytes."""
MEMORY_PER_BYTE = 512
"""A record of seven bytes becomes an object of some hundred bytes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    name: str
    grow: Callable[[Random], bytes]
    check: Callable[[bytes], bool]
    share: float
    """The target's share of all inputs, compared with other targets. Slow decoders have small
    shares."""


class Choice:
    """Reads the first bytes of an input, which determine how the rest is used."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def one_of(self, count: int) -> int:
        """The next byte, as a number below `count`; 0 at the end."""
        value = self._data[self._at] if self._at < len(self._data) else 0
        self._at += 1
        return value % count

    @property
    def rest(self) -> bytes:
        return self._data[self._at :]


def memory_of(target: Target, data: bytes) -> int:
    """The maximum memory that was allocated while `data` was read."""
    tracemalloc.start()
    try:
        target.check(data)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def memory_max(data: bytes) -> int:
    return MEMORY_BYTES + MEMORY_PER_BYTE * len(data)
