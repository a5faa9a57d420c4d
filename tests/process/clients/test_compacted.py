"""Clients read a topic of which compaction has left few records."""

import asyncio
import time
from contextlib import closing

import aiokafka
import kafka
import pytest
from confluent_kafka import Producer

from tests.deadline import PROCESSES_S
from tests.process.running import Running
from tests.process.workload import read_to_the_end

pytestmark = pytest.mark.process

TOPIC = "prices"
KEYS = 10
RECORDS = 600

Found = list[tuple[int, bytes, bytes | None]]
"""Offsets, keys and values."""


def by_confluent(cluster: Running) -> Found:
    read = read_to_the_end(cluster.client_settings, TOPIC)
    return [(message.offset() or 0, message.key() or b"", message.value()) for message in read]


def by_kafka_python(cluster: Running) -> Found:
    reader = kafka.KafkaConsumer(bootstrap_servers=cluster.bootstrap_servers.split(","))
    with closing(reader):
        partition = kafka.TopicPartition(TOPIC, 0)
        reader.assign([partition])
        reader.seek(partition, 0)
        end = reader.end_offsets([partition])[partition]
        found = []
        while reader.position(partition) < end:
            for records in reader.poll(1_000).values():
                found += [(record.offset, record.key, record.value) for record in records]
    return found


async def by_aiokafka(cluster: Running) -> Found:
    partition = aiokafka.TopicPartition(TOPIC, 0)
    found: Found = []
    async with aiokafka.AIOKafkaConsumer(bootstrap_servers=cluster.bootstrap_servers) as reader:
        reader.assign([partition])
        reader.seek(partition, 0)
        end = (await reader.end_offsets([partition]))[partition]
        while await reader.position(partition) < end:
            for records in (await reader.getmany(timeout_ms=1_000)).values():
                found += [(record.offset, record.key, record.value) for record in records]
    return found


@pytest.mark.smoke
def test_every_client_gets_the_last_record_of_each_key(cluster: Running) -> None:
    cluster.fresh_topic(
        TOPIC,
        1,
        cleanup_policy="compact",
        internal_segment_bytes="2000",
        min_cleanable_dirty_ratio="0.01",
    )
    producer = Producer(
        {"bootstrap.servers": cluster.bootstrap_servers, "linger.ms": 0, "acks": "all"}
    )
    expected: dict[bytes, tuple[int, bytes | None]] = {}
    for offset in range(RECORDS):
        key = str(offset % KEYS).encode()
        value = None if offset == RECORDS - KEYS else str(offset).encode()
        producer.produce(TOPIC, value, key, partition=0)
        if offset % 7 == 0:
            assert producer.flush(PROCESSES_S) == 0
        expected[key] = offset, value
    assert producer.flush(PROCESSES_S) == 0
    deadline_s = time.monotonic() + PROCESSES_S
    while len(found := by_confluent(cluster)) > RECORDS // 4:
        assert time.monotonic() < deadline_s, f"{len(found)} records are left"
    readers = by_confluent, by_kafka_python, lambda it: asyncio.run(by_aiokafka(it))
    for read in readers:
        found = read(cluster)
        assert [offset for offset, *_ in found] == sorted({offset for offset, *_ in found})
        assert {key: (offset, value) for offset, key, value in found} == expected
