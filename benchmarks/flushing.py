"""Measure what it costs to flush before acknowledging, on this disk and with a slower fsync.

    python -m benchmarks.flushing
    python -m benchmarks.flushing --contenders klamm released kafka kafka-flush
    python -m benchmarks.flushing --contenders klamm --rows producers --delays 0

klamm         this checkout
released      the baseline commit of tests/baseline, which acknowledges before it flushes
kafka         Apache Kafka, which by default acknowledges before it flushes
kafka-flush   the same Kafka cluster, with log.flush.interval.messages=1

Each cluster has three controllers and three brokers, on the disk of TMPDIR. The contenders take
short turns while the other clusters are paused, so that a drift of the machine's speed cancels in
the ratios. Each round of turns gives one ratio, and the table shows their median and quartiles.
"""

import argparse
import asyncio
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from benchmarks import command, groups, systems
from benchmarks.flushing_loads import LOADS, TIMEOUT_S, Load
from benchmarks.in_turns import ratio_cell
from benchmarks.nodes import BROKERS, NODES, Nodes, started
from benchmarks.results import MISSING, Results, Row, Table, Unit, markdown_table
from benchmarks.slow_fsync import SlowFsync
from benchmarks.throughput import fsync_ms
from benchmarks.turn_loads import PATIENT
from benchmarks.warm_up import WINDOW_S, until_warm
from benchmarks.wire_client import RETRY_S
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from klamm.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from tests.baseline import source

KLAMM = "klamm"
RELEASED = "released"
KAFKA = "kafka"
KAFKA_FLUSH = "kafka-flush"
CONTENDERS = (KLAMM, RELEASED, KAFKA, KAFKA_FLUSH)
PROPERTIES = {
    **PATIENT,
    "min.insync.replicas": "2",
    "auto.leader.rebalance.enable": "false",
    # With these two, Kafka deletes a topic's files within its own turn.
    "log.initial.task.delay.ms": "100",
    "log.segment.delete.delay.ms": "100",
}
FLUSH_KEY = "log.flush.interval.messages"
NEVER = str(2**63 - 1)
"""The default of that key."""
BROKER_RESOURCE = 4

TURNS = 4
TURNS_MIN = 2
"""Quartiles need two ratios."""
TURN_S = 0.7
SMALL_TURN_S = 0.1
WARM_UP_S = 240

STEP = Row("the longest step of a broker's event loop", Unit.MILLISECONDS)
FSYNC_IN_STEP = Row("the longest time in fsync within one step", Unit.MILLISECONDS)


@dataclass(eq=False)
class Cluster:
    """A cluster that is paused except within `running`, unless it is the only one."""

    nodes: Nodes
    disk: SlowFsync
    is_alone: bool
    runner: asyncio.Runner
    flushes_each: bool = False
    """Whether Kafka currently has log.flush.interval.messages=1."""

    @property
    def is_kafka(self) -> bool:
        return self.nodes.system is not systems.KLAMM

    @contextmanager
    def running(self) -> Iterator[None]:
        self.nodes.check()
        self.nodes.resume(*NODES)
        try:
            yield
        except Exception:
            self.pause()
            raise
        # After Ctrl-C, the cluster keeps running, because clients' threads may still wait for it.
        self.pause()

    def pause(self) -> None:
        if not self.is_alone:
            self.nodes.pause(*NODES)

    def become(self, contender: str) -> None:
        """Switch Kafka's flushing on or off. One cluster for both needs only one warm-up."""
        flushes_each = contender == KAFKA_FLUSH
        if flushes_each != self.flushes_each:
            change = self._set_flush_interval("1" if flushes_each else NEVER)
            self.runner.run(asyncio.wait_for(change, TIMEOUT_S))
            self.flushes_each = flushes_each

    async def _set_flush_interval(self, value: str) -> None:
        config = AlterableConfig(name=FLUSH_KEY, config_operation=0, value=value)
        change = AlterConfigsResource(
            resource_type=BROKER_RESOURCE, resource_name="", configs=[config]
        )
        with closing(await groups.Connection.open(self.nodes.address(BROKERS[0]))) as connection:
            request = IncrementalAlterConfigsRequest(resources=[change])
            (result,) = (await connection.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, request)).responses
        if result.error_code:
            raise RuntimeError(f"cannot set {FLUSH_KEY}: {result}")
        for broker in BROKERS:
            while await self._flush_interval(broker) != value:  # noqa: ASYNC110 - another process
                await asyncio.sleep(RETRY_S)

    async def _flush_interval(self, broker: int) -> str:
        resource = DescribeConfigsResource(
            resource_type=BROKER_RESOURCE, resource_name=str(broker), configuration_keys=[FLUSH_KEY]
        )
        with closing(await groups.Connection.open(self.nodes.address(broker))) as connection:
            request = DescribeConfigsRequest(resources=[resource])
            (result,) = (await connection.ask(ApiKey.DESCRIBE_CONFIGS, request)).results
        return str(result.configs[0].value)


