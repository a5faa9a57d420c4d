"""Measure what ordinary applications cost the brokers, and how soon they get their records.

    python -m benchmarks.small_requests
    python -m benchmarks.small_requests --only klamm --before ../other-checkout wide idle

Most applications send single records, and their consumers mostly wait. The clients are librdkafka
at its defaults, with acks=all and three replicas. Cores are the CPU time of all three brokers,
divided by wall time; Kafka's leave out its JIT compiler threads. Each steady load and each
compaction runs until those threads are quiet before it is measured. `make compare` includes this
benchmark.

Each key of a compaction has four records on average. In `compaction`, the keys repeat in the same
order, so that most batches are removed or kept whole. In `random-compaction`, they are drawn at
random, so that nearly every batch has to be rewritten.
"""

import statistics
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple

from benchmarks import command, systems
from benchmarks.nodes import (
    BROKERS,
    NO_REBALANCE_DELAY,
    Checkout,
    Machines,
    Nodes,
    started,
)
from benchmarks.ordinary_clients import Clients, wait_until
from benchmarks.results import Results, Row, Table, Unit, p99
from benchmarks.warm_up import measure_warm, until_warm
from klamm.storage.checkpoint import CLEANER_CHECKPOINT

TITLE = "Single records; CPU of all three brokers"
PROPERTIES = {**NO_REBALANCE_DELAY, "log.cleaner.backoff.ms": "500"}
ROUND_S = 8
SMALL_ROUND_S = 1
SMALL_DIVISOR = 10
"""--small divides the numbers of topics, groups, producers and records by this."""
RECORDS = 400_000
"""The records of a compaction, or of a recompression."""
COMPACTED_RECORDS_MIN = 100_000
"""Enough to fill several segments, since the active segment is never compacted."""
RECORDS_PER_KEY = 4
COMPACTION_POLL_MS = 10
"""How often the brokers look for logs to compact while a compaction is measured, and how often the
benchmark checks whether it has finished. Each adds up to this much to the figure."""


class Steady(NamedTuple):
    """A load that goes on until it is stopped."""

    title: str
    topics: int = 1
    partitions: int = 30
    groups: int = 1
    members: int = 1
    producers: int = 1
    records_per_s: int = 0

    @property
    def cpu(self) -> Row:
        return Row(f"{self.title}: CPU", Unit.CORES)

    @property
    def latency(self) -> Row:
        return Row(f"{self.title}: median until a record is read", Unit.MILLISECONDS)


class Background(NamedTuple):
    """The rows for work that brokers do in a thread."""

    alone: Row
    with_records: Row
    latency: Row

    @classmethod
    def named(cls, name: str, detail: str = "") -> "Background":
        return cls(
            Row(f"a {name} of {RECORDS:,} records{detail}, alone"),
            Row(f"a {name} of {RECORDS:,} records{detail}, while single records are sent"),
            Row(f"one record during a {name}{detail}: 99th percentile", Unit.MILLISECONDS),
        )


STEADY = {
    "heavy": Steady(
        "50 producers, 500 records per second", members=3, producers=50, records_per_s=500
    ),
    "light": Steady(
        "50 producers, 100 records per second", members=3, producers=50, records_per_s=100
    ),
    "wide": Steady(
        "a consumer with 300 partitions, 100 records per second",
        partitions=300,
        producers=50,
        records_per_s=100,
    ),
    "fanout": Steady(
        "50 groups read each record, 20 records per second",
        partitions=6,
        groups=50,
        records_per_s=20,
    ),
    "idle": Steady("300 idle consumers", topics=10, groups=100, members=3),
}
SINGLE_CPU = Row("one record at a time: CPU time of each", Unit.MILLISECONDS)
SINGLE_LATENCY = Row("one record at a time: median until it is read", Unit.MILLISECONDS)
BACKGROUND = {
    "compaction": Background.named("compaction"),
    "random-compaction": Background.named("compaction", " with random keys"),
    "recompression": Background.named("recompression"),
}
LOADS = ("single", *STEADY, *BACKGROUND)
"""The loads with the most requests come first, because they warm up a JVM fastest."""


