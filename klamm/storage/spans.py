"""Finds the keys and positions of a batch's records, without decoding their values or headers.

Compaction needs nothing else, because it copies the records that it keeps byte for byte.
`records.py` describes the format.

The scan must accept exactly the same records as `iter_records`. If it accepted more, a record that
no consumer can read could replace a valid one. If it accepted fewer, compaction would skip a valid
batch, and a deleted key could reappear. `tests/fuzz/record_scans.py` compares the two.
"""

from klamm.storage.records import INT64_MAX, CorruptBatchError, after_headers, read_varint

Span = tuple[int, bytes | None, bool, int, int, int]
"""A record's offset, its key, whether it is a tombstone, its timestamp in milliseconds, and the
positions where it starts and ends. Creating a NamedTuple would take half as long as the scan."""

_INT64_MIN = -INT64_MAX - 1
_ONE_BYTE_VARINTS = tuple(
    read_varint(bytes([byte]), 0)[0] if byte < 0x80 else None for byte in range(256)
)
"""The number that each byte encodes, or None if the byte starts a longer varint."""


def scan_records(
    data: bytes, *, count: int, base_offset: int, last_offset_delta: int, base_timestamp_ms: int
) -> list[Span]:
    """Find `count` records, which must take up all of `data`.

    Raises:
        CorruptBatchError: As `iter_records`.
    """
    if count < 0:
        raise CorruptBatchError(f"{count} records")
    spans: list[Span] = []
    previous_delta = -1
    end = 0
    try:
        # Varints of one byte are looked up, because calls would dominate the cost of this loop.
        for _ in range(count):
            start = end
            length = _ONE_BYTE_VARINTS[data[start]]
            if length is None:
                length, position = read_varint(data, start)
            else:
                position = start + 1
            end = position + length

            timestamp_delta = _ONE_BYTE_VARINTS[data[position + 1]]  # After the attributes.
            if timestamp_delta is None:
                timestamp_delta, position = read_varint(data, position + 1)
            else:
                position += 2
            timestamp_ms = base_timestamp_ms + timestamp_delta
            if not _INT64_MIN <= timestamp_ms <= INT64_MAX:
                raise CorruptBatchError(f"timestamp {timestamp_ms} is out of range")

            offset_delta, position = read_varint(data, position)
            if not previous_delta < offset_delta <= last_offset_delta:
                raise CorruptBatchError(f"invalid offset delta {offset_delta} at byte {start}")
            previous_delta = offset_delta

            key_length = _ONE_BYTE_VARINTS[data[position]]
            if key_length is None:
                key_length, position = read_varint(data, position)
            else:
                position += 1
            if key_length < 0:
                key = None
            else:
                key = data[position : position + key_length]
                position += key_length

            value_length = _ONE_BYTE_VARINTS[data[position]]
            if value_length is None:
                value_length, position = read_varint(data, position)
            else:
                position += 1
            is_tombstone = value_length < 0
            if not is_tombstone:
                position += value_length

            position = position + 1 if data[position] == 0 else after_headers(data, position)
            if position != end:
                raise CorruptBatchError(f"a record ends at byte {position}, expected {end}")
            spans.append((base_offset + offset_delta, key, is_tombstone, timestamp_ms, start, end))
    except IndexError as error:
        raise CorruptBatchError("a record is truncated") from error
    if end != len(data):
        raise CorruptBatchError(f"the records end at byte {end} of {len(data)}")
    return spans
