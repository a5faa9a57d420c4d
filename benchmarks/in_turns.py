"""Compare this checkout of Klamm with another one, in short alternating turns.

    git worktree add ../before HEAD~1
    python -m benchmarks.in_turns --before ../before
    python -m benchmarks.in_turns --before ../before commits standby

A machine's speed can drift by more than a change gains. So each load starts one cluster for each
checkout, and the two take turns: one is measured while the other is paused with SIGSTOP. Each pair
of turns gives one ratio. The table shows the median of the ratios and their quartiles. If the
quartiles enclose 1.00, the difference may be noise. Without --before, this checkout is compared
with itself, which shows how large the noise is.

CPU time is that of all three brokers, or for `describe` and `standby`, of all three controllers.
`idle` pauses neither cluster, because a pause would put all waiting fetches in step.
The clients always run this checkout's code, and both clusters use this checkout's Python.
"""

import argparse
import asyncio
import gc
import os
import signal
import statistics
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from benchmarks import command, systems
from benchmarks.nodes import Checkout
from benchmarks.results import MISSING, Results, Row, Table, Unit, markdown_table
from benchmarks.turn_loads import LOADS, Cluster, Load, Setup

TURNS = 10
SMALL_TURNS = 2
WARM_UP_TURNS = 2
"""The length of a new cluster's warm-up, in turns."""
RESUME_TURNS = 0.3
"""How long a load runs before each turn is measured, while the timers that expired during the pause
are handled."""


class Rows(NamedTuple):
    """The rows of a load that has operations."""

    rate: Row
    cpu: Row
    clients: Row

    @classmethod
    def of(cls, load: Load) -> "Rows":
        return cls(
            Row(load.title, Unit.PER_S),
            Row(f"{load.title}: CPU time of each", Unit.MILLISECONDS),
            Row(f"{load.title}: CPU of the clients", Unit.CORES),
        )


class Side(NamedTuple):
    """One of the two checkouts. The samples of both sides are in step, turn by turn."""

    setup: Setup
    results: Results


def rows(load: Load) -> Sequence[Row]:
    return [Row(f"{load.title}: CPU", Unit.CORES)] if load.is_idle else Rows.of(load)


def measure_round(load: Load, sides: Sequence[Side], turns: int) -> None:
    """Start a new cluster for each side, in this order, and give each of them `turns` turns."""
    # Until it is freed, each of the last round's Kafka clients holds one of the process's 1,024
    # keys for thread-local storage.
    gc.collect()
    with ExitStack() as stack:
        clusters = []
        for side in sides:
            cluster = stack.enter_context(load.start(side.setup))
            cluster.work(WARM_UP_TURNS * load.turn_s)
            stack.enter_context(_paused(cluster))
            clusters.append(cluster)
        for _ in range(turns):
            pair = [_take_turn(load, cluster) for cluster in clusters]
            for side, samples in zip(sides, pair, strict=True):
                for row, sample in zip(rows(load), samples, strict=True):
                    side.results.figures.setdefault(row, []).append(sample)


def _take_turn(load: Load, cluster: Cluster) -> Sequence[float]:
    """Resume a cluster, measure it, and pause it again. Returns a sample for each row."""
    _signal(cluster, signal.SIGCONT)
    if cluster.rest is None:
        cluster.work(RESUME_TURNS * load.turn_s)
    else:
        cluster.rest()
    nodes_before_s = sum(map(systems.cpu_s, cluster.measured_pids))
    clients_before_s = time.process_time()
    began_s = time.monotonic()
    operations = cluster.work(load.turn_s)
    took_s = time.monotonic() - began_s
    clients_s = time.process_time() - clients_before_s
    nodes_s = sum(map(systems.cpu_s, cluster.measured_pids)) - nodes_before_s
    _signal(cluster, signal.SIGSTOP)
    if load.is_idle:
        return [nodes_s / took_s]
    return [operations / took_s, 1_000 * nodes_s / operations, clients_s / took_s]


@contextmanager
def _paused(cluster: Cluster) -> Iterator[None]:
    """Pause a cluster, and resume it at the end, because its clients need it to shut down."""
    try:
        _signal(cluster, signal.SIGSTOP)
        yield
    finally:
        _signal(cluster, signal.SIGCONT)


def _signal(cluster: Cluster, number: signal.Signals) -> None:
    for pid in cluster.paused_pids:
        os.kill(pid, number)


def ratio_cell(before: Sequence[float], after: Sequence[float]) -> str:
    """Format the median and the quartiles of the ratios within at least two pairs of turns."""
    ratios = [new / old for old, new in zip(before, after, strict=True)]
    lower, median, upper = statistics.quantiles(ratios, n=4, method="inclusive")
    return f"{median:.2f} ({lower:.2f} to {upper:.2f})"


def _markdown(table: Table) -> str:
    before, after = table.columns
    lines = []
    for row in table.rows:
        cells = [MISSING] * 3
        if row in after.figures:
            cells = [row.cell([statistics.median(side.figures[row])]) for side in (before, after)]
            cells.append(ratio_cell(before.figures[row], after.figures[row]))
        lines.append([row.what, *cells])
    return markdown_table([table.title, before.system, after.system, "ratio (quartiles)"], lines)


def _parse_options() -> argparse.Namespace:
    parser = command.new_parser(__doc__, with_kafka=False)
    parser.add_argument("loads", nargs="*", metavar="LOAD", help=f"default: {', '.join(LOADS)}")
    parser.add_argument(
        "--before",
        type=Path,
        default=systems.ROOT,
        metavar="DIR",
        help="the other checkout; default: this one",
    )
    parser.add_argument(
        "--turns",
        type=int,
        metavar="N",
        help=f"the turns of each cluster, in each of {command.ROUNDS} rounds; default: {TURNS}",
    )
    options = command.prepare(parser)
    if unknown := set(options.loads).difference(LOADS):
        parser.error(f"a load must be one of {', '.join(LOADS)}, got {min(unknown)}")
    # Otherwise its nodes would import the installed code, and every ratio would be 1.
    if not all((options.before / package).is_dir() for package in command.PACKAGES):
        parser.error(f"--before must be the root of a checkout of Klamm, got {options.before}")
    if options.turns is None:
        options.turns = SMALL_TURNS if options.small else TURNS
    if options.turns < SMALL_TURNS:
        parser.error(f"--turns must be at least {SMALL_TURNS}, got {options.turns}")
    return options


def main() -> int:
    options = _parse_options()
    loads = [LOADS[name] for name in dict.fromkeys(options.loads or LOADS)]
    command.compile_checkout(options.before)
    progress = Results("in turns")
    with asyncio.Runner() as runner:
        before = Side(Setup(Checkout(options.before), runner, options.small), Results("before"))
        after = Side(Setup(Checkout(systems.ROOT), runner, options.small), Results("after"))
        for load in loads:
            # Two clusters of the same code differ a little, for example in their memory layout.
            # New clusters in each round keep that from passing for a gain.
            for number in command.rounds(options.small):
                with progress.part(f"{load.title}, round {number + 1}"):
                    sides = (after, before) if number % 2 else (before, after)
                    measure_round(load, sides, options.turns)
    all_rows = [row for load in loads for row in rows(load)]
    table = Table("Medians of all turns", all_rows, [before.results, after.results])
    command.print_table(_markdown(table))
    return command.conclude(progress.errors)


if __name__ == "__main__":
    sys.exit(main())
