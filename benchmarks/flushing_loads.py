"""The loads of `flushing.py`. All records have three replicas, and are sent with acks=all.

Only batches and transactions use librdkafka. The other loads send requests that are already
encoded, so that the client takes little of the machine.
"""

import asyncio
import random
import statistics
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from typing import ClassVar, NamedTuple, TypeVar

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks import groups, records, transactions
from benchmarks.nodes import BROKERS, Nodes
from benchmarks.ordinary_clients import wait_until
from benchmarks.results import Row, Unit
from benchmarks.throughput import CLIENTS
from benchmarks.turn_loads import client_names
from benchmarks.wire_client import RETRY_S, Partition, is_in_sync, produce_request
from klamm.protocol.api import ApiKey

T = TypeVar("T")

TIMEOUT_S = 180
LEAD_IN_S = 0.15
"""How long a load runs before each turn, while timers that expired during a pause are handled."""
PRODUCERS = 50
WIDE_PARTITIONS = 1_000
MEGABYTES_PER_TURN_S = 200
SMALL_DIVISOR = 20


class Sample(NamedTuple):
    figure: float
    """In the unit of the load's row."""
    operations: int


class Load:
    """The clients of one load on one cluster, which can be paused between turns."""

    row: ClassVar[Row]
    operation: ClassVar[str]
    """What `Sample.operations` counts."""

    def __init__(
        self, nodes: Nodes, runner: asyncio.Runner, cleanup: ExitStack, is_small: bool
    ) -> None:
        """Create the load's topics and clients. `cleanup` closes the clients."""
        self._nodes = nodes
        self._runner = runner
        self._cleanup = cleanup
        self._divisor = SMALL_DIVISOR if is_small else 1
        self._servers = ",".join(map(nodes.address, BROKERS))
        self._settings = {"bootstrap.servers": self._servers, "log_level": "0"}
        self._topic = type(self).__name__
        self._set_up()

    def _set_up(self) -> None:
        """The part of `__init__` that differs between loads."""

    def before_turn(self, after_turn: ExitStack) -> None:
        """Get ready for `measure`. Neither this nor what it adds to `after_turn` is measured."""
        self.measure(LEAD_IN_S)

    def measure(self, duration_s: float) -> Sample:
        """Apply the load for about this time, and for at least one operation of each client."""
        raise NotImplementedError

    def _run(self, work: Coroutine[object, object, T]) -> T:
        return self._runner.run(asyncio.wait_for(work, TIMEOUT_S))

    def _create_topic(self, leaders: list[int]) -> None:
        """Create the load's topic, with one partition for each item of `leaders`."""
        replicas = [[leader, *sorted({*BROKERS} - {leader})] for leader in leaders]
        admin = AdminClient({**self._settings})
        topic = NewTopic(self._topic, len(leaders), replica_assignment=replicas)
        admin.create_topics([topic], request_timeout=TIMEOUT_S)[self._topic].result(TIMEOUT_S)
        self._run(self._write_to_all(self._topic, len(leaders)))

    async def _write_to_all(self, topic: str, partitions: int) -> None:
        with self._nodes.client() as client:
            await client.wait_until([topic], is_in_sync)
            await client.write(Partition(topic, number) for number in range(partitions))

    def _connect(self, broker: int) -> groups.Connection:
        connection = self._run(groups.Connection.open(self._nodes.address(broker)))
        return self._cleanup.enter_context(closing(connection))

    def _produce_frame(self, numbers: Iterable[int]) -> bytes:
        partitions = (Partition(self._topic, number) for number in numbers)
        return groups.encoded(ApiKey.PRODUCE, produce_request(partitions))

    def _total_rate(
        self, clients: Iterable[Callable[[], Awaitable[int]]], duration_s: float
    ) -> Sample:
        """Call all clients repeatedly. Each call returns the number of its operations."""

        async def repeat(client: Callable[[], Awaitable[int]]) -> Sample:
            began_s = time.monotonic()
            count = await client()
            while (took_s := time.monotonic() - began_s) < duration_s:
                count += await client()
            return Sample(count / took_s, count)

        async def repeat_all() -> Sample:
            return _sum(await asyncio.gather(*map(repeat, clients)))

        return self._run(repeat_all())


def _sum(rates: Iterable[Sample]) -> Sample:
    """Add up the clients' own rates, so that the wait for the last client does not count."""
    figures, operations = zip(*rates, strict=True)
    return Sample(sum(figures), sum(operations))


def _spread(partitions: int) -> list[int]:
    return [BROKERS[number % len(BROKERS)] for number in range(partitions)]


def _check_produced(response: bytes) -> None:
    (topic,) = groups.decoded(ApiKey.PRODUCE, response).responses
    if errors := {result.error_code for result in topic.partition_responses} - {0}:
        raise RuntimeError(f"Produce got the error codes {sorted(errors)}")


