"""The timestamps that are read without decoding the records are the same as with it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from klamm.common.ids import Epoch, Offset
from klamm.storage.compression import Compression
from klamm.storage.index import NO_TIMESTAMP
from klamm.storage.record_batch import HEADER_BYTES, build_batch, read_records, verify_checksum
from klamm.storage.records import CorruptBatchError, NewRecord
from klamm.storage.timestamps import set_max_timestamp, timestamps_of

TIME_MS = 1_700_000_000_000
LIMIT_BYTES = 1 << 20


def batch(*times_ms: int, value: bytes = b"x", codec: Compression = Compression.NONE) -> memoryview:
    records = [NewRecord(value=value, timestamp_ms=number) for number in times_ms]
    made = build_batch(
        records,
        base_offset=Offset(0),
        leader_epoch=Epoch(0),
        timestamp_ms=times_ms[0],
        compression=codec,
    )
    return memoryview(bytearray(made))


@pytest.mark.slow
@given(
    st.lists(st.integers(NO_TIMESTAMP, 2**62), min_size=1, max_size=9),
    st.binary(max_size=200),
    st.sampled_from(Compression),
)
def test_all_timestamps_are_found(times_ms: list[int], value: bytes, codec: Compression) -> None:
    found = timestamps_of(batch(*times_ms, value=value, codec=codec), LIMIT_BYTES)
    assert found == {*times_ms} - {NO_TIMESTAMP}


@pytest.mark.parametrize(
    "records",
    [
        b"",
        b"\xff" * 16,  # A length of more than 64 bits.
        b"\x0e\0\0\0\1\1\0" + b"\x0c\0\0\0\1\1\0",  # The first one is too long.
        b"\x0c\0\0\0\1\1\0" * 3,
        b"\x0c\0\0\0\1\2\0" * 2,  # A value of one byte, and no count of headers.
        b"\x0c\0\0\0\1\1\1" * 2,  # -1 headers.
        b"\x10\0\0\0\1\1\2\1\1" * 2,  # A header without a name.
    ],
)
def test_invalid_records_are_recognised(records: bytes) -> None:
    data = bytearray(batch(NO_TIMESTAMP, NO_TIMESTAMP)[:HEADER_BYTES]) + records
    data[8:12] = (len(data) - 12).to_bytes(4)
    with pytest.raises(CorruptBatchError):
        timestamps_of(memoryview(data), LIMIT_BYTES)


def test_too_many_decompressed_bytes_are_refused() -> None:
    with pytest.raises(CorruptBatchError):
        timestamps_of(batch(TIME_MS, value=b"x" * 2_000, codec=Compression.ZSTD), 1_000)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("is_append_time", "expected"), [(False, [TIME_MS, TIME_MS + 5]), (True, [7, 7])]
)
def test_the_stated_timestamp_counts_only_as_append_time(
    is_append_time: bool, expected: list[int]
) -> None:
    data = batch(TIME_MS, TIME_MS + 5)
    set_max_timestamp(data, 1, is_append_time=True)
    set_max_timestamp(data, 7, is_append_time=is_append_time)
    assert verify_checksum(data)
    assert [record.timestamp_ms for record in read_records(data)] == expected
