"""Faults for consumers, with real clients: rebalances, killed applications, and unusual logs."""

import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition

from broker.faults.logs import UNDECODABLE_VALUE
from klamm.common.errors import CommandError
from klamm.faults.fault import PRODUCTION_LOG_START as START
from klamm_tools.testing import Cluster
from tests.deadline import DEADLINE_S

pytestmark = pytest.mark.process

CLASSIC = {"heartbeat.interval.ms": 100}
PROTOCOLS = pytest.mark.parametrize(
    "protocol",
    [
        CLASSIC,
        {**CLASSIC, "partition.assignment.strategy": "cooperative-sticky"},
        {"group.protocol": "consumer"},
    ],
    ids=["eager", "cooperative", "consumer"],
)


class Reader:
    """A consumer of `orders` that never commits by itself, and what has happened to it."""

    def __init__(self, kafka: Cluster, settings: dict[str, Any]) -> None:
        self.events: list[str] = []
        self.last: Message | None = None
        self._kafka = kafka
        fixed = {"group.id": "shop", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        self.consumer = Consumer(
            {**kafka.client_settings, **fixed, "fetch.wait.max.ms": 20, **settings}
        )
        callbacks = {f"on_{name}": partial(self._on, name) for name in ("assign", "revoke", "lost")}
        self.consumer.subscribe(["orders"], **callbacks)

    def _on(self, event: str, _: Consumer, partitions: list[TopicPartition]) -> None:
        self.events += [event] if partitions else []

    def until(self, count: int) -> list[str]:
        """Poll until there are that many events, and return them."""

        def poll() -> bool:
            if (message := self.consumer.poll(0.01)) is not None and not message.error():
                self.last = message
                self.events.append((message.value() or b"").decode())
            return len(self.events) >= count

        self._kafka.until(poll, f"{count} events")
        return self.events


@contextmanager
def reading(kafka: Cluster, settings: dict[str, Any]) -> Iterator[Reader]:
    kafka.create_topic("orders")
    kafka.produce("orders", "a")
    reader = Reader(kafka, settings)
    with closing(reader.consumer):
        yield reader


@PROTOCOLS
def test_a_rebalance_takes_the_partitions_and_gives_them_back(
    kafka: Cluster, protocol: dict[str, Any]
) -> None:
    with reading(kafka, protocol) as reader:
        reader.until(2)
        kafka.rebalance("shop")
        assert reader.until(5) == ["assign", "a", "revoke", "assign", "a"]


@PROTOCOLS
def test_a_fault_rebalances_the_group_when_it_has_fetched_records(
    kafka: Cluster, protocol: dict[str, Any]
) -> None:
    fault = kafka.fault("Fetch", then="rebalance")
    with reading(kafka, protocol) as reader:
        reader.until(2)
        kafka.until(lambda: reader.until(len(reader.events) + 1)[-3:] == ["revoke", "assign", "a"])
    assert fault.hits == 1


@PROTOCOLS
def test_the_commit_of_an_expelled_member_is_refused(
    kafka: Cluster, protocol: dict[str, Any]
) -> None:
    kafka.fault("OffsetCommit", then="member expelled", when="before")
    with reading(kafka, protocol) as reader:
        reader.until(2)
        assert reader.last is not None
        with pytest.raises(KafkaException, match="UNKNOWN_MEMBER_ID"):
            reader.consumer.commit(message=reader.last, asynchronous=False)
        assert reader.until(5) == ["assign", "a", "lost", "assign", "a"]


def test_a_group_without_members_is_named(kafka: Cluster) -> None:
    with pytest.raises(
        CommandError, match="Consumer group 'nobody' does not exist or has no members"
    ):
        kafka.expel("nobody")


COPIES = """
import os, signal
from confluent_kafka import Consumer, Producer

servers = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "client.id": "copy"}
reading = {"group.id": "copy", "auto.offset.reset": "earliest", "enable.auto.commit": False}
producer, consumer, signals = Producer(servers), Consumer({**servers, **reading}), []
signal.signal(signal.SIGTERM, lambda *_: signals.append(1))
consumer.subscribe(["orders"])
print("started")
while not signals:
    if (order := consumer.poll(0.05)) is not None:
        producer.produce("copies", order.value())
        producer.flush()
        consumer.commit(order, asynchronous=False)
consumer.close()
"""


@pytest.mark.parametrize(
    ("api", "when", "then", "copies"),
    [
        ("Produce", "before", "application killed", ["a"]),
        ("Produce", "after", "application killed", ["a", "a"]),
        ("OffsetCommit", "before", "application killed", ["a", "a"]),
        ("OffsetCommit", "after", "application killed", ["a"]),
        ("Produce", "before", "application stopped", ["a"]),
    ],
)
def test_an_application_is_ended_at_a_request_and_started_again(
    kafka: Cluster, api: str, when: str, then: str, copies: list[str]
) -> None:
    for topic in ("orders", "copies"):
        kafka.create_topic(topic)
    kafka.produce("orders", "a")
    kafka.fault(api, client_id="copy", then=then, when=when)
    with kafka.application([sys.executable, "-c", COPIES]) as copying:
        kafka.until(lambda: copying.output.count("started") == 2)
        kafka.produce("orders", "b")
        kafka.until(lambda: "b" in kafka.records("copies"))
    assert kafka.records("copies") == [*copies, "b"]


def test_a_production_log_begins_at_a_large_offset_and_has_gaps(kafka: Cluster) -> None:
    kafka.fault(then="production log", times=None)
    kafka.create_topic("orders")
    consumer = Consumer({**kafka.client_settings, "group.id": "shop"})
    with closing(consumer):
        partition = TopicPartition("orders", 0)
        assert consumer.get_watermark_offsets(partition, DEADLINE_S) == (START, START)
        kafka.produce("orders", "a", "b", linger_ms=100)
        # The last two markers are appended after the acknowledgement, and have to be replicated.
        with_markers = (START, START + 5)
        kafka.until(lambda: consumer.get_watermark_offsets(partition, DEADLINE_S) == with_markers)
    offsets: list[int | None] = []
    producer = Producer({**kafka.client_settings, "enable.idempotence": True, "linger.ms": 100})
    for value in "cd":
        producer.produce("orders", value, on_delivery=lambda _, one: offsets.append(one.offset()))
    producer.flush(DEADLINE_S)
    expected = [(START, "a"), (START + 2, "b"), *zip(offsets, "cd", strict=True)]
    assert kafka.records("orders", "offset", "value") == expected
    with kafka.killed(kafka.leader("orders")):
        assert kafka.records("orders", "offset", "value") == expected


@pytest.mark.parametrize(("api", "then"), [(None, "production log"), ("Produce", "tombstone")])
def test_a_fault_stores_nothing_of_a_refused_batch(
    kafka: Cluster, api: str | None, then: str
) -> None:
    kafka.create_topic("orders", cleanup_policy="compact")
    kafka.fault(api, then=then, times=None)
    with pytest.raises(RuntimeError, match="INVALID_RECORD"):
        kafka.produce("orders", "no key", "none either", linger_ms=100)
    assert kafka.records("orders") == []


def test_a_marker_at_the_end_of_a_log_is_no_lag(kafka: Cluster) -> None:
    kafka.fault(then="production log", times=None)
    with reading(kafka, CLASSIC) as reader:
        reader.until(2)
        assert reader.last is not None
        assert kafka.group("shop").lag > 0
        reader.consumer.commit(message=reader.last, asynchronous=False)
        assert kafka.group("shop").lag == 0


@pytest.mark.parametrize(
    ("then", "first"),
    [
        ("tombstone", [("k", None, []), ("k", "a", [])]),
        ("undecodable value", [("k", UNDECODABLE_VALUE.decode("latin-1"), []), ("k", "a", [])]),
        ("no key", [(None, "a", [])]),
        ("null header", [("k", "a", [("klamm-null", None)])]),
    ],
)
def test_odd_records(kafka: Cluster, then: str, first: list[object]) -> None:
    kafka.create_topic("orders")
    kafka.fault("Produce", then=then)
    settings = {"enable.idempotence": True, "compression.type": "gzip"}
    producer = Producer({**kafka.client_settings, **settings})
    for value in "ab":
        producer.produce("orders", value, key="k")
        producer.flush(DEADLINE_S)
    stored = kafka.records("orders", "key", "value", "headers", text=False)
    assert [
        (key and key.decode(), value and value.decode("latin-1"), headers)
        for key, value, headers in stored
    ] == [*first, ("k", "b", [])]
