"""One rule decides which records are valid: the broker can read whatever validation accepts."""

import struct
import tracemalloc
from collections.abc import Awaitable, Callable, Sequence

import lz4.frame
import pytest
from crc32c import crc32c
from hypothesis import example, given, settings
from hypothesis import strategies as st

from broker.api import produce
from broker.api.context import ConnectionState
from broker.replica.admission import InvalidRecordsError, prepare
from broker.shares.reading import OriginalRecords
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Offset
from klamm.config.topic import TopicConfig
from klamm.protocol.api import ApiKey
from klamm.storage.cleaner import Cleaner, LatestOffsets
from klamm.storage.compression import Compression, compress
from klamm.storage.record_batch import (
    HEADER_BYTES,
    peek_header,
    scan_batch,
    walk_records,
    with_records,
)
from klamm.storage.records import INT64_MAX, CorruptBatchError
from klamm.storage.timestamp_lookup import first_at_or_after
from klamm.storage.timestamps import timestamps_of
from tests.fuzz.record_scans import compare, varint
from tests.unit.broker.api.produce_and_fetch import request, row
from tests.unit.broker.api.worlds import Replicas, batch, context, partition_image

LIMIT_BYTES = 1 << 20
LATIN_1_HEADER = ("größe".encode("latin-1"), b"1")

TOPIC_CONFIGS = pytest.mark.parametrize(
    "configs",
    [
        {"message.timestamp.type": timestamp_type, **other}
        for timestamp_type in ("CreateTime", "LogAppendTime")
        for other in ({}, {"cleanup.policy": "compact"}, {"compression.type": "gzip"})
    ],
    ids=lambda configs: "-".join(configs.values()),
)


def field(data: bytes | None) -> bytes:
    return varint(-1) if data is None else varint(len(data)) + data


def raw_record(
    offset_delta: int,
    *,
    timestamp_delta: int = 0,
    key: bytes | None = b"key",
    value: bytes | None = b"value",
    headers: Sequence[tuple[bytes, bytes | None]] = (),
    padding: int = 0,
) -> bytes:
    body = b"\0" + varint(timestamp_delta, padding) + varint(offset_delta, padding)
    body += field(key) + field(value) + varint(len(headers), padding)
    return field(body + b"".join(field(name) + field(data) for name, data in headers))


def raw_batch(records: Sequence[bytes], codec: Compression = Compression.NONE) -> memoryview:
    """Wrap arbitrary bytes in a batch with a valid header and checksum."""
    data = bytearray(batch(*records, timestamp_ms=0)[:HEADER_BYTES])
    data += compress(b"".join(records), codec)
    struct.pack_into(">i", data, 8, len(data) - 12)
    struct.pack_into(">h", data, 21, codec)
    struct.pack_into(">I", data, 17, crc32c(data[21:]))
    return memoryview(data)


@st.composite
def odd_records(draw: st.DrawFn) -> list[bytes]:
    """Unusual but valid records, of which one may get a wrong offset or a damaged byte."""
    fields = st.none() | st.binary(max_size=80)
    records = [raw_record(index) for index in range(draw(st.sampled_from([0, 63])))]
    for _ in range(draw(st.integers(1, 3))):
        record = raw_record(
            len(records),
            timestamp_delta=draw(st.integers(-INT64_MAX - 1, INT64_MAX)),
            key=draw(fields),
            value=draw(fields),
            headers=draw(st.lists(st.tuples(st.binary(max_size=4), fields), max_size=2)),
            padding=draw(st.integers(0, 2)),
        )
        records.append(record)
    match draw(st.sampled_from(["none", "offset", "byte"])):
        case "offset":
            delta = len(records) - 1 + draw(st.integers(-2, 2))
            records[-1] = raw_record(delta, padding=draw(st.integers(0, 11)))
        case "byte":
            damaged = bytearray(records[-1])
            damaged[draw(st.integers(0, len(damaged) - 1))] = draw(st.integers(0, 255))
            records[-1] = bytes(damaged)
    return records


@pytest.mark.slow
@settings(max_examples=500)
@given(odd_records(), st.sampled_from(Compression))
@example([raw_record(0, timestamp_delta=-INT64_MAX - 1)], Compression.NONE)
def test_validation_accepts_exactly_the_batches_that_can_be_read(
    encoded: list[bytes], codec: Compression
) -> None:
    data = raw_batch(encoded, codec)
    try:
        timestamps = timestamps_of(data, LIMIT_BYTES)
    except CorruptBatchError:
        with pytest.raises(CorruptBatchError):
            list(walk_records(data))
        return
    records = list(walk_records(data))
    assert [record.offset for record in records] == list(range(len(encoded)))
    assert {record.timestamp_ms for record in records} - {-1} == timestamps
    plain, spans = scan_batch(data, peek_header(data))
    compacted = with_records(peek_header(data), plain, spans[-1:])
    assert list(walk_records(compacted)) == records[-1:]
    for timestamp_ms in timestamps:
        assert any(first_at_or_after(bytes(data), timestamp_ms))


@pytest.mark.slow
@settings(max_examples=200)
@given(odd_records(), st.integers(-1, 1), st.integers(-1, 1), st.integers(-2, 2))
def test_compaction_accepts_exactly_the_records_that_can_be_read(
    encoded: list[bytes], extra_count: int, extra_offsets: int, base_timestamp_ms: int
) -> None:
    data = b"".join(encoded)
    compare(data, len(encoded), len(encoded) - 1 + extra_offsets, base_timestamp_ms)
    compare(data, len(encoded) + extra_count, len(encoded), 0)


