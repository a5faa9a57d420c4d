"""The configuration of Kafka's Java clients works with librdkafka."""

from collections.abc import Callable
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer

from klamm.common.errors import StartError
from klamm.config.sources import from_file
from klamm_tools.admin_client.librdkafka import consumer_settings, producer_settings
from klamm_tools.kafka_cli import clients, command
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.line_reader import Record
from klamm_tools.kafka_cli.topic_producer import BY_KEY, Partitioner

STRATEGY = "partition.assignment.strategy=org.apache.kafka.clients.consumer."
CLASS = "partitioner.class"

PRODUCER = """
bootstrap.servers=elsewhere:9092
key.serializer=org.apache.kafka.common.serialization.StringSerializer
acks=all
batch.size=16384
buffer.memory=33554432
compression.type=zstd
delivery.timeout.ms=30000
enable.idempotence=true
linger.ms=5
max.block.ms=60000
max.in.flight.requests.per.connection=5
max.request.size=1048576
metadata.max.age.ms=300000
reconnect.backoff.ms=50
request.timeout.ms=30000
retries=3
retry.backoff.ms=100
send.buffer.bytes=131072
security.protocol=SASL_PLAINTEXT
sasl.mechanism=PLAIN
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
    username="alice" password="secret";
"""
CONSUMER = """
value.deserializer=org.apache.kafka.common.serialization.StringDeserializer
auto.offset.reset=earliest
client.rack=a
enable.auto.commit=false
fetch.max.bytes=52428800
fetch.max.wait.ms=500
fetch.min.bytes=1
group.id=billing
group.protocol=CLASSIC
isolation.level=read_committed
max.partition.fetch.bytes=1048576
max.poll.interval.ms=300000
receive.buffer.bytes=65536
request.timeout.ms=30000
session.timeout.ms=45000
"""


def producer(text: str) -> dict[str, Any]:
    """The settings for these properties, which librdkafka has accepted."""
    settings = producer_settings(from_file("x", text), command.no_effect)
    clients.create(Producer, settings, "127.0.0.1:1", clients.Errors())
    return settings


def consumer(text: str) -> dict[str, Any]:
    """The same for a consumer."""
    settings = consumer_settings(from_file("x", f"group.id=g\n{text}"), command.no_effect)
    clients.create(Consumer, settings, "127.0.0.1:1", clients.Errors()).close()
    return settings


def test_every_common_key_is_used(capsys: pytest.CaptureFixture[str]) -> None:
    assert producer(PRODUCER)["sasl.username"] == "alice"
    consumer(CONSUMER)
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    ("create", "properties", "key", "expected"),
    [
        (producer, "", "batch.size", "16384"),
        (producer, "", "queue.buffering.max.kbytes", "32768"),
        (producer, "", "enable.idempotence", "true"),
        (producer, "acks=1", "enable.idempotence", "false"),
        (producer, "retries=0", "enable.idempotence", "false"),
        (producer, "acks=1", "max.in.flight.requests.per.connection", "5"),
        (producer, "batch.size=0", "batch.size", "1"),
        (producer, "retry.backoff.ms=0", "retry.backoff.ms", "1"),
        (producer, "send.buffer.bytes=-1", "socket.send.buffer.bytes", "0"),
        (producer, "connections.max.idle.ms=-1", "connections.max.idle.ms", "0"),
        (producer, "metadata.max.age.ms=5000", "topic.metadata.refresh.interval.ms", "5000"),
        (producer, "request.timeout.ms=1500", "socket.timeout.ms", "1500"),
        (producer, "compression.type=gzip\ncompression.gzip.level=9", "compression.level", "9"),
        (producer, "transactional.id=a", "delivery.timeout.ms", "60000"),
        (consumer, "", "isolation.level", "read_uncommitted"),
        (consumer, "", "check.crcs", "true"),
        (consumer, "", "partition.assignment.strategy", "range"),
        (consumer, "auto.offset.reset=none", "auto.offset.reset", "error"),
        (consumer, "auto.offset.reset=by_duration:PT1H", "auto.offset.reset", "earliest"),
        (consumer, "fetch.max.bytes=5000", "fetch.max.bytes", "5000"),
        (consumer, f"{STRATEGY}RoundRobinAssignor", STRATEGY.partition("=")[0], "roundrobin"),
    ],
)
def test_defaults_and_values_are_those_of_java(
    create: Callable[[str], dict[str, Any]],
    properties: str,
    key: str,
    expected: str,
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert create(properties)[key] == expected
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    ("create", "properties", "name"),
    [
        (producer, "interceptor.classes=com.example.Mine", "interceptor.classes"),
        (producer, "value.serializer=com.example.Mine", "value.serializer"),
        (producer, "compression.zstd.level=5", "compression.zstd.level"),
        (consumer, "max.poll.interval.ms=10000", "max.poll.interval.ms"),
        (consumer, "max.poll.records=1", "max.poll.records"),
        (consumer, f"{STRATEGY}RangeAssignor,a.CooperativeStickyAssignor", "StickyAssignor"),
    ],
)
def test_what_has_no_effect_is_named(
    create: Callable[[str], object], properties: str, name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    create(properties)
    assert f"{name} has no effect" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("properties", "why"),
    [
        (f"{STRATEGY}StickyAssignor", "supports only RangeAssignor"),
        ("auto.offset.reset=by_duration:-PT1H", "must look like by_duration:PT1H30M"),
        ("fetch.max.wait.ms=soon", "fetch.max.wait.ms must be an integer"),
    ],
)
def test_wrong_values_are_refused(properties: str, why: str) -> None:
    with pytest.raises(StartError, match=why):
        consumer(properties)


def _partitions(properties: dict[str, str], key: bytes | None) -> list[int]:
    partitioner = Partitioner({"batch.size": "1000", **properties})
    available = iter(([0], [1], [2])).__next__ if not properties.get(CLASS) else lambda: [0, 2]
    return [partitioner.choose(Record(key, b"x" * 500, []), available) for _ in range(5)]


def test_partitions_are_chosen_as_by_java() -> None:
    assert _partitions({}, None) == [0, 0, 1, 1, 2]
    assert _partitions({}, b"") == [BY_KEY] * 5
    assert _partitions({"partitioner.ignore.keys": "true"}, b"k") == [0, 0, 1, 1, 2]
    assert _partitions({CLASS: "a.RoundRobinPartitioner"}, b"k") == [0, 2, 0, 2, 0]
    with pytest.raises(ToolError, match="cannot load Java classes"):
        Partitioner({CLASS: "com.example.Mine"})
