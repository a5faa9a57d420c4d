"""The effect of idle partitions on the latency of a record with acks=all, for any running clusters.

    python -m benchmarks.idle_partitions klamm=localhost:9092 kafka=localhost:19092

Measures a small record on the cluster as it is, and again with IDLE additional partitions with
three replicas each. The client is librdkafka. Each cluster is warmed up first.
"""

import statistics
import sys
import time
from collections.abc import Iterable
from uuid import uuid4

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.warm_up import warm_up

IDLE = 2_000
TOPIC_PARTITIONS = 100
SKIPPED = 100
"""The first records of a producer, which wait for its connections."""
RECORDS = 500


def create(where: str, topics: Iterable[NewTopic]) -> None:
    """Create topics one at a time, because Kafka limits the size of a request."""
    admin = AdminClient({"bootstrap.servers": where})
    for topic in topics:
        admin.create_topics([topic], request_timeout=60)[topic.topic].result()


def produce(where: str, topic: str) -> float:
    """The median time in milliseconds until all replicas have a record."""
    producer = Producer({"bootstrap.servers": where, "acks": "all", "linger.ms": 0})
    took = []
    for _ in range(SKIPPED + RECORDS):
        began = time.monotonic()
        producer.produce(topic, bytes(100))
        producer.flush()
        took.append((time.monotonic() - began) * 1_000)
    return statistics.median(took[SKIPPED:])


def main(arguments: list[str]) -> None:
    clusters = dict(argument.split("=", 1) for argument in arguments if "=" in argument)
    if not clusters:
        raise SystemExit(__doc__)
    for name, where in clusters.items():
        busy, *idle = (f"bench-{uuid4().hex}" for _ in range(1 + IDLE // TOPIC_PARTITIONS))
        create(where, [NewTopic(busy, 1, 3)])
        warm_up(name, produce, where, busy)
        before = produce(where, busy)
        create(where, (NewTopic(name, TOPIC_PARTITIONS, 3) for name in idle))
        after = produce(where, busy)
        ratio = after / before
        print(f"{name:10} {before:.1f} ms; {after:.1f} ms with {IDLE} more: {ratio:.2f} times")


if __name__ == "__main__":
    main(sys.argv[1:])
