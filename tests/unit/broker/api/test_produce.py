"""Produce: responses and their time for each value of acks."""

import asyncio
import struct
from collections.abc import Awaitable
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest
from crc32c import crc32c

from broker.api import produce
from broker.api.context import ConnectionState
from broker.api.produce import UnacknowledgedProduceError
from broker.replica import admission
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Epoch, NodeId, Offset, TopicId
from klamm.common.persistent_map import Map
from klamm.metadata.image import TopicImage, TopicsImage
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from klamm.storage.compression import Compression
from klamm.storage.record_batch import build_batch, read_header, read_records
from klamm.storage.records import NewRecord
from tests.deadline import wait_until
from tests.unit.broker.api.produce_and_fetch import follow, request, row, send
from tests.unit.broker.api.worlds import (
    ME,
    THREE,
    TOPIC,
    TOPIC_ID,
    TWO,
    Delta,
    Replicas,
    batch,
    partition_image,
)
from tests.unit.broker.replica.power_cuts import Broker


@pytest.fixture
def replicas(tmp_path: Path) -> Replicas:
    made = Replicas(tmp_path)
    made.publish(partition_image(), configs={"min.insync.replicas": "2"})
    return made


async def answer_to(replicas: Replicas, records: memoryview) -> PartitionProduceResponse:
    """The answer for one batch with acks=1, which may have to be opened in a thread."""
    answer = send(replicas, request(records, acks=1))
    return row(await answer if isinstance(answer, Awaitable) else answer)


def test_acks_1_is_answered_at_once(replicas: Replicas) -> None:
    first = row(send(replicas, request(batch(b"a", b"b"), acks=1)))
    second = row(send(replicas, request(batch(b"c"), acks=1)))
    assert (first.error_code, first.base_offset) == (0, 0)
    assert (second.error_code, second.base_offset) == (0, 2)
    assert first.log_append_time_ms == -1


def test_acks_0_gets_no_response(replicas: Replicas) -> None:
    assert send(replicas, request(batch(b"a"), acks=0)) is None
    with pytest.raises(UnacknowledgedProduceError):
        send(replicas, request(batch(b"a"), acks=0, topic="nowhere"))


async def test_acks_all_waits_for_the_isr(replicas: Replicas) -> None:
    waiting = send(replicas, request(batch(b"a")))
    await follow_until(replicas, TWO, 1)
    assert not waiting.done()
    await follow_until(replicas, THREE, 1)
    assert row(await waiting).base_offset == 0
    assert replicas.manager.purgatory.produce_count == 0


async def follow_until(replicas: Replicas, broker: NodeId, offset: int) -> None:
    parked = follow(replicas, broker, offset)
    if asyncio.isfuture(parked):
        parked.cancel()
        await asyncio.sleep(0)
    assert replicas.manager.purgatory.fetch_count == 0


async def test_acks_all_times_out(replicas: Replicas) -> None:
    answer = row(await send(replicas, request(batch(b"a"), timeout_ms=1)))
    assert (answer.error_code, answer.base_offset) == (ErrorCode.REQUEST_TIMED_OUT, -1)


async def test_a_new_leader_ends_the_wait(replicas: Replicas) -> None:
    waiting = send(replicas, request(batch(b"a")))
    replicas.publish(partition_image(leader=TWO, leader_epoch=2, partition_epoch=2))
    assert row(await waiting).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_acks_all_is_refused_with_too_few_replicas_in_sync(replicas: Replicas) -> None:
    replicas.publish(partition_image(isr=(ME,), partition_epoch=2))
    refused = row(send(replicas, request(batch(b"a"))))
    assert refused.error_code == ErrorCode.NOT_ENOUGH_REPLICAS
    assert row(send(replicas, request(batch(b"a"), acks=1))).base_offset == 0, (
        "the first batch must get offset 0"
    )


async def test_acks_all_fails_if_the_isr_shrinks_after_the_append(replicas: Replicas) -> None:
    """The high watermark does not advance, so the outcome is unknown."""
    waiting = send(replicas, request(batch(b"a"), timeout_ms=1))
    replicas.publish(partition_image(isr=(ME,), partition_epoch=2))
    await follow_until(replicas, TWO, 1)
    assert row(await waiting).error_code == ErrorCode.REQUEST_TIMED_OUT


