"""Compression codecs of record batches.

    0  none
    1  gzip     RFC 1952
    2  snappy   one raw block, or several after a xerial header, as the Java library writes them
    3  lz4      frame format with independent blocks: Java cannot read others
    4  zstd

The output of decompression is limited, because a one-megabyte batch may expand to gigabytes.

Source: KIP-110 for zstd, https://github.com/xerial/snappy-java for its framing,
https://github.com/lz4/lz4/blob/dev/doc/lz4_Frame_format.md
"""

import struct
from collections.abc import Callable
from enum import IntEnum
from itertools import count

import cramjam

from klamm.common.errors import KlammError

DECOMPRESSED_BYTES_MAX = 256 * 1024 * 1024
"""Limit for one batch: 256 times the default `max.message.bytes`."""

_XERIAL_MAGIC = b"\x82SNAPPY\x00"
_XERIAL_HEADER = _XERIAL_MAGIC + struct.pack(">ii", 1, 1)
_XERIAL_BLOCK_BYTES = 32 * 1024
_LZ4_HEADER = bytes.fromhex("04224d18 60 40 82")
"""Magic number, version 1 with independent blocks of up to 64 KiB, and the checksum of both."""
_LZ4_BLOCK_BYTES = 64 * 1024
_LZ4_STORED_BIT = 1 << 31
_LZ4_MAGIC = _LZ4_HEADER[:4]
_LZ4_INDEPENDENT_BLOCKS = 0x20
_LZ4_BLOCK_CHECKSUMS = 0x10
_LZ4_CONTENT_SIZE = 0x08
_LZ4_CONTENT_CHECKSUM = 0x04
_LZ4_DICTIONARY = 0x01
_FIRST_GUESS_BYTES_MIN = 4_096
_FIRST_GUESS_RATIO = 4
_OUTPUT_IS_FULL = "failed to write whole buffer"


class CompressionError(KlammError):
    """The data is damaged, or exceeds the limit when decompressed."""


class OverLimitError(CompressionError):
    """The data exceeds the limit when decompressed. It may be valid."""


class Compression(IntEnum):
    NONE = 0
    GZIP = 1
    SNAPPY = 2
    LZ4 = 3
    ZSTD = 4


def compress(
    data: bytes | memoryview, codec: Compression, level: int | None = None
) -> bytes | memoryview:
    """Compress the records of a batch. `level` is the codec's own scale; None is its default."""
    match codec:
        case Compression.NONE:
            return data
        case Compression.GZIP:
            return bytes(cramjam.gzip.compress(data, level=level))
        case Compression.SNAPPY:
            return _compress_xerial(data)
        case Compression.LZ4:
            return _compress_lz4(data, level)
        case Compression.ZSTD:
            return bytes(cramjam.zstd.compress(data, level=level))


def decompress(
    data: bytes | memoryview, codec: Compression, limit: int = DECOMPRESSED_BYTES_MAX
) -> bytes | memoryview:
    """Decompress the records of a batch.

    Raises:
        CompressionError: The data is damaged, or has more than `limit` bytes when decompressed.
    """
    match codec:
        case Compression.NONE:
            return data
        case Compression.GZIP:
            return _decompress_within(cramjam.gzip.decompress_into, data, limit)
        case Compression.SNAPPY:
            return _decompress_snappy(data, limit)
        case Compression.LZ4:
            return _decompress_within(cramjam.lz4.decompress_into, data, limit)
        case Compression.ZSTD:
            return _decompress_within(cramjam.zstd.decompress_into, data, limit)


