"""Finds records by timestamp: first the batch, by indexes and headers, then the record in it.

Leaders do not validate records from trusted clients, so a batch with a valid header and checksum
may contain invalid records. The lookup then fails, even though the log is not damaged.

A compressed batch can hold millions of records, which could take a minute to decode. The functions
that search within a batch therefore return iterators. Each step decodes a limited number of records
and should run in a thread. The iterator yields None after each unsuccessful step, and ends by
yielding the record if it finds one.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice

from klamm.common.errors import DefiniteError
from klamm.common.ids import LOG_START, Epoch, Offset
from klamm.storage.index import NO_TIMESTAMP
from klamm.storage.log import Log
from klamm.storage.record_batch import BatchHeader, peek_header, walk_records
from klamm.storage.records import CorruptBatchError, Record
from klamm.storage.segment import reading

HEADERS_MAX = 1_000
"""Batches that one step of a search for a batch examines."""
LOOKUP_BYTES_MAX = 64 * 1024 * 1024
"""Limit for the decompressed records of a batch, in bytes."""
STEP_RECORDS = 20_000
"""Records that are decoded in one step, which takes a tenth of a second."""


class UnreadableRecordsError(DefiniteError):
    """A batch's records cannot be decoded or are too large, although the log is not damaged."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundRecord:
    """The record that a lookup has found."""

    offset: Offset
    timestamp_ms: int
    leader_epoch: Epoch


def next_batch(log: Log, timestamp_ms: int, start: Offset) -> tuple[Offset, bytes]:
    """Find the next batch that, according to its header, has a record with this timestamp or a
    later one.

    Args:
        log: The log to search.
        timestamp_ms: The timestamp to look for.
        start: The offset at which to begin.

    Returns:
        The offset at which to continue, and the batch. The batch is empty if none of the next
        HEADERS_MAX batches matches, or at the end of the log.

    Raises:
        CorruptLogError: The log is damaged.
        StorageError: The disk failed.
    """
    at = max(start, log.log_start_offset)
    for reader in log.readers():
        segment = reader.segment
        if segment.end_offset <= at:
            continue
        with reading(segment):
            indexes = segment.indexes
            if indexes.max_timestamp_ms >= timestamp_ms:
                first = max(indexes.position_before(timestamp_ms), indexes.position_of(at))
                for count, (position, header) in enumerate(segment.file.walk(first)):
                    if header.max_timestamp_ms >= timestamp_ms and header.records_count:
                        return header.next_offset, reader.read_batch(position)
                    if count == HEADERS_MAX:
                        return header.next_offset, b""
        at = segment.end_offset
    return log.end_offset, b""


def max_timestamp_batch(log: Log) -> bytes:
    """The first batch with the largest timestamp; empty if there is none. Raises as
    `next_batch`."""
    readers = log.readers()
    with reading(readers[-1].segment):
        newest = max(readers, key=lambda reader: reader.segment.indexes.max_timestamp_ms)
        return newest.read_max_timestamp_batch()


def max_timestamp_header(log: Log, start: Offset) -> tuple[Offset, BatchHeader | None]:
    """Do one step of a search for the largest timestamp. Unlike `max_timestamp_batch`, it ignores
    batches before `start` and batches without records.

    Returns:
        The offset at which to continue, and the first header with the largest timestamp before that
        offset, or None if no batch there has a timestamp.

    Raises:
        CorruptLogError, StorageError: As `next_batch`.
    """
    segment = log.reader_at(max(start, log.log_start_offset)).segment
    with reading(segment):
        position = segment.indexes.max_timestamp_batch()
        if position is None:
            return segment.end_offset, None
        header = segment.file.header_at(position)
        if header.base_offset >= start and header.records_count:
            return segment.end_offset, header
        walk = segment.file.walk(segment.indexes.position_of(max(start, segment.base_offset)))
        headers = [header for _, header in islice(walk, HEADERS_MAX)]
    timed = (header for header in headers if header.records_count and header.max_timestamp_ms >= 0)
    found = max(timed, key=lambda header: header.max_timestamp_ms, default=None)
    return headers[-1].next_offset, found


def first_at_or_after(
    batch: bytes, timestamp_ms: int, start: Offset = LOG_START
) -> Iterator[FoundRecord | None]:
    """Find the first record with this timestamp or a later one, from the offset `start` on.

    Raises:
        UnreadableRecordsError: The producer has sent invalid records, or too many bytes.
    """
    for number, record in enumerate(_records(batch), 1):
        if record.timestamp_ms >= timestamp_ms and record.offset >= start:
            yield _found(record, batch)
            return
        if number % STEP_RECORDS == 0:
            yield None


def max_timestamp_record(batch: bytes, start: Offset = LOG_START) -> Iterator[FoundRecord | None]:
    """Find the first record with the largest timestamp, from the offset `start` on. Raises as
    `first_at_or_after`."""
    found: Record | None = None
    for number, record in enumerate(_records(batch), 1):
        is_newer = record.timestamp_ms > (NO_TIMESTAMP if found is None else found.timestamp_ms)
        if is_newer and record.offset >= start:
            found = record
        if number % STEP_RECORDS == 0:
            yield None
    if found is not None:
        yield _found(found, batch)


def _records(batch: bytes) -> Iterator[Record]:
    header = peek_header(batch)
    try:
        yield from walk_records(batch, LOOKUP_BYTES_MAX, skip_headers=True)
    except CorruptBatchError as error:
        raise UnreadableRecordsError(
            f"the records of the batch at offset {header.base_offset}: {error}"
        ) from error


def _found(record: Record, batch: bytes) -> FoundRecord:
    epoch = Epoch(peek_header(batch).leader_epoch)
    return FoundRecord(offset=record.offset, timestamp_ms=record.timestamp_ms, leader_epoch=epoch)
