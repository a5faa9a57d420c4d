"""The controllers alone, at the size for which KRaft was made, beside Apache Kafka's.

    python -m benchmarks.scale                          100,000 partitions, both systems
    python -m benchmarks.scale 100000 1000000 --plot failover.svg
    python -m benchmarks.scale 1000000 --only klamm --lost 33

Three real controllers, and imitated brokers (`scale_quorums.py`). Topics have 100 partitions with 3
replicas. Each time ends when a small change is committed after the step: a topic with 1 partition.
The failover and the controlled shutdown of one broker are medians of three brokers. They take
turns, because a JVM is slower in the first few, whichever they are.
Needs Linux; for Kafka, Java and `make kafka-jars`; for the plot, `pip install --group plot`.
"""

import argparse
import asyncio
import itertools
import json
import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import closing, nullcontext
from importlib import import_module
from pathlib import Path

from rich.console import Console
from rich.table import Table

from benchmarks import systems
from benchmarks.scale_quorums import RETRY_S, Broker, Kafka, Klamm, KlammWithoutPings, Quorum
from klamm.common.log.record_batch import iter_batches

PARTITIONS_OF_A_TOPIC = 100
TOPICS_OF_A_REQUEST = 50
FOLLOWERS = 3
"""The number of brokers that follow the metadata log."""
QUIET_CORES = 0.15
QUIET_WAIT_S = 60
"""A step begins when the controllers use no more than this beyond what they do when idle."""

SYSTEMS: dict[str, type[Quorum]] = {
    kind.NAME.lower(): kind for kind in (Klamm, KlammWithoutPings, Kafka)
}
REPEATS = 3
"""The number of brokers that are fenced one at a time, and of those that shut down."""
SPARE_BROKERS = 2 * REPEATS + 3
"""Needed besides the lost brokers: those of the earlier steps, and three that stay active."""

CREATED = "create all partitions"
MEMORY = "MB of the largest controller"
SMALL_CHANGE = "a small change, median"
FENCED = "one broker fenced"
SHUT_DOWN = "controlled shutdown"
LOST = "brokers lost at once"
ELECTIONS = "elections without a cause"
KILLED = "active controller killed"
RESTARTED = "all controllers start again"
FENCINGS = "brokers fenced without a cause"
LONGEST_STEP = "longest step of the event loop, CPU time"
Results = dict[str, float]
"""Figures by what they measure; seconds, unless that names another unit."""


