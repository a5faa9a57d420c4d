"""Reads the records in a partition's directory, for `klamm produce --from-log`.

It needs only the segments, so it also reads a stray partition, or one whose other files are
damaged. It changes nothing.
"""

import mmap
from collections.abc import Iterator
from pathlib import Path

from klamm.common.errors import CommandError
from klamm.common.ids import Offset
from klamm.common.log.compression import DECOMPRESSED_BYTES_MAX
from klamm.common.log.damaged_batch import whole_batch_in
from klamm.common.log.record_batch import (
    HEADER_BYTES,
    BatchHeader,
    iter_batches,
    peek_header,
    verify_checksum,
    walk_records,
)
from klamm.common.log.records import ControlType, CorruptBatchError, Record, control_type


def read_committed(directory: Path) -> Iterator[Record]:
    """The records in the order of their offsets, without those of aborted and open transactions.

    All checksums are verified before this returns. An incomplete batch at the end of the last
    segment, as a crash leaves it, is ignored.

    Raises:
        CommandError: There are no segments, or one cannot be read or is corrupt.
    """
    segments = sorted(directory.glob("*.log"))
    if not segments:
        raise CommandError(f"{directory} contains no log segments.")
    uncommitted = _uncommitted_batches(segments)
    return (
        record
        for header, batch in _batches(segments)
        if not header.is_control and header.base_offset not in uncommitted
        for record in walk_records(batch, DECOMPRESSED_BYTES_MAX)
    )


def _uncommitted_batches(segments: list[Path]) -> set[int]:
    """The base offsets of the batches in transactions that were not committed."""
    aborted: set[int] = set()
    open_by_producer: dict[int, list[int]] = {}
    for header, batch in _batches(segments):
        if header.is_control:
            for marker in walk_records(batch, DECOMPRESSED_BYTES_MAX):
                ended = open_by_producer.pop(header.producer_id, [])
                if control_type(marker.key) == ControlType.ABORT:
                    aborted.update(ended)
        elif header.is_transactional:
            open_by_producer.setdefault(header.producer_id, []).append(header.base_offset)
    return aborted.union(*open_by_producer.values())


def _batches(segments: list[Path]) -> Iterator[tuple[BatchHeader, memoryview]]:
    for segment in segments:
        try:
            data = _mapped(segment)
            position = 0
            for header, batch in iter_batches(data):
                if not verify_checksum(batch, header=header):
                    raise CorruptBatchError(f"the batch at byte {position} has an invalid checksum")
                position += header.size_bytes
                yield header, batch
            if position < len(data) and (
                segment != segments[-1] or _hides_batches(data[position:])
            ):
                raise CorruptBatchError(f"the batch at byte {position} is incomplete")
        except OSError as error:
            raise CommandError(f"Cannot read {segment}: {error.strerror}.") from error
        except CorruptBatchError as error:
            raise CommandError(
                f"{segment} is corrupt: {error}. To read the other segments, move it out of the "
                "directory."
            ) from error


def _hides_batches(rest: memoryview) -> bool:
    """Whether whole batches follow the incomplete one with which `rest` begins. Then its length is
    damaged, and it is not a torn end."""
    if len(rest) < HEADER_BYTES:
        return False
    return whole_batch_in(bytes(rest), Offset(peek_header(rest).base_offset)) is not None


def _mapped(segment: Path) -> memoryview:
    """The content of a file, which may have a gigabyte, without a copy in memory."""
    if segment.stat().st_size == 0:
        return memoryview(b"")
    with segment.open("rb") as file:
        return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
