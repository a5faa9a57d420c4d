"""Extracts the timestamps from a batch's records, while validating the rest of each record.

Retention, timestamp lookups, segment rolling and compaction all rely on the maximum timestamp in
the batch header. The leader therefore corrects that field if it does not match the records.
"""

import struct

from crc32c import crc32c

from klamm.storage.index import NO_TIMESTAMP
from klamm.storage.record_batch import LOG_APPEND_TIME_BIT, decompressed, peek_header
from klamm.storage.records import (
    INT64_MAX,
    RECORD_BYTES_MIN,
    CorruptBatchError,
    after_field,
    after_headers,
    read_varint,
)

_CRC_AT = 17
_ATTRIBUTES_AT = 21
_MAX_TIMESTAMP_AT = 35


def timestamps_of(batch: memoryview, limit: int) -> set[int]:
    """The timestamps of all records that have one, in milliseconds since the Unix epoch.

    Validates the records on the way: their fields must fill them exactly, and their offset deltas
    must be 0, 1, 2, and so on. This is faster than decoding them with `walk_records`, but must
    accept exactly the same produced batches; test_record_validation.py checks that.

    Args:
        batch: One whole batch from a producer. A compacted batch has gaps in its offsets.
        limit: Limit for the decompressed records, in bytes.

    Raises:
        CorruptBatchError: The records are invalid, or exceed `limit`.
    """
    header = peek_header(batch)
    data = bytes(decompressed(batch, header, limit))
    position = 0
    if not 0 <= header.records_count <= len(data) // RECORD_BYTES_MIN:
        raise CorruptBatchError(f"{header.records_count} records cannot fit in {len(data)} bytes")
    deltas = set()
    try:
        for index in range(header.records_count):
            size_bytes, position = read_varint(data, position)
            end = position + size_bytes
            # Small deltas are decoded inline, because calls dominate the cost of this loop.
            byte = data[position + 1]  # After the attributes.
            if byte < 0x80:
                timestamp_delta = (byte >> 1) ^ -(byte & 1)
                position += 2
            else:
                timestamp_delta, position = read_varint(data, position + 1)
            deltas.add(timestamp_delta)
            if data[position] == 2 * index < 0x80:
                position += 1
            else:
                offset_delta, position = read_varint(data, position)
                if offset_delta != index:
                    raise CorruptBatchError(
                        f"the offset delta of record {index} must be {index}, got {offset_delta}"
                    )
            position = after_field(data, after_field(data, position))  # Key and value.
            position = position + 1 if data[position] == 0 else after_headers(data, position)
            if position != end:
                raise CorruptBatchError(f"a record ends at byte {position}, expected {end}")
    except IndexError as error:
        raise CorruptBatchError("a record is truncated") from error
    if position != len(data):
        raise CorruptBatchError(f"the records end at byte {position} of {len(data)}")
    found = {header.base_timestamp_ms + delta for delta in deltas} - {NO_TIMESTAMP}
    if found and not -INT64_MAX - 1 <= min(found) <= max(found) <= INT64_MAX:
        raise CorruptBatchError("a timestamp is out of range")
    return found


def get_max_timestamp(batch: memoryview) -> int:
    """The largest timestamp according to the header, which must be complete."""
    timestamp_ms: int = struct.unpack_from(">q", batch, _MAX_TIMESTAMP_AT)[0]
    return timestamp_ms


def set_max_timestamp(batch: memoryview, timestamp_ms: int, *, is_append_time: bool) -> None:
    """Write the largest timestamp into the header, in place.

    Args:
        batch: One whole, writable batch.
        timestamp_ms: Milliseconds since the Unix epoch, or NO_TIMESTAMP.
        is_append_time: Whether this timestamp replaces the records' own timestamps.
    """
    (attributes,) = struct.unpack_from(">h", batch, _ATTRIBUTES_AT)
    attributes &= ~LOG_APPEND_TIME_BIT
    attributes |= LOG_APPEND_TIME_BIT if is_append_time else 0
    struct.pack_into(">h", batch, _ATTRIBUTES_AT, attributes)
    struct.pack_into(">q", batch, _MAX_TIMESTAMP_AT, timestamp_ms)
    struct.pack_into(">I", batch, _CRC_AT, crc32c(batch[_ATTRIBUTES_AT:]))
