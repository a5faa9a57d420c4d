"""Everything goes by the timestamps of the records, and not by the largest one that a producer has
stated in the header of their batch.

sarama before 1.45.1 states -1, and kafkajs leaves out records without a timestamp of their own,
which then have the present one.
"""

import asyncio
from collections.abc import Awaitable
from typing import Any

import pytest

from broker.api import list_offsets, produce
from broker.api.context import ConnectionState
from broker.replica.partition import Partition
from klamm.common.errors import ErrorCode
from klamm.common.ids import Epoch, Offset
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    TopicProduceData,
)
from klamm.storage.compression import Compression
from klamm.storage.index import NO_TIMESTAMP
from klamm.storage.record_batch import build_batch, peek_header, read_records
from klamm.storage.records import NewRecord
from klamm.storage.timestamps import set_max_timestamp
from tests.clock import FakeClock
from tests.unit.broker.api.worlds import ME, TOPIC, Replicas, context, partition_image

NOW_MS = FakeClock().wall_ms()
HOUR_MS = 3_600_000
YEAR_MS = 365 * 24 * HOUR_MS
NEWEST = list_offsets.MAX_TIMESTAMP


def topic(replicas: Replicas, **configs: str) -> Partition:
    own = {key.replace("_", "."): value for key, value in configs.items()}
    replicas.publish(partition_image(replicas=(ME,)), configs=own)
    return replicas.partition()


def produced(replicas: Replicas, *times_ms: int, **batch: Any) -> ErrorCode:
    """The error code of `response_to`."""
    return ErrorCode(response_to(replicas, *times_ms, **batch).error_code)


def response_to(
    replicas: Replicas,
    *times_ms: int,
    stated_ms: int,
    codec: Compression = Compression.NONE,
    trusts_max_timestamp: bool = False,
) -> Any:
    """Send a batch whose header states `stated_ms`."""
    batch = bytearray(
        build_batch(
            [NewRecord(value=b"x", timestamp_ms=number) for number in times_ms],
            base_offset=Offset(0),
            leader_epoch=Epoch(-1),
            timestamp_ms=times_ms[0],
            compression=codec,
        )
    )
    set_max_timestamp(memoryview(batch), stated_ms, is_append_time=False)
    data = [PartitionProduceData(index=0, records=memoryview(batch))]
    request = ProduceRequest(acks=1, topic_data=[TopicProduceData(name=TOPIC, partition_data=data)])

    async def answer() -> Any:
        connection = ConnectionState(trusts_max_timestamp=trusts_max_timestamp)
        asked = context(ApiKey.PRODUCE, 11, connection)
        found = produce.handle(replicas.services, asked, request)
        return await found if isinstance(found, Awaitable) else found

    return asyncio.run(answer()).responses[0].partition_responses[0]


def offset_of(replicas: Replicas, timestamp: int) -> int:
    asked = ListOffsetsPartition(partition_index=0, current_leader_epoch=-1, timestamp=timestamp)
    topics = [ListOffsetsTopic(name=TOPIC, partitions=[asked])]
    answer = asyncio.run(
        list_offsets.handle(
            replicas.services,
            context(ApiKey.LIST_OFFSETS, 9),
            ListOffsetsRequest(replica_id=-1, topics=topics),
        )
    )
    return answer.topics[0].partitions[0].offset


@pytest.mark.parametrize("codec", [Compression.NONE, Compression.GZIP])
@pytest.mark.parametrize("stated_ms", [NO_TIMESTAMP, NOW_MS - 4_000, NOW_MS, NOW_MS + 60_000])
def test_lookups_find_the_records(replicas: Replicas, stated_ms: int, codec: Compression) -> None:
    topic(replicas)
    times_ms = NOW_MS - 5_000, NOW_MS, NOW_MS - 3_000
    assert produced(replicas, *times_ms, stated_ms=stated_ms, codec=codec) is ErrorCode.NONE
    asked = NOW_MS - 5_000, NOW_MS - 4_999, NOW_MS, NOW_MS + 1, NEWEST
    assert [offset_of(replicas, number) for number in asked] == [0, 1, 1, -1, 1]


@pytest.mark.parametrize("stated_ms", [NO_TIMESTAMP, NOW_MS - YEAR_MS])
def test_retention_keeps_young_records(replicas: Replicas, stated_ms: int) -> None:
    """Also if an old one is in the same segment."""
    held = topic(replicas, retention_ms="60000")
    assert produced(replicas, NOW_MS - HOUR_MS, stated_ms=NOW_MS - HOUR_MS) is ErrorCode.NONE
    assert produced(replicas, NOW_MS, stated_ms=stated_ms) is ErrorCode.NONE
    assert held.expire() == ()
    assert held.log_start_offset == 0
    replicas.clock.now_ms += 60_001
    assert held.expire()
    assert held.log_start_offset == 2