class SingleRecords(Load):
    row = Row("one record at a time", Unit.MILLISECONDS)
    operation = "record"

    def _partitions(self) -> int:
        return 1

    def _set_up(self) -> None:
        self._create_topic([BROKERS[0]] * self._partitions())
        self._connection = self._connect(BROKERS[0])
        self._frame = self._produce_frame(range(self._partitions()))

    def measure(self, duration_s: float) -> Sample:
        async def send_repeatedly() -> Sample:
            end_s = time.monotonic() + duration_s
            times_s: list[float] = []
            while not times_s or time.monotonic() < end_s:
                began_s = time.monotonic()
                response = await self._connection.send(self._frame)
                times_s.append(time.monotonic() - began_s)
                _check_produced(response)
            return Sample(1_000 * statistics.median(times_s), len(times_s))

        return self._run(send_repeatedly())


class WideRequests(SingleRecords):
    row = Row(f"one request to {WIDE_PARTITIONS:,} partitions", Unit.MILLISECONDS)
    operation = "request"

    def _partitions(self) -> int:
        return WIDE_PARTITIONS // self._divisor


class Producers(Load):
    """Each producer has one record in flight, to a random one of as many partitions."""

    row = Row(f"single records of {PRODUCERS} producers", Unit.PER_S)
    operation = "record"

    def _set_up(self) -> None:
        leaders = _spread(PRODUCERS)
        self._create_topic(leaders)
        self._requests = [
            (leader, self._produce_frame([number])) for number, leader in enumerate(leaders)
        ]
        self._producers = [
            partial(self._send, {broker: self._connect(broker) for broker in BROKERS})
            for _ in range(PRODUCERS)
        ]
        # The correlation id, two array lengths, the topic with its length, and the partition index.
        self._error_position = 4 + 2 * 4 + 2 + len(self._topic) + 4

    async def _send(self, connections: dict[int, groups.Connection]) -> int:
        leader, frame = random.choice(self._requests)
        response = await connections[leader].send(frame)
        if not response.startswith(b"\0\0", self._error_position):
            _check_produced(response)
        return 1

    def measure(self, duration_s: float) -> Sample:
        return self._total_rate(self._producers, duration_s)


class Commits(Load):
    row = Row(f"offset commits of {CLIENTS} groups", Unit.PER_S)
    operation = "commit"

    def _set_up(self) -> None:
        self._create_topic(_spread(1))
        self._groups = [
            partial(self._commit, self._run(self._loaded_coordinator(group)), group)
            for group in client_names()
        ]

    async def _loaded_coordinator(self, group: str) -> groups.Connection:
        while True:
            connection = await groups.coordinator(self._nodes.address(BROKERS[0]), group)
            try:
                await self._commit(connection, group)
            except AssertionError:  # The coordinator is still loading the new offsets topic.
                connection.close()
                await asyncio.sleep(RETRY_S)
            else:
                return self._cleanup.enter_context(closing(connection))

    async def _commit(self, connection: groups.Connection, group: str) -> int:
        commits = 5  # Only the last response is decoded.
        await groups.commit_repeatedly(connection, group, self._topic, commits)
        return commits

    def measure(self, duration_s: float) -> Sample:
        return self._total_rate(self._groups, duration_s)


class Transactions(Load):
    row = Row(f"transactions of {CLIENTS} producers", Unit.PER_S)
    operation = "transaction"

    def _set_up(self) -> None:
        self._create_topic(_spread(records.PARTITIONS))
        self._threads = self._cleanup.enter_context(ThreadPoolExecutor(CLIENTS))
        new_producer = partial(transactions.new_producer, self._servers)
        self._producers = list(self._threads.map(new_producer, client_names()))
        self._cleanup.callback(self._producers.clear)

    def measure(self, duration_s: float) -> Sample:
        def repeat(producer: Producer) -> Sample:
            began_s = time.monotonic()
            count = 0
            while count == 0 or time.monotonic() - began_s < duration_s:
                transactions.commit(producer, self._topic)
                count += 1
            return Sample(count / (time.monotonic() - began_s), count)

        return _sum(self._threads.map(repeat, self._producers))


class Batches(Load):
    """Each turn writes the same amount to a new topic, which is deleted so that the disk does not
    fill up."""

    row = Row("batches of 1 KB records", Unit.MB_PER_S)
    operation = "MB"

    def before_turn(self, after_turn: ExitStack) -> None:
        after_turn.callback(wait_until, self._is_deleted, "the deletion of a topic", RETRY_S)
        self._topic = after_turn.enter_context(records.new_topic(self._settings))
        self._run(self._write_to_all(self._topic, records.PARTITIONS))

    def _is_deleted(self) -> bool:
        directories = map(self._nodes.data_directory, BROKERS)
        return not any(any(path.glob(f"{self._topic}-*")) for path in directories)

    def measure(self, duration_s: float) -> Sample:
        megabytes = max(1, round(MEGABYTES_PER_TURN_S * duration_s / self._divisor))
        return Sample(records.produce(self._settings, self._topic, 1_000, megabytes), megabytes)


LOADS: dict[str, type[Load]] = {
    "producers": Producers,
    "single": SingleRecords,
    "commits": Commits,
    "transactions": Transactions,
    "batches": Batches,
    "wide": WideRequests,
}
"""In the order in which they run. Small requests come first, because they get the most of a JVM's
code compiled. The wide topic comes last, so that its partitions burden no other load."""
