"""Encodes and decodes the individual records within a batch.

    length            varint    the number of bytes after it
    attributes        int8      unused, 0
    timestamp_delta   varlong   ms, relative to the batch's base_timestamp
    offset_delta      varint    relative to the batch's base_offset
    key               varint length (-1: null), bytes
    value             varint length (-1: null), bytes
    headers           varint count, then for each: key (varint length, UTF-8), value (as above)

Varints are zigzag-encoded, with the least significant seven bits first. The key of a control record
is (version int16, type int16). Source: https://kafka.apache.org/documentation/#record

Decoding takes a few microseconds per record, so it is avoided unless the contents are needed, as
they are for metadata, coordinator state and timestamp lookups. Compaction uses `spans.py` instead.
`broker/replica/admission.py` explains which produced batches are decoded.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from itertools import count as count_from
from typing import NamedTuple, TypeVar

from klamm.common.errors import DefiniteError
from klamm.common.ids import Offset

Header = tuple[str, bytes | None]
"""A name and a value. Kafka accepts names that are not UTF-8, so invalid bytes are preserved as
surrogate escapes. Use `printable_name` wherever valid text is required."""

_CONTROL_KEY = struct.Struct(">hh")
_VARINT_BYTES_MAX = 10
RECORD_BYTES_MIN = 7
"""Size of a record without key, value and headers, whose numbers take one byte each."""
_NULL = 0x01
"""A length of -1, in its usual encoding."""
HEADERS_CACHED_MAX = 256
"""Limit for cached headers: the records of the metadata log often have the same ones. When it is
reached, the cache is cleared."""
HEADERS_CACHED_BYTES_MAX = 256
"""Limit for the encoded headers of one record; longer ones are not cached."""
INT64_MAX = 2**63 - 1
_UINT64_MAX = 2**64 - 1


_ENCODED_HEADERS: dict[tuple[Header, ...], bytes] = {}
_DECODED_HEADERS: dict[bytes, tuple[Header, ...]] = {}
"""The caches of encoded and of decoded headers. Encoded ones begin with the count of headers."""

_K = TypeVar("_K")
_V = TypeVar("_V")


class CorruptBatchError(DefiniteError):
    """Not a valid record batch with magic 2.

    If `append` raises this, nothing was written.
    """


class ControlType(IntEnum):
    """The types of control records."""

    ABORT = 0
    COMMIT = 1
    LEADER_CHANGE = 2
    SNAPSHOT_HEADER = 3
    SNAPSHOT_FOOTER = 4
    KRAFT_VERSION = 5
    VOTERS = 6


class NewRecord(NamedTuple):
    """A record without an offset. A NamedTuple for speed, as `Record`."""

    value: bytes | None
    key: bytes | None = None
    headers: tuple[Header, ...] = ()
    timestamp_ms: int | None = None
    """None means the batch's timestamp."""


class Record(NamedTuple):
    """A record of a log. A NamedTuple, since a batch can have thousands, and a dataclass is
    slower."""

    offset: Offset
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: tuple[Header, ...] = ()


def printable_name(name: str) -> str:
    """Return a header name with U+FFFD in place of any bytes that are not UTF-8."""
    return name.encode(errors="surrogateescape").decode(errors="replace")


def control_key(kind: ControlType) -> bytes:
    """Encode the key of a control record."""
    return _CONTROL_KEY.pack(0, kind)


def control_type(key: bytes | None) -> int:
    """The type in the key of a control record. It may be one that `ControlType` does not have."""
    if key is None or len(key) < _CONTROL_KEY.size:
        raise CorruptBatchError(f"invalid control record key {key!r}")
    kind: int = _CONTROL_KEY.unpack_from(key)[1]
    return kind


