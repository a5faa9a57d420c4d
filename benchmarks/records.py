"""The producers and consumers of `throughput.py` and `security.py`.

They use librdkafka, except for `fetch`. Each function takes the client's settings, which include
the cluster's address. `size` is the size of a record's value, in bytes.
"""

import asyncio
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from uuid import uuid4

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from klamm.net.kafka_link import KafkaLink
from klamm.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from klamm.storage.record_batch import iter_batches

Settings = Mapping[str, str]

PARTITIONS = 6
BATCH = 10_000
EQUAL_BATCHES = {"linger.ms": "1000", "batch.num.messages": "1000"}
"""Producer settings for records that will be consumed. Without them, a cluster with faster
acknowledgements would get smaller batches, which take longer to read."""
PROMPT_DELETION = {"file.delete.delay.ms": "0"}
"""Without this topic setting, Kafka keeps the files of a deleted topic for a minute."""
TIMEOUT_S = 60.0
TIMEOUT_MS = 60_000
FETCH_S = 2.0
FETCH_VERSION = 12
PARTITION_FETCH_BYTES = 1024 * 1024
"""The default of max.partition.fetch.bytes."""
NO_BACK_OFF = {"queued.min.messages": 10_000_000, "queued.max.messages.kbytes": 2_000_000}
"""When its queue is full, librdkafka stops fetching for a second, so the faster broker would get
the lower rate. With these limits, the queue holds all records of a round."""


@contextmanager
def new_topic(settings: Settings, configs: Mapping[str, str] | None = None) -> Iterator[str]:
    """A topic that is deleted after the block, so that the rounds do not fill the disk."""
    name = f"bench-{uuid4().hex}"
    admin = AdminClient({**settings})
    replicas = min(3, len(admin.list_topics(timeout=TIMEOUT_S).brokers))
    all_configs = {**PROMPT_DELETION, **(configs or {})}
    topic = NewTopic(name, PARTITIONS, replicas, config=all_configs)
    admin.create_topics([topic])[name].result(TIMEOUT_S)
    yield name
    admin.delete_topics([name])[name].result(TIMEOUT_S)


def produce(settings: Settings, topic: str, size: int, megabytes: int) -> float:
    """Produce as fast as possible, with acks=all. Return the MB per second."""
    producer = Producer({"queue.buffering.max.messages": 500_000, **settings})
    value = b"x" * size
    # Finding the leaders of a new topic can take a second, which should not be measured.
    for partition in range(PARTITIONS):
        producer.produce(topic, value, partition=partition)
    flush(producer)
    began = time.monotonic()
    for _ in range(megabytes * 1_000_000 // size):
        while True:
            try:
                producer.produce(topic, value)
                break
            except BufferError:
                producer.poll(0.1)
    flush(producer)
    return megabytes / (time.monotonic() - began)


def consume(settings: Settings, topic: str, size: int, megabytes: int) -> float:
    """Consume from the beginning. Return the MB per second, from the first record on."""
    consumer = Consumer({**settings, "group.id": "bench", **NO_BACK_OFF})
    consumer.assign(
        [TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)]
    )
    wanted = megabytes * 1_000_000 // size
    left = wanted - len(consumer.consume(1, TIMEOUT_S))
    began = time.monotonic()
    while left > 0:
        found = len(consumer.consume(min(left, BATCH), TIMEOUT_S))
        if not found:
            raise TimeoutError(f"no record came within {TIMEOUT_S} s")
        left -= found
    took_s = time.monotonic() - began
    consumer.close()
    return megabytes / took_s


async def fetch_from(host: str, port: int, topic: str, partitions: list[int]) -> int:
    """Read partitions of one leader again and again for FETCH_S. Returns the number of records."""
    offsets = dict.fromkeys(partitions, 0)
    count = 0
    end_s = time.monotonic() + FETCH_S
    with closing(await KafkaLink.connect("bench", host, port, TIMEOUT_MS)) as link:
        while time.monotonic() < end_s:
            wanted = [
                FetchPartition(
                    partition=number, fetch_offset=offset, partition_max_bytes=PARTITION_FETCH_BYTES
                )
                for number, offset in offsets.items()
            ]
            request = FetchRequest(topics=[FetchTopic(topic=topic, partitions=wanted)])
            response = await link.send(FETCH_VERSION, request, TIMEOUT_MS)
            for result in response.responses[0].partitions:
                if result.error_code:
                    raise ConnectionError(
                        f"{host}:{port}: Fetch got error code {result.error_code}"
                    )
                number = result.partition_index
                for header, _ in iter_batches(result.received_records):
                    count += header.next_offset - offsets[number]
                    offsets[number] = header.next_offset
                if offsets[number] >= result.high_watermark:
                    offsets[number] = 0
    return count


async def fetch(settings: Settings, topic: str, size: int) -> float:
    """Fetch from all leaders without decoding any records. Return the MB per second."""
    metadata = AdminClient({**settings}).list_topics(topic, TIMEOUT_S)
    by_leader = defaultdict(list)
    for number, partition in metadata.topics[topic].partitions.items():
        leader = metadata.brokers[partition.leader]
        by_leader[str(leader.host), leader.port].append(number)
    began = time.monotonic()
    counts = await asyncio.gather(
        *(fetch_from(host, port, topic, numbers) for (host, port), numbers in by_leader.items())
    )
    return sum(counts) * size / 1_000_000 / (time.monotonic() - began)


def latency_s(settings: Settings, topic: str, count: int) -> float:
    """Send records one at a time. Return the median time until a record is acknowledged."""
    producer = Producer({**settings, "linger.ms": 0})

    def send() -> None:
        producer.produce(topic, b"x" * 100)
        flush(producer)

    return median_s(send, count)


def flush(producer: Producer) -> None:
    """Wait for a producer's outstanding records, for at most TIMEOUT_S."""
    if left := producer.flush(TIMEOUT_S):
        raise TimeoutError(f"{left} records were not acknowledged within {TIMEOUT_S} s")


def median_s(work: Callable[[], None], count: int) -> float:
    """Call `work` repeatedly, and return the median duration of a call."""
    times_s = []
    for _ in range(count):
        began_s = time.monotonic()
        work()
        times_s.append(time.monotonic() - began_s)
    return statistics.median(times_s)
