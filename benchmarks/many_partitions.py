"""Real brokers with thousands of partitions, for `beside_kafka.py`.

Three controllers and three brokers with default settings (`nodes.py`). Topics have 100 partitions
with 3 replicas, and each partition gets a record. Then these steps follow:

flush   Klamm only: as kill, while the brokers flush all logs. Kafka leaves that to the kernel
idle    the CPU time of a broker, in the quietest 5 s: this omits flushes and the JVM's compiler
kill    an idle broker gets SIGKILL, misses a record in each partition, and starts again
pause   the same with SIGSTOP and SIGCONT
roll    a broker shuts down gracefully and starts again, as in a rolling restart

While a broker returns, and during the rolling restart, writers send ten records per second each,
with acks=all, to random partitions. A write's wait includes its retries. For Klamm, the longest
step of the event loop is printed for each kind of node.
"""

import asyncio
import random
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import NamedTuple

from benchmarks import systems
from benchmarks.nodes import BROKERS, NODES, Nodes, run_with_nodes
from benchmarks.results import Results, Row, Unit, longest_steps
from benchmarks.wire_client import DEADLINE_S, Partition, does_without, is_in_sync

PARTITIONS_PER_TOPIC = 100
TOPICS_AT_ONCE = 10
"""The next topics are created when these have their records. If all are created at once, Kafka's
brokers fall so far behind on two cores that they leave ISRs, while their metadata still say that
all replicas are in sync."""
KAFKA_HEAP_GB = 2
IDLE_WINDOW_S = 5
WRITE_PAUSE_S = 0.1
WRITERS = 10
KILLED_BROKER = 3
SURVIVORS = (1, 2)
PAUSED_BROKER = 2
RESTARTED_BROKER = 1


class OutageRows(NamedTuple):
    """What is measured when a broker fails and returns."""

    leaders: Row
    written: Row
    in_sync: Row
    longest_wait: Row


CREATE = Row("Create all partitions, and write to each", is_cold=True)
MEMORY = Row("Memory of the largest broker", Unit.MEGABYTES)
IDLE = Row("CPU use of an idle broker, of one core", Unit.PERCENT)
KILL = OutageRows(
    leaders=Row("A broker is killed: all partitions have leaders"),
    written=Row("A broker is killed: all partitions have taken a write"),
    in_sync=Row("It starts again: all replicas are in sync", is_cold=True),
    longest_wait=Row("It starts again: longest wait of a write", is_cold=True),
)
FLUSH = OutageRows(
    leaders=Row("A broker is killed during a flush: all partitions have leaders"),
    written=Row("A broker is killed during a flush: all partitions have taken a write"),
    in_sync=Row("It starts with unflushed logs: all replicas are in sync"),
    longest_wait=Row("It starts with unflushed logs: longest wait of a write"),
)
WORSE_KILL = Row("The worse of both kills: all partitions have taken a write")
PAUSE = OutageRows(
    leaders=Row("A broker is paused: all partitions have leaders"),
    written=Row("A broker is paused: all partitions have taken a write"),
    in_sync=Row("It resumes: all replicas are in sync"),
    longest_wait=Row("It resumes: longest wait of a write"),
)
ROLL = Row("Rolling restart: time for each broker", is_cold=True)
ROLL_WAIT = Row("Rolling restart: longest wait of a write", is_cold=True)
ROLL_FENCINGS = Row("Rolling restart: healthy brokers fenced", Unit.COUNT)
FENCINGS = Row("Healthy brokers fenced in the whole run", Unit.COUNT)
ROWS = (CREATE, MEMORY, *FLUSH, IDLE, *KILL, *PAUSE, ROLL, ROLL_WAIT, ROLL_FENCINGS, FENCINGS)


class Plan(NamedTuple):
    """The size of the benchmark."""

    partitions: int = 10_000
    idle_s: int = 15
    flush_interval_s: int = 60
    """The time from the end of one of Klamm's flushes to the next. A minute is Klamm's default."""


