"""Real brokers with thousands of partitions, beside Apache Kafka's.

    python -m benchmarks.many_partitions                    10,000 partitions, both systems
    python -m benchmarks.many_partitions --only klamm --steps kill pause --keep logs
    python -m benchmarks.many_partitions --only klamm --steps roll --cores 0.1

Three controllers and three brokers with default settings (`nodes.py`). Topics have 100 partitions
with 3 replicas, and each partition gets a record. Then these steps follow:

flush   Klamm only: as kill, while the brokers flush all logs. Kafka leaves that to the kernel
idle    the CPU time of a broker, in the quietest 5 s: this omits flushes and the JVM's compiler
kill    an idle broker gets SIGKILL, misses a record in each partition, and starts again
pause   the same with SIGSTOP and SIGCONT
roll    one broker after the other shuts down gracefully, and starts again

While a broker returns, and during the rolling restart, writers send ten records a second each, with
acks=all, to random partitions. The wait of a write includes its retries. For Klamm, the longest
step of the event loop is printed for each kind of node.

Needs Linux; for Kafka, Java and `make kafka-jars`.
"""

import argparse
import asyncio
import json
import random
import statistics
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path

from benchmarks import systems
from benchmarks.nodes import BROKERS, NODES, Nodes, run_with_nodes
from benchmarks.results import COLD_NOTE, Results, Row, Unit, as_json, longest_steps, markdown
from benchmarks.wire_client import DEADLINE_S, Partition, does_without, is_in_sync

PARTITIONS_PER_TOPIC = 100
TOPICS_AT_ONCE = 10
"""The next topics are created when these have their records. If all are created at once, Kafka's
brokers fall so far behind on two cores that they leave ISRs, while their metadata still say that
all replicas are in sync."""
KAFKA_HEAP_GB = 2
IDLE_WINDOW_S = 5
WRITE_PAUSE_S = 0.1
FLUSH_INTERVAL_S = 60
"""The default of log.flush.offset.checkpoint.interval.ms: from the end of one flush to the next."""
KILLED_BROKER = 3
SURVIVORS = (1, 2)
PAUSED_BROKER = 2


@dataclass(frozen=True)
class OutageRows:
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
STEPS = {
    "flush": [FLUSH.leaders, FLUSH.written, FLUSH.in_sync, FLUSH.longest_wait],
    "idle": [IDLE],
    "kill": [KILL.leaders, KILL.written, KILL.in_sync, KILL.longest_wait],
    "pause": [PAUSE.leaders, PAUSE.written, PAUSE.in_sync, PAUSE.longest_wait],
    "roll": [ROLL, ROLL_WAIT, ROLL_FENCINGS],
}


@dataclass(frozen=True)
class Plan:
    """What to measure. `main` describes the fields."""

    partitions: int = 10_000
    writers: int = 10
    steps: Sequence[str] = tuple(STEPS)
    idle_s: int = 30
    restarts: int = len(BROKERS)
    cores: float | None = None

    def rows(self) -> list[Row]:
        of_steps = [row for step in STEPS if step in self.steps for row in STEPS[step]]
        return [CREATE, MEMORY, *of_steps, FENCINGS]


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
        steps = self._plan.steps
        await self._fill()
        if self._nodes.system is not systems.KLAMM:
            self._results.left_out.update(STEPS["flush"])
        else:
            if "flush" in steps:
                await self._wait_for_flush()
                await self._outage(KILLED_BROKER, self._nodes.kill, self._nodes.start, FLUSH)
            if "kill" in steps:
                await self._wait_until_flushed()
        if "idle" in steps:
            await self._idle()
        if "kill" in steps:
            await self._outage(KILLED_BROKER, self._nodes.kill, self._nodes.start, KILL)
            figures = self._results.figures
            figures[WORSE_KILL] = max(figures[KILL.written], figures.get(FLUSH.written, 0))
        if "pause" in steps:
            await self._outage(PAUSED_BROKER, self._nodes.pause, self._nodes.resume, PAUSE)
        if "roll" in steps:
            cores = self._plan.cores
            with self._nodes.throttled(BROKERS, cores) if cores else nullcontext():
                await self._roll()
        self._results.note(FENCINGS, self._wrong_fencings())
        if self._nodes.system is systems.KLAMM:
            self._read_longest_steps()
            self._results.remarks.append(longest_steps(self._longest_steps_s))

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
        await asyncio.sleep(min(map(self._flushed_s, SURVIVORS)) + FLUSH_INTERVAL_S - time.time())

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

    async def _roll(self) -> None:
        wrong_before = self._wrong_fencings()
        times_s = []
        all_waits_s = []
        for broker in BROKERS[: self._plan.restarts]:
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
                    times_s.append(time.monotonic() - began_s)
            all_waits_s += waits_s
            self._results.say(
                f"broker {broker} restarted in {times_s[-1]:.1f} s; "
                f"longest wait of a write: {max(waits_s):.2f} s"
            )
        self._results.note(ROLL, statistics.median(times_s))
        self._results.note(ROLL_WAIT, max(all_waits_s))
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
            for number in range(self._plan.writers):
                tasks.create_task(keep_writing(WRITE_PAUSE_S * number / self._plan.writers))
            yield waits_s
            is_over.set()


