"""A producer with `acks=all`, which test_chart.py runs in a pod: `python workload.py BOOTSTRAP`.

It sends a record to each partition of `orders` 20 times a second. For each line of standard input
it prints a line of JSON about the time since the previous one. At the end of the input it consumes
the topic, and prints how many acknowledged records are missing.
"""

import json
import select
import sys
import time
from functools import partial
from itertools import count

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition

TOPIC = "orders"
PARTITIONS = 6
PAUSE_S = 0.05
TIMEOUT_S = 120
PADDING = bytes(1_000)
"""So that a broker with a new volume has something to copy."""


def main(bootstrap: str) -> None:
    settings = {"enable.idempotence": True, "log_level": 0}
    producer = Producer({"bootstrap.servers": bootstrap, **settings})
    acknowledged: set[bytes | None] = set()
    waits: list[tuple[float, str, int | None]] = []
    errors: set[str] = set()

    def on_delivery(sent_s: float, error: KafkaError | None, record: Message) -> None:
        waits.append((time.monotonic() - sent_s, time.strftime("%X"), record.partition()))
        if error is None:
            acknowledged.add(record.key())
        else:
            errors.add(str(error))

    for number in count():
        for partition in range(PARTITIONS):
            key = f"{partition}-{number}"
            done = partial(on_delivery, time.monotonic())
            producer.produce(TOPIC, PADDING, key, partition, on_delivery=done)
        is_asked = select.select([sys.stdin], [], [], PAUSE_S)[0]
        producer.poll(0)
        if not is_asked:
            continue
        producer.flush()
        if not sys.stdin.readline():
            break
        partitions = producer.list_topics(TOPIC, TIMEOUT_S).topics[TOPIC].partitions.values()
        in_sync = min(len(partition.isrs) for partition in partitions)
        longest = dict(zip(("longest_wait_s", "ended_at", "partition"), max(waits), strict=True))
        say(**longest, errors=sorted(errors), in_sync=in_sync)
        waits.clear()
    say(acknowledged=len(acknowledged), lost=len(acknowledged - consume(bootstrap)))


def consume(bootstrap: str) -> set[bytes | None]:
    """The keys of all records."""
    settings = {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer({"bootstrap.servers": bootstrap, **settings})
    consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in range(PARTITIONS)])
    keys: set[bytes | None] = set()
    ended: set[int | None] = set()
    while len(ended) < PARTITIONS and (record := consumer.poll(TIMEOUT_S)) is not None:
        if record.error() is None:
            keys.add(record.key())
        else:
            ended.add(record.partition())
    consumer.close()
    return keys


def say(**fields: object) -> None:
    print(json.dumps(fields), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
