"""Distinguishes sectors that a power failure left unwritten from other kinds of damage.

    ── batch ──┬────── batch ──────┬── batch ──        one or several writes to the page cache
               │     ┆▒▒▒▒▒▒▒┆     │                   ▒ did not reach the disk, and reads as zeros
               └─ position                             later data did

File systems and disks write unsynced data in any order, so the unsynced end of a log can contain a
hole followed by intact batches. Unlike flipped bits, such a hole contains only zeros. It starts at
a sector boundary or at the start of the batch, and ends at a sector boundary. A damaged batch that
happens to contain such zeros would look the same, so this test is applied only to data that is not
known to have been durable.

Source: Pillai et al., All File Systems Are Not Created Equal (OSDI 2014); Alagappan et al.,
Protocol-Aware Recovery for Consensus-Based Storage (FAST 2018), section 3.3.
"""

from klamm.common.ids import Offset
from klamm.storage.record_batch import HEADER_BYTES, LENGTH_END, peek_header
from klamm.storage.records import CorruptBatchError

SECTOR_BYTES = 512
"""The smallest unit that a disk writes; sectors begin at multiples of it."""


def was_not_written(damaged: bytes, position: int, base_offset: Offset) -> bool:
    """Whether some sectors of a batch contain zeros where the batch must have had data.

    Args:
        damaged: The bytes from the start of the batch up to the next whole batch.
        position: The position of the first byte in the file.
        base_offset: The batch's base offset.
    """
    end = min(_size_bytes(damaged, base_offset), len(damaged))
    start = 0
    while start < end:
        stop = start + SECTOR_BYTES - (position + start) % SECTOR_BYTES
        if not any(damaged[start:stop]) and (start or _must_be_nonzero(stop, base_offset)):
            return True
        start = stop
    return False


def _size_bytes(damaged: bytes, base_offset: Offset) -> int:
    """The size of the batch. If its header is unusable, the header counts as the damaged part."""
    try:
        header = peek_header(damaged) if len(damaged) >= HEADER_BYTES else None
    except CorruptBatchError:
        header = None
    is_usable = header is not None and header.base_offset == base_offset
    return header.size_bytes if header is not None and is_usable else HEADER_BYTES


def _must_be_nonzero(size: int, base_offset: Offset) -> bool:
    """Whether the first `size` bytes of a batch must contain something other than zeros, as its
    length always does."""
    return size >= LENGTH_END or any(base_offset.to_bytes(8)[:size])