async def test_a_retry_returns_the_first_offset(replicas: Replicas) -> None:
    def sent() -> ProduceRequest:
        records = batch(b"a", b"b", producer_id=5, producer_epoch=0, base_sequence=0)
        return request(records, acks=1)

    assert row(send(replicas, sent())).base_offset == 0
    assert row(send(replicas, sent())).base_offset == 0
    retried = send(replicas, ProduceRequest(acks=-1, timeout_ms=9, topic_data=sent().topic_data))
    await follow_until(replicas, TWO, 2)
    await follow_until(replicas, THREE, 2)
    assert row(await retried).base_offset == 0
    late = batch(b"z", producer_id=5, producer_epoch=0, base_sequence=7)
    assert [row(send(replicas, request(late, acks=1))).error_code for _ in range(2)] == [19, 45]
    old = batch(b"z", producer_id=5, producer_epoch=2, base_sequence=0)
    assert row(send(replicas, request(old, acks=1))).error_code == 0
    fenced = batch(b"z", producer_id=5, producer_epoch=1, base_sequence=1)
    assert row(send(replicas, request(fenced, acks=1))).error_code == 47


@pytest.mark.parametrize("count", [1, 3])
async def test_a_retry_waits_until_the_isr_has_the_whole_first_copy(
    replicas: Replicas, count: int
) -> None:
    def sent() -> ProduceRequest:
        return request(batch(*[b"a"] * count, producer_id=5, producer_epoch=0, base_sequence=0))

    first = send(replicas, sent())
    retry = send(replicas, sent())
    assert asyncio.isfuture(retry), "it was acknowledged at once"
    await follow_until(replicas, TWO, count)
    await follow_until(replicas, THREE, count - 1)
    assert not retry.done()
    await follow_until(replicas, THREE, count)
    assert retry.done()
    assert row(await first).base_offset == row(await retry).base_offset == 0


def test_a_retry_returns_the_first_append_time(replicas: Replicas) -> None:
    replicas.publish(partition_image(), configs={"message.timestamp.type": "LogAppendTime"})
    answers = []
    for _ in range(2):
        records = batch(b"a" * 5_000, producer_id=5, producer_epoch=0, base_sequence=0)
        answers.append(row(send(replicas, request(records, acks=1))))
        replicas.clock.now_ms += 1_000
    first, second = answers
    assert first.log_append_time_ms > 0
    assert second.log_append_time_ms == first.log_append_time_ms


def damaged() -> memoryview:
    data = batch(b"value")
    data[70] ^= 1
    return data


def with_magic(magic: int) -> memoryview:
    data = batch(b"value")
    data[16] = magic
    return data


def with_count(count: int) -> memoryview:
    """Returns a batch with a valid checksum but a wrong number of records."""
    data = batch(b"value")
    struct.pack_into(">i", data, 57, count)
    struct.pack_into(">I", data, 17, crc32c(data[21:]))
    return data


NO_TRANSACTIONAL_ID = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED


@pytest.mark.parametrize(
    ("records", "code"),
    [
        (damaged(), ErrorCode.CORRUPT_MESSAGE),
        (batch(b"value")[:-1], ErrorCode.INVALID_RECORD),
        (batch(b"value")[:10], ErrorCode.INVALID_RECORD),
        (memoryview(bytearray()), ErrorCode.INVALID_RECORD),
        (memoryview(bytearray(batch(b"a")) + bytearray(batch(b"b"))), ErrorCode.INVALID_RECORD),
        (with_magic(1), ErrorCode.INVALID_RECORD),
        (with_magic(3), ErrorCode.INVALID_RECORD),
        (with_count(2), ErrorCode.INVALID_RECORD),
        (with_count(0), ErrorCode.INVALID_RECORD),
        (batch(b"a", control=True), ErrorCode.INVALID_RECORD),
        (batch(b"a", transactional=True, producer_id=1), NO_TRANSACTIONAL_ID),
        (batch(b"a", producer_id=1, producer_epoch=0), ErrorCode.INVALID_RECORD),
        (batch(b"x" * 1_048_588), ErrorCode.MESSAGE_TOO_LARGE),
    ],
)
def test_invalid_batches_are_refused(
    replicas: Replicas, records: memoryview, code: ErrorCode
) -> None:
    answer = row(send(replicas, request(records, acks=1)))
    assert (answer.error_code, answer.base_offset) == (code, -1)
    assert answer.error_message
    partition = replicas.partition()
    assert partition.log.end_offset == 0
    assert (partition.counters.appends, partition.counters.refused_appends) == (0, 1)


def test_invalid_acks_are_refused(replicas: Replicas) -> None:
    answer = row(send(replicas, request(batch(b"a"), acks=2)))
    assert answer.error_code == ErrorCode.INVALID_REQUIRED_ACKS