def test_segments_end_by_the_records_timestamps(replicas: Replicas) -> None:
    held = topic(replicas, segment_ms="1000")
    for age_ms in (5_000, 4_500, 3_900, 10):
        assert produced(replicas, NOW_MS - age_ms, stated_ms=NO_TIMESTAMP) is ErrorCode.NONE
    held.log.roll()
    found = [
        closed_segment.indexes.max_timestamp_ms
        for closed_segment in held.log.closed_segments(Offset(4))
    ]
    assert found == [NOW_MS - 4_500, NOW_MS - 3_900, NOW_MS - 10], "compaction goes by these"


@pytest.mark.parametrize(
    ("times_ms", "code"),
    [
        ((NOW_MS, NOW_MS + HOUR_MS), ErrorCode.INVALID_TIMESTAMP),
        ((NOW_MS, NOW_MS - 2 * HOUR_MS), ErrorCode.INVALID_TIMESTAMP),
        ((NOW_MS - 2 * HOUR_MS, NOW_MS), ErrorCode.INVALID_TIMESTAMP),
        ((NOW_MS, NOW_MS - HOUR_MS), ErrorCode.NONE),
        ((NO_TIMESTAMP, NOW_MS), ErrorCode.NONE),
        ((NO_TIMESTAMP,), ErrorCode.NONE),
    ],
)
@pytest.mark.parametrize("trusts_max_timestamp", [False, True])
def test_limits_apply_to_each_record_that_has_a_timestamp(
    replicas: Replicas, times_ms: tuple[int, ...], code: ErrorCode, trusts_max_timestamp: bool
) -> None:
    topic(
        replicas,
        message_timestamp_after_max_ms="60000",
        message_timestamp_before_max_ms=str(HOUR_MS),
    )
    stated_ms = max(times_ms) if trusts_max_timestamp else NOW_MS
    assert (
        produced(
            replicas, *times_ms, stated_ms=stated_ms, trusts_max_timestamp=trusts_max_timestamp
        )
        is code
    )


def test_records_without_timestamps_come_back_so(replicas: Replicas) -> None:
    """librdkafka states 0, by which retention would delete them at once."""
    held = topic(replicas)
    assert (
        produced(replicas, NO_TIMESTAMP, stated_ms=0, trusts_max_timestamp=True) is ErrorCode.NONE
    )
    stored = held.log.read(Offset(0), 1)
    assert peek_header(stored).max_timestamp_ms == NO_TIMESTAMP
    assert [record.timestamp_ms for record in read_records(stored)] == [NO_TIMESTAMP]


def test_the_timestamps_of_large_batches_are_read_in_a_thread(replicas: Replicas) -> None:
    held = topic(replicas)
    times_ms = range(NOW_MS - 1_000, NOW_MS)
    assert produced(replicas, *times_ms, stated_ms=NO_TIMESTAMP) is ErrorCode.NONE
    assert peek_header(held.log.read(Offset(0), 1)).max_timestamp_ms == NOW_MS - 1


def test_the_append_time_replaces_what_is_stated(replicas: Replicas) -> None:
    held = topic(replicas, message_timestamp_type="LogAppendTime")
    assert produced(replicas, NOW_MS - HOUR_MS, stated_ms=NO_TIMESTAMP) is ErrorCode.NONE
    stored = held.log.read(Offset(0), 1)
    assert [record.timestamp_ms for record in read_records(stored)] == [NOW_MS]


@pytest.mark.parametrize("trusts_max_timestamp", [False, True])
@pytest.mark.parametrize(
    ("side", "wrong_ms"), [("before", NOW_MS - 1_001), ("after", NOW_MS + 1_001)]
)
def test_the_response_names_the_records_that_are_out_of_range(
    replicas: Replicas, side: str, wrong_ms: int, trusts_max_timestamp: bool
) -> None:
    topic(replicas, **{f"message_timestamp_{side}_max_ms": "1000"})
    times_ms = NOW_MS - 1_000, wrong_ms, NO_TIMESTAMP, NOW_MS + 1_000, wrong_ms
    response = response_to(
        replicas, *times_ms, stated_ms=max(times_ms), trusts_max_timestamp=trusts_max_timestamp
    )
    assert response.error_code == ErrorCode.INVALID_TIMESTAMP
    assert [record.batch_index for record in response.record_errors] == [1, 4]
    assert f"message.timestamp.{side}.max.ms=1000" in response.error_message
