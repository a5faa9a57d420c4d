"""Common clients with their default settings read all records, once and in order.

Each client is given the address of one broker. Each partition gets ascending numbers, and must
return exactly these.
"""

import asyncio
import shutil
import subprocess
import time
from collections.abc import Callable, Iterable
from contextlib import closing
from importlib import import_module
from itertools import count
from typing import Any

import aiokafka
import confluent_kafka
import kafka
import pytest
from confluent_kafka.admin import AdminClient, NewTopic
from kafka.admin import KafkaAdminClient
from kafka.admin import NewTopic as KafkaNewTopic

from tests.deadline import PROCESSES_S, until
from tests.process.running import Running
from tests.process.workload import placed

pytestmark = pytest.mark.process

RECORDS = 20_000
PARTITIONS = 3
SETTINGS: list[dict[str, Any]] = [
    *({"acks": acks} for acks in (0, 1, "all")),
    *({"compression_type": codec} for codec in ("gzip", "snappy", "lz4", "zstd")),
    {"enable_idempotence": True},
]
SENTENCE_MAX = 2_000
KCAT_PADDING = "\n" * 8_192
"""kcat reads its input in blocks, and skips empty lines. These complete the last block."""

Read = list[tuple[int, int]]
"""(partition, value) in the order of reading."""


def assert_whole(read: Iterable[tuple[int, int]], records: int = RECORDS) -> None:
    """Check that the values from 0 to records - 1 were read, each in partition value % PARTITIONS,
    in order."""
    of: dict[int, list[int]] = {partition: [] for partition in range(PARTITIONS)}
    for partition, value in read:
        of[partition].append(value)
    for partition, values in of.items():
        assert values == list(range(partition, records, PARTITIONS)), f"partition {partition}"


def confluent_send(bootstrap: str, topic: str, records: int = RECORDS, **config: str) -> None:
    failed: list[str] = []

    def answered(error: confluent_kafka.KafkaError | None, _: confluent_kafka.Message) -> None:
        if error is not None:
            failed.append(str(error))

    keys = {key.replace("_", "."): text for key, text in config.items()}
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, **keys})
    for value in range(records):
        while True:
            try:
                producer.produce(
                    topic, b"%d" % value, partition=value % PARTITIONS, on_delivery=answered
                )
            except BufferError:
                producer.poll(0.05)
            else:
                break
    assert producer.flush(PROCESSES_S) == 0
    assert failed == []


def confluent_read(bootstrap: str, topic: str, records: int = RECORDS) -> Read:
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": bootstrap, "group.id": topic, "enable.auto.commit": False}
    )
    consumer.assign(
        [confluent_kafka.TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)]
    )
    read: Read = []
    try:
        deadline = time.monotonic() + PROCESSES_S
        while len(read) < records and time.monotonic() < deadline:
            for message in consumer.consume(10_000, 0.2):
                assert message.error() is None, message.error()
                found = placed(message)
                read.append((found.partition, found.value))
        assert sum(place.offset for place in consumer.commit(asynchronous=False)) == records
    finally:
        consumer.close()
    return read


@pytest.fixture
def one_broker(cluster: Running) -> Callable[[], str]:
    """Returns the address of another broker at each call."""
    return lambda: cluster.address(cluster.brokers[next(_turn) % len(cluster.brokers)])


_turn = count()


@pytest.mark.smoke
@pytest.mark.parametrize("config", SETTINGS, ids=str)
def test_confluent_kafka(one_broker: Callable[[], str], config: dict[str, Any]) -> None:
    topic = f"confluent-{SETTINGS.index(config)}"
    admin = AdminClient({"bootstrap.servers": one_broker()})
    for made in admin.create_topics([NewTopic(topic, PARTITIONS)]).values():
        made.result(PROCESSES_S)
    confluent_send(one_broker(), topic, **config)
    assert_whole(confluent_read(one_broker(), topic))


@pytest.mark.smoke
def test_confluent_kafka_deletes_records(cluster: Running) -> None:
    """They are deleted on all replicas, and a consumer begins after them."""
    cluster.fresh_topic("deleted", PARTITIONS)
    confluent_send(cluster.bootstrap_servers, "deleted")
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap_servers})
    before = confluent_kafka.TopicPartition("deleted", 0, 40)
    (done,) = admin.delete_records([before], request_timeout=PROCESSES_S).values()
    assert done.result(PROCESSES_S).low_watermark == 40
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": cluster.bootstrap_servers, "group.id": "ends"}
    )
    try:
        assert consumer.get_watermark_offsets(before, timeout=PROCESSES_S)[0] == 40
    finally:
        consumer.close()


@pytest.mark.smoke
@pytest.mark.parametrize("config", SETTINGS, ids=str)
def test_kafka_python(one_broker: Callable[[], str], config: dict[str, Any]) -> None:
    topic = f"kafka-python-{SETTINGS.index(config)}"
    with closing(KafkaAdminClient(bootstrap_servers=one_broker())) as admin:
        admin.create_topics([KafkaNewTopic(topic, PARTITIONS, 3)])
    kafka_python_send(one_broker(), topic, 3_000, **config)
    assert_whole(kafka_python_read(one_broker(), topic, 3_000), 3_000)