def encode_records(
    records: Sequence[NewRecord], base_timestamp_ms: int, deltas: Iterable[int] | None = None
) -> bytes:
    """Encode records. Offset deltas are 0, 1, 2, … unless others are given."""
    small = _SMALL_VARINTS
    out: list[bytes] = []
    for delta, (value, key, headers, timestamp_ms) in zip(
        deltas or count_from(), records, strict=False
    ):
        body = b"".join(
            (
                b"\0",
                b"\0" if timestamp_ms is None else _encode_varint(timestamp_ms - base_timestamp_ms),
                small[delta] if delta < _SMALL else _encode_varint(delta),
                b"\1" if key is None else _encode_varint(len(key)) + key,
                b"\1" if value is None else _encode_varint(len(value)),
                value or b"",
                _encode_headers(headers) if headers else b"\0",
            )
        )
        out.append(_encode_varint(len(body)))
        out.append(body)
    return b"".join(out)


def with_timestamp_delta(record: bytes, delta_ms: int) -> bytes:
    """Copy one valid, encoded record with another timestamp delta, which must fit in an int64."""
    _, attributes_at = read_varint(record, 0)
    _, offset_delta_at = read_varint(record, attributes_at + 1)
    head = b"\0" + _encode_varint(delta_ms)
    rest = memoryview(record)[offset_delta_at:]
    return b"".join((_encode_varint(len(head) + len(rest)), head, rest))


def iter_records(
    data: bytes | memoryview,
    *,
    count: int,
    base_offset: Offset,
    last_offset_delta: int,
    base_timestamp_ms: int,
    skip_headers: bool = False,
) -> Iterator[Record]:
    """Decode `count` records, which must take up all of `data`, one at a time.

    With `skip_headers`, the records' headers are validated, but not returned.

    Raises:
        CorruptBatchError: The records do not match `data`, their offsets are not in ascending
            order, or a timestamp exceeds an int64. Raised when the invalid record is reached.
    """
    if not 0 <= count <= len(data) // RECORD_BYTES_MIN:
        raise CorruptBatchError(f"{count} records cannot fit in {len(data)} bytes")
    data = bytes(data)
    last_offset = base_offset + last_offset_delta
    next_offset: int = base_offset
    position = 0
    try:
        for _ in range(count):
            length, position = read_varint(data, position)
            end = position + length
            if length < 0 or end > len(data):
                raise CorruptBatchError(f"invalid record length {length} at byte {position}")
            record, position = _record(
                data, position, end, base_offset, base_timestamp_ms, skip_headers
            )
            if position != end:
                raise CorruptBatchError(f"a record ends at byte {position}, expected {end}")
            if not next_offset <= record.offset <= last_offset:
                raise CorruptBatchError(
                    f"got offset {record.offset}, expected at least {next_offset}"
                )
            if not -INT64_MAX - 1 <= record.timestamp_ms <= INT64_MAX:
                raise CorruptBatchError(f"timestamp {record.timestamp_ms} is out of range")
            next_offset = record.offset + 1
            yield record
    except IndexError as error:
        raise CorruptBatchError("a record is truncated") from error
    if position != len(data):
        raise CorruptBatchError(f"{len(data) - position} trailing bytes after the last record")


def _record(
    data: bytes,
    position: int,
    end: int,
    base_offset: Offset,
    base_timestamp_ms: int,
    skip_headers: bool,
) -> tuple[Record, int]:
    # Most of these numbers take one byte, and are decoded here: calling a function takes as long as
    # decoding five of them.
    byte = data[position + 1]
    if byte < 0x80:
        timestamp_delta = (byte >> 1) ^ -(byte & 1)
        position = position + 2
    else:
        timestamp_delta, position = read_varint(data, position + 1)
    byte = data[position]
    if byte < 0x80:
        offset_delta = (byte >> 1) ^ -(byte & 1)
        position = position + 1
    else:
        offset_delta, position = read_varint(data, position)
    if data[position] == _NULL:
        key = None
        position = position + 1
    else:
        key, position = _bytes(data, position)
    value, position = _bytes(data, position)
    offset = Offset(base_offset + offset_delta)
    timestamp_ms = base_timestamp_ms + timestamp_delta
    if data[position] == 0:
        return Record(offset, timestamp_ms, key, value), position + 1
    if skip_headers:
        return Record(offset, timestamp_ms, key, value), after_headers(data, position)
    encoded = data[position:end] if end - position <= HEADERS_CACHED_BYTES_MAX else b""
    headers = _DECODED_HEADERS.get(encoded)
    if headers is None:
        headers, position = _headers(data, position)
        if encoded and position == end:
            _add_to_cache(_DECODED_HEADERS, encoded, headers, len(encoded))
        return Record(offset, timestamp_ms, key, value, headers), position
    return Record(offset, timestamp_ms, key, value, headers), end


