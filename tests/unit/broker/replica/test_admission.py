"""Which batches a leader admits at the edges of its limits, and how it stores them."""

from collections.abc import Awaitable
from random import Random

import pytest

from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_OFFSET
from tests.unit.broker.api.produce_and_fetch import request, row, send
from tests.unit.broker.api.worlds import Replicas, batch, partition_image


async def code_of(replicas: Replicas, records: memoryview) -> int:
    response = send(replicas, request(records, acks=1))
    return row(await response if isinstance(response, Awaitable) else response).error_code


@pytest.mark.parametrize(
    ("key", "code"),
    [
        ("max.message.bytes", ErrorCode.MESSAGE_TOO_LARGE),
        ("internal.segment.bytes", ErrorCode.RECORD_LIST_TOO_LARGE),
    ],
)
async def test_a_batch_may_be_as_large_as_the_limit(
    replicas: Replicas, key: str, code: ErrorCode
) -> None:
    largest = batch(bytes(1_000))
    replicas.publish(partition_image(), configs={key: str(len(largest))})
    assert await code_of(replicas, largest) == ErrorCode.NONE
    assert await code_of(replicas, batch(bytes(1_001))) == code


@pytest.mark.parametrize(
    ("timestamp_type", "ahead_ms", "code"),
    [
        ("CreateTime", 1_000, ErrorCode.NONE),
        ("CreateTime", 1_001, ErrorCode.INVALID_TIMESTAMP),
        ("LogAppendTime", 1_001, ErrorCode.NONE),
    ],
)
async def test_a_create_time_may_be_as_far_ahead_as_the_limit(
    replicas: Replicas, timestamp_type: str, ahead_ms: int, code: ErrorCode
) -> None:
    configs = {"message.timestamp.type": timestamp_type, "message.timestamp.after.max.ms": "1000"}
    replicas.publish(partition_image(), configs=configs)
    records = batch(b"a", timestamp_ms=replicas.clock.wall_ms() + ahead_ms)
    assert await code_of(replicas, records) == code


async def test_a_truncated_batch_of_any_length_is_invalid(replicas: Replicas) -> None:
    replicas.publish(partition_image())
    records = batch(b"a")
    for size in range(len(records)):
        assert await code_of(replicas, records[:size]) == ErrorCode.INVALID_RECORD, size


async def test_producer_0_needs_a_sequence_number(replicas: Replicas) -> None:
    replicas.publish(partition_image())
    records = batch(b"a", producer_id=0, producer_epoch=0)
    assert await code_of(replicas, records) == ErrorCode.INVALID_RECORD


def test_producer_0_may_write_in_a_transaction(replicas: Replicas) -> None:
    replicas.publish(partition_image())
    records = batch(b"a", producer_id=0, producer_epoch=0, base_sequence=0, transactional=True)
    appended = replicas.partition().append_as_leader(records, True, verification_guard=NO_OFFSET)
    assert appended.end_offset == 1


async def test_the_topics_level_of_gzip_applies(replicas: Replicas) -> None:
    value = b" ".join(Random(0).choices([b"%d" % number for number in range(20)], k=5_000))

    async def stored_bytes(level: str) -> int:
        configs = {"compression.type": "gzip", "compression.gzip.level": level}
        replicas.publish(partition_image(), configs=configs)
        bytes_before = replicas.partition().log.size_bytes
        assert await code_of(replicas, batch(value)) == ErrorCode.NONE
        return replicas.partition().log.size_bytes - bytes_before

    assert await stored_bytes("9") < await stored_bytes("1")
