"""Encodes and decodes unsigned varints.

Each byte holds seven bits, least significant first. The top bit is set if more bytes follow.

Compact lengths and tags (KIP-482) have 32 bits, and so at most five bytes. Encodings that are
longer than necessary are accepted.
"""

from klamm.protocol.errors import MalformedFrameError
from klamm.protocol.schema import Buffer

UVARINT_MAX = 0xFFFFFFFF


def read_uvarint(data: Buffer, position: int) -> tuple[int, int]:
    """Returns the varint at `position`, and the position after it.

    Raises:
        IndexError: `data` is truncated.
        MalformedFrameError: The varint has more than five bytes, or more than 32 bits.
    """
    first = data[position]
    if first < 0x80:
        return first, position + 1
    return finish_uvarint(data, first, position + 1)


def finish_uvarint(data: Buffer, first: int, position: int) -> tuple[int, int]:
    """As `read_uvarint`, if the first byte was read already, and more follow at `position`."""
    value = first & 0x7F
    for shift in (7, 14, 21, 28):
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            if value > UVARINT_MAX:
                break
            return value, position
    raise MalformedFrameError("a varint is longer than 32 bits")


def write_uvarint(value: int) -> bytes:
    """Encode a varint.

    Raises:
        ValueError: `value` is negative or has more than 32 bits.
    """
    if not 0 <= value <= UVARINT_MAX:
        raise ValueError(f"{value} is not an unsigned 32-bit integer")
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def skip_tagged_fields(data: Buffer, count: int, position: int, *, in_order: bool) -> int:
    """Skip `count` unknown tagged fields (KIP-482). Returns the position after them.

    Raises:
        IndexError: `data` is truncated.
        MalformedFrameError: There are too many fields, one is too long, or their tags do not
            ascend although `in_order` is set.
    """
    size = len(data)
    if count > TAGGED_FIELDS_MAX:
        raise MalformedFrameError(
            f"at most {TAGGED_FIELDS_MAX} tagged fields are allowed, got {count}"
        )
    if count * TAGGED_FIELD_BYTES_MIN > size - position:
        raise MalformedFrameError(f"{count} tagged fields cannot fit in {size - position} bytes")
    previous = -1
    for _ in range(count):
        tag, position = read_uvarint(data, position)
        length, position = read_uvarint(data, position)
        if in_order and tag <= previous:
            raise MalformedFrameError(f"tag {tag} follows tag {previous}")
        if length > size - position:
            raise MalformedFrameError(
                f"tag {tag} has length {length}, but only {size - position} bytes remain"
            )
        previous = tag
        position += length
    return position


TAGGED_FIELD_BYTES_MIN = 2
"""The size of a tag and a length of zero."""

TAGGED_FIELDS_MAX = 1_000
"""Limit for one struct or header. Kafka has four at most."""