def rows(loads: Sequence[str]) -> list[Row]:
    """List the rows that these loads measure."""
    by_load: dict[str, Sequence[Row]] = {"single": (SINGLE_CPU, SINGLE_LATENCY), **BACKGROUND}
    for name, load in STEADY.items():
        by_load[name] = (load.cpu, load.latency) if load.records_per_s else (load.cpu,)
    return [row for name in loads for row in by_load[name]]


class Run:
    """Measures one cluster."""

    def __init__(self, nodes: Nodes, results: Results, is_small: bool) -> None:
        self._nodes = nodes
        self._results = results
        self._is_small = is_small
        self._round_s = SMALL_ROUND_S if is_small else ROUND_S
        self._records = self._scaled(RECORDS)

    def measure(self, load: str) -> None:
        with self._results.part(load):
            if load in STEADY:
                self._steady(STEADY[load])
            elif load == "single":
                self._single()
            elif load == "recompression":
                for row, value in self._background(BACKGROUND[load], self._recompress).items():
                    self._results.note(row, value)
            else:
                self._compactions(load)

    def _scaled(self, count: int) -> int:
        return max(1, count // SMALL_DIVISOR) if self._is_small else count

    def _steady(self, load: Steady) -> None:
        with Clients(self._nodes) as clients:
            topics = [
                clients.create_topic(load.partitions) for _ in range(self._scaled(load.topics))
            ]
            clients.consume(topics, self._scaled(load.groups), load.members)
            if load.records_per_s:
                clients.produce(topics[0], self._scaled(load.producers), load.records_per_s)
                wait_until(lambda: bool(clients.latencies_s), "the first record")
            for cores, latencies_s in self._observe(clients, load.title):
                self._results.note(load.cpu, cores)
                if load.records_per_s:
                    self._results.note(load.latency, 1_000 * statistics.median(latencies_s))

    def _single(self) -> None:
        with Clients(self._nodes) as clients:
            clients.send_one_at_a_time()
            for cores, latencies_s in self._observe(clients, "one record at a time"):
                self._results.note(SINGLE_CPU, 1_000 * cores * self._round_s / len(latencies_s))
                self._results.note(SINGLE_LATENCY, 1_000 * statistics.median(latencies_s))

    def _observe(self, clients: Clients, load: str) -> Iterator[tuple[float, list[float]]]:
        """Warm up, and then yield the brokers' cores and the records' latencies for each round."""
        for _ in until_warm(self._nodes, self._results, load, self._is_small):
            time.sleep(1)  # The clients' threads apply the load.
        for _ in command.rounds(self._is_small):
            before_s = self._cpu_s()
            first = len(clients.latencies_s)
            # The clients' threads apply the load during this measurement window.
            time.sleep(self._round_s)
            yield (self._cpu_s() - before_s) / self._round_s, clients.latencies_s[first:]

    def _cpu_s(self) -> float:
        compilers_s = (systems.compilers_s(self._nodes.pid(broker)) for broker in BROKERS)
        return self._nodes.cpu_s(BROKERS) - sum(sum(times_s.values()) for times_s in compilers_s)

    def _background(
        self, rows: Background, prepare: Callable[[Clients], Callable[[], None]]
    ) -> dict[Row, float]:
        """Time work that brokers do in a thread: alone, and while single records are sent."""
        figures = {}
        for row in (rows.alone, rows.with_records):
            with Clients(self._nodes) as clients:
                work = prepare(clients)
                if row is rows.with_records:
                    clients.send_one_at_a_time()
                first = len(clients.latencies_s)
                began_s = time.monotonic()
                work()
                figures[row] = time.monotonic() - began_s
                latencies_s = clients.latencies_s[first:]
        figures[rows.latency] = 1_000 * p99(latencies_s)
        return figures

    def _compactions(self, load: str) -> None:
        records = max(self._records, COMPACTED_RECORDS_MIN)
        count = self._records // RECORDS_PER_KEY
        if load == "compaction":
            keys = _keys_in_order(records, count)
        else:
            keys = _random_keys(records, count)
        one_round = partial(self._background, BACKGROUND[load], partial(self._compact, keys))
        with (
            Clients(self._nodes) as clients,
            clients.brokers_configured("log.cleaner.backoff.ms", str(COMPACTION_POLL_MS)),
        ):
            measure_warm(self._nodes, self._results, load, self._is_small, one_round)

    def _compact(self, keys: Sequence[bytes], clients: Clients) -> Callable[[], None]:
        topic = clients.create_topic(1, {"segment.bytes": str(2**20)})
        # A follower compacts only up to the high watermark that it knows, and it learns that from
        # the response with the next batch. So the last record is sent after all others are acked.
        clients.fill(topic, keys[:-1])
        clients.fill(topic, keys[-1:])
        logs = [self._nodes.data_directory(broker) / f"{topic}-0" for broker in BROKERS]
        full_bytes = max(map(_log_bytes, logs))

        def compact() -> None:
            clients.configure(topic, "cleanup.policy", "compact")
            for log in logs:
                has_finished = partial(_is_compacted, log, topic)
                wait_until(has_finished, "the compaction", COMPACTION_POLL_MS / 1_000)
            if (left_bytes := max(map(_log_bytes, logs))) > full_bytes / 2:
                raise RuntimeError(f"the compaction left {left_bytes} of {full_bytes} bytes")

        return compact

    def _recompress(self, clients: Clients) -> Callable[[], None]:
        topic = clients.create_topic(1, {"compression.type": "gzip"})
        return partial(clients.fill, topic, _keys_in_order(self._records, self._records))


def _keys_in_order(records: int, count: int) -> list[bytes]:
    """A key for each record, repeating `count` short keys in order."""
    return [b"key-%d" % (number % count) for number in range(records)]


def _random_keys(records: int, count: int) -> list[bytes]:
    """A key for each record, drawn from `count` keys that are as long as a UUID."""
    random = Random(0)
    return random.choices([random.randbytes(18).hex().encode() for _ in range(count)], k=records)


def _is_compacted(log: Path, topic: str) -> bool:
    """Whether a pass over the topic's only partition has finished, and written its checkpoint.
    Klamm has one such file for each partition, and Kafka has one with a line for each."""
    with suppress(FileNotFoundError):
        return f"\n{topic} 0 " in (log.parent / CLEANER_CHECKPOINT).read_text()
    return (log / CLEANER_CHECKPOINT).exists()


def _log_bytes(directory: Path) -> int:
    return sum(segment.stat().st_size for segment in directory.glob("*.log"))


def measure(
    system: systems.System,
    results: Results,
    is_small: bool,
    loads: Sequence[str] = LOADS,
    machines: Machines | None = None,
) -> None:
    """Measure one system into `results`."""
    with started(system, PROPERTIES, machines) as nodes:
        for load in loads:
            Run(nodes, results, is_small).measure(load)
        if fencings := nodes.fencings().total():
            results.remarks.append(f"{results.system}: {fencings} brokers were fenced under load.")


def main() -> int:
    parser = command.new_parser(__doc__)
    parser.add_argument("loads", nargs="*", metavar="LOAD", help=f"default: {', '.join(LOADS)}")
    parser.add_argument("--before", type=Path, metavar="DIR", help="also measure this checkout")
    options = command.prepare(parser)
    if unknown := set(options.loads).difference(LOADS):
        parser.error(f"a load must be one of {', '.join(LOADS)}, got {min(unknown)}")
    loads = options.loads or LOADS
    measure_loads = partial(measure, is_small=options.small, loads=loads)
    columns = []
    if options.before:
        columns.append(Results(options.before.name))
        measure_loads(systems.KLAMM, columns[0], machines=Checkout(options.before))
    columns += command.measure_systems(options.only, measure_loads)
    return command.report(Table(TITLE, rows(loads), columns))


if __name__ == "__main__":
    sys.exit(main())