class Turn(NamedTuple):
    """The figures of one turn."""

    figure: float
    cpu_ms: float
    """Of all brokers, per operation."""
    fsyncs: float
    """Of all brokers, per operation."""
    longest_step_ms: float
    longest_fsync_in_step_ms: float


Rounds = Mapping[type[Load], Sequence[Mapping[str, Turn]]]
"""For each load, its complete rounds on one disk. A round has one turn of each contender."""


class Run:
    """Starts the clusters, and lets the contenders take turns."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.progress = Results("flushing")
        self.warm_up = Results("Kafka")
        self.rounds: dict[float, dict[type[Load], list[dict[str, Turn]]]] = {
            delay_ms: {LOADS[name]: [] for name in options.rows} for delay_ms in options.delays
        }
        self._options = options
        self._clusters: dict[str, Cluster] = {}
        """By contender. Both of Kafka's have the same cluster."""
        self._warm_up_left_s: float = options.warm_up

    def measure(self) -> None:
        with ExitStack() as stack, self.progress.part("the clusters"):
            self._start_clusters(stack)
            names = self._options.rows
            for number, name in enumerate(names):
                with self.progress.part(LOADS[name].row.what):
                    self._measure_load(LOADS[name], self._warm_up_left_s / (len(names) - number))
            for contender, cluster in self._clusters.items():
                if fencings := cluster.nodes.fencings().total():
                    self.progress.errors.append(f"{contender}: {fencings} brokers were fenced")

    def _start_clusters(self, stack: ExitStack) -> None:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="flushing-")))
        runner = stack.enter_context(asyncio.Runner())
        cluster_names = {
            contender: KAFKA if contender == KAFKA_FLUSH else contender
            for contender in self._options.contenders
        }
        clusters = {}
        for name in dict.fromkeys(cluster_names.values()):
            checkout = systems.ROOT
            if name == RELEASED:
                checkout = source.export(source.BASELINE, directory / "source", *source.NODES)
                command.compile_checkout(checkout)
            is_kafka = name == KAFKA
            system = systems.kafka(systems.DEFAULT_KAFKA_HEAP_GB) if is_kafka else systems.KLAMM
            disk = SlowFsync(checkout, directory / name)
            nodes = stack.enter_context(started(system, PROPERTIES, disk))
            self.progress.say(f"the brokers of {name} have the pids {[*map(nodes.pid, BROKERS)]}")
            clusters[name] = Cluster(nodes, disk, len({*cluster_names.values()}) == 1, runner)
            clusters[name].pause()
        self._clusters = {contender: clusters[name] for contender, name in cluster_names.items()}

    def _measure_load(self, kind: type[Load], warm_up_s: float) -> None:
        with ExitStack() as cleanup:
            loads = {}
            for cluster in dict.fromkeys(self._clusters.values()):
                with cluster.running():
                    load = kind(cluster.nodes, cluster.runner, cleanup, self._options.small)
                    self._warm_up(cluster, load, warm_up_s)
                loads[cluster] = load
            order = list(self._clusters.items())
            for delay_ms, rounds in self.rounds.items():
                for _ in range(self._options.turns):
                    turns = {}
                    for contender, cluster in order:
                        with cluster.running():
                            turns[contender] = self._take_turn(contender, loads[cluster], delay_ms)
                    rounds[kind].append(turns)
                    cells = (f"{name} {kind.row.cell([turns[name].figure])}" for name in turns)
                    self.progress.say(f"{_disk_name(delay_ms)}: {', '.join(cells)}")
                    order.reverse()

    def _warm_up(self, cluster: Cluster, load: Load, limit_s: float) -> None:
        contenders = [name for name, other in self._clusters.items() if other is cluster]
        if not cluster.is_kafka:
            self._take_turn(contenders[0], load, 0)
            return
        began_s = time.monotonic()
        last_window_s = limit_s - WINDOW_S / 2
        is_small = self._options.small
        for _ in until_warm(cluster.nodes, self.warm_up, load.row.what, is_small, last_window_s):
            # The code for both settings must be compiled.
            self._take_turn(contenders[0], load, 0)
            contenders.reverse()
        self._warm_up_left_s -= time.monotonic() - began_s

    def _take_turn(self, contender: str, load: Load, delay_ms: float) -> Turn:
        cluster = self._clusters[contender]
        cluster.become(contender)
        os.sync()  # Otherwise this turn's fsyncs would compete with the last turn's dirty pages.
        with ExitStack() as after_turn:
            load.before_turn(after_turn)
            before_s = cluster.nodes.cpu_s(BROKERS)
            cluster.disk.begin(delay_ms)
            try:
                figure, operations = load.measure(self._options.turn_seconds)
            finally:
                readings = cluster.disk.end()
            cpu_ms = 1_000 * (cluster.nodes.cpu_s(BROKERS) - before_s)
        if contender == KAFKA_FLUSH and readings.fsyncs == 0:
            raise RuntimeError("Kafka does not flush, or the library does not see its fsyncs")
        if not cluster.is_kafka and readings.longest_step_ms == 0:
            raise RuntimeError("the library does not see the steps of Klamm's event loop")
        return Turn(
            figure,
            cpu_ms / operations,
            readings.fsyncs / operations,
            readings.longest_step_ms,
            readings.longest_fsync_in_step_ms,
        )


