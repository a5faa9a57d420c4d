"""Clients over their quotas for produced bytes, fetched bytes and request time, at a whole
broker."""

from collections.abc import AsyncIterator
from pathlib import Path
from uuid import UUID

import pytest

from klamm.common.ids import Epoch, NodeId, Offset, TopicId
from klamm.metadata.quotas import entity
from klamm.metadata.records import (
    ClientQuotaRecord,
    PartitionChange,
    PartitionChangeRecord,
    PartitionImage,
    PartitionRecord,
    TopicRecord,
)
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from klamm.protocol.messages.metadata import MetadataRequest, MetadataResponse
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from klamm.telemetry.metrics import BROKER
from tests.unit.broker.api.one_broker import ME, OneBroker, RawClient

TOPIC = TopicId(UUID(int=9))
BATCH_BYTES = 20_000
RATE = 1_000.0
"""Bytes a second. Ten times as much is accepted at once."""


@pytest.fixture
async def broker(tmp_path: Path) -> AsyncIterator[OneBroker]:
    made = OneBroker(tmp_path)
    made.metadata.publishers.append(made.services.quotas)
    async with made.serving():
        new = PartitionImage(partition=0, replicas=(ME,), isr=(ME,), leader=ME)
        made.metadata.write(
            TopicRecord(topic_id=TOPIC, name="t"),
            PartitionRecord(topic_id=TOPIC, partitions=(new,)),
        )
        yield made


def limit(broker: OneBroker, quota: str, rate: float = RATE) -> None:
    broker.metadata.write(ClientQuotaRecord(entity(user="ANONYMOUS"), quota, rate))


async def client_of(broker: OneBroker) -> RawClient:
    return await RawClient.connect(broker.listeners.ports["PLAINTEXT"])


def produce(acks: int = 1) -> ProduceRequest:
    batch = build_batch(
        (NewRecord(b"x" * BATCH_BYTES),),
        base_offset=Offset(0),
        leader_epoch=Epoch(-1),
        timestamp_ms=1,
        base_sequence=-1,
    )
    rows = [PartitionProduceData(index=0, records=memoryview(batch))]
    topics = [TopicProduceData(name="t", partition_data=rows)]
    return ProduceRequest(acks=acks, timeout_ms=1_000, topic_data=topics)


def fetch(offset: int, replica_id: int = -1) -> FetchRequest:
    rows = [FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1 << 20)]
    return FetchRequest(
        replica_id=replica_id,
        max_wait_ms=0,
        min_bytes=1,
        session_epoch=-1,
        topics=[FetchTopic(topic="t", partitions=rows)],
    )


async def test_a_producer_over_its_quota_is_throttled_after_its_request(broker: OneBroker) -> None:
    limit(broker, "producer_byte_rate")
    client = await client_of(broker)
    told: ProduceResponse = await client.ask(ApiKey.PRODUCE, 9, produce())
    assert told.responses[0].partition_responses[0].error_code == 0
    assert 0 < told.throttle_time_ms < 11_000
    labels = {"quota": "producer_byte_rate", "user": "ANONYMOUS", "client_id": "test"}
    waited_s = BROKER.get_sample_value("broker_throttled_seconds_total", labels)
    assert waited_s is not None
    assert waited_s >= told.throttle_time_ms / 1_000


async def test_a_producer_with_acks_0_is_throttled_without_a_response(broker: OneBroker) -> None:
    """The broker does not read its next request for a while."""
    limit(broker, "producer_byte_rate")
    client = await client_of(broker)
    other = await client_of(broker)
    client.writer.write(client.frame(ApiKey.PRODUCE, 9, produce(acks=0)))
    client.writer.write(client.frame(ApiKey.PRODUCE, 9, produce()))
    while True:
        found: FetchResponse = await other.ask(ApiKey.FETCH, 12, fetch(0))
        if found.responses[0].partitions[0].high_watermark:
            break
    again: FetchResponse = await other.ask(ApiKey.FETCH, 12, fetch(0))
    assert again.responses[0].partitions[0].high_watermark == 1


async def test_the_quota_limits_the_size_of_a_fetch_but_not_for_followers(
    broker: OneBroker,
) -> None:
    client = await client_of(broker)
    follower = await client_of(broker)
    for _ in range(3):
        await client.ask(ApiKey.PRODUCE, 9, produce())
    limit(broker, "consumer_byte_rate")
    first: FetchResponse = await client.ask(ApiKey.FETCH, 12, fetch(0))
    assert size_of(first) == 1, "one batch must be returned even if it is larger than the quota"
    assert 0 < first.throttle_time_ms < 11_000
    change = PartitionChange(partition=0, replicas=(ME, NodeId(2)))
    broker.metadata.write(PartitionChangeRecord(topic_id=TOPIC, changes=(change,)))
    again: FetchResponse = await follower.ask(ApiKey.FETCH, 12, fetch(0, replica_id=2))
    assert (size_of(again), again.throttle_time_ms) == (3, 0)


def size_of(response: FetchResponse) -> int:
    """The number of returned batches."""
    records = response.responses[0].partitions[0].records or b""
    assert not isinstance(records, tuple)
    return len(records) // BATCH_BYTES


@pytest.mark.parametrize("version", [2, 3, 13])
async def test_all_requests_count_for_the_quota_of_request_time(
    broker: OneBroker, version: int
) -> None:
    limit(broker, "request_percentage", 1e-9)
    client = await client_of(broker)
    asked = MetadataRequest(topics=None)
    told: MetadataResponse = await client.ask(ApiKey.METADATA, version, asked)
    assert [topic.name for topic in told.topics] == ["t"]
    assert told.throttle_time_ms == (1_000 if version > 2 else 0)