SMALL_PLAN = Plan(partitions=100, idle_s=IDLE_WINDOW_S, flush_interval_s=5)


class Run:
    """The measurements of one system."""

    def __init__(self, nodes: Nodes, plan: Plan, results: Results) -> None:
        self._nodes = nodes
        self._plan = plan
        self._results = results
        topic_count = plan.partitions // PARTITIONS_PER_TOPIC
        self._topics = [f"many-{number}" for number in range(topic_count)]
        self._partitions = [
            Partition(topic, number)
            for topic in self._topics
            for number in range(PARTITIONS_PER_TOPIC)
        ]
        self._started_s = 0.0
        """When the brokers were ready, by the wall clock."""
        self._caused_fencings = 0
        """Those of brokers that were down."""
        self._longest_steps_s = {"controller": 0.0, "broker": 0.0}

    async def measure(self) -> None:
        if self._nodes.system is systems.KLAMM:
            interval_ms = 1_000 * self._plan.flush_interval_s
            self._nodes.configure("log.flush.offset.checkpoint.interval.ms", str(interval_ms))
            await self._fill()
            await self._wait_for_flush()
            await self._outage(KILLED_BROKER, self._nodes.kill, self._nodes.start, FLUSH)
            await self._wait_until_flushed()
        else:
            self._results.left_out.update(FLUSH)
            await self._fill()
        await self._idle()
        await self._outage(KILLED_BROKER, self._nodes.kill, self._nodes.start, KILL)
        figures = self._results.figures
        self._results.note(WORSE_KILL, max(figures[KILL.written] + figures.get(FLUSH.written, [])))
        await self._outage(PAUSED_BROKER, self._nodes.pause, self._nodes.resume, PAUSE)
        await self._roll(RESTARTED_BROKER)
        self._results.note(FENCINGS, self._wrong_fencings())
        if self._nodes.system is systems.KLAMM:
            self._read_longest_steps()
            self._results.remarks.append(longest_steps(self._results.system, self._longest_steps_s))

    def _read_longest_steps(self) -> None:
        """To be called before a node ends, since its metrics end with it."""
        for node in NODES if self._nodes.system is systems.KLAMM else ():
            role = "broker" if node in BROKERS else "controller"
            step_s = systems.longest_step_s(self._nodes.log(node))
            self._longest_steps_s[role] = max(self._longest_steps_s[role], step_s)

    async def _fill(self) -> None:
        with self._nodes.client() as client:
            self._nodes.start(*NODES)
            await client.wait_for_brokers()
            self._started_s = time.time()
            began_s = time.monotonic()
            for first in range(0, len(self._topics), TOPICS_AT_ONCE):
                topics = self._topics[first : first + TOPICS_AT_ONCE]
                await client.create(topics, PARTITIONS_PER_TOPIC)
                await client.write(row for row in self._partitions if row.topic in topics)
            await client.wait_until(self._topics, is_in_sync)
            self._results.note(CREATE, time.monotonic() - began_s)
        self._results.note(MEMORY, max(self._nodes.memory_mb(BROKERS)))

    def _flushed_s(self, broker: int) -> float:
        """When a broker's last flush of all logs ended; before the first, when it was ready."""
        file = self._nodes.data_directory(broker) / "flushed-logs"
        return max(self._started_s, file.stat().st_mtime if file.exists() else 0)

    async def _wait_for_flush(self) -> None:
        """Give each log a new record, and return when the first survivor has begun to flush."""
        with self._nodes.client() as client:
            await client.write(self._partitions)
        interval_s = self._plan.flush_interval_s
        # The brokers flush on a timer, so wait until the next flush is due.
        await asyncio.sleep(min(map(self._flushed_s, SURVIVORS)) + interval_s - time.time())

    async def _wait_until_flushed(self) -> None:
        """Return when both survivors have just ended a flush, so that the next one is far away."""
        since_s = time.time()
        with self._nodes.client() as client:
            await client.write(self._partitions[:1])  # A flush without work leaves no trace.
        async with asyncio.timeout(DEADLINE_S):
            while min(map(self._flushed_s, SURVIVORS)) < since_s:  # noqa: ASYNC110 - files
                await asyncio.sleep(WRITE_PAUSE_S)

    async def _idle(self) -> None:
        used_s = []
        for _ in range(self._plan.idle_s // IDLE_WINDOW_S):
            before_s = self._nodes.cpu_s(BROKERS)
            await asyncio.sleep(IDLE_WINDOW_S)
            used_s.append(self._nodes.cpu_s(BROKERS) - before_s)
        self._results.note(IDLE, 100 * min(used_s) / IDLE_WINDOW_S / len(BROKERS))

    async def _outage(
        self,
        broker: int,
        fail: Callable[[int], None],
        bring_back: Callable[[int], None],
        rows: OutageRows,
    ) -> None:
        self._read_longest_steps()
        fencings_before = self._nodes.fencings()
        with self._nodes.client(avoid=broker) as client:
            began_s = time.monotonic()
            fail(broker)
            await client.wait_until(self._topics, does_without(broker))
            self._results.note(rows.leaders, time.monotonic() - began_s)
            await client.write(self._partitions)
            self._results.note(rows.written, time.monotonic() - began_s)
            if not self._excuse_fencings(broker, fencings_before):
                raise LookupError(f"no controller has logged {self._nodes.system.fencing.pattern}")
            async with self._writers(avoid=broker) as waits_s:
                began_s = time.monotonic()
                bring_back(broker)
                await client.wait_until(self._topics, is_in_sync)
                self._results.note(rows.in_sync, time.monotonic() - began_s)
            self._results.note(rows.longest_wait, max(waits_s))

    async def _roll(self, broker: int) -> None:
        wrong_before = self._wrong_fencings()
        self._read_longest_steps()
        fencings_before = self._nodes.fencings()
        with self._nodes.client(avoid=broker) as client:
            async with self._writers(avoid=broker) as waits_s:
                began_s = time.monotonic()
                await self._nodes.shut_down(broker)
                await client.wait_until(self._topics, does_without(broker))
                self._excuse_fencings(broker, fencings_before)
                self._nodes.start(broker)
                await client.wait_until(self._topics, is_in_sync)
                self._results.note(ROLL, time.monotonic() - began_s)
        self._results.note(ROLL_WAIT, max(waits_s))
        self._results.note(ROLL_FENCINGS, self._wrong_fencings() - wrong_before)

    def _excuse_fencings(self, broker: int, before: Counter[int]) -> int:
        """Count the fencings of a broker since `before` as justified. Returns their number."""
        count = self._nodes.fencings()[broker] - before[broker]
        self._caused_fencings += count
        return count

    def _wrong_fencings(self) -> int:
        return self._nodes.fencings().total() - self._caused_fencings

    @asynccontextmanager
    async def _writers(self, *, avoid: int) -> AsyncIterator[list[float]]:
        """Write during the block. Afterwards the list has the wait of each write, in seconds."""
        waits_s: list[float] = []
        is_over = asyncio.Event()
        with self._nodes.client(avoid=avoid) as client:
            await client.find_leaders(self._topics)

        async def keep_writing(delay_s: float) -> None:
            with self._nodes.client(avoid=avoid) as writer:
                writer.leaders = dict(client.leaders)
                await asyncio.sleep(delay_s)
                while True:
                    began_s = time.monotonic()
                    await writer.write([random.choice(self._partitions)])
                    waits_s.append(time.monotonic() - began_s)
                    if is_over.is_set():
                        return
                    await asyncio.sleep(WRITE_PAUSE_S)

        async with asyncio.TaskGroup() as tasks:
            for number in range(WRITERS):
                tasks.create_task(keep_writing(WRITE_PAUSE_S * number / WRITERS))
            yield waits_s
            is_over.set()


def measure(system: systems.System, results: Results, plan: Plan) -> None:
    """Measure one system into `results`."""
    asyncio.run(run_with_nodes(system, lambda nodes: Run(nodes, plan, results).measure()))
