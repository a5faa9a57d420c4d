"""Transactions on any running clusters, such as Klamm and Apache Kafka.

    python -m benchmarks.transactions klamm=localhost:9092 kafka=localhost:19092
    python -m benchmarks.transactions --pause 20 klamm=localhost:9092

one producer   milliseconds for a transaction with one record
PRODUCERS      transactions a second of several producers with different transactional ids
--pause        one producer runs for this many seconds, and the result is the longest time between
               two commits: kill its coordinator meanwhile, which is printed at the beginning

The client is librdkafka. The clusters are warmed up, and measured in turns.
"""

import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.warm_up import warm_up
from klamm.admin_client.kafka_client import CoordinatorType, KafkaClient
from klamm.common.config.security import PLAIN_TEXT

ROUNDS = 3
TRANSACTIONS = 300
"""Transactions of each producer in a round."""
PRODUCERS = 16
TIMEOUT_S = 60.0


def begun(where: str) -> tuple[Producer, str]:
    """A new producer and its transactional id."""
    name = f"bench-{uuid4().hex}"
    settings = {"bootstrap.servers": where, "transactional.id": name, "linger.ms": 0}
    producer = Producer(settings)
    producer.init_transactions(TIMEOUT_S)
    return producer, name


def commit(producer: Producer, topic: str, count: int) -> list[float]:
    """Milliseconds that each of `count` transactions took."""
    took = []
    for _ in range(count):
        began = time.monotonic()
        producer.begin_transaction()
        producer.produce(topic, b"x" * 100)
        producer.commit_transaction(TIMEOUT_S)
        took.append((time.monotonic() - began) * 1_000)
    return took


def commit_together(producers: list[Producer], topic: str) -> float:
    """Let all producers commit at the same time. Returns transactions a second."""
    count = TRANSACTIONS // 4
    began = time.monotonic()
    with ThreadPoolExecutor(len(producers)) as threads:
        list(threads.map(lambda producer: commit(producer, topic, count), producers))
    return len(producers) * count / (time.monotonic() - began)


def new_topic(where: str) -> str:
    name = f"bench-{uuid4().hex}"
    admin = AdminClient({"bootstrap.servers": where})
    admin.create_topics([NewTopic(name, 6)])[name].result(TIMEOUT_S)
    return name


def longest_pause_ms(where: str, seconds: float) -> float:
    """The longest time between two successive commits."""
    topic = new_topic(where)
    producer, name = begun(where)
    coordinator = KafkaClient.run(
        where,
        TIMEOUT_S,
        PLAIN_TEXT,
        lambda client: client.coordinator(CoordinatorType.TRANSACTION, name),
    )
    print(f"the coordinator is broker {coordinator.broker_id}", flush=True)
    commit(producer, topic, 10)
    end_s = time.monotonic() + seconds
    last_s = time.monotonic()
    longest_s = 0.0
    while last_s < end_s:
        try:
            commit(producer, topic, 1)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            producer.abort_transaction(TIMEOUT_S)
            continue
        longest_s = max(longest_s, time.monotonic() - last_s)
        last_s = time.monotonic()
    return 1_000 * longest_s


def main(arguments: list[str]) -> None:
    clusters = dict(argument.split("=", 1) for argument in arguments if "=" in argument)
    if not clusters:
        raise SystemExit(__doc__)
    if arguments[0] == "--pause":
        for name, where in clusters.items():
            print(f"{name:10} longest pause: {longest_pause_ms(where, float(arguments[1])):.0f} ms")
        return
    topics = {name: new_topic(where) for name, where in clusters.items()}
    producers = {
        name: [begun(where)[0] for _ in range(PRODUCERS)] for name, where in clusters.items()
    }
    alone: dict[str, list[float]] = {name: [] for name in clusters}
    together: dict[str, list[float]] = {name: [] for name in clusters}
    for name, topic in topics.items():
        warm_up(name, commit_together, producers[name], topic)
    for _ in range(ROUNDS):
        for name, topic in topics.items():
            alone[name] += commit(producers[name][0], topic, TRANSACTIONS)
            together[name].append(commit_together(producers[name], topic))
    for name in clusters:
        one = statistics.median(alone[name])
        rate = statistics.median(together[name])
        print(
            f"{name:10} one producer: {one:.1f} ms; {PRODUCERS}: {rate:.0f} transactions a second"
        )


if __name__ == "__main__":
    main(sys.argv[1:])