class Run:
    """One system at one size."""

    def __init__(self, quorum: Quorum, quiet_wait_s: float = QUIET_WAIT_S) -> None:
        self.results: Results = {}
        self.brokers: list[Broker] = []
        self._quorum = quorum
        self._quiet_wait_s = quiet_wait_s
        self._heartbeat_count = 0
        self._numbers = itertools.count()
        self._idle_cores = 0.0
        self._epochs: set[int] = set()
        """The leader epochs in the metadata log."""
        self._wrongly_fenced: set[int] = set()

    async def measure(self, broker_count: int, partitions: int, lost: int) -> None:
        quorum = self._quorum
        brokers = self.brokers
        quorum.start()
        for broker_id in range(100, 100 + broker_count):
            await self._add_broker(broker_id, follows=len(brokers) < FOLLOWERS)
        await asyncio.sleep(10)  # For the JVM to finish compiling.
        self._idle_cores = await self._cores()
        elections = len(self._epochs)
        await self._time(CREATED, self._create(partitions))
        self._note(MEMORY, self._memory_mb())
        times_s = [await self._small_change() for _ in range(200)]
        self._note(SMALL_CHANGE, statistics.median(times_s))
        victims = iter(brokers)
        await self._time_in_turns(
            {
                FENCED: lambda: quorum.fence([next(victims)]),
                SHUT_DOWN: lambda: self._shut_down(next(victims)),
            }
        )
        await self._time(LOST, quorum.lose(list(itertools.islice(victims, lost))))
        self._note(ELECTIONS, len(self._epochs) - elections)
        if quorum.SYSTEM is systems.KLAMM:
            logs = map(quorum.log, quorum.processes)
            self._note(LONGEST_STEP, max(map(systems.longest_step_s, logs)))
        quorum.kill([quorum.active])
        self._note(KILLED, await self._small_change())
        await self._wait_until_quiet()
        quorum.kill(quorum.processes)
        quorum.start()
        self._note(RESTARTED, await self._small_change())
        await asyncio.sleep(quorum.HEARTBEAT_S + 1)  # Each broker learns whether it is fenced.
        self._note(FENCINGS, len(self._wrongly_fenced))
        for task in (task for broker in brokers for task in broker.tasks):
            if task.done() and not task.cancelled():
                task.result()

    def close(self) -> None:
        """End the imitated brokers, and kill the controllers."""
        for broker in self.brokers:
            broker.end()
        self._quorum.kill(self._quorum.processes)

    async def _add_broker(self, broker_id: int, *, follows: bool) -> None:
        broker = Broker(broker_id)
        self.brokers.append(broker)
        await self._quorum.ask(self._quorum.register, broker)
        await self._quorum.until(broker, lambda: not broker.is_fenced)
        broker.tasks.append(asyncio.create_task(self._send_heartbeats(broker)))
        if follows:
            broker.tasks.append(asyncio.create_task(self._follow(broker)))

    async def _send_heartbeats(self, broker: Broker) -> None:
        while True:
            await asyncio.sleep(self._quorum.HEARTBEAT_S)
            if not broker.may_shut_down:
                await self._quorum.until(broker, lambda: True)
                self._heartbeat_count += 1
            if broker.is_fenced and not (broker.wants_fence or broker.wants_shut_down):
                self._wrongly_fenced.add(broker.broker_id)

    async def _follow(self, broker: Broker) -> None:
        while True:
            batches = await self._quorum.ask(self._quorum.fetch, broker)
            for header, _ in iter_batches(batches):
                broker.log_end = header.next_offset, header.leader_epoch
                self._epochs.add(header.leader_epoch)
            if not batches:
                await asyncio.sleep(RETRY_S)

    async def _create(self, partitions: int) -> None:
        names = [f"topic-{number}" for number in range(partitions // PARTITIONS_OF_A_TOPIC)]
        for first in range(0, len(names), TOPICS_OF_A_REQUEST):
            some = names[first : first + TOPICS_OF_A_REQUEST]
            await self._quorum.ask(self._quorum.create, some, PARTITIONS_OF_A_TOPIC)

    async def _shut_down(self, broker: Broker) -> None:
        broker.wants_shut_down = True
        await self._quorum.until(broker, lambda: broker.may_shut_down)

    async def _small_change(self) -> float:
        began_s = time.monotonic()
        await self._quorum.ask(self._quorum.create, [f"small-{next(self._numbers)}"], 1)
        return time.monotonic() - began_s

    async def _time(self, what: str, step: Awaitable[None]) -> None:
        began_s = time.monotonic()
        await step
        await self._small_change()
        self._note(what, time.monotonic() - began_s)
        await self._wait_until_quiet()

    async def _time_in_turns(self, steps: dict[str, Callable[[], Awaitable[None]]]) -> None:
        """Note the median time of each step."""
        times_s: dict[str, list[float]] = {what: [] for what in steps}
        for number, what in itertools.product(range(1, REPEATS + 1), steps):
            attempt = f"{what}, {number} of {REPEATS}"
            await self._time(attempt, steps[what]())
            times_s[what].append(self.results.pop(attempt))
        for what in steps:
            self._note(what, statistics.median(times_s[what]))

    async def _wait_until_quiet(self) -> None:
        deadline_s = time.monotonic() + self._quiet_wait_s
        while await self._cores() > self._idle_cores + QUIET_CORES:
            if time.monotonic() > deadline_s:
                break

    def _note(self, what: str, value: float) -> None:
        self.results[what] = round(value, 3)
        print(f"{self._quorum.NAME}: {what}: {self.results[what]:g}", file=sys.stderr)

    async def _cores(self) -> float:
        """The CPU time that the controllers take in the next second."""
        before_s = self._cpu_s()
        await asyncio.sleep(1)
        return self._cpu_s() - before_s

    def _cpu_s(self) -> float:
        return sum(systems.cpu_s(process.pid) for process in self._quorum.processes.values())

    def _memory_mb(self) -> int:
        processes = self._quorum.processes.values()
        return round(max(systems.memory_mb(process.pid) for process in processes))


async def run(kind: type[Quorum], partitions: int, options: argparse.Namespace) -> Results:
    kept = options.keep and nullcontext(options.keep)
    with kept or tempfile.TemporaryDirectory(prefix="scale-") as directory:
        quorum = kind(Path(directory) / f"{kind.NAME}-{partitions}")
        with closing(Run(quorum)) as measured:
            await measured.measure(options.brokers, partitions, options.lost)
    return measured.results


def show(results: dict[str, dict[int, Results]]) -> None:
    columns = sorted((size, name == Kafka.NAME, name) for name in results for size in results[name])
    table = Table("seconds", *(f"{name}\n{size:,}" for size, _, name in columns))
    cells = [results[name][size] for size, _, name in columns]
    for what in cells[0]:
        table.add_row(what, *(f"{column[what]:g}" if what in column else "" for column in cells))
    Console().print(table)


def plot(results: dict[str, dict[int, Results]], lost: int, file: Path) -> None:
    """Draw the time of a failover over the number of partitions."""
    pyplot = import_module("matplotlib.pyplot")
    pyplot.rcParams["svg.fonttype"] = "none"
    figure, both = pyplot.subplots(1, 2, figsize=(8, 3), layout="constrained")
    for axes, what, title in zip(both, (FENCED, LOST), (FENCED, f"{lost} {LOST}"), strict=True):
        for name, by_size in results.items():
            times_s = [figures[what] for figures in by_size.values()]
            axes.plot(list(by_size), times_s, marker="o", label=name)
        axes.set(title=title, xlabel="partitions", ylabel="seconds", xlim=0, ylim=0)
        axes.xaxis.set_major_formatter("{x:,.0f}")
        axes.locator_params(nbins=4)
        axes.legend()
    figure.savefig(file, metadata={"Date": None})


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("partitions", type=int, nargs="*", default=[100_000])
    parser.add_argument("--brokers", type=int, default=100, help="default: 100")
    parser.add_argument("--lost", type=int, default=10, help="brokers lost at once; default: 10")
    parser.add_argument("--only", choices=SYSTEMS, help="default: klamm, and then kafka")
    parser.add_argument("--keep", metavar="DIRECTORY", help="keep the data and logs there")
    parser.add_argument("--plot", type=Path, metavar="FILE", help="draw the times of failovers")
    parser.add_argument("-o", "--output", choices=("table", "json"), default="table")
    options = parser.parse_args()
    if options.brokers < options.lost + SPARE_BROKERS:
        parser.error(f"--brokers must be at least {SPARE_BROKERS} more than --lost")
    kinds = [SYSTEMS[options.only]] if options.only else [Klamm, Kafka]
    systems.prepare(parser, with_kafka=Kafka in kinds)
    results: dict[str, dict[int, Results]] = {kind.NAME: {} for kind in kinds}
    for partitions, kind in itertools.product(options.partitions, kinds):
        results[kind.NAME][partitions] = asyncio.run(run(kind, partitions, options))
    if options.output == "json":
        print(json.dumps(results))
    else:
        show(results)
    if options.plot:
        plot(results, options.lost, options.plot)


if __name__ == "__main__":
    main()
