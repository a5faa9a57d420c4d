"""The cost of TLS and ACLs: a cluster with one broker, with and without them, measured in turns.

    python -m benchmarks.security

records sent and read    MB a second, with records of 1 KB
one record at a time     milliseconds until it is acknowledged, with acks=all
"""

import statistics
import time
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition

from klamm.testing import Cluster

ROUNDS = 5
RECORDS = 60_000
RECORD_BYTES = 1_000
SINGLE = 300
TIMEOUT_S = 60.0


def sent(settings: dict[str, Any], topic: str) -> float:
    """Returns MB a second."""
    producer = Producer({**settings, "queue.buffering.max.messages": 2 * RECORDS})
    producer.list_topics(topic, TIMEOUT_S)
    record = b"x" * RECORD_BYTES
    began = time.monotonic()
    for _ in range(RECORDS):
        producer.produce(topic, record)
    assert producer.flush(TIMEOUT_S) == 0
    return RECORDS * RECORD_BYTES / 1e6 / (time.monotonic() - began)


def read(settings: dict[str, Any], topic: str) -> float:
    """Returns MB a second."""
    consumer = Consumer({**settings, "group.id": "bench"})
    consumer.assign([TopicPartition(topic, 0, 0)])
    left = RECORDS - len(consumer.consume(1, TIMEOUT_S))
    began = time.monotonic()
    while left > 0:
        left -= len(consumer.consume(10_000, 0.1))
    took_s = time.monotonic() - began
    consumer.close()
    return RECORDS * RECORD_BYTES / 1e6 / took_s


def single(settings: dict[str, Any], topic: str) -> float:
    """Returns the median in milliseconds."""
    producer = Producer({**settings, "linger.ms": 0})
    took = []
    for _ in range(SINGLE):
        began = time.monotonic()
        producer.produce(topic, b"x")
        producer.flush(TIMEOUT_S)
        took.append((time.monotonic() - began) * 1_000)
    return statistics.median(took)


def main() -> None:
    figures: dict[tuple[str, str], list[float]] = {}
    with (
        Cluster(brokers=1, controllers=1) as plain,
        Cluster(brokers=1, controllers=1, secure=True) as secure,
    ):
        clusters = {"plain": plain, "secure": secure}
        for number in range(ROUNDS):
            for name, cluster in clusters.items():
                topic = f"bench-{number}"
                cluster.create_topic(topic)
                for what, measure in (("send", sent), ("read", read), ("single", single)):
                    value = measure(cluster.client_settings, topic)
                    figures.setdefault((what, name), []).append(value)
    for what, unit in (("send", "MB/s"), ("read", "MB/s"), ("single", "ms")):
        told = {name: statistics.median(figures[what, name]) for name in clusters}
        ratio = told["secure"] / told["plain"]
        print(f"{what:8}{told['plain']:8.1f}{told['secure']:8.1f} {unit:5} {ratio:.2f}")


if __name__ == "__main__":
    main()
