"""What ordinary applications cost the brokers, and how soon they get their records.

    python -m benchmarks.small_requests
    python -m benchmarks.small_requests --only klamm --before ../other-checkout wide idle

Most applications send single records, and their consumers mostly wait. The clients are librdkafka
at its defaults, with acks=all and three replicas. Cores are the CPU time of all three brokers,
divided by wall time; Kafka's leave out the threads of its compiler. Kafka first gets three minutes
of the steady loads. Needs Linux; for Kafka, also Java and `make kafka-jars`.
"""

import argparse
import asyncio
import json
import os
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks import results, systems
from benchmarks.nodes import BROKERS, NODES, Checkout, Machines, Nodes, run_with_nodes
from benchmarks.ordinary_clients import Clients, wait_until
from benchmarks.results import Results, Row, Unit

KAFKA_WARM_UP_S = 180
SETTLE_S = 10
"""Followers and clients take some seconds to find the partitions of a new topic."""
RECORDS = 400_000
"""The records of a compaction, or of a recompression."""


class Steady(NamedTuple):
    """A load that goes on until it is stopped."""

    title: str
    topics: int = 1
    partitions: int = 30
    groups: int = 1
    members: int = 1
    producers: int = 1
    records_per_s: int = 0


STEADY = {
    "services": Steady(
        "50 producers, 500 records a second", members=3, producers=50, records_per_s=500
    ),
    "wide": Steady(
        "a consumer with 300 partitions, 100 a second",
        partitions=300,
        producers=50,
        records_per_s=100,
    ),
    "fanout": Steady(
        "50 groups read each record, 20 a second", partitions=6, groups=50, records_per_s=20
    ),
    "idle": Steady("300 idle consumers", topics=10, groups=100, members=3),
}
LOADS = (*STEADY, "single", "compaction", "recompression")


