"""Finds the boundaries of damaged batches in a segment, and what to write in their place.

A batch's checksum does not cover its base offset or length. A damaged header can therefore make a
different batch look damaged or missing. The true boundaries are inferred from the index and the
neighbouring batches, using the rules in `damaged_batch`.
"""

from contextlib import suppress

from klamm.common.errors import CorruptLogError
from klamm.common.ids import Epoch, Offset
from klamm.storage.damaged_batch import (
    WINDOW_BYTES,
    Extent,
    extent_of,
    extent_of_last,
    header_to_skip,
)
from klamm.storage.record_batch import HEADER_BYTES, BatchHeader, peek_header, verify_checksum
from klamm.storage.segment import Segment
from klamm.storage.segment_file import SegmentBytes


def base_offset_at(segment: Segment, position: int) -> Offset:
    """The offset at which the damaged batch at `position` has to begin.

    Raises:
        CorruptLogError: There is more damage before it, or no batch begins there.
    """
    start, expected = _batch_in_order(segment, position)
    for at, header in segment.file.walk(start) if position else ():
        if at + header.size_bytes > position:
            raise CorruptLogError(str(segment.path), at, f"no batch starts at byte {position}")
        expected = header.next_offset
        if at + header.size_bytes == position:
            break
    return expected


def _batch_in_order(segment: Segment, position: int) -> tuple[int, Offset]:
    """The position and offset of a batch before `position` that agrees with the index, or else of
    the segment's first batch."""
    # The damage may prevent the indexes from loading.
    with suppress(CorruptLogError):
        entry = segment.indexes.entry_before(position)
        if entry is not None and (header := segment.file.header_of(entry)) is not None:
            return entry.position, Offset(header.base_offset)
    return 0, segment.base_offset


def find_extent(
    segment: SegmentBytes, position: int, base_offset: Offset, end_offset: Offset | None
) -> Extent | None:
    """See `extent_of`. `end_offset` is the segment's end offset, or None at the end of a log that
    is being recovered."""
    data = segment.read_some(position, WINDOW_BYTES)
    is_all = position + len(data) == segment.size_bytes
    extent = extent_of(data, base_offset, end_offset if is_all else None)
    if extent is None and is_all and end_offset is None:
        return extent_of_last(data, base_offset)
    return extent


def make_skippable(
    segment: Segment,
    position: int,
    extent: Extent,
    base_offset: Offset,
    epoch: Epoch,
) -> tuple[BatchHeader, bool]:
    """Give a damaged batch a header that lets readers skip it (see `header_to_skip`). The change is
    durable after the next flush.

    Returns:
        The header, and whether the batch is intact with that header.
    """
    segment.file.is_damaged = True
    data = segment.file.read_some(position, extent.size_bytes)
    header = header_to_skip(data, extent, base_offset, epoch)
    if header != data[:HEADER_BYTES]:
        segment.overwrite(position, header)
    return peek_header(header), verify_checksum(header + data[HEADER_BYTES:])


def append_damaged(segment: Segment, batch: bytes) -> BatchHeader:
    """Append a batch that fails verification, and return its header. It is durable after the next
    flush."""
    position = segment.size_bytes
    header = peek_header(batch)
    segment.append(batch, [header])
    segment.file.verified.cut(position)
    segment.file.is_damaged = True
    return header
