"""Record batches with data or control records, from a disk, a producer or another controller.

    input    options │ batches

Half of the inputs get valid checksums.
"""

from random import Random

from controller.quorum.control_records import describe_batches
from klamm.common.ids import Epoch, Offset
from klamm.storage.compression import Compression
from klamm.storage.record_batch import (
    NO_PRODUCER_ID,
    BatchHeader,
    assign_offsets,
    build_batch,
    is_epoch_intact,
    iter_batches,
    read_records,
    verify_checksum,
)
from klamm.storage.records import CorruptBatchError, NewRecord, Record
from tests.fuzz.growth import random_batches, with_checksums
from tests.fuzz.target import Choice, Target

DECOMPRESSED_BYTES_MAX = 256 * 1024
"""The limit for decompressed data, whatever the header says."""


def grow(random: Random) -> bytes:
    return bytes((random.randrange(256),)) + random_batches(random)


def check(data: bytes) -> bool:
    choice = Choice(data)
    how = choice.one_of(4)
    body = with_checksums(choice.rest, length_too=how == 1) if how % 2 else choice.rest
    _describe(body)
    try:
        batches = list(iter_batches(body))
    except CorruptBatchError:
        return False
    assert sum(header.size_bytes for header, _ in batches) <= len(body)
    return sum([_read(header, bytes(batch)) for header, batch in batches]) > 0


def _describe(body: bytes) -> None:
    try:
        described = describe_batches(body)
    except (CorruptBatchError, ValueError):
        return
    assert all(batch.count >= 1 and batch.base_offset >= 0 for batch in described)


def _read(header: BatchHeader, batch: bytes) -> bool:
    verify_checksum(batch)
    is_epoch_intact(header)
    copy = bytearray(batch)
    (moved,) = assign_offsets(copy, Offset(7), Epoch(9))
    assert moved.next_offset == 7 + header.last_offset_delta + 1
    try:
        records = read_records(batch, DECOMPRESSED_BYTES_MAX)
    except CorruptBatchError:
        return False
    if records and not header.is_log_append_time and header.producer_id == NO_PRODUCER_ID:
        _check_again(header, records)
    return True


def _check_again(header: BatchHeader, records: list[Record]) -> None:
    """What was decoded must be the same after encoding and decoding it again."""
    again = build_batch(
        [
            NewRecord(
                key=record.key,
                value=record.value,
                headers=record.headers,
                timestamp_ms=record.timestamp_ms,
            )
            for record in records
        ],
        base_offset=Offset(header.base_offset),
        leader_epoch=Epoch(header.leader_epoch),
        timestamp_ms=header.base_timestamp_ms,
        compression=Compression.NONE,
    )
    read = read_records(again)
    assert [_content(record) for record in read] == [_content(record) for record in records]


def _content(record: Record) -> tuple[object, ...]:
    return record.key, record.value, record.headers, record.timestamp_ms


TARGET = Target(name="record_batches", grow=grow, check=check, share=20)
