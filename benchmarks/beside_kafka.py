"""Compare Klamm with Apache Kafka, and print the README's table.

    make compare                                            about 45 minutes
    python -m benchmarks.beside_kafka --only klamm --parts partitions

The README's table is followed by a detailed table for each part. The parts run one after the
other, for one system at a time:

failovers   start, memory and failovers of three controllers and three brokers (`small_cluster.py`)
records     single records and waiting consumers (`small_requests.py`)
partitions  10,000 partitions on three brokers (`many_partitions.py`)
scale       the controllers alone, with a million partitions on stub brokers (`scale.py`)

The first part runs Kafka twice: with its default timeouts, and with lowered ones ("tuned").

If a part fails, the others still run, and the exit status is 1. Ctrl-C prints what has been
measured so far. The last two parts need 16 GB of memory for Kafka.
"""

import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from benchmarks import (
    command,
    many_partitions,
    scale,
    scale_quorums,
    small_cluster,
    small_requests,
    systems,
)
from benchmarks.results import (
    Results,
    Row,
    Table,
)

PARTS = ("failovers", "records", "partitions", "scale")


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


def failovers_part(is_small: bool) -> Part:
    summary = (small_cluster.START, small_cluster.MEMORY, *small_cluster.FAILOVERS)
    return Part(
        title="3 controllers and 3 brokers",
        rows=small_cluster.ROWS,
        summary={row: row.what for row in summary},
        note="A lost machine means that a broker and the active controller go silent together. "
        "The tuned Kafka has timeouts that are about as short as Klamm's.",
        kafka_heap_gb=systems.DEFAULT_KAFKA_HEAP_GB,
        measure=partial(small_cluster.measure, is_small=is_small),
        tuned_rows=small_cluster.FAILOVERS,
    )


def records_part(is_small: bool) -> Part:
    summary = (small_requests.STEADY[load].latency for load in ("light", "heavy"))
    return Part(
        title=small_requests.TITLE,
        rows=small_requests.rows(small_requests.LOADS),
        summary={row: row.what for row in summary},
        note="",
        kafka_heap_gb=systems.DEFAULT_KAFKA_HEAP_GB,
        measure=partial(small_requests.measure, is_small=is_small),
    )


def partitions_part(plan: many_partitions.Plan) -> Part:
    size = f"{plan.partitions:,} partitions"
    return Part(
        title=f"{size} on 3 brokers",
        rows=many_partitions.ROWS,
        summary={
            many_partitions.CREATE: f"{size}: create them, and write to each",
            many_partitions.WORSE_KILL: f"{size}: a broker is killed, until each takes a write",
        },
        note="",
        kafka_heap_gb=many_partitions.KAFKA_HEAP_GB,
        measure=partial(many_partitions.measure, plan=plan),
    )


def scale_part(plan: scale.Plan) -> Part:
    size = f"{plan.partitions:,} partitions"
    return Part(
        title=f"{size} on {plan.brokers} stub brokers",
        rows=scale.ROWS,
        summary={
            scale.FENCED: f"{size} on stub brokers: fail over one fenced broker",
            scale.MEMORY: f"{size} on stub brokers: memory of a controller",
        },
        note="Stub brokers send heartbeats, but store nothing.",
        kafka_heap_gb=scale_quorums.KAFKA_HEAP_GB,
        measure=partial(scale.measure, plan=plan),
        variants=[replace(systems.KLAMM, name=scale_quorums.KlammWithoutPings.NAME)],
    )


Measured = list[tuple[Part, list[Results]]]
"""Parts, each with the results of its systems. The first part has all systems."""


def summarize(measured: Measured) -> Table:
    """Build the README's table from the results of all parts."""
    rows = []
    summaries = {
        results.system: Results(results.system)
        for results in measured[0][1]
        if results.system != scale_quorums.KlammWithoutPings.NAME
    }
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
    notes = " ".join(part.note for part, _ in measured if part.note)
    return Table("", rows, list(summaries.values()), notes)


def main() -> int:
    parser = command.new_parser(__doc__)
    parser.add_argument("--parts", choices=PARTS, nargs="+", default=PARTS, help="default: all")
    options = command.prepare(parser)
    plan = many_partitions.SMALL_PLAN if options.small else many_partitions.Plan()
    if "partitions" in options.parts and options.only != "klamm":
        systems.check_kafka_limits(parser, plan.partitions)
    parts = (
        failovers_part(options.small),
        records_part(options.small),
        partitions_part(plan),
        scale_part(scale.SMALL_PLAN if options.small else scale.Plan()),
    )
    measured: Measured = [
        (part, [Results(systems.title(system)) for system in part.chosen(options.only)])
        for name, part in zip(PARTS, parts, strict=True)
        if name in options.parts
    ]
    with suppress(KeyboardInterrupt):  # The remaining figures are reported as missing.
        for part, columns in measured:
            for system, results in zip(part.chosen(options.only), columns, strict=True):
                with results.part(part.title):
                    part.measure(system, results)
    details = (Table(part.title, part.rows, columns) for part, columns in measured)
    return command.report(summarize(measured), *details)


if __name__ == "__main__":
    sys.exit(main())
