"""The rules that let readers skip a damaged batch in a partition's log.

    ── batch ──┬── damaged ──┬── batch ──
               │             │
          base offset    next offset: known from the whole batches around it

A damaged batch stays in the log until that part is fetched again from a complete replica. Its
header is repaired so that readers can skip it, but its checksum stays invalid.

If no replica has an intact copy, followers receive an empty *lost* batch in its place. A lost batch
has its checksum inverted. Replicas can thus verify that it arrived unchanged, while every other
reader treats it as damaged.
"""

import re
from typing import NamedTuple

from klamm.common.ids import Epoch, Offset
from klamm.storage.record_batch import (
    HEADER_BYTES,
    LENGTH_END,
    MAGIC,
    MAGIC_AT,
    BatchHeader,
    changed_header,
    empty_batch,
    peek_header,
    read_raw_header,
    verify_checksum,
)
from klamm.storage.records import CorruptBatchError

WINDOW_BYTES = 8 * 1024 * 1024
"""The next batch must start within this distance of a damaged batch's start."""
SEARCH_PASSES_MAX = 16
"""A search for intact batches after damage reads at most this many times the length of the data.
Clients can store bytes that look like batch headers, which would otherwise make the search
quadratic."""
SEARCH_OFFSETS_MAX = 2**31
"""If the offset of a batch exceeds the expected one by more than this, it does not belong to this
log."""

_MISSING_BIT = 1
_ALL_BITS = 0xFFFF_FFFF
"""The bits that are flipped in the checksum of a missing batch, and in that of a lost batch."""


class Extent(NamedTuple):
    """Where a damaged batch ends."""

    size_bytes: int
    next_offset: Offset


def extent_of(data: bytes, base_offset: Offset, end_offset: Offset | None = None) -> Extent | None:
    """Find the end of the damaged batch at the start of `data`. Returns None if there is no
    telling.

    Args:
        data: The file from the start of the batch on, with at least the next batch's header.
        base_offset: The end offset of the batch before it.
        end_offset: The end offset of the segment, if it is known and `data` reaches up to there.
    """
    header = header_at(data, 0)
    if header is not None:
        # Its base offset may be damaged.
        size = header.size_bytes
        next_offset = Offset(base_offset + header.last_offset_delta + 1)
        next_header = header_at(data, size)
        is_last = size == len(data) and next_offset == end_offset
        if is_last or (next_header is not None and next_header.base_offset == next_offset):
            return Extent(size, next_offset)
        header_after_next = (
            None if next_header is None else header_at(data, size + next_header.size_bytes)
        )
        if (
            next_header
            and header_after_next
            and header_after_next.base_offset == next_offset + next_header.last_offset_delta + 1
        ):
            # The next batch's base offset is damaged, and no checksum covers that field.
            return Extent(size, next_offset)
    found = whole_batch_in(data, base_offset)
    if found is None and end_offset is not None:
        found = len(data), end_offset
    if found is None or found[0] < HEADER_BYTES or found[1] <= base_offset:
        return None
    return Extent(*found)


def extent_of_last(data: bytes, base_offset: Offset) -> Extent | None:
    """Find the end of a damaged batch that is the last in its log. Returns None if it is an
    unfinished write, or not a batch at all.

    A batch whose length field is too large looks like an unfinished write, except that its checksum
    is correct. In any other case nothing confirms the next offset, so the replica must not count as
    complete.

    Args:
        data: The file from the start of the batch to its end, with at least a header.
        base_offset: The end offset of the batch before it.
    """
    header = read_raw_header(data)
    for count in (header.last_offset_delta + 1, header.records_count):
        extent = Extent(len(data), Offset(base_offset + count))
        if count > 0 and _repaired_header(data, extent, base_offset, Epoch(0)) is not None:
            return extent
    is_complete = HEADER_BYTES <= header.size_bytes <= len(data)
    if is_complete and header.base_offset == base_offset and header.last_offset_delta >= 0:
        return Extent(len(data), header.next_offset)
    return None


def header_to_skip(data: bytes, extent: Extent, base_offset: Offset, epoch: Epoch) -> bytes:
    """Build a header that lets readers skip a damaged batch.

    If the only damaged fields can be inferred from the neighbouring batches, this header makes the
    batch intact again. Otherwise it keeps nothing from the old header, not even the timestamps.

    Args:
        data: As for `extent_of`, which returned `extent`.
        base_offset: The offset at which the batch begins.
        epoch: The leader epoch of this offset.
    """
    header = _repaired_header(data, extent, base_offset, epoch)
    if header is not None:
        return header
    missing = missing_batch(base_offset, extent.next_offset, epoch)
    return changed_header(missing, batch_length=extent.size_bytes - LENGTH_END)


