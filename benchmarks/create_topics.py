"""The latency and throughput of CreateTopics, for any running clusters, such as Klamm and Apache
Kafka.

    python -m benchmarks.create_topics klamm=localhost:9092 kafka=localhost:19092

First WARM_UP topics are created in each cluster. Then one client creates topics one after the
other, and then CLIENTS clients do so at the same time. The clusters are measured in turns, with
librdkafka.
"""

import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

from confluent_kafka.admin import AdminClient, NewTopic

WARM_UP = 1_600
"""About half a minute of load for Kafka's JVM. A number and not a time, so that all clusters have
the same number of topics when they are measured."""
ROUNDS = 3
TOPICS = 60
"""Topics that each client creates in a round."""
CLIENTS = 16


def create(admin: AdminClient, count: int) -> list[float]:
    """The milliseconds that the creation of each topic took."""
    took = []
    for _ in range(count):
        name = f"bench-{uuid4().hex}"
        began = time.monotonic()
        admin.create_topics([NewTopic(name, 1, 1)])[name].result()
        took.append((time.monotonic() - began) * 1_000)
    return took


def main(arguments: list[str]) -> None:
    clusters = dict(argument.split("=", 1) for argument in arguments if "=" in argument)
    if not clusters:
        raise SystemExit(__doc__)
    clients = {
        name: [AdminClient({"bootstrap.servers": where}) for _ in range(CLIENTS)]
        for name, where in clusters.items()
    }
    alone: dict[str, list[float]] = {name: [] for name in clusters}
    together: dict[str, list[float]] = {name: [] for name in clusters}
    with ThreadPoolExecutor(CLIENTS) as threads:
        for admins in clients.values():
            list(threads.map(create, admins, [WARM_UP // CLIENTS] * CLIENTS))
        for _ in range(ROUNDS):
            for name, admins in clients.items():
                alone[name] += create(admins[0], TOPICS)
                began = time.monotonic()
                list(threads.map(create, admins, [TOPICS] * CLIENTS))
                together[name].append(CLIENTS * TOPICS / (time.monotonic() - began))
    for name in clusters:
        one = statistics.median(alone[name])
        many = statistics.median(together[name])
        print(f"{name:10} one client: {one:.1f} ms; {CLIENTS} clients: {many:.0f} topics a second")


if __name__ == "__main__":
    main(sys.argv[1:])
