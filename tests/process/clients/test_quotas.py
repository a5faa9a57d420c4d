"""Clients that exceed their quotas are throttled, and others are not."""

import time
from contextlib import closing
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer, ThrottleEvent, TopicPartition

from tests.deadline import PROCESSES_S
from tests.process.commands import kafka_command
from tests.process.running import Running

pytestmark = pytest.mark.process

TOPIC = "limited"
RECORD_BYTES = 50_000
RATE = 100_000
"""Bytes a second. After a pause, ten times as much is accepted at once."""
RECORDS = 24
"""Two seconds' worth more than that."""


class Client:
    """Settings of a client, and the throttle times that brokers sent it."""

    def __init__(self, cluster: Running, client_id: str) -> None:
        self.waits_s: list[float] = []
        self.settings: dict[str, Any] = {
            "bootstrap.servers": cluster.bootstrap_servers,
            "client.id": client_id,
            "throttle_cb": self._throttled,
        }

    def _throttled(self, event: ThrottleEvent) -> None:
        if event.throttle_time:
            self.waits_s.append(event.throttle_time)


def send(client: Client) -> float:
    """Seconds until all records are acknowledged."""
    producer = Producer({**client.settings, "batch.num.messages": 1})
    began_s = time.monotonic()
    for _ in range(RECORDS):
        producer.produce(TOPIC, b"x" * RECORD_BYTES, partition=0)
    assert producer.flush(PROCESSES_S) == 0
    took_s = time.monotonic() - began_s
    producer.poll(0)
    return took_s


def read_until_told_to_wait(client: Client) -> int:
    """Returns the number of records that were read before the client was throttled."""
    settings = {"group.id": "quotas", "fetch.message.max.bytes": 4 * RECORD_BYTES}
    with closing(Consumer({**client.settings, **settings})) as consumer:
        consumer.assign([TopicPartition(TOPIC, 0, 0)])
        found = 0
        deadline_s = time.monotonic() + PROCESSES_S
        while found < 2 * RECORDS and not client.waits_s:
            assert time.monotonic() < deadline_s, f"{found} records"
            message = consumer.poll(0.1)
            found += message is not None and message.error() is None
    return found


@pytest.mark.smoke
def test_only_clients_over_their_quota_are_throttled(cluster: Running) -> None:
    limits = f"producer_byte_rate={RATE},consumer_byte_rate={RATE}"
    greedy_ones = ("--bootstrap-server", cluster.bootstrap_servers, "--client", "greedy")
    kafka_command("kafka-configs", *greedy_ones, "--alter", "--add-config", limits)
    cluster.fresh_topic(TOPIC, 1)
    try:
        greedy = Client(cluster, "greedy")
        free = Client(cluster, "free")
        assert send(greedy) > 1
        assert greedy.waits_s
        send(free)
        reader = Client(cluster, "greedy")
        assert read_until_told_to_wait(reader) < 2 * RECORDS
        assert read_until_told_to_wait(free) == 2 * RECORDS
        assert not free.waits_s
    finally:
        keys = "producer_byte_rate,consumer_byte_rate"
        kafka_command("kafka-configs", *greedy_ones, "--alter", "--delete-config", keys)
