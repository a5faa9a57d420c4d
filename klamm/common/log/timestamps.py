"""The timestamps of a batch's records, read without decoding the rest. Pure.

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

    Takes half a microsecond for a record.

    Args:
        batch: One whole batch.
        limit: Limit for the decompressed records, in bytes.

    Raises:
        CorruptBatchError: The records are invalid, or exceed `limit`.
    """
    header = peek_header(batch)
    data, position = bytes(decompressed(batch, header, limit)), 0
    if not 0 <= header.records_count <= len(data) // RECORD_BYTES_MIN:
        raise CorruptBatchError(f"{header.records_count} records cannot fit in {len(data)} bytes")
    deltas = set()
    try:
        for _ in range(header.records_count):
            size_bytes, position = read_varint(data, position)
            deltas.add(read_varint(data, position + 1)[0])  # After the attributes.
            position += size_bytes
    except IndexError as error:
        raise CorruptBatchError("a record is truncated") from error
    if position != len(data):
        raise CorruptBatchError(f"the records end at byte {position} of {len(data)}")
    found = {header.base_timestamp_ms + delta for delta in deltas} - {NO_TIMESTAMP}
    if found and not 0 <= min(found) <= max(found) <= INT64_MAX:
        raise CorruptBatchError("a timestamp is out of range")
    return found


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
