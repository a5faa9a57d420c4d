"""The throughput and latency of records, for any running clusters, such as Klamm and Apache Kafka.

    python -m benchmarks.records klamm=localhost:9092 kafka=localhost:19092

produce   MB a second with acks=all and as many records as possible
consume   MB a second from the beginning, in batches that are the same in all clusters
fetch     the same with plain Fetch requests. No records are decoded, so the brokers are the limit
one       milliseconds until a single record is acknowledged

Topics have as many replicas as the cluster has brokers, but at most three. The client is
librdkafka, except for `fetch`. The clusters are warmed up, and measured in turns.
`python -m benchmarks.nodes` starts a cluster of either system.
"""

import asyncio
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from uuid import uuid4

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.warm_up import warm_up
from klamm.common.log.record_batch import iter_batches
from klamm.common.net.kafka_link import KafkaLink
from klamm.common.protocol.api import ApiKey
from klamm.common.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic

ROUNDS = 3
MEGABYTES = 400
"""Records produced and consumed in a round, for each record size."""
SIZES = (1_000, 100)
SINGLE = 5_000
"""Records that are sent one at a time in a round."""
PARTITIONS = 6
BATCH = 10_000
STORED_BATCH = 1_000
"""Records in a batch that is consumed. It is fixed, because a cluster with faster acknowledgements
gets smaller batches, which take longer to read."""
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
def new_topic(where: str, configs: Mapping[str, str] | None = None) -> Iterator[str]:
    """A topic that is deleted after the block, so that the rounds do not fill the disk."""
    name = f"bench-{uuid4().hex}"
    admin = AdminClient({"bootstrap.servers": where})
    replicas = min(3, len(admin.list_topics(timeout=TIMEOUT_S).brokers))
    # Kafka would otherwise keep the files of a deleted topic for a minute.
    all_configs = {"file.delete.delay.ms": "0", **(configs or {})}
    topic = NewTopic(name, PARTITIONS, replicas, config=all_configs)
    admin.create_topics([topic])[name].result(TIMEOUT_S)
    yield name
    admin.delete_topics([name])[name].result(TIMEOUT_S)


def produce(where: str, topic: str, size: int, megabytes: int = MEGABYTES, **batches: int) -> float:
    """Returns MB a second."""
    settings = {"bootstrap.servers": where, "linger.ms": 5, "queue.buffering.max.messages": 500_000}
    settings |= {key.replace("_", "."): value for key, value in batches.items()}
    producer = Producer(settings)
    value = b"x" * size
    began = time.monotonic()
    for _ in range(megabytes * 1_000_000 // size):
        while True:
            try:
                producer.produce(topic, value)
                break
            except BufferError:
                producer.poll(0.1)
    if left := producer.flush(TIMEOUT_S):
        raise SystemExit(f"{where}: {left} records were not acknowledged within {TIMEOUT_S} s")
    return megabytes / (time.monotonic() - began)


def consume(where: str, topic: str, size: int) -> float:
    """Returns MB a second, measured from the first record on."""
    consumer = Consumer({"bootstrap.servers": where, "group.id": "bench", **NO_BACK_OFF})
    consumer.assign(
        [TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)]
    )
    wanted = MEGABYTES * 1_000_000 // size
    left = wanted - len(consumer.consume(1, TIMEOUT_S))
    began = time.monotonic()
    while left > 0:
        found = len(consumer.consume(min(left, BATCH), TIMEOUT_S))
        if not found:
            raise SystemExit(f"{where}: no record came within {TIMEOUT_S} s")
        left -= found
    took_s = time.monotonic() - began
    consumer.close()
    return MEGABYTES / took_s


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
            response = await link.ask(ApiKey.FETCH, FETCH_VERSION, request, TIMEOUT_MS)
            for result in response.responses[0].partitions:
                if result.error_code:
                    raise SystemExit(f"{host}:{port}: Fetch got error code {result.error_code}")
                number = result.partition_index
                for header, _ in iter_batches(result.records):
                    count += header.next_offset - offsets[number]
                    offsets[number] = header.next_offset
                if offsets[number] >= result.high_watermark:
                    offsets[number] = 0
    return count


async def fetch(where: str, topic: str, size: int) -> float:
    """Returns MB a second, from all leaders together."""
    metadata = AdminClient({"bootstrap.servers": where}).list_topics(topic, TIMEOUT_S)
    by_leader = defaultdict(list)
    for number, partition in metadata.topics[topic].partitions.items():
        leader = metadata.brokers[partition.leader]
        by_leader[str(leader.host), leader.port].append(number)
    began = time.monotonic()
    counts = await asyncio.gather(
        *(fetch_from(host, port, topic, numbers) for (host, port), numbers in by_leader.items())
    )
    return sum(counts) * size / 1_000_000 / (time.monotonic() - began)


def one_by_one(where: str, count: int = SINGLE, configs: Mapping[str, str] | None = None) -> float:
    """Returns the median in milliseconds."""
    producer = Producer({"bootstrap.servers": where, "linger.ms": 0})
    took = []
    with new_topic(where, configs) as topic:
        for _ in range(count):
            began = time.monotonic()
            producer.produce(topic, b"x" * 100)
            producer.flush(TIMEOUT_S)
            took.append((time.monotonic() - began) * 1_000)
    return statistics.median(took)


def throughput(where: str) -> dict[str, float]:
    """One round. Returns MB a second, by what was measured."""
    rates = {}
    for size in SIZES:
        with new_topic(where) as topic:
            rates[f"produce, {size} B: MB/s"] = produce(where, topic, size)
        with new_topic(where) as topic:
            produce(where, topic, size, linger_ms=1_000, batch_num_messages=STORED_BATCH)
            rates[f"consume, {size} B: MB/s"] = consume(where, topic, size)
            rates[f"fetch, {size} B: MB/s"] = asyncio.run(fetch(where, topic, size))
    return rates


def main(arguments: list[str]) -> None:
    clusters = dict(argument.split("=", 1) for argument in arguments if "=" in argument)
    if not clusters:
        raise SystemExit(__doc__)
    for name, where in clusters.items():
        # Large batches take too few requests to get the code of a request compiled.
        warm_up(f"{name} with single records", one_by_one, where)
        warm_up(f"{name} with batches", throughput, where)
    figures: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for _ in range(ROUNDS):
        for name, where in clusters.items():
            figures["one record: ms"][name].append(one_by_one(where))
            for what, rate in throughput(where).items():
                figures[what][name].append(rate)
    for what, by_name in figures.items():
        cells = (f"{name} {statistics.median(values):.2f}" for name, values in by_name.items())
        print(f"{what:24}", "  ".join(cells))


if __name__ == "__main__":
    main(sys.argv[1:])