@pytest.mark.parametrize(
    ("topic", "partition", "code"),
    [
        ("nowhere", 0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (TOPIC, 1, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ("elsewhere", 0, ErrorCode.NOT_LEADER_OR_FOLLOWER),
    ],
)
def test_an_unknown_partition_is_refused(
    replicas: Replicas, topic: str, partition: int, code: ErrorCode
) -> None:
    from uuid import UUID

    from klamm.common.ids import TopicId

    moved = partition_image(replicas=(TWO, THREE), leader=TWO)
    replicas.publish(moved, topic="elsewhere", topic_id=TopicId(UUID(int=9)))
    data = [PartitionProduceData(index=partition, records=batch(b"a"))]
    sent = ProduceRequest(acks=1, topic_data=[TopicProduceData(name=topic, partition_data=data)])
    assert row(send(replicas, sent)).error_code == code


def test_a_refused_produce_names_the_new_leader(replicas: Replicas) -> None:
    replicas.publish(partition_image(leader=TWO, leader_epoch=4, partition_epoch=4))
    response = send(replicas, request(batch(b"a"), acks=1), version=10)
    hint = row(response).current_leader
    assert hint is not None
    assert (hint.leader_id, hint.leader_epoch) == (TWO, 4)
    (endpoint,) = response.node_endpoints
    assert (endpoint.node_id, endpoint.host) == (TWO, "broker-2")
    assert row(send(replicas, request(batch(b"a"), acks=1), version=9)).current_leader is None


def test_the_topics_configuration_applies(replicas: Replicas) -> None:
    replicas.publish(partition_image(), configs={"message.timestamp.type": "LogAppendTime"})
    answer = row(send(replicas, request(batch(b"a", timestamp_ms=5), acks=1)))
    assert answer.log_append_time_ms == replicas.clock.wall_ms()
    replicas.publish(partition_image(), configs={"message.timestamp.after.max.ms": "1000"})
    ahead = batch(b"a", timestamp_ms=replicas.clock.wall_ms() + 2_000)
    assert row(send(replicas, request(ahead, acks=1))).error_code == ErrorCode.INVALID_TIMESTAMP
    replicas.publish(partition_image(), configs={"cleanup.policy": "compact"})
    answer = row(send(replicas, request(batch(b"keyless"), acks=1)))
    assert answer.error_code == ErrorCode.INVALID_RECORD
    assert answer.record_errors


async def test_a_connections_records_keep_their_order(replicas: Replicas) -> None:
    """Although keys are checked in another thread, which takes longer for the first request. Once,
    the later one was appended first."""
    images = [partition_image(number) for number in range(2)]
    replicas.publish(*images, configs={"cleanup.policy": "compact"})
    connection = ConnectionState()
    first = (keyed(3), keyed(20_000))
    answers = [
        send(replicas, request(*batches, acks=1), connection=connection)
        for batches in (first, [keyed(1)])
    ]
    rows = [
        response.responses[0].partition_responses[0] for response in await asyncio.gather(*answers)
    ]
    assert [row.base_offset for row in rows] == [0, 3]
    assert row(send(replicas, request(keyed(1), acks=1), connection=connection)).base_offset == 4


async def test_records_with_acks_0_are_appended_though_the_client_has_disconnected(
    replicas: Replicas,
) -> None:
    replicas.publish(partition_image(), configs={"cleanup.policy": "compact"})
    asyncio.ensure_future(send(replicas, request(keyed(20_000), acks=0))).cancel()
    partition = replicas.partition()
    await wait_until(lambda: partition.log.end_offset >= 20000)


def keyed(count: int) -> memoryview:
    records = [NewRecord(key=b"k", value=b"v")] * count
    made = build_batch(records, base_offset=Offset(0), leader_epoch=Epoch(0), timestamp_ms=1)
    return memoryview(bytearray(made))


@pytest.mark.parametrize("produced", list(Compression))
@pytest.mark.parametrize(
    ("keys", "stored"),
    [
        ({"compression.type": "uncompressed"}, Compression.NONE),
        ({"compression.type": "gzip", "compression.gzip.level": "9"}, Compression.GZIP),
        ({"compression.type": "snappy"}, Compression.SNAPPY),
        ({"compression.type": "lz4", "compression.lz4.level": "1"}, Compression.LZ4),
        ({"compression.type": "zstd", "compression.zstd.level": "-5"}, Compression.ZSTD),
    ],
)
async def test_records_are_stored_with_the_topics_compression(
    replicas: Replicas, produced: Compression, keys: dict[str, str], stored: Compression
) -> None:
    replicas.publish(partition_image(), configs=keys)
    values = [b"a" * 1_000, b"b" * 70_000]
    answer = await answer_to(replicas, batch(*values, compression=produced))
    assert answer.error_code == ErrorCode.NONE
    partition = replicas.partition()
    data = partition.log.read_verified(Offset(0), 1)
    header = read_header(data)
    assert header is not None
    assert header.compression_bits == stored
    assert [record.value for record in read_records(data)] == values


async def test_a_damaged_batch_is_refused_before_it_is_compressed(replicas: Replicas) -> None:
    replicas.publish(partition_image(), configs={"compression.type": "zstd"})
    answer = await answer_to(replicas, damaged())
    assert answer.error_code == ErrorCode.CORRUPT_MESSAGE


async def test_each_record_without_a_key_is_named(replicas: Replicas) -> None:
    """librdkafka fails only these records."""
    replicas.publish(partition_image(), configs={"cleanup.policy": "compact"})
    records = [NewRecord(value=b"v", key=None if number in (0, 2) else b"k") for number in range(4)]
    made = build_batch(records, base_offset=Offset(0), leader_epoch=Epoch(-1), timestamp_ms=1)
    refused = await answer_to(replicas, memoryview(bytearray(made)))
    assert refused.error_code == ErrorCode.INVALID_RECORD
    assert [record_error.batch_index for record_error in refused.record_errors] == [0, 2]


async def test_a_compacted_topic_refuses_batches_that_cannot_be_compacted(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A batch of a kilobyte can have millions of records, whose keys take seconds to check."""
    monkeypatch.setattr(admission, "RECORDS_MAX", 3)
    replicas.publish(partition_image(), configs={"cleanup.policy": "compact"})
    for count, code in ((3, ErrorCode.NONE), (4, ErrorCode.INVALID_RECORD)):
        records = [NewRecord(value=b"v", key=b"k")] * count
        made = build_batch(records, base_offset=Offset(0), leader_epoch=Epoch(-1), timestamp_ms=1)
        answer = await answer_to(replicas, memoryview(bytearray(made)))
        assert answer.error_code == code


async def test_topics_can_be_named_by_id(replicas: Replicas) -> None:
    def sent(topic_id: UUID) -> ProduceRequest:
        data = [PartitionProduceData(index=0, records=batch(b"a"))]
        return ProduceRequest(
            acks=1, topic_data=[TopicProduceData(topic_id=topic_id, partition_data=data)]
        )

    (good,) = send(replicas, sent(TOPIC_ID), version=13).responses
    assert (good.topic_id, good.partition_responses[0].base_offset) == (TOPIC_ID, 0)
    unknown = row(send(replicas, sent(UUID(int=9)), version=13))
    assert unknown.error_code == ErrorCode.UNKNOWN_TOPIC_ID


async def test_a_producer_continues_its_sequence_in_a_topic_that_is_created_again(
    replicas: Replicas,
) -> None:
    """As after `kafka.reset`. OUT_OF_ORDER_SEQUENCE_NUMBER would be fatal for librdkafka."""
    replicas.publish(partition_image(), topic_id=TopicId(UUID(int=5)))
    sent = batch(b"a", producer_id=999, producer_epoch=0, base_sequence=1)
    codes = [(await answer_to(replicas, sent)).error_code for _ in range(2)]
    assert codes == [ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.NONE]


def test_records_for_a_recreated_topic_do_not_go_to_the_deleted_one(replicas: Replicas) -> None:
    """Between the steps of a change, the image has the new topic, and the old log is still open."""
    old = replicas.image.topics.by_id[TOPIC_ID]
    new = TopicImage(topic_id=TopicId(UUID(int=5)), name=TOPIC, partitions=(partition_image(),))
    topics = TopicsImage(Map({new.topic_id: new}), Map({TOPIC: new.topic_id}))
    delta = Delta(topics_changed={new.topic_id: new}, topics_removed={TOPIC_ID: old})
    acknowledged = 0
    for _ in replicas.manager.roles.publish_in_steps(delta, replace(replicas.image, topics=topics)):
        sent = request(batch(b"a"), acks=1)
        sent.topic_data[0].topic_id = new.topic_id
        response = send(replicas, sent, produce.TOPIC_IDS_VERSION)
        assert isinstance(response, ProduceResponse)
        acknowledged += not response.responses[0].partition_responses[0].error_code
    assert replicas.partition().log.end_offset == acknowledged


def test_a_request_with_two_batches_for_a_partition_is_refused(replicas: Replicas) -> None:
    sent = request(batch(b"a"), batch(b"b"), acks=1)
    sent.topic_data[0].partition_data[1].index = 0
    with pytest.raises(ApiError, match="names a partition twice"):
        send(replicas, sent)
    assert replicas.partition().log.end_offset == 0


@pytest.mark.parametrize(("acks", "isr"), [(1, (ME, TWO, THREE)), (1, (ME,)), (-1, (ME,))])
async def test_a_write_waits_for_the_leaders_flush_even_with_a_timeout_of_zero(
    acks: int, isr: tuple[NodeId, ...]
) -> None:
    """Kafka responds to these at once, so a client may well send no timeout."""
    broker = Broker()
    broker.replicas.publish(partition_image(isr=isr))
    broker.replicas.flush_in_threads()
    sent = request(batch(b"a"), acks=acks)
    sent.timeout_ms = 0
    assert row(await send(broker.replicas, sent)).base_offset == 0
    path = broker.partition.log.active_segment.path
    assert broker.files.durable().get(path) == broker.files.content(path)
