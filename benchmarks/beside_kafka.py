"""The README's table: Klamm beside Apache Kafka, in one run, the same way on both sides.

    make compare                                            25 to 45 minutes
    python -m benchmarks.beside_kafka --partitions 500 --imitated 5000 --brokers 20 --repeats 1

Prints the table for the README, and then the detailed tables of docs/explanation/performance.md,
in Markdown. Progress goes to stderr. The parts run one after the other, for one system at a time:

small       start, memory and failovers of three controllers and three brokers (`small_cluster.py`)
real        the same nodes with 10,000 partitions (`many_partitions.py`)
imitated    the controllers alone, with a million partitions on imitated brokers (`scale.py`)

The small part runs Kafka twice: with its default timeouts, and with lowered ones ("tuned").

If a part fails, the others still run, and the exit status is 1. Ctrl-C prints what has been
measured so far. Needs Linux and 16 GB of memory; for Kafka, Java and `make kafka-jars`.
"""

import argparse
import asyncio
import json
import os
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

from benchmarks import many_partitions, scale, scale_quorums, small_cluster, systems
from benchmarks.results import COLD_NOTE, Results, Row, Unit, as_json, longest_steps, markdown

LOST_BROKERS = 10
QUIET_WAIT_S = 15
IDLE_S = 15
IMITATED_ROWS = {
    scale.CREATED: Row("Create all partitions", is_cold=True),
    scale.MEMORY: Row("Memory of the largest controller", Unit.MEGABYTES),
    scale.SMALL_CHANGE: Row("Create one more topic, median of 200"),
    scale.FENCED: Row(f"One broker is fenced, median of {scale.REPEATS}"),
    scale.SHUT_DOWN: Row(f"Controlled shutdown of one broker, median of {scale.REPEATS}"),
    scale.LOST: Row(f"{LOST_BROKERS} brokers are lost at once"),
    scale.KILLED: Row("The active controller is killed, until the next change"),
    scale.RESTARTED: Row("All controllers start again, until the next change", is_cold=True),
    scale.ELECTIONS: Row("Elections without a cause", Unit.COUNT),
    scale.FENCINGS: Row("Healthy brokers fenced", Unit.COUNT),
}


@dataclass(frozen=True)
class Part:
    """A part of the benchmark, which has a detailed table."""

    title: str
    rows: Sequence[Row]
    summary: dict[Row, str]
    """The rows for the README, each with its text there."""
    note: str
    """What a reader of the README must know about these rows."""
    kafka_heap_gb: int
    measure: Callable[[systems.System, Results], None]
    tuned_rows: Sequence[Row] = ()
    """The rows for which the README also shows Kafka with lowered timeouts."""
    variants: Sequence[systems.System] = ()
    """Other configurations of Klamm, which only the detailed table shows."""

    def chosen(self, only: str | None) -> list[systems.System]:
        """The systems that run this part, given the option --only."""
        chosen = systems.chosen(only, self.kafka_heap_gb)
        if self.tuned_rows and only != "klamm":
            chosen.append(systems.with_lowered_timeouts(systems.kafka(self.kafka_heap_gb)))
        return chosen if only == "kafka" else [*chosen, *self.variants]


def small_part(repeats: int) -> Part:
    summary = (small_cluster.START, small_cluster.MEMORY, *small_cluster.FAILOVERS)
    return Part(
        title="3 controllers and 3 brokers",
        rows=small_cluster.ROWS,
        summary={row: row.what for row in summary},
        note="A lost machine means that a broker and the active controller go silent together. "
        "The tuned Kafka has timeouts that are about as short as Klamm's.",
        kafka_heap_gb=systems.DEFAULT_KAFKA_HEAP_GB,
        measure=lambda system, results: small_cluster.measure(system, repeats, results),
        tuned_rows=small_cluster.FAILOVERS,
    )


def real_part(partitions: int) -> Part:
    plan = many_partitions.Plan(partitions, idle_s=IDLE_S, restarts=1)
    size = f"{partitions:,} partitions"
    return Part(
        title=f"{size} on 3 brokers",
        rows=plan.rows(),
        summary={
            many_partitions.CREATE: f"{size}: create them, and write to each",
            many_partitions.WORSE_KILL: f"{size}: a broker is killed, until each takes a write",
        },
        note="",
        kafka_heap_gb=many_partitions.KAFKA_HEAP_GB,
        measure=lambda system, results: many_partitions.measure(system, plan, results, None),
    )