def _produce(data: memoryview) -> None:
    prepare(
        data, TopicConfig.effective({"cleanup.policy": "compact"}), 0, trusts_max_timestamp=False
    )


def _produce_too_early(data: memoryview) -> None:
    with pytest.raises(InvalidRecordsError):
        prepare(data, TopicConfig.effective({}), -(10**12), trusts_max_timestamp=False)


def _compact(data: memoryview) -> None:
    latest = LatestOffsets(Offset(0), 10)
    latest.take(bytes(data))
    cleaned = Cleaner(latest, now_ms=0, delete_retention_ms=1).clean(bytes(data))
    assert peek_header(cleaned).delete_horizon_ms == 1


def _look_up_timestamp(data: memoryview) -> None:
    assert any(first_at_or_after(bytes(data), 0))


def _read_for_dead_letter(data: memoryview) -> None:
    originals = OriginalRecords([0], LIMIT_BYTES)
    list(originals._decode(bytes(data)))
    assert originals.by_offset


@pytest.mark.slow
@pytest.mark.parametrize(
    "read", [_produce, _produce_too_early, _compact, _look_up_timestamp, _read_for_dead_letter]
)
def test_many_headers_take_no_more_memory_than_their_bytes(
    read: Callable[[memoryview], None],
) -> None:
    tombstone = raw_record(0, value=None, headers=[(b"", None)] * 20_000)
    data = raw_batch([tombstone], Compression.ZSTD)
    tracemalloc.start()
    try:
        read(data)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 6 * len(tombstone)


async def error_code(
    replicas: Replicas, data: memoryview, *, trusts_max_timestamp: bool = False
) -> int:
    caller = context(ApiKey.PRODUCE, 11, ConnectionState(trusts_max_timestamp=trusts_max_timestamp))
    response = produce.handle(replicas.services, caller, request(data, acks=1))
    if isinstance(response, Awaitable):
        response = await response
    assert response is not None
    return row(response).error_code


@TOPIC_CONFIGS
async def test_garbage_is_rejected(replicas: Replicas, configs: dict[str, str]) -> None:
    replicas.publish(partition_image(), configs=configs)
    assert await error_code(replicas, raw_batch([b"\xff" * 40])) == ErrorCode.INVALID_RECORD


@TOPIC_CONFIGS
async def test_wrong_offsets_are_rejected(replicas: Replicas, configs: dict[str, str]) -> None:
    replicas.publish(partition_image(), configs=configs)
    for deltas in ((0, 0, 0), (10, 11, 12), (0, 2, 1), (-1, 1, 2)):
        for codec in (Compression.NONE, Compression.GZIP):
            data = raw_batch([raw_record(delta) for delta in deltas], codec)
            assert await error_code(replicas, data) == ErrorCode.INVALID_RECORD, (deltas, codec)


@TOPIC_CONFIGS
async def test_header_name_need_not_be_utf_8(replicas: Replicas, configs: dict[str, str]) -> None:
    replicas.publish(partition_image(), configs=configs)
    data = raw_batch([raw_record(0, headers=[LATIN_1_HEADER])])
    assert await error_code(replicas, data) == ErrorCode.NONE


def test_rewriting_a_batch_preserves_the_bytes_of_header_names() -> None:
    data = raw_batch([raw_record(0, headers=[LATIN_1_HEADER])])
    header = peek_header(data)
    assert with_records(header, *scan_batch(data, header)) == data


@pytest.mark.parametrize("timestamp_type", ["CreateTime", "LogAppendTime"])
async def test_trusted_clients_are_not_validated(replicas: Replicas, timestamp_type: str) -> None:
    replicas.publish(partition_image(), configs={"message.timestamp.type": timestamp_type})
    assert (
        await error_code(replicas, raw_batch([b"\xff" * 40]), trusts_max_timestamp=True)
        == ErrorCode.NONE
    )


def lz4_batch(frames: Callable[[bytes], bytes]) -> memoryview:
    records = [raw_record(index, value=bytes(2_000)) for index in range(60)]
    data = raw_batch(records, Compression.LZ4)[:HEADER_BYTES].tobytes() + frames(b"".join(records))
    produced = bytearray(data)
    struct.pack_into(">i", produced, 8, len(data) - 12)
    struct.pack_into(">I", produced, 17, crc32c(data[21:]))
    return memoryview(produced)


def independent(data: bytes, **options: bool) -> bytes:
    return bytes(lz4.frame.compress(data, block_linked=False, **options))


@pytest.mark.parametrize("option", ["store_size", "block_checksum", "content_checksum"])
@pytest.mark.parametrize("is_on", [False, True])
def test_one_lz4_frame_with_independent_blocks_is_valid(option: str, is_on: bool) -> None:
    produced = lz4_batch(lambda data: independent(data, **{option: is_on}))
    assert prepare(produced, TopicConfig.effective({}), 0, trusts_max_timestamp=False) is produced


@pytest.mark.parametrize(
    "frames",
    [lz4.frame.compress, lambda data: independent(data[:60_000]) + independent(data[60_000:])],
    ids=["linked blocks", "two frames"],
)
def test_lz4_that_java_cannot_read_is_refused_but_stays_readable_once_stored(
    frames: Callable[[bytes], bytes],
) -> None:
    produced = lz4_batch(frames)
    with pytest.raises(ApiError, match="Java cannot read"):
        prepare(produced, TopicConfig.effective({}), 0, trusts_max_timestamp=False)
    assert len(list(walk_records(produced, LIMIT_BYTES))) == 60
