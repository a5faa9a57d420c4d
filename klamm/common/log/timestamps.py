"""The timestamps of a batch's records, read while the rest is only validated. Pure.

Retention, lookups, new segments and compaction go by the largest timestamp in the header of each
batch. So the leader corrects it if a producer has stated another one than its records have.
"""

import struct

from crc32c import crc32c

from klamm.common.log.index import NO_TIMESTAMP
from klamm.common.log.record_batch import LOG_APPEND_TIME_BIT, decompressed, peek_header
from klamm.common.log.records import INT64_MAX, RECORD_BYTES_MIN, CorruptBatchError, read_varint

_CRC_AT = 17
_ATTRIBUTES_AT = 21
_MAX_TIMESTAMP_AT = 35


def timestamps_of(batch: memoryview, limit: int) -> set[int]:
    """The timestamps of all records, in ms since 1970, without those that have none.

    Checks that the fields of each record fill it exactly, as Kafka does. That is several times as
    fast as decoding them.

    Args:
        batch: One whole batch.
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
        for _ in range(header.records_count):
            size_bytes, position = read_varint(data, position)
            end = position + size_bytes
            delta, position = read_varint(data, position + 1)  # After the attributes.
            deltas.add(delta)
            while data[position] >= 0x80:  # The offset delta.
                position += 1
            position = _after_field(data, _after_field(data, position + 1))  # Key and value.
            position = position + 1 if data[position] == 0 else _after_headers(data, position)
            if position != end:
                raise CorruptBatchError(f"a record ends at byte {position}, expected {end}")
    except IndexError as error:
        raise CorruptBatchError("a record is truncated") from error
    if position != len(data):
        raise CorruptBatchError(f"the records end at byte {position} of {len(data)}")
    found = {header.base_timestamp_ms + delta for delta in deltas} - {NO_TIMESTAMP}
    if found and not -INT64_MAX <= min(found) <= max(found) <= INT64_MAX:
        raise CorruptBatchError("a timestamp is out of range")
    return found


def _after_field(data: bytes, position: int) -> int:
    """The position after a length and that many bytes.

    Raises:
        As `read_varint`.
    """
    byte = data[position]
    if byte < 0x80:  # An odd one is negative, for null.
        return position + 1 if byte & 1 else position + 1 + (byte >> 1)
    length, position = read_varint(data, position)
    return position + length if length > 0 else position


def _after_headers(data: bytes, position: int) -> int:
    """The position after the headers of a record.

    Raises:
        As `read_varint`.
    """
    count, position = read_varint(data, position)
    if count < 0:
        raise CorruptBatchError(f"{count} headers")
    for _ in range(count):
        if data[position] & 1:
            raise CorruptBatchError("a header has no name")
        position = _after_field(data, _after_field(data, position))
    return position


def stated_timestamp(batch: memoryview) -> int:
    """The largest timestamp according to the header, which must be complete."""
    timestamp_ms: int = struct.unpack_from(">q", batch, _MAX_TIMESTAMP_AT)[0]
    return timestamp_ms


def state_timestamp(batch: memoryview, timestamp_ms: int, *, is_append_time: bool) -> None:
    """Write the largest timestamp into the header, in place.

    Args:
        batch: One whole batch, writable.
        timestamp_ms: Since 1970, or NO_TIMESTAMP.
        is_append_time: All records have this timestamp, instead of their own ones.
    """
    (attributes,) = struct.unpack_from(">h", batch, _ATTRIBUTES_AT)
    attributes &= ~LOG_APPEND_TIME_BIT
    attributes |= LOG_APPEND_TIME_BIT if is_append_time else 0
    struct.pack_into(">h", batch, _ATTRIBUTES_AT, attributes)
    struct.pack_into(">q", batch, _MAX_TIMESTAMP_AT, timestamp_ms)
    struct.pack_into(">I", batch, _CRC_AT, crc32c(batch[_ATTRIBUTES_AT:]))