def measure(system: systems.System, plan: Plan, results: Results, keep: Path | None) -> None:
    """Measure one system into `results`. `keep` is a new directory for its data and logs."""
    asyncio.run(run_with_nodes(system, lambda nodes: Run(nodes, plan, results).measure(), keep))


def partition_count(text: str) -> int:
    """Parse an argument that is a number of partitions."""
    count = int(text)
    if count <= 0 or count % PARTITIONS_PER_TOPIC:
        raise argparse.ArgumentTypeError(
            f"must be a positive multiple of {PARTITIONS_PER_TOPIC}, got {count}"
        )
    return count


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("partitions", type=partition_count, nargs="?", default=Plan.partitions)
    add("--only", choices=("klamm", "kafka"), help="default: klamm, and then kafka")
    add("--steps", choices=STEPS, nargs="+", default=Plan.steps, help="default: all")
    add("--writers", type=int, default=Plan.writers, help="default: %(default)s")
    add("--idle", type=int, default=Plan.idle_s, metavar="SECONDS", help="default: %(default)s")
    add("--restarts", type=int, choices=BROKERS, default=Plan.restarts, help="brokers to roll")
    add("--cores", type=float, help="of each broker in the rolling restart; default: no limit")
    add("--keep", type=Path, metavar="DIRECTORY", help="keep the data and logs there")
    add("-o", "--output", choices=("table", "json"), default="table")
    options = parser.parse_args()
    if options.writers < 1:
        parser.error(f"--writers must be positive, got {options.writers}")
    if options.idle < IDLE_WINDOW_S:
        parser.error(f"--idle must be at least {IDLE_WINDOW_S}, got {options.idle}")
    if options.cores is not None and not 0 < options.cores < 1:
        parser.error(f"--cores must be between 0 and 1, got {options.cores}")
    if options.keep and options.keep.exists():
        parser.error(f"--keep must name a new directory, but {options.keep} exists")
    plan = Plan(
        options.partitions,
        options.writers,
        options.steps,
        options.idle,
        options.restarts,
        options.cores,
    )
    systems.prepare(parser, with_kafka=options.only != "klamm", replicas_per_broker=plan.partitions)
    columns = []
    for system in systems.chosen(options.only, KAFKA_HEAP_GB):
        results = Results(systems.title(system))
        columns.append(results)
        with results.part(f"{plan.partitions:,} partitions"):
            measure(system, plan, results, options.keep and options.keep / system.name)
    if options.output == "json":
        print(json.dumps(as_json(plan.rows(), columns)))
    else:
        print(markdown(f"{plan.partitions:,} partitions", plan.rows(), columns))
        print(f"\n{COLD_NOTE}")
    return 1 if any(results.errors for results in columns) else 0


if __name__ == "__main__":
    sys.exit(main())