def _headers(data: bytes, position: int) -> tuple[tuple[Header, ...], int]:
    count, position = read_varint(data, position)
    if count < 0:
        raise CorruptBatchError(f"{count} headers")
    headers: list[Header] = []
    for _ in range(count):
        name, position = _bytes(data, position)
        if name is None:
            raise CorruptBatchError("a header has no name")
        value, position = _bytes(data, position)
        headers.append((name.decode(errors="surrogateescape"), value))
    return tuple(headers), position


def _encode_headers(headers: tuple[Header, ...]) -> bytes:
    encoded = _ENCODED_HEADERS.get(headers)
    if encoded is None:
        out = bytearray(_encode_varint(len(headers)))
        for name, value in headers:
            _put_bytes(out, name.encode(errors="surrogateescape"))
            _put_bytes(out, value)
        encoded = bytes(out)
        _add_to_cache(_ENCODED_HEADERS, headers, encoded, len(encoded))
    return encoded


def _add_to_cache(cache: dict[_K, _V], key: _K, value: _V, size_bytes: int) -> None:
    if size_bytes <= HEADERS_CACHED_BYTES_MAX:
        if len(cache) >= HEADERS_CACHED_MAX:
            cache.clear()
        cache[key] = value


def read_varint(data: bytes, position: int) -> tuple[int, int]:
    """Decode a number. Returns it, and the position after it.

    Raises:
        IndexError: `data` ends before; CorruptBatchError.
    """
    byte = data[position]
    if byte < 0x80:
        return (byte >> 1) ^ -(byte & 1), position + 1
    value = byte & 0x7F
    byte = data[position + 1]
    value |= (byte & 0x7F) << 7
    if byte < 0x80:
        return (value >> 1) ^ -(value & 1), position + 2
    for at in range(2, _VARINT_BYTES_MAX):
        byte = data[position + at]
        value |= (byte & 0x7F) << (7 * at)
        if byte < 0x80 and value <= _UINT64_MAX:
            return (value >> 1) ^ -(value & 1), position + at + 1
    raise CorruptBatchError(f"the varint at byte {position} is longer than 64 bits")


def after_field(data: bytes, position: int) -> int:
    """The position after a length and that many bytes.

    Raises:
        As `read_varint`.
    """
    byte = data[position]
    if byte < 0x80:  # An odd one is negative, for null.
        return position + 1 if byte & 1 else position + 1 + (byte >> 1)
    length, position = read_varint(data, position)
    return position + length if length > 0 else position


def after_headers(data: bytes, position: int) -> int:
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
        position = after_field(data, after_field(data, position))
    return position


def _bytes(data: bytes, position: int) -> tuple[bytes | None, int]:
    if data[position] == _NULL:
        return None, position + 1
    length, position = read_varint(data, position)
    if length < 0:
        return None, position
    end = position + length
    if end > len(data):
        raise CorruptBatchError(f"a field of {length} bytes at byte {position} exceeds the record")
    return data[position:end], end


def _encode_varint(value: int) -> bytes:
    """Encode a varint."""
    return _SMALL_VARINTS[value] if 0 <= value < _SMALL else _varint_of(value)


def _varint_of(value: int) -> bytes:
    zigzag = (value << 1) ^ (value >> 63)
    out = bytearray()
    while zigzag >= 0x80:
        out.append(zigzag & 0x7F | 0x80)
        zigzag >>= 7
    out.append(zigzag)
    return bytes(out)


def _put_bytes(out: bytearray, value: bytes | None) -> None:
    if value is None:
        out.append(_NULL)
        return
    out += _encode_varint(len(value))
    out += value


_SMALL = 1 << 10
_SMALL_VARINTS = tuple(map(_varint_of, range(_SMALL)))
"""The varints of small numbers, encoded in advance: most lengths and offsets are small."""