def imitated_part(partitions: int, brokers: int) -> Part:
    async def measure(system: systems.System, results: Results) -> None:
        kind = scale.SYSTEMS[system.name.lower()]
        with (
            tempfile.TemporaryDirectory(prefix="scale-") as directory,
            closing(scale.Run(kind(Path(directory)), QUIET_WAIT_S)) as run,
        ):
            try:
                await run.measure(brokers, partitions, LOST_BROKERS)
            finally:
                for what in run.results.keys() & IMITATED_ROWS.keys():
                    results.figures[IMITATED_ROWS[what]] = run.results[what]
                if step_s := run.results.get(scale.LONGEST_STEP):
                    results.remarks.append(longest_steps({"controller": step_s}))

    size = f"{partitions:,} partitions"
    imitated = f"{partitions:,} imitated partitions"
    return Part(
        title=f"{size} on {brokers} imitated brokers",
        rows=list(IMITATED_ROWS.values()),
        summary={
            IMITATED_ROWS[scale.FENCED]: f"{imitated}: fail over one fenced broker",
            IMITATED_ROWS[scale.MEMORY]: f"{imitated}: memory of a controller",
        },
        note=f"The {size} are on {brokers} imitated brokers, which store nothing; "
        "that failover is timed from the moment the broker is fenced.",
        kafka_heap_gb=scale_quorums.KAFKA_HEAP_GB,
        measure=lambda system, results: asyncio.run(measure(system, results)),
        variants=[replace(systems.KLAMM, name=scale_quorums.KlammWithoutPings.NAME)],
    )


Measured = list[tuple[Part, list[Results]]]
"""Parts, each with the results of its systems. The first part has all systems."""


def summarize(measured: Measured) -> tuple[list[Row], list[Results]]:
    """The rows and columns of the README's table."""
    rows = []
    summaries = {results.system: Results(results.system) for results in measured[0][1]}
    for part, columns in measured:
        figures = {results.system: results.figures for results in columns}
        for detailed_row, text in part.summary.items():
            row = detailed_row._replace(what=text)
            rows.append(row)
            for title, summary in summaries.items():
                if title.endswith(systems.TUNED) and detailed_row not in part.tuned_rows:
                    summary.left_out.add(row)
                elif detailed_row in figures[title]:
                    summary.figures[row] = figures[title][detailed_row]
    return rows, list(summaries.values())


def show_markdown(measured: Measured, errors: list[str]) -> None:
    setting = (
        "Three controllers and three brokers with default settings unless tuned, "
        f"all on one machine with {os.cpu_count()} cores."
    )
    notes = [setting, *(part.note for part, _ in measured if part.note), COLD_NOTE]
    print(markdown("", *summarize(measured)), "\n".join(notes), sep="\n\n")
    for part, columns in measured:
        print(f"\n{markdown(part.title, part.rows, columns)}")
    for error in errors:
        print(f"\nFailed: {error}")


def show_json(measured: Measured, errors: list[str]) -> None:
    tables = {part.title: as_json(part.rows, columns) for part, columns in measured}
    summary = as_json(*summarize(measured))
    print(json.dumps({"summary": summary, "tables": tables, "errors": errors}, indent=2))


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    parts = ("small", "real", "imitated")
    count = many_partitions.partition_count
    add("--parts", choices=parts, nargs="+", default=parts, help="default: all")
    add("--only", choices=("klamm", "kafka"), help="default: both")
    add("--partitions", type=count, default=10_000, help="on real brokers; default: %(default)s")
    add("--imitated", type=count, default=1_000_000, help="partitions; default: %(default)s")
    add("--brokers", type=int, default=100, help="imitated ones; default: %(default)s")
    add("--repeats", type=int, default=3, help="of each small failover; default: %(default)s")
    add("-o", "--output", choices=("markdown", "json"), default="markdown")
    options = parser.parse_args()
    if options.repeats < 1:
        parser.error(f"--repeats must be positive, got {options.repeats}")
    if options.brokers < (brokers_min := LOST_BROKERS + scale.SPARE_BROKERS):
        parser.error(f"--brokers must be at least {brokers_min}, got {options.brokers}")
    replicas = options.partitions if "real" in options.parts else 0
    systems.prepare(parser, with_kafka=options.only != "klamm", replicas_per_broker=replicas)
    return options


def main() -> int:
    options = parse_arguments()
    parts = {
        "small": small_part(options.repeats),
        "real": real_part(options.partitions),
        "imitated": imitated_part(options.imitated, options.brokers),
    }
    measured: Measured = []
    errors = []
    began_s = time.monotonic()
    try:
        for part in (parts[name] for name in parts if name in options.parts):
            chosen = part.chosen(options.only)
            columns = [Results(systems.title(system)) for system in chosen]
            measured.append((part, columns))
            for system, results in zip(chosen, columns, strict=True):
                with results.part(part.title):
                    part.measure(system, results)
                errors += results.errors
                results.say(f"done; {(time.monotonic() - began_s) / 60:.1f} minutes so far")
    except KeyboardInterrupt:
        errors.append("the run was interrupted")
    show = show_json if options.output == "json" else show_markdown
    show(measured, errors)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
