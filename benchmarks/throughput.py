"""Measure batches, consumer groups, transactions and topic creation in Klamm and Kafka.

    python -m benchmarks.throughput

Each system runs three controllers and three brokers, and is warmed up with each load before that
load is measured. Records have three replicas and are sent with acks=all. The client is librdkafka,
except for plain fetches, joins and offset commits, where the client would be the bottleneck.

Klamm flushes before it acknowledges, so its figures depend on the disk of TMPDIR, which all nodes
share. At the end, coordinators are killed while a client is using them.
"""

import asyncio
import os
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from functools import partial
from uuid import uuid4

from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks import command, groups, records, systems, transactions
from benchmarks.nodes import BROKERS, NO_REBALANCE_DELAY, Nodes, started
from benchmarks.records import TIMEOUT_S
from benchmarks.results import Results, Row, Table, Unit
from benchmarks.warm_up import measure_warm
from benchmarks.wire_client import is_in_sync

CLIENTS = 16
MEMBERS = 100
PROPERTIES = {**NO_REBALANCE_DELAY, "socket.listen.backlog.size": str(2 * MEMBERS)}
"""The members connect at once. With the default backlog of 50, some would wait for TCP's retry."""
FSYNCS = 200
SETTLE_S = 2
"""A pause in which brokers finish deleting topics, or reconnect to a broker that has returned."""
INTERNAL_TOPICS = ("__consumer_offsets", "__transaction_state")

# The amount of work in one round. The last three are per client.
MEGABYTES = 400
COMMITS = 500
TRANSACTIONS = 80
TOPICS = 40
SMALL_DIVISOR = 40

SIZES = {1_000: "1 KB", 100: "100 bytes"}
PRODUCE = {size: Row(f"produce records of {text}", Unit.MB_PER_S) for size, text in SIZES.items()}
CONSUME = {size: Row(f"consume records of {text}", Unit.MB_PER_S) for size, text in SIZES.items()}
FETCH = {1_000: Row("fetch records of 1 KB without decoding them", Unit.MB_PER_S)}
TOPIC = Row("create a topic", Unit.MILLISECONDS)
TOPIC_RATE = Row(f"create topics with {CLIENTS} clients", Unit.PER_S)
FIRST_RECORD = Row("the first record of a new consumer group")
JOIN = Row(f"{MEMBERS} members join a group")
COMMIT_RATE = Row(f"commit offsets in {CLIENTS} groups", Unit.PER_S)
TRANSACTION = Row("a transaction of one record", Unit.MILLISECONDS)
TRANSACTION_RATE = Row(f"transactions of {CLIENTS} producers", Unit.PER_S)
GROUP_FAILOVER = Row(
    "a group's coordinator is killed, until all partitions are read and committed again"
)
TRANSACTION_FAILOVER = Row("a transaction's coordinator is killed, until the next commit")
ROWS = (
    TOPIC,
    TOPIC_RATE,
    *PRODUCE.values(),
    *CONSUME.values(),
    *FETCH.values(),
    FIRST_RECORD,
    JOIN,
    COMMIT_RATE,
    TRANSACTION,
    TRANSACTION_RATE,
    GROUP_FAILOVER,
    TRANSACTION_FAILOVER,
)

CoordinatedClient = Callable[[str, str], AbstractContextManager[tuple[int, Callable[[], None]]]]
"""Takes brokers and a topic. Yields a client's coordinator, and a function that commits once."""


