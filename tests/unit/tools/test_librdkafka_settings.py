"""The configuration of Kafka's Java clients works with librdkafka."""

import pytest
from confluent_kafka import Consumer, Producer

from klamm.admin.librdkafka import consumer_settings, producer_settings
from klamm.common.config.sources import from_file
from klamm.tools import clients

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


def test_every_common_key_is_used(capsys: pytest.CaptureFixture[str]) -> None:
    errors = clients.Errors()

    of_producer = producer_settings(from_file("producer.properties", PRODUCER))
    clients.create(Producer, of_producer, "127.0.0.1:1", errors)
    of_consumer = consumer_settings(from_file("consumer.properties", CONSUMER))
    clients.create(Consumer, of_consumer, "127.0.0.1:1", errors).close()

    assert capsys.readouterr().err == ""
    assert of_producer["sasl.username"] == "alice"


def test_a_key_that_librdkafka_lacks_is_named(capsys: pytest.CaptureFixture[str]) -> None:
    settings = producer_settings(from_file("x", "interceptor.classes=com.example.Mine"))

    clients.create(Producer, settings, "127.0.0.1:1", clients.Errors())

    assert "WARN interceptor.classes has no effect" in capsys.readouterr().err


@pytest.mark.parametrize("other", ["acks=1", "retries=0"])
def test_the_producer_is_idempotent_unless_that_is_excluded(other: str) -> None:
    assert producer_settings([])["enable.idempotence"] is True
    assert producer_settings(from_file("x", other))["enable.idempotence"] is False