def _repaired_header(
    data: bytes, extent: Extent, base_offset: Offset, epoch: Epoch
) -> bytes | None:
    """The header with these values, or None unless it makes the batch's checksum correct."""
    size_bytes, next_offset = extent
    header = changed_header(
        data,
        base_offset=base_offset,
        batch_length=size_bytes - LENGTH_END,
        leader_epoch=epoch,
        magic=MAGIC,
        last_offset_delta=next_offset - base_offset - 1,
    )
    return header if verify_checksum(header + data[HEADER_BYTES:size_bytes]) else None


def missing_batch(base_offset: Offset, next_offset: Offset, leader_epoch: Epoch) -> bytes:
    """A damaged batch that stands in for missing ones."""
    return _without_records(base_offset, next_offset, leader_epoch, wrong_bits=_MISSING_BIT)


def lost_batch(base_offset: Offset, next_offset: Offset, leader_epoch: Epoch) -> bytes:
    """What followers get in place of records that are damaged on the only complete replica."""
    return _without_records(base_offset, next_offset, leader_epoch, wrong_bits=_ALL_BITS)


def is_lost(data: bytes | memoryview) -> bool:
    """Whether `data` begins with a batch from `lost_batch`, unchanged."""
    header = header_at(data, 0)
    if header is None or header.size_bytes != HEADER_BYTES:
        return False
    batch = bytes(data[:HEADER_BYTES])
    return verify_checksum(changed_header(batch, crc=header.crc ^ _ALL_BITS))


def is_placeholder(data: bytes) -> bool:
    """Whether `data` begins with a header that was written in place of a damaged or lost batch."""
    header = changed_header(data, batch_length=HEADER_BYTES - LENGTH_END)
    crc = read_raw_header(header).crc
    return is_lost(header) or verify_checksum(changed_header(header, crc=crc ^ _MISSING_BIT))


def _without_records(
    base_offset: Offset, next_offset: Offset, leader_epoch: Epoch, wrong_bits: int
) -> bytes:
    batch = empty_batch(base_offset, Offset(next_offset - 1), leader_epoch)
    return changed_header(batch, crc=peek_header(batch).crc ^ wrong_bits)


def whole_batch_in(raw: bytes, expected: Offset) -> tuple[int, Offset] | None:
    """Find the first valid batch in damaged data. Returns its position and base offset, or None if
    the data is a torn tail.

    A batch at position 0 is valid, but does not continue the log: the epoch before it is wrong, or
    batches are missing. A torn write cannot explain that.

    A damaged length is useless, so the search tries every position that holds the upper half of a
    plausible base offset and the magic byte. After SEARCH_PASSES_MAX, the next thing that looks
    like a batch counts as one.
    """
    data = memoryview(raw)
    budget_bytes = SEARCH_PASSES_MAX * len(raw)
    halves = {expected >> 32, (expected + SEARCH_OFFSETS_MAX) >> 32}
    either = b"|".join(re.escape(half.to_bytes(4)) for half in sorted(halves))
    header_pattern = re.compile(b"(?:%b).{%d}\x02" % (either, MAGIC_AT - 4), re.DOTALL)
    match = header_pattern.search(raw)
    while match is not None:
        start = match.start()
        match = header_pattern.search(raw, start + 1)
        if len(raw) - start < HEADER_BYTES:
            return None
        try:
            header = peek_header(raw, start)
        except CorruptBatchError:
            continue
        if not expected <= header.base_offset < expected + SEARCH_OFFSETS_MAX:
            continue
        if start + header.size_bytes > len(raw):
            continue
        budget_bytes -= header.size_bytes
        if budget_bytes < 0 or verify_checksum(data[start : start + header.size_bytes]):
            return start, Offset(header.base_offset)
    return None


def header_at(data: bytes | memoryview, at: int) -> BatchHeader | None:
    """The header at a position; None if it is damaged or incomplete."""
    try:
        return peek_header(data, at) if len(data) >= at + HEADER_BYTES else None
    except CorruptBatchError:
        return None