def check_lz4_frame(data: bytes | memoryview) -> None:
    """Check that Java can read what `decompress` can: one frame, with independent blocks.

    Raises:
        CompressionError.
    """
    if len(data) < len(_LZ4_HEADER) or data[:4] != _LZ4_MAGIC:
        raise CompressionError("the LZ4 data does not begin with a frame")
    flags = data[4]
    if not flags & _LZ4_INDEPENDENT_BLOCKS or flags & _LZ4_DICTIONARY:
        raise CompressionError("the LZ4 blocks must be independent, or Java cannot read them")
    position = len(_LZ4_HEADER) + (8 if flags & _LZ4_CONTENT_SIZE else 0)
    checksum_bytes = 4 if flags & _LZ4_BLOCK_CHECKSUMS else 0
    while size := int.from_bytes(data[position : position + 4], "little") & ~_LZ4_STORED_BIT:
        position += 4 + size + checksum_bytes
    if position + 4 + (4 if flags & _LZ4_CONTENT_CHECKSUM else 0) != len(data):
        raise CompressionError("the LZ4 data must be exactly one frame, or Java cannot read it")


def _decompress_within(
    decompress_into: Callable[[bytes | memoryview, bytearray], int],
    data: bytes | memoryview,
    limit: int,
) -> memoryview:
    """Decompress into a buffer of an estimated size, which is doubled until the output fits.

    The sizes that the formats declare cannot be trusted.
    """
    size = max(_FIRST_GUESS_BYTES_MIN, _FIRST_GUESS_RATIO * len(data))
    for attempt in count():
        output = bytearray(min(size << attempt, limit))
        try:
            return memoryview(output)[: decompress_into(data, output)]
        except cramjam.DecompressionError as error:
            if _OUTPUT_IS_FULL not in str(error):
                raise CompressionError(str(error)) from error
            if len(output) == limit:
                raise OverLimitError(f"decompresses to more than {limit} bytes") from error
    raise AssertionError("the output exceeds the limit")


def _compress_lz4(data: bytes | memoryview, level: int | None) -> bytes:
    parts = [_LZ4_HEADER]
    for start in range(0, len(data), _LZ4_BLOCK_BYTES):
        plain = data[start : start + _LZ4_BLOCK_BYTES]
        block = cramjam.lz4.compress_block(
            plain, mode="high_compression", compression=level, store_size=False
        )
        if len(block) < len(plain):
            parts += (struct.pack("<I", len(block)), bytes(block))
        else:
            parts += (struct.pack("<I", len(plain) | _LZ4_STORED_BIT), bytes(plain))
    parts.append(struct.pack("<I", 0))
    return b"".join(parts)


def _compress_xerial(data: bytes | memoryview) -> bytes:
    parts = [_XERIAL_HEADER]
    for start in range(0, len(data), _XERIAL_BLOCK_BYTES):
        block = bytes(cramjam.snappy.compress_raw(data[start : start + _XERIAL_BLOCK_BYTES]))
        parts += (struct.pack(">i", len(block)), block)
    return b"".join(parts)


def _decompress_snappy(data: bytes | memoryview, limit: int) -> bytes:
    if data[: len(_XERIAL_MAGIC)] != _XERIAL_MAGIC:
        return _decompress_block(data, limit)
    parts: list[bytes] = []
    position = len(_XERIAL_HEADER)
    if len(data) < position:
        raise CompressionError("the xerial header is truncated")
    while position < len(data):
        if position + 4 > len(data):
            raise CompressionError("the length of a xerial block is truncated")
        (size,) = struct.unpack_from(">i", data, position)
        position += 4
        if not 0 <= size <= len(data) - position:
            raise CompressionError(
                f"a xerial block has {size} bytes, but only {len(data) - position} are left"
            )
        block = _decompress_block(data[position : position + size], limit)
        limit -= len(block)
        parts.append(block)
        position += size
    return b"".join(parts)


def _decompress_block(block: bytes | memoryview, limit: int) -> bytes:
    """Decompress one raw snappy block, which begins with its decompressed size."""
    try:
        size = cramjam.snappy.decompress_raw_len(block)
        if size > limit:
            raise OverLimitError(
                f"decompresses to {size} bytes, which exceeds the limit of {limit}"
            )
        return bytes(cramjam.snappy.decompress_raw(block))
    except cramjam.DecompressionError as error:
        raise CompressionError(str(error)) from error
