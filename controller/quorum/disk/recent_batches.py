"""An in-memory cache of the log's newest batches.

Followers, observers and the state machine all read a batch shortly after it is written. A read from
disk has to verify checksums, whereas this process has already built or verified every cached batch.
"""

import struct
from collections import OrderedDict

from klamm.common.ids import Offset
from klamm.storage.files import Buffer

TAIL_BYTES_MAX = 4 * 1024 * 1024
"""Maximum size of the cache. The newest batch is kept even if it is larger."""

TAIL_BATCHES_MAX = 1_024

_LENGTH = struct.Struct(">qi")
"""Decodes a batch's base_offset and batch_length. The length excludes these two fields."""
_LAST_OFFSET_DELTA = struct.Struct(">i")
_DELTA_AT = 23


class RecentBatches:
    """A cache of consecutive whole batches, up to the end of the log."""

    def __init__(self) -> None:
        self._batches: OrderedDict[Offset, tuple[Offset, bytes]] = OrderedDict()
        """End offset and bytes of each batch, by base offset, in order."""
        self._size_bytes = 0

    def append(self, batches: Buffer) -> None:
        """Add whole batches that were appended to the log."""
        data = bytes(batches)
        position = 0
        while position < len(data):
            base, length = _LENGTH.unpack_from(data, position)
            (delta,) = _LAST_OFFSET_DELTA.unpack_from(data, position + _DELTA_AT)
            stop = position + _LENGTH.size + length
            batch = data[position:stop]  # For a single batch, this does not copy.
            self._batches[Offset(base)] = Offset(base + delta + 1), batch
            self._size_bytes += len(batch)
            position = stop
        while len(self._batches) > 1 and (
            self._size_bytes > TAIL_BYTES_MAX or len(self._batches) > TAIL_BATCHES_MAX
        ):
            _, (_, oldest) = self._batches.popitem(last=False)
            self._size_bytes -= len(oldest)

    def clear(self) -> None:
        """Empty the cache. Call this when the log is truncated or replaced by a snapshot."""
        self._batches.clear()
        self._size_bytes = 0

    def read(self, start: Offset, max_bytes: int, up_to: Offset) -> bytes:
        """Return whole batches between offsets `start` and `up_to`, up to `max_bytes` in total.

        The first batch is returned even if it exceeds `max_bytes`. The result is empty if no cached
        batch begins at `start`, in which case the caller should read from disk.
        """
        found: list[bytes] = []
        at = start
        size_bytes = 0
        while (cached := self._batches.get(at)) is not None:
            end, batch = cached
            size_bytes += len(batch)
            if end > up_to or (found and size_bytes > max_bytes):
                break
            found.append(batch)
            at = end
        return found[0] if len(found) == 1 else b"".join(found)
