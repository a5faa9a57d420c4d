"""A producer that times its acknowledgements. test_chart.py runs it in a pod:

    python -m tests.kubernetes.workload BOOTSTRAP

It sends a record to each partition of `orders` 20 times a second, with `acks=all`. For each line of
standard input it prints a line of JSON about the time since the previous one. At the end of the
input it reads the topic back, and prints the report of tests/process/workload.py.
"""

import json
import select
import sys
import time
from dataclasses import asdict
from functools import partial
from itertools import count

from confluent_kafka import KafkaError, Message, Producer

from tests.process.workload import Placed, check, placed, read_back

TOPIC = "orders"
PARTITIONS = 6
PAUSE_S = 0.05
TIMEOUT_S = 120
DIGITS = 1_000
"""Values have leading zeros, so that a broker with a new volume has something to copy."""


def main(bootstrap: str) -> None:
    clients = {"bootstrap.servers": bootstrap}
    producer = Producer({**clients, "enable.idempotence": True, "log_level": 0})
    acknowledged: list[Placed] = []
    waits: list[tuple[float, str, int | None]] = []
    errors: set[str] = set()

    def on_delivery(sent_s: float, error: KafkaError | None, record: Message) -> None:
        waits.append((time.monotonic() - sent_s, time.strftime("%X"), record.partition()))
        if error is None:
            acknowledged.append(placed(record))
        else:
            errors.add(str(error))

    for number in count():
        value = str(number).zfill(DIGITS)
        for partition in range(PARTITIONS):
            done = partial(on_delivery, time.monotonic())
            producer.produce(TOPIC, value, partition=partition, on_delivery=done)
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
    report = check(acknowledged, read_back(clients, TOPIC, PARTITIONS))
    report.failed = sorted(errors)
    say(**asdict(report))


def say(**fields: object) -> None:
    print(json.dumps(fields), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
