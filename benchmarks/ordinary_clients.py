"""The clients of `small_requests.py` and `function_calls.py`: librdkafka at its defaults."""

import asyncio
import itertools
import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import closing, contextmanager
from functools import partial
from typing import Self

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from confluent_kafka.cimpl import NewTopic

from benchmarks.nodes import BROKERS, Nodes
from benchmarks.systems import HOST
from benchmarks.wire_client import Client, is_in_sync

VALUE = b"an order of the usual size, " * 7
DEADLINE_S = 300
POLL_S = 0.1
_names = itertools.count()


def wait_until(condition: Callable[[], bool], what: str, every_s: float = POLL_S) -> None:
    """Check a condition every `every_s` seconds. Raises TimeoutError after DEADLINE_S."""
    deadline_s = time.monotonic() + DEADLINE_S
    while not condition():
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"timed out after {DEADLINE_S} s waiting for {what}")
        time.sleep(every_s)  # Polls, because nothing announces the condition.


class Clients:
    """The topics and the threads of one load. Leaving the block ends and deletes them.

    Raises:
        Exception: On leaving, the first error of a thread.
    """

    def __init__(self, nodes: Nodes) -> None:
        servers = ",".join(map(nodes.address, BROKERS))
        self.settings: dict[str, str | int | float | bool] = {
            "bootstrap.servers": servers,
            "log_level": 0,
        }
        self.consumer_settings = dict(self.settings)
        self.latencies_s: list[float] = []
        """For each record and each group that has read it: the time since it was produced."""
        self._addresses = {broker: (HOST, nodes.ports[broker]) for broker in BROKERS}
        self._admin = AdminClient(self.settings)
        self._topics: list[str] = []
        self._is_over = threading.Event()
        self._threads: list[threading.Thread] = []
        self._errors: list[Exception] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join(DEADLINE_S)
        if self._topics:
            _results(self._admin.delete_topics(self._topics, request_timeout=DEADLINE_S))
        if self._errors:
            raise self._errors[0]

    def create_topic(self, partitions: int, configs: dict[str, str] | None = None) -> str:
        """Create a topic with three replicas, and return its name."""
        name = f"topic-{next(_names)}"
        topic = NewTopic(name, partitions, len(BROKERS), config=configs or {})
        _results(self._admin.create_topics([topic], request_timeout=DEADLINE_S))
        self._topics.append(name)
        asyncio.run(self._wait_until_known(name))
        return name

    async def _wait_until_known(self, topic: str) -> None:
        """A consumer that subscribes at a broker without the topic would wait for minutes."""
        for broker in BROKERS:
            with Client(self._addresses, broker) as client:
                await client.wait_until([topic], is_in_sync)

    def configure(self, topic: str, key: str, value: str) -> None:
        change = ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=[change])
        _results(self._admin.incremental_alter_configs([resource]))

    @contextmanager
    def brokers_configured(self, key: str, value: str) -> Iterator[None]:
        """Set a dynamic config for all brokers, and delete it at the end of the block."""

        def alter(change: ConfigEntry) -> None:
            for broker in BROKERS:
                kind = ConfigResource.Type.BROKER
                resource = ConfigResource(kind, str(broker), incremental_configs=[change])
                _results(self._admin.incremental_alter_configs([resource]))

        alter(ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET))
        try:
            yield
        finally:
            alter(ConfigEntry(key, None, incremental_operation=AlterConfigOpType.DELETE))

    def start(self, work: Callable[[], None]) -> None:
        """Run `work` in a thread."""

        def run() -> None:
            try:
                work()
            except Exception as error:
                self._errors.append(error)

        self._threads.append(threading.Thread(target=run, daemon=True))
        self._threads[-1].start()

    def consume(self, topics: Sequence[str], groups: int, members: int) -> None:
        """Start groups, each with one of the topics, and wait until all members have partitions."""
        assigned: set[Consumer] = set()

        def read(group: str, topic: str) -> None:
            with closing(Consumer({**self.consumer_settings, "group.id": group})) as consumer:
                consumer.subscribe(
                    [topic],
                    on_assign=lambda *_: assigned.add(consumer),
                    on_revoke=lambda *_: assigned.discard(consumer),
                )
                while not self._is_over.is_set():
                    if (record := consumer.poll(1)) is None:
                        continue
                    if record.error():
                        raise KafkaException(record.error())
                    self.latencies_s.append(time.monotonic() - float(record.key() or 0))

        for topic in itertools.islice(itertools.cycle(topics), groups):
            group = f"group-{next(_names)}"
            for _ in range(members):
                self.start(partial(read, group, topic))
        self._wait_until(lambda: len(assigned) == groups * members, "consumers to get partitions")

    def _wait_until(self, condition: Callable[[], bool], what: str) -> None:
        """As `wait_until`, but raises the error of a thread at once."""
        wait_until(lambda: bool(self._errors) or condition(), what)
        if self._errors:
            raise self._errors[0]

    def produce(self, topic: str, producers: int, records_per_s: int) -> None:
        """Send single records at random moments, each from a random producer."""

        def send() -> None:
            clients = [Producer(self.settings) for _ in range(producers)]
            due_s = time.monotonic()
            while not self._is_over.wait(max(0, due_s - time.monotonic())):
                client = random.choice(clients)
                client.produce(topic, VALUE, repr(time.monotonic()))
                client.poll(0)
                due_s += random.expovariate(records_per_s)
            for client in clients:
                client.flush(DEADLINE_S)

        self.start(send)

    @contextmanager
    def one_at_a_time(self, partitions: int, consumers: int) -> Iterator[Callable[[], None]]:
        """Yield a function that sends a record to a new topic, and returns when it is acknowledged
        and all consumers have read it."""
        topic = self.create_topic(partitions)
        producer = Producer({**self.settings, "linger.ms": 0})
        settings = {**self.consumer_settings, "group.id": "unused", "enable.auto.commit": False}
        readers = [Consumer(settings) for _ in range(consumers)]
        for reader in readers:
            reader.assign([TopicPartition(topic, index, 0) for index in range(partitions)])
        turns = itertools.cycle(range(min(partitions, 2 * len(BROKERS))))

        def round_trip() -> None:
            began_s = time.monotonic()
            producer.produce(topic, VALUE, partition=next(turns))
            if producer.flush(DEADLINE_S) or not all(one.poll(DEADLINE_S) for one in readers):
                raise TimeoutError(f"a record was not read within {DEADLINE_S} s")
            self.latencies_s.append(time.monotonic() - began_s)

        try:
            yield round_trip
        finally:
            for reader in readers:
                reader.close()

    def send_one_at_a_time(self) -> None:
        """Start a thread that repeats the round trip of `one_at_a_time`."""

        def send() -> None:
            with self.one_at_a_time(len(BROKERS), 1) as round_trip:
                while not self._is_over.is_set():
                    round_trip()

        self.start(send)
        self._wait_until(lambda: len(self.latencies_s) > 2 * len(BROKERS), "the first records")

    def fill(self, topic: str, keys: Sequence[bytes]) -> None:
        """Write a small record for each of `keys`, in large batches."""
        settings = {"queue.buffering.max.messages": len(keys), "linger.ms": 100}
        producer = Producer({**self.settings, **settings})
        for key in keys:
            producer.produce(topic, b"a value of 20 bytes.", key)
        if producer.flush(DEADLINE_S):
            raise TimeoutError(f"{topic} was not filled within {DEADLINE_S} s")


def _results(futures: "dict[str, Future[None]] | dict[ConfigResource, Future[None]]") -> None:
    for future in futures.values():
        future.result(DEADLINE_S)
