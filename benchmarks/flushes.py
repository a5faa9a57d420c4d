"""What it costs to flush every batch, so that a blackout loses nothing; Klamm and Apache Kafka.

    python -m benchmarks.flushes                about three minutes

Three controllers and three brokers (`nodes.py`), one system at a time. After a warm-up, topics with
and without `flush.messages=1` are measured in turns, with acks=all and three replicas. That is the
topic key whose default `log.flush.interval.messages` sets. Prints the table of
docs/explanation/performance.md. The result depends on the disk of TMPDIR, which all nodes share.
"""

import argparse
import asyncio
import os
import statistics
import sys
import tempfile
import time
from collections import defaultdict

from benchmarks import records, systems
from benchmarks.nodes import BROKERS, NODES, Nodes, run_with_nodes
from benchmarks.results import markdown_table
from benchmarks.warm_up import warm_up

ROUNDS = 3
RECORD_BYTES = 1_000
MEGABYTES = 100
"""Records that are produced in batches in a round."""
SINGLE = 400
"""Records that are sent one at a time in a round."""
FSYNCS = 200

SETTINGS = {"by default": {}, "flushed": {"flush.messages": "1"}}
BATCHES = "produce records of 1 KB, {setting}"
ONE = "produce one record, {setting}"
FORMATS = {BATCHES: "{:.0f} MB/s", ONE: "{:.1f} ms"}

Figures = dict[tuple[str, str], float]
"""By a key of FORMATS and a key of SETTINGS."""


def one_round(where: str) -> Figures:
    figures = {}
    for setting, configs in SETTINGS.items():
        with records.new_topic(where, configs) as topic:
            figures[BATCHES, setting] = records.produce(where, topic, RECORD_BYTES, MEGABYTES)
        figures[ONE, setting] = records.one_by_one(where, SINGLE, configs)
    return figures


def medians(name: str, where: str) -> Figures:
    """Warm up the cluster at this address, and measure it."""
    warm_up(name, one_round, where)
    rounds = defaultdict(list)
    for _ in range(ROUNDS):
        for row, value in one_round(where).items():
            rounds[row].append(value)
    return {row: statistics.median(values) for row, values in rounds.items()}


def measure(system: systems.System) -> Figures:
    figures: Figures = {}

    async def work(nodes: Nodes) -> None:
        nodes.start(*NODES)
        with nodes.client() as client:
            await client.wait_for_brokers()
        where = f"{systems.HOST}:{nodes.ports[BROKERS[0]]}"
        figures.update(await asyncio.to_thread(medians, system.name, where))

    asyncio.run(run_with_nodes(system, work))
    return figures


def fsync_ms() -> float:
    """The median time to append a small record to a file, and to sync it."""
    times_s = []
    with tempfile.TemporaryFile(buffering=0) as file:
        for _ in range(FSYNCS):
            began_s = time.monotonic()
            file.write(bytes(100))
            os.fsync(file.fileno())
            times_s.append(time.monotonic() - began_s)
    return 1_000 * statistics.median(times_s)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", choices=("klamm", "kafka"), help="default: both")
    only = parser.parse_args().only
    systems.prepare(parser, with_kafka=only != "klamm")
    chosen = systems.chosen(only, systems.DEFAULT_KAFKA_HEAP_GB)
    columns = [measure(system) for system in chosen]
    lines = [
        [what.format(setting=setting), *(cell.format(column[what, setting]) for column in columns)]
        for what, cell in FORMATS.items()
        for setting in SETTINGS
    ]
    print(markdown_table(["with `acks=all`", *map(systems.title, chosen)], lines))
    print(f"\nAn fsync took {fsync_ms():.2g} ms on the disk that all brokers shared.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
