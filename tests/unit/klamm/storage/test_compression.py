"""Compression is compatible with kafka-python's codecs, and the size of decompressed data is
limited."""

import kafka.codec as theirs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from klamm.storage.compression import Compression, CompressionError, compress, decompress

ENCODE = {
    Compression.GZIP: theirs.gzip_encode,
    Compression.SNAPPY: theirs.snappy_encode,
    Compression.LZ4: theirs.lz4_encode,
    Compression.ZSTD: theirs.zstd_encode,
}
DECODE = {
    Compression.GZIP: theirs.gzip_decode,
    Compression.SNAPPY: theirs.snappy_decode,
    Compression.LZ4: theirs.lz4_decode,
    Compression.ZSTD: theirs.zstd_decode,
}
CODECS = list(ENCODE)

payloads = st.binary(max_size=2_000) | st.builds(
    lambda unit, times: unit * times, st.binary(min_size=1, max_size=9), st.integers(0, 30_000)
)


@settings(max_examples=60, deadline=None)
@given(payloads, st.sampled_from(CODECS))
def test_both_implementations_read_each_others_data(data: bytes, codec: Compression) -> None:
    assert bytes(decompress(compress(data, codec), codec)) == data
    assert bytes(decompress(ENCODE[codec](data), codec)) == data
    assert bytes(decompress(memoryview(ENCODE[codec](data)), codec)) == data
    if data:  # kafka-python's reader of Xerial's framing needs at least one block.
        assert bytes(DECODE[codec](compress(data, codec))) == data


def test_snappy_without_xerials_framing_is_read() -> None:
    data = b"abc" * 100
    raw = theirs.snappy_encode(data, xerial_compatible=False)
    assert decompress(raw, Compression.SNAPPY) == data


@pytest.mark.parametrize("codec", CODECS)
def test_the_limit_is_exact(codec: Compression) -> None:
    data = b"a" * 100_000
    packed = compress(data, codec)
    assert bytes(decompress(packed, codec, len(data))) == data
    with pytest.raises(CompressionError, match=r"decompresses to"):
        decompress(packed, codec, len(data) - 1)


@pytest.mark.parametrize("codec", CODECS)
def test_data_that_decompresses_to_too_much_is_refused_without_taking_the_memory(
    codec: Compression,
) -> None:
    bomb = compress(bytes(50_000_000), codec)
    with pytest.raises(CompressionError):
        decompress(bomb, codec, 1_000_000)


@settings(max_examples=200, deadline=None)
@given(st.binary(max_size=300), st.sampled_from(CODECS), st.booleans())
def test_invalid_data_raises_only_the_documented_error(
    data: bytes, codec: Compression, has_magic: bool
) -> None:
    packed = compress(b"something", codec)
    try:
        decompress((bytes(packed[:20]) if has_magic else b"") + data, codec, 10_000)
    except CompressionError:
        pass


@pytest.mark.parametrize("codec", CODECS)
def test_incomplete_data_is_refused_except_after_whole_snappy_blocks(codec: Compression) -> None:
    data = bytes(range(256)) * 300
    packed = compress(data, codec)
    for end in range(0, len(packed), 97):
        try:
            got = bytes(decompress(packed[:end], codec))
        except CompressionError:
            continue
        # Xerial's framing has no end mark, so a payload can end after any block.
        assert codec is Compression.SNAPPY
        assert data.startswith(got)


def test_lz4_blocks_are_independent_because_java_requires_it() -> None:
    """KafkaLZ4BlockInputStream requires the flag for independent blocks, bit 5 of the frame's first
    byte."""
    packed = compress(bytes(200_000), Compression.LZ4)
    assert packed[4] & 0x20