def _disk_name(delay_ms: float) -> str:
    return f"with {delay_ms:g} ms added to each fsync" if delay_ms else "on this disk"


def _title(contender: str) -> str:
    if contender in (KLAMM, RELEASED):
        return "Klamm" if contender == KLAMM else f"Klamm at {source.BASELINE[:8]}"
    kafka = systems.title(systems.kafka(systems.DEFAULT_KAFKA_HEAP_GB))
    return kafka if contender == KAFKA else f"{kafka}, flush.messages=1"


def figures_table(title: str, rounds: Rounds, contenders: Sequence[str], note: str) -> Table:
    """The median and the range of each contender's turns, and the longest steps in any turn."""
    columns = []
    for contender in contenders:
        results = Results(_title(contender))
        turns = [(kind, each[contender]) for kind in rounds for each in rounds[kind]]
        for kind, turn in turns:
            results.figures.setdefault(kind.row, []).append(turn.figure)
        if contender in (KAFKA, KAFKA_FLUSH):
            results.left_out = {STEP, FSYNC_IN_STEP}
        elif turns:
            kind, longest = max(turns, key=lambda pair: pair[1].longest_step_ms)
            results.figures[STEP] = [longest.longest_step_ms]
            results.figures[FSYNC_IN_STEP] = [max(it.longest_fsync_in_step_ms for _, it in turns)]
            results.remarks.append(
                f'The longest step of {results.system} was in "{kind.row.what}".'
            )
        columns.append(results)
    return Table(title, [*(kind.row for kind in rounds), STEP, FSYNC_IN_STEP], columns, note)


def speed_cell(row: Row, rounds: Sequence[Mapping[str, Turn]], other: str) -> str:
    """Format Klamm's speed as a multiple of another contender's, whether the row is a time or a
    rate."""
    if len(rounds) < TURNS_MIN:
        return MISSING
    own = [turns[KLAMM].figure for turns in rounds]
    others = [turns[other].figure for turns in rounds]
    return ratio_cell(own, others) if row.unit is Unit.MILLISECONDS else ratio_cell(others, own)