class Run:
    """The measurements of one system."""

    def __init__(self, nodes: Nodes, results: Results, is_small: bool) -> None:
        self._nodes = nodes
        self._results = results
        self._is_small = is_small
        self._divisor = SMALL_DIVISOR if is_small else 1
        self._servers = ",".join(map(nodes.address, BROKERS))
        self._settings = {"bootstrap.servers": self._servers, "log_level": "0"}

    def measure(self) -> None:
        measure = partial(measure_warm, self._nodes, self._results)
        # Small requests come first, because batches take too few requests to get code compiled.
        with records.new_topic(self._settings) as topic:
            measure("transactions", self._is_small, partial(self._transactions, topic))
            measure("groups", self._is_small, partial(self._groups, topic))
        measure("batches", self._is_small, self._batches)
        measure("creating topics", self._is_small, self._topics)
        for _ in command.rounds(self._is_small):
            self._results.note(GROUP_FAILOVER, self._failover_s(groups.committing))
            self._results.note(TRANSACTION_FAILOVER, self._failover_s(transactions.committing))

    def _batches(self) -> dict[Row, float]:
        settings = self._settings
        megabytes = MEGABYTES // self._divisor
        rates = {}
        for size in SIZES:
            with records.new_topic(settings) as topic:
                rates[PRODUCE[size]] = records.produce(settings, topic, size, megabytes)
            with records.new_topic(settings) as topic:
                records.produce(settings | records.EQUAL_BATCHES, topic, size, megabytes)
                rates[CONSUME[size]] = records.consume(settings, topic, size, megabytes)
                if size in FETCH:
                    rates[FETCH[size]] = asyncio.run(records.fetch(settings, topic, size))
        return rates

    def _groups(self, topic: str) -> dict[Row, float]:
        broker = self._nodes.address(BROKERS[0])
        commits = COMMITS // self._divisor
        return {
            FIRST_RECORD: groups.first_record_s(broker, topic),
            JOIN: asyncio.run(groups.rebalance_s(broker, MEMBERS)),
            COMMIT_RATE: asyncio.run(groups.commits_per_s(broker, topic, CLIENTS, commits)),
        }

    def _transactions(self, topic: str) -> dict[Row, float]:
        names = (f"producer-{number}" for number in range(CLIENTS))
        with ThreadPoolExecutor(CLIENTS) as threads:
            producers = list(threads.map(partial(transactions.new_producer, self._servers), names))
        clients = [partial(transactions.commit, producer, topic) for producer in producers]
        median_ms, rate = alone_and_together(clients, TRANSACTIONS // self._divisor)
        return {TRANSACTION: median_ms, TRANSACTION_RATE: rate}

    def _topics(self) -> dict[Row, float]:
        names = []

        def create(admin: AdminClient) -> None:
            name = f"bench-{uuid4().hex}"
            names.append(name)
            topic = NewTopic(name, 1, 1, config=records.PROMPT_DELETION)
            admin.create_topics([topic])[name].result(TIMEOUT_S)

        admins = [AdminClient({**self._settings}) for _ in range(CLIENTS)]
        clients = [partial(create, admin) for admin in admins]
        median_ms, rate = alone_and_together(clients, TOPICS // self._divisor)
        # Otherwise the system with the longer warm-up would be measured with more topics.
        for deletion in admins[0].delete_topics(names).values():
            deletion.result(TIMEOUT_S)
        # Brokers delete the files in the background, which would slow down the next round.
        time.sleep(SETTLE_S)
        return {TOPIC: median_ms, TOPIC_RATE: rate}

    def _failover_s(self, client: CoordinatedClient) -> float:
        """Kill a client's coordinator, time the client's next commit, and restart the broker."""
        with records.new_topic(self._settings) as topic:
            with client(self._servers, topic) as (coordinator, commit):
                # Let the client reach a steady state before its coordinator is killed.
                time.sleep(SETTLE_S)
                began_s = time.monotonic()
                self._nodes.kill(coordinator)
                commit()
                took_s = time.monotonic() - began_s
            self._nodes.start(coordinator)
            asyncio.run(self._wait_until_in_sync(topic, coordinator))
        return took_s

    async def _wait_until_in_sync(self, topic: str, restarted: int) -> None:
        with self._nodes.client(avoid=restarted) as client:
            await client.wait_until([topic, *INTERNAL_TOPICS], is_in_sync)


def alone_and_together(clients: Sequence[Callable[[], None]], count: int) -> tuple[float, float]:
    """Call the first client `count` times, and then all clients that often, in parallel.

    Returns:
        The median milliseconds of a call by the first client, and the calls per second of all.
    """
    with ThreadPoolExecutor(len(clients)) as threads:
        list(threads.map(lambda client: client(), clients))  # The first call opens connections.
        alone_s = records.median_s(clients[0], count)
        began_s = time.monotonic()
        list(threads.map(lambda client: records.median_s(client, count), clients))
        return 1_000 * alone_s, len(clients) * count / (time.monotonic() - began_s)


def fsync_ms() -> float:
    """Measure the median time to append a small record to a file and sync it."""
    with tempfile.TemporaryFile(buffering=0) as file:

        def append() -> None:
            file.write(bytes(100))
            os.fsync(file.fileno())

        return 1_000 * records.median_s(append, FSYNCS)


def main() -> int:
    options = command.prepare(command.new_parser(__doc__))

    def measure(system: systems.System, results: Results) -> None:
        with started(system, PROPERTIES) as nodes:
            Run(nodes, results, options.small).measure()

    note = f"An fsync took {fsync_ms():.2g} ms on the disk that all brokers shared."
    return command.report(Table("what", ROWS, command.measure_systems(options.only, measure), note))


if __name__ == "__main__":
    sys.exit(main())
