"""Batches that are made to do harm: they are refused, or stored without harm to the partition.

A leader does not read the records of a batch; see `broker/replica/admission.py`. So some of these
batches are stored.
"""

import asyncio
import struct
import threading
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from crc32c import crc32c

from broker.api import list_offsets, produce
from broker.api.context import ConnectionState
from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.list_offsets import (
    LATEST,
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from klamm.protocol.schema import Buffer
from klamm.storage import timestamp_lookup
from klamm.storage.compression import Compression, compress
from klamm.storage.record_batch import HEADER_BYTES
from tests.deadline import DEADLINE_S
from tests.unit.broker.api.worlds import ME, TOPIC, Replicas, batch, context, partition_image

ATTRIBUTES = 21
LAST_DELTA = 23
MAX_TIME = 35
COUNT = 57
END_OF_TIME = 2**63 - 1
NOW_MS = 1_700_000_000_000


@pytest.fixture
def replicas(tmp_path: Path) -> Replicas:
    made = Replicas(tmp_path)
    made.publish(partition_image(replicas=(ME,)))
    return made


def altered(
    *fields: tuple[int, str, int], body: Buffer | None = None, values: tuple[bytes, ...] = (b"x",)
) -> memoryview:
    """A valid batch with another header or other records, and the right checksum."""
    data = bytearray(batch(*values))
    if body is not None:
        data[HEADER_BYTES:] = body
        struct.pack_into(">i", data, 8, len(data) - 12)
    for position, format_, value in fields:
        struct.pack_into(">" + format_, data, position, value)
    struct.pack_into(">I", data, 17, crc32c(bytes(data[ATTRIBUTES:])))
    return memoryview(data)


def sent(
    replicas: Replicas, records: memoryview, *, trusts_max_timestamp: bool = True
) -> PartitionProduceResponse:
    data = [PartitionProduceData(index=0, records=records)]
    request = ProduceRequest(acks=1, topic_data=[TopicProduceData(name=TOPIC, partition_data=data)])
    asked = context(ApiKey.PRODUCE, 11, ConnectionState(trusts_max_timestamp=trusts_max_timestamp))
    response = produce.handle(replicas.services, asked, request)
    if isinstance(response, Awaitable):
        response = asyncio.run(_result(response))
    assert isinstance(response, ProduceResponse)
    ((row,),) = (topic.partition_responses for topic in response.responses)
    return row


async def _result(response: Awaitable[Any]) -> Any:
    return await response


def looked_up(replicas: Replicas, timestamp: int) -> ListOffsetsPartitionResponse:
    asked = ListOffsetsPartition(partition_index=0, current_leader_epoch=-1, timestamp=timestamp)
    request = ListOffsetsRequest(
        replica_id=-1, topics=[ListOffsetsTopic(name=TOPIC, partitions=[asked])]
    )
    response = asyncio.run(
        list_offsets.handle(replicas.services, context(ApiKey.LIST_OFFSETS, 9), request)
    )
    ((row,),) = (topic.partitions for topic in response.topics)
    return row


@pytest.mark.parametrize(
    ("records", "code"),
    [
        (altered((MAX_TIME, "q", END_OF_TIME)), ErrorCode.INVALID_TIMESTAMP),
        (altered((COUNT, "i", 3), (LAST_DELTA, "i", 2)), ErrorCode.INVALID_RECORD),
        (altered((COUNT, "i", 2**31 - 1), (LAST_DELTA, "i", 2**31 - 2)), ErrorCode.INVALID_RECORD),
        (
            altered(
                (ATTRIBUTES, "h", Compression.ZSTD),
                (COUNT, "i", 2**31 - 1),
                (LAST_DELTA, "i", 2**31 - 2),
            ),
            ErrorCode.INVALID_RECORD,
        ),
    ],
    ids=["last time", "more records than bytes", "2**31 records in a few bytes", "compressed"],
)
def test_batches_with_an_invalid_header_are_refused(
    replicas: Replicas, records: memoryview, code: ErrorCode
) -> None:
    """`message.timestamp.after.max.ms` is an hour by default."""
    answer = sent(replicas, records)
    assert (answer.error_code, answer.base_offset) == (code, -1)
    assert answer.error_message
    assert replicas.partition().log.end_offset == 0


def varint(value: int) -> bytes:
    zigzag = (value << 1) ^ (value >> 63)
    out = bytearray()
    while zigzag >= 0x80:
        out.append(zigzag & 0x7F | 0x80)
        zigzag >>= 7
    return bytes((*out, zigzag))


def record(time_delta: int = 0, offset_delta: int = 0) -> bytes:
    body = b"\0" + varint(time_delta) + varint(offset_delta) + b"\1\1\0"
    return varint(len(body)) + body


def zipped(body: bytes) -> memoryview:
    data = compress(body, Compression.ZSTD)
    return altered((ATTRIBUTES, "h", Compression.ZSTD), body=data)


STORED: dict[str, Callable[[], memoryview]] = {
    "no records": lambda: altered(body=b"\xff" * 40),
    "nothing compressed": lambda: altered((ATTRIBUTES, "h", Compression.GZIP), body=b"\xff" * 40),
    "a time past all times": lambda: altered(body=record(time_delta=END_OF_TIME)),
    "a time past all times, compressed": lambda: zipped(record(time_delta=END_OF_TIME)),
    "an offset past all offsets": lambda: altered(body=record(offset_delta=END_OF_TIME)),
    "an offset of another batch": lambda: altered(body=record(offset_delta=7)),
    "an offset below": lambda: altered(body=record(offset_delta=-1)),
}


@pytest.mark.parametrize("name", STORED)
@pytest.mark.parametrize("timestamp", [NOW_MS, list_offsets.MAX_TIMESTAMP])
def test_invalid_records_make_searches_fail_but_not_the_partition(
    replicas: Replicas, name: str, timestamp: int
) -> None:
    """Once, the partition was offline until the broker's next start."""
    assert sent(replicas, STORED[name]()).error_code == 0
    assert looked_up(replicas, timestamp).error_code == ErrorCode.CORRUPT_MESSAGE
    partition = replicas.partition()
    assert partition.offline_reason is None
    assert sent(replicas, batch(b"more")).base_offset == 1
    assert looked_up(replicas, LATEST).offset == 2


@pytest.mark.parametrize("name", STORED)
def test_compacted_topics_refuse_invalid_records(replicas: Replicas, name: str) -> None:
    replicas.publish(
        partition_image(replicas=(ME,), partition_epoch=2), configs={"cleanup.policy": "compact"}
    )
    assert sent(replicas, STORED[name]()).error_code == ErrorCode.INVALID_RECORD


MALFORMED: dict[str, Callable[[], memoryview]] = {
    "more records than stated": lambda: altered(body=record() + record(offset_delta=1)),
    "fewer records than stated": lambda: altered(
        (COUNT, "i", 2), (LAST_DELTA, "i", 1), values=(b"x" * 30,)
    ),
    "no count of headers": lambda: altered(body=varint(6) + b"\0\0\0\1\2x"),
    "no count of headers, compressed": lambda: zipped(varint(6) + b"\0\0\0\1\2x"),
    **{name: made for name, made in STORED.items() if "offset" not in name},
}
"""Like Kafka, the broker accepts wrong offsets of records in a topic that is not compacted."""


@pytest.mark.slow
@pytest.mark.parametrize("name", MALFORMED)
@pytest.mark.parametrize(
    ("trusts_max_timestamp", "configs"),
    [
        (False, {}),
        (True, {"message.timestamp.before.max.ms": "999999999"}),
        (True, {"compression.type": "lz4"}),
        (True, {"cleanup.policy": "compact"}),
    ],
)
def test_records_that_are_read_are_validated(
    replicas: Replicas, name: str, trusts_max_timestamp: bool, configs: dict[str, str]
) -> None:
    replicas.publish(partition_image(replicas=(ME,), partition_epoch=2), configs=configs)
    response = sent(replicas, MALFORMED[name](), trusts_max_timestamp=trusts_max_timestamp)
    assert (response.error_code, response.base_offset) == (ErrorCode.INVALID_RECORD, -1)
    assert replicas.partition().log.end_offset == 0


def test_records_that_are_too_large_to_be_read_are_stored(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("broker.replica.admission.DECODED_BYTES_MAX", 1_000)
    records = batch(b"x" * 2_000, compression=Compression.ZSTD)
    assert sent(replicas, records, trusts_max_timestamp=False).base_offset == 0


def test_records_that_changed_on_the_disk_count_as_damaged(
    replicas: Replicas, tmp_path: Path
) -> None:
    """The checksum shows the difference."""
    sent(replicas, batch(b"x"))
    (segment,) = tmp_path.rglob("00000000000000000000.log")
    with segment.open("r+b") as file:
        file.seek(HEADER_BYTES)
        file.write(b"\xff" * 4)
    assert looked_up(replicas, NOW_MS).error_code == ErrorCode.CORRUPT_MESSAGE
    assert replicas.partition().log.damaged_from == 0


def test_a_search_opens_a_limited_number_of_batches_with_false_timestamps(
    replicas: Replicas,
) -> None:
    """Otherwise, a search could open all batches in vain."""
    for _ in range(list_offsets.BATCHES_DECODED_MAX + 1):
        assert sent(replicas, altered((MAX_TIME, "q", NOW_MS + 9))).error_code == 0
    assert looked_up(replicas, NOW_MS + 5).error_code == ErrorCode.CORRUPT_MESSAGE


async def test_other_requests_are_served_during_a_search(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    served = threading.Event()

    def search(_: bytes, **__: object) -> Iterator[None]:
        served.wait(DEADLINE_S)
        yield from ()

    monkeypatch.setattr(list_offsets, "max_timestamp_record", search)
    sent(replicas, batch(b"x"))
    asked = ListOffsetsPartition(partition_index=0, current_leader_epoch=-1, timestamp=-3)
    topics = [ListOffsetsTopic(name=TOPIC, partitions=[asked])]
    request = ListOffsetsRequest(replica_id=-1, topics=topics)
    looking = list_offsets.handle(replicas.services, context(ApiKey.LIST_OFFSETS, 9), request)
    answer = asyncio.ensure_future(looking)
    await asyncio.sleep(0)
    served.set()
    assert (await answer).topics[0].partitions[0].offset == -1


def test_a_search_in_a_highly_compressed_batch_is_done_in_steps(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A few bytes can contain millions of records. Once, a search for one of the last was
    refused."""
    for module in (timestamp_lookup, list_offsets):
        monkeypatch.setattr(module, "STEP_RECORDS", 100)
    steps: list[object] = []

    async def run(work: Callable[..., Any], *args: Any) -> Any:
        steps.append(work)
        return work(*args)

    monkeypatch.setattr(list_offsets, "records_thread", SimpleNamespace(run=run))
    many = b"".join(record(offset_delta=at) for at in range(1_001))
    data = compress(many, Compression.ZSTD)
    fields = (ATTRIBUTES, "h", Compression.ZSTD), (COUNT, "i", 1_001), (LAST_DELTA, "i", 1_000)
    assert sent(replicas, altered(*fields, body=data)).error_code == 0
    assert looked_up(replicas, NOW_MS).offset == 0
    assert len(steps) == 1, "the first record is enough"
    assert looked_up(replicas, list_offsets.MAX_TIMESTAMP).offset == 0
    assert len(steps) == 12
    monkeypatch.setattr(timestamp_lookup, "LOOKUP_BYTES_MAX", len(many) - 1)
    assert looked_up(replicas, NOW_MS).error_code == ErrorCode.CORRUPT_MESSAGE
    assert replicas.partition().offline_reason is None


@pytest.mark.parametrize("codec", [5, 6, 7])
def test_an_unknown_codec_is_refused(replicas: Replicas, codec: int) -> None:
    response = sent(replicas, altered((ATTRIBUTES, "h", codec)))
    assert response.error_code == ErrorCode.UNSUPPORTED_COMPRESSION_TYPE


def test_invalid_records_are_not_compressed_for_the_topic(replicas: Replicas) -> None:
    replicas.publish(partition_image(replicas=(ME,)), configs={"compression.type": "zstd"})
    assert sent(replicas, altered(body=b"\xff" * 40)).error_code == ErrorCode.INVALID_RECORD