def kafka_python_send(
    bootstrap: str, topic: str, records: int = RECORDS, **config: int | str
) -> None:
    producer = kafka.KafkaProducer(bootstrap_servers=bootstrap, **config)
    try:
        sent = [
            producer.send(topic, b"%d" % value, partition=value % PARTITIONS)
            for value in range(records)
        ]
        producer.flush(PROCESSES_S)
        assert all(row.succeeded() for row in sent)
    finally:
        producer.close()


def kafka_python_read(bootstrap: str, topic: str, records: int = RECORDS) -> Read:
    consumer = kafka.KafkaConsumer(
        bootstrap_servers=bootstrap, group_id=topic, auto_offset_reset="earliest"
    )
    consumer.assign([kafka.TopicPartition(topic, partition) for partition in range(PARTITIONS)])
    read: Read = []
    try:
        deadline = time.monotonic() + PROCESSES_S
        while len(read) < records and time.monotonic() < deadline:
            for batch in consumer.poll(200, 20_000).values():
                read.extend((row.partition, int(row.value)) for row in batch)
        consumer.commit()
    finally:
        consumer.close()
    return read


@pytest.mark.smoke
@pytest.mark.parametrize("acks", [0, 1, "all"])
async def test_aiokafka(cluster: Running, one_broker: Callable[[], str], acks: int | str) -> None:
    topic = f"aiokafka-{acks}"
    records = 5_000
    cluster.fresh_topic(topic, PARTITIONS)
    async with (
        asyncio.timeout(PROCESSES_S),
        aiokafka.AIOKafkaProducer(bootstrap_servers=one_broker(), acks=acks) as producer,
    ):
        sent = [
            await producer.send(topic, b"%d" % value, partition=value % PARTITIONS)
            for value in range(records)
        ]
        await asyncio.gather(*sent)
    consumer = aiokafka.AIOKafkaConsumer(
        bootstrap_servers=one_broker(), group_id=topic, auto_offset_reset="earliest"
    )
    consumer.assign([aiokafka.TopicPartition(topic, partition) for partition in range(PARTITIONS)])
    read: Read = []
    async with asyncio.timeout(PROCESSES_S), consumer:
        while len(read) < records:
            for batch in (await consumer.getmany(timeout_ms=200)).values():
                read.extend((row.partition, int(row.value)) for row in batch)
    assert_whole(read, records)


@pytest.mark.smoke
@pytest.mark.parametrize("module", ["faststream.kafka", "faststream.confluent"])
async def test_faststream(one_broker: Callable[[], str], module: str) -> None:
    """An application that replies to each message of one topic in another, with consumer groups."""
    name = module
    found = set[int]()
    count = 50
    done = asyncio.Event()
    broker = import_module(module).KafkaBroker(one_broker(), logger=None)

    @broker.subscriber(f"{name}.in", group_id=f"{name}.doubles", auto_offset_reset="earliest")
    @broker.publisher(f"{name}.out")
    async def double(number: int) -> int:
        return 2 * number

    @broker.subscriber(f"{name}.out", group_id=f"{name}.reads", auto_offset_reset="earliest")
    async def read(number: int) -> None:
        found.add(number)
        if len(found) == count:
            done.set()

    async with asyncio.timeout(PROCESSES_S), broker:
        await broker.start()
        for number in range(count):
            await broker.publish(number, f"{name}.in")
        await done.wait()
    assert found == {2 * number for number in range(count)}


@pytest.mark.parametrize("acks", ["0", "1", "all"])
def test_kcat(one_broker: Callable[[], str], acks: str) -> None:
    """kcat chooses partitions by itself. The topic is created automatically, as is Kafka's
    default."""
    kcat = shutil.which("kcat") or shutil.which("kafkacat")
    if kcat is None:
        pytest.skip("kcat is not installed (Debian: apt-get install kcat)")
    topic = f"kcat-{acks}"
    lines = "".join(f"{value}\n" for value in range(RECORDS))
    produce = [kcat, "-b", one_broker(), "-P", "-t", topic, "-X", f"acks={acks}"]
    consume = [kcat, "-b", one_broker(), "-C", "-t", topic, "-o", "beginning", "-e", "-q"]

    def has_all_records() -> bool:
        read = subprocess.run(consume, capture_output=True, timeout=PROCESSES_S, check=False)
        return len(read.stdout.splitlines()) >= RECORDS

    # The producer stays connected until its records have arrived. If it exited with an unread
    # Metadata response, its kernel would reset the connection, which discards acks=0 requests.
    with subprocess.Popen(produce, stdin=subprocess.PIPE, text=True) as producer:
        assert producer.stdin is not None
        producer.stdin.write(lines + KCAT_PADDING)
        producer.stdin.flush()
        until(has_all_records, "kcat's records")
    assert producer.returncode == 0
    told = type_kcat(*consume)
    assert [int(line) for line in told.splitlines()] == list(range(RECORDS))


def type_kcat(*arguments: str, stdin: str = "") -> str:
    done = subprocess.run(
        arguments, input=stdin, capture_output=True, text=True, timeout=PROCESSES_S, check=False
    )
    assert done.returncode == 0, done.stderr[-SENTENCE_MAX:]
    return done.stdout