class Run:
    """Measures one cluster."""

    def __init__(self, nodes: Nodes, found: Results, seconds: float) -> None:
        self._nodes = nodes
        self._found = found
        self._seconds = seconds

    def measure(self, load: str) -> None:
        with self._found.part(load):
            if load in STEADY:
                self._steady(STEADY[load])
            elif load == "single":
                self._single()
            else:
                self._beside(load, self._compact if load == "compaction" else self._recompress)

    def _steady(self, load: Steady) -> None:
        with Clients(self._nodes) as clients:
            topics = [clients.create_topic(load.partitions) for _ in range(load.topics)]
            clients.consume(topics, load.groups, load.members)
            if load.records_per_s:
                clients.produce(topics[0], load.producers, load.records_per_s)
            cores, latencies_s = self._observe(clients)
        self._found.note(Row(f"{load.title}: CPU", Unit.CORES), cores)
        if load.records_per_s:
            row = Row(f"{load.title}: median until a record is read", Unit.MILLISECONDS)
            self._found.note(row, 1_000 * statistics.median(latencies_s))

    def _single(self) -> None:
        with Clients(self._nodes) as clients:
            clients.send_one_at_a_time()
            cores, latencies_s = self._observe(clients)
        cpu_ms = 1_000 * cores * self._seconds / len(latencies_s)
        self._found.note(Row("one record at a time: CPU time of each", Unit.MILLISECONDS), cpu_ms)
        row = Row("one record at a time: median until it is read", Unit.MILLISECONDS)
        self._found.note(row, 1_000 * statistics.median(latencies_s))

    def _observe(self, clients: Clients) -> tuple[float, list[float]]:
        """The brokers' cores, and the latencies of the records, once the load is steady."""
        time.sleep(SETTLE_S)  # A warm-up of fixed length, so that both systems get the same.
        before_s = self._cpu_s()
        first = len(clients.latencies_s)
        time.sleep(self._seconds)  # The measured interval, while the clients' threads work.
        return (self._cpu_s() - before_s) / self._seconds, clients.latencies_s[first:]

    def _cpu_s(self) -> float:
        compiling_s = sum(_compiler_s(self._nodes.pid(broker)) for broker in BROKERS)
        return self._nodes.cpu_s(BROKERS) - compiling_s

    def _beside(self, name: str, prepare: Callable[[Clients], Callable[[], None]]) -> None:
        """Time work that brokers do in a thread: alone, and beside single records."""
        for is_alone in (True, False):
            with Clients(self._nodes) as clients:
                work = prepare(clients)
                if not is_alone:
                    clients.send_one_at_a_time()
                first = len(clients.latencies_s)
                began_s = time.monotonic()
                work()
                took_s = time.monotonic() - began_s
                latencies_s = clients.latencies_s[first:]
            where = "alone" if is_alone else "beside single records"
            self._found.note(Row(f"a {name} of {RECORDS:,} records, {where}"), took_s)
        p99_s = statistics.quantiles(latencies_s, n=100, method="inclusive")[-1]
        self._found.note(Row(f"one record beside a {name}: p99", Unit.MILLISECONDS), 1_000 * p99_s)

    def _compact(self, clients: Clients) -> Callable[[], None]:
        topic = clients.create_topic(1, {"segment.bytes": str(2**20)})
        clients.fill(topic, RECORDS, RECORDS // 4)
        logs = [self._nodes.data_directory(broker) / f"{topic}-0" for broker in BROKERS]
        full_bytes = max(map(_log_bytes, logs))

        def compact() -> None:
            clients.configure(topic, "cleanup.policy", "compact")
            wait_until(lambda: max(map(_log_bytes, logs)) < full_bytes / 2, "the compaction")

        return compact

    def _recompress(self, clients: Clients) -> Callable[[], None]:
        topic = clients.create_topic(1, {"compression.type": "gzip"})
        return partial(clients.fill, topic, RECORDS, RECORDS)


def _log_bytes(directory: Path) -> int:
    size_bytes = 0
    for segment in directory.glob("*.log"):
        with suppress(FileNotFoundError):  # A compaction has just replaced it.
            size_bytes += segment.stat().st_size
    return size_bytes


def _compiler_s(pid: int) -> float:
    """The CPU time of a JVM's compiler threads; 0 for other processes."""
    ticks = 0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # The thread has ended.
            name, _, rest = (thread / "stat").read_text().rpartition(")")
            if "Compiler" in name:
                ticks += sum(map(int, rest.split()[11:13]))
    return ticks / os.sysconf("SC_CLK_TCK")


async def measure(loads: Sequence[str], seconds: int, found: Results, nodes: Nodes) -> None:
    nodes.configure("group.initial.rebalance.delay.ms", "0")
    nodes.configure("log.cleaner.backoff.ms", "500")
    nodes.start(*NODES)
    with nodes.client() as client:
        await client.wait_for_brokers()
    if nodes.system.server != systems.KLAMM.server:
        steady = (*STEADY, "single")
        warm_up = Run(
            nodes, Results(f"{found.system}, warming up"), KAFKA_WARM_UP_S / len(steady) - SETTLE_S
        )
        for load in steady:
            await asyncio.to_thread(warm_up.measure, load)
    for load in loads:
        await asyncio.to_thread(Run(nodes, found, seconds).measure, load)
    if fencings := nodes.fencings().total():
        found.remarks.append(f"{found.system}: {fencings} brokers were fenced under these loads.")


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("loads", nargs="*", metavar="LOAD", help=f"default: {', '.join(LOADS)}")
    parser.add_argument("--only", choices=("klamm", "kafka"))
    parser.add_argument("--before", type=Path, metavar="DIR", help="also measure this checkout")
    parser.add_argument("--seconds", type=int, default=15, help="for each steady load; default: 15")
    parser.add_argument("-o", "--output", choices=("markdown", "json"), default="markdown")
    arguments = parser.parse_args()
    if unknown := set(arguments.loads).difference(LOADS):
        parser.error(f"a load must be one of {', '.join(LOADS)}, got {min(unknown)}")
    systems.prepare(parser, with_kafka=arguments.only != "klamm")
    chosen = systems.chosen(arguments.only, systems.DEFAULT_KAFKA_HEAP_GB)
    runs = [(systems.title(system), system, Machines()) for system in chosen]
    if arguments.before:
        runs.insert(0, (arguments.before.name, systems.KLAMM, Checkout(arguments.before)))
    columns = []
    for title, system, machines in runs:
        columns.append(Results(title))
        work = partial(measure, arguments.loads or LOADS, arguments.seconds, columns[-1])
        asyncio.run(run_with_nodes(system, work, machines=machines))
    rows = list(dict.fromkeys(row for column in columns for row in column.figures))
    if arguments.output == "json":
        print(json.dumps(results.as_json(rows, columns), indent=2))
    else:
        print(results.markdown("all three brokers", rows, columns))
    errors = [error for column in columns for error in column.errors]
    for error in errors:
        print(error, file=sys.stderr)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
