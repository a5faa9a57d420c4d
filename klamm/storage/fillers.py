"""Hides fillers, the empty batches that compaction leaves in a log, from consumers.

    log          [ a ][ filler ][ filler ][ b ][ filler ]
    consumer     [ a ][ b ]

Kafka leaves gaps instead of fillers, and some clients fail on two empty batches in a row. If a
response would otherwise be empty, the consumer gets one filler so that its position advances.
Followers receive every filler.
"""

from collections.abc import Container
from typing import NamedTuple

from klamm.common.ids import Offset
from klamm.storage.files import FileSlice
from klamm.storage.log import SLICE_BYTES_MIN, Log
from klamm.storage.record_batch import iter_batches

FILTERED_BYTES_MAX = 1024 * 1024
"""Limit for a read from a segment with fillers, which cannot be sent directly from the file."""

READS_MAX = 100
"""Limit for the reads that one fetch makes to get past fillers."""


class Filtered(NamedTuple):
    records: bytes | FileSlice
    end_offset: Offset | None
    """The last batch's end offset, or None if the batches are exactly those that `Log.slice`
    returns."""
    markers: Container[int] = ()
    """The offsets of the transaction markers among the batches, if `end_offset` is set."""


def slice_without_fillers(
    log: Log, start: Offset, max_bytes: int, up_to: Offset, min_one_batch: bool, bytes_min: int
) -> Filtered:
    """As `Log.slice`, with the same arguments and errors, but leaves out fillers."""
    reader = log.reader_at(start)
    if not reader.segment.indexes.may_have_fillers:
        records = reader.slice(start, max_bytes, up_to, min_one_batch, bytes_min)
        if not reader.segment.indexes.may_have_fillers:  # The first read of a batch finds that out.
            return Filtered(records, None)
    # A caller that asks for smaller slices than usual has no memory to spare.
    max_bytes = min(max_bytes, FILTERED_BYTES_MAX if bytes_min >= SLICE_BYTES_MIN else bytes_min)
    filler = b""
    at = start
    for _ in range(READS_MAX):
        records = log.slice(at, max_bytes, up_to, min_one_batch, max(max_bytes + 1, bytes_min))
        if isinstance(records, FileSlice):  # A single large batch.
            return Filtered(records, log.end_of_slice(at, len(records)))
        if not records:
            break
        kept = []
        markers = set()
        for header, batch in iter_batches(records):
            at = header.next_offset
            if header.is_filler:
                filler = bytes(batch)
            else:
                kept.append(batch)
            if header.is_control:
                markers.add(header.base_offset)
        if kept:
            return Filtered(b"".join(kept), at, markers)
    return Filtered(filler, at)