def speeds_markdown(title: str, rounds: Rounds, others: Sequence[str]) -> str:
    lines = [
        [kind.row.what, *(speed_cell(kind.row, rounds[kind], other) for other in others)]
        for kind in rounds
    ]
    table = markdown_table([title, *map(_title, others)], lines)
    return f"{table}\n\nMedians and quartiles. At 2.00, Klamm needs half the time."


def costs_markdown(title: str, rounds: Rounds, contenders: Sequence[str]) -> str:
    def cell(turns: Sequence[Turn]) -> str:
        if not turns:
            return MISSING
        cpu_ms = sum(turn.cpu_ms for turn in turns) / len(turns)
        fsyncs = sum(turn.fsyncs for turn in turns) / len(turns)
        return f"{cpu_ms:,.2f} ms, {fsyncs:,.2f} fsyncs"

    lines = [
        [
            f"{kind.row.what}: per {kind.operation}",
            *(cell([turns[contender] for turns in rounds[kind]]) for contender in contenders),
        ]
        for kind in rounds
    ]
    return markdown_table([title, *map(_title, contenders)], lines)


def _parse_options() -> argparse.Namespace:
    parser = command.new_parser(__doc__)
    add = parser.add_argument
    usual = [KLAMM, KAFKA, KAFKA_FLUSH]
    add("--contenders", nargs="+", choices=CONTENDERS, default=usual, help="default: not released")
    add("--rows", nargs="+", choices=LOADS, default=LOADS, help="default: all")
    add(
        "--delays",
        nargs="+",
        type=float,
        default=[0, 2],
        metavar="MS",
        help="the disks, by the time added to each fsync; default: 0 2",
    )
    add(
        "--turns", type=int, metavar="N", help=f"for each row, disk and contender; default: {TURNS}"
    )
    add("--turn-seconds", type=float, metavar="S", help=f"default: {TURN_S}")
    add(
        "--warm-up",
        type=float,
        default=WARM_UP_S,
        metavar="S",
        help="the limit for Kafka's warm-ups, of all rows together; default: %(default)s",
    )
    options = parser.parse_args()
    systems_by_contender = {KLAMM: KLAMM, RELEASED: KLAMM, KAFKA: KAFKA, KAFKA_FLUSH: KAFKA}
    options.contenders = [
        contender
        for contender, system in systems_by_contender.items()
        if contender in options.contenders and options.only in (None, system)
    ]
    options.rows = [name for name in LOADS if name in options.rows]
    if options.turns is None:
        options.turns = TURNS_MIN if options.small else TURNS
    if options.turn_seconds is None:
        options.turn_seconds = SMALL_TURN_S if options.small else TURN_S
    if not options.contenders:
        parser.error(f"--only {options.only} leaves none of --contenders")
    if options.turns < TURNS_MIN:
        parser.error(f"--turns must be at least {TURNS_MIN}, got {options.turns}")
    if min(options.delays) < 0:
        parser.error(f"--delays must be at least 0, got {min(options.delays):g}")
    if {KAFKA, KAFKA_FLUSH}.isdisjoint(options.contenders):
        parser.set_defaults(only=KLAMM)  # So that `prepare` does not ask for Java.
    missing = [] if shutil.which("cc") else ["a C compiler (`cc`)"]
    if RELEASED in options.contenders and source.resolve(source.BASELINE) is None:
        missing.append("the baseline commit (run `git fetch --unshallow`)")
    command.prepare(parser, missing)
    return options


def main() -> int:
    options = _parse_options()
    contenders = options.contenders
    disk_note = f"Without a delay, an fsync took {fsync_ms():.2g} ms on the disk of all nodes."
    run = Run(options)
    run.measure()
    note = " ".join([disk_note, *run.warm_up.remarks])
    problems = []
    for delay_ms, rounds in run.rounds.items():
        disk = _disk_name(delay_ms)
        table = figures_table(disk, rounds, contenders, note)
        problems += table.problems()
        command.print_table(table.markdown())
        if KLAMM in contenders and (others := contenders[1:]):
            title = f"{disk}: Klamm's speed, relative to"
            command.print_table(speeds_markdown(title, rounds, others))
        title = f"{disk}: CPU time and fsyncs of all brokers"
        command.print_table(costs_markdown(title, rounds, contenders))
    return command.conclude(problems + run.progress.errors)


if __name__ == "__main__":
    sys.exit(main())
