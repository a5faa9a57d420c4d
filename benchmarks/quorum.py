"""Measure the changes, reads and watches of a quorum of three, beside Apache Kafka and etcd.

    python -m benchmarks.quorum --only klamm
    python -m benchmarks.quorum --etcd etcd

A change sets one config of a topic, and a read describes a topic with one partition. In etcd, they
put and get one key. Each client has its own connection, and sends one request at a time. All reads
are linearizable. Kafka's controllers have neither such reads nor watches, so they only get changes.

The brokers are stubs that do not follow the log. The clients are a program in Go, which sends
requests that are already encoded. It shares the machine with the nodes, so the last row shows its
CPU use.
"""

import asyncio
import base64
import itertools
import json
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks import command, quorum_servers, scale_quorums, systems
from benchmarks.ordinary_clients import DEADLINE_S
from benchmarks.quorum_servers import ITEMS, QueryServers, Request, Servers
from benchmarks.results import Results, Row, Table, Unit
from benchmarks.warm_up import until_warm

CLIENT_COUNTS = (1, 16, 256)
PARTITIONS = 10_000
SMALL_PARTITIONS = 200
WATCHERS = 100
WATCHED_PAUSE_S = 0.1
"""The time between the changes that watchers wait for."""
DURATION_S = 3.0
SMALL_DURATION_S = 1.0
WARM_UP_S = 0.5


def _rate_rows(what: str) -> dict[int, Row]:
    return {
        count: Row(f"{what}, {count} client{'s' if count > 1 else ''}", Unit.PER_S)
        for count in CLIENT_COUNTS
    }


ONE_CHANGE = Row("one change", Unit.MILLISECONDS)
CHANGES = _rate_rows("changes")
ONE_READ = Row("one linearizable read", Unit.MILLISECONDS)
READS = _rate_rows("reads at the leader")
STANDBY_READS = _rate_rows("reads at a standby")
DESCRIPTION = Row(f"describe {PARTITIONS:,} partitions (etcd: keys)", Unit.MILLISECONDS)
DELIVERY = Row(f"send a change, until one of {WATCHERS} watchers has it", Unit.MILLISECONDS)
GENERATOR = Row("the load generator's highest CPU use", Unit.CORES)
QUERY_ROWS = (ONE_READ, *READS.values(), *STANDBY_READS.values(), DESCRIPTION, DELIVERY)
ROWS = (ONE_CHANGE, *CHANGES.values(), *QUERY_ROWS, GENERATOR)

Call = tuple[str, Request]
"""A request, and the address that gets it."""
Start = Callable[[Path, int], AbstractContextManager[Servers]]
"""Runs a system in a directory, with this many partitions."""


class Report(NamedTuple):
    """The outcome of one run of the load generator."""

    calls_ms: list[float]
    deliveries_ms: list[float]


class Run:
    """Measures one system."""

    def __init__(self, generator: Path, results: Results, is_small: bool) -> None:
        self._generator = generator
        self._results = results
        self._is_small = is_small
        self._duration_s = SMALL_DURATION_S if is_small else DURATION_S
        self._partitions = SMALL_PARTITIONS if is_small else PARTITIONS
        self._generator_cores = 0.0

    def measure(self, start: Start) -> None:
        with (
            tempfile.TemporaryDirectory(prefix="quorum-") as directory,
            start(Path(directory), self._partitions) as servers,
        ):
            counts = itertools.cycle(CLIENT_COUNTS)
            for _ in until_warm(servers, self._results, "changes", self._is_small):
                self._generate(_calls(servers.leader, servers.change, next(counts)))
            for _ in command.rounds(self._is_small):
                self._generator_cores = 0.0
                self._rates(CHANGES, servers.leader, servers.change, ONE_CHANGE)
                if isinstance(servers, QueryServers):
                    self._queries(servers)
                else:
                    self._results.left_out.update(QUERY_ROWS)
                self._results.note(GENERATOR, self._generator_cores)

    def _queries(self, servers: QueryServers) -> None:
        self._rates(READS, servers.leader, servers.read, ONE_READ)
        self._rates(STANDBY_READS, servers.standby, servers.read)
        report = self._generate([(servers.leader, servers.describe(self._partitions))])
        self._results.note(DESCRIPTION, statistics.median(report.calls_ms))

        addresses = itertools.islice(itertools.cycle(servers.addresses), WATCHERS)
        watchers = [(address, servers.watch(ITEMS[0])) for address in addresses]
        writer = (servers.leader, servers.change(ITEMS[0]))
        report = self._generate([writer], watchers, WATCHED_PAUSE_S)
        # The measurement may end before the last change is delivered.
        if len(report.deliveries_ms) < WATCHERS * (len(report.calls_ms) - 2):
            raise RuntimeError("the watchers did not keep up with the changes")
        self._results.note(DELIVERY, statistics.median(report.deliveries_ms))

    def _rates(
        self,
        rows: dict[int, Row],
        address: str,
        request: Callable[[str], Request],
        latency_row: Row | None = None,
    ) -> None:
        for count, row in rows.items():
            report = self._generate(_calls(address, request, count))
            self._results.note(row, len(report.calls_ms) / self._duration_s)
            if count == 1 and latency_row is not None:
                self._results.note(latency_row, statistics.median(report.calls_ms))

    def _generate(
        self, clients: Sequence[Call], watchers: Sequence[Call] = (), pause_s: float = 0
    ) -> Report:
        """Run the load generator, and check that the calls have succeeded."""
        plan = {
            "clients": list(map(_call_as_json, clients)),
            "watchers": list(map(_call_as_json, watchers)),
            "stamp": quorum_servers.STAMP,
            "pause_s": pause_s,
            "warm_up_s": WARM_UP_S,
            "duration_s": self._duration_s,
        }
        output = subprocess.check_output(
            [self._generator], input=json.dumps(plan), text=True, timeout=DEADLINE_S
        )
        report = json.loads(output)
        for response in map(base64.b64decode, report["responses"].values()):
            if not any(request.is_success(response) for _, request in clients):
                raise RuntimeError(f"a call has failed: {response[:200]!r}")
        self._generator_cores = max(self._generator_cores, report["cores"])
        return Report(report["calls_ms"], report["deliveries_ms"])


def _calls(address: str, request: Callable[[str], Request], clients: int) -> list[Call]:
    items = itertools.islice(itertools.cycle(ITEMS), clients)
    return [(address, request(item)) for item in items]


def _call_as_json(call: Call) -> dict[str, str]:
    address, request = call
    encoded = base64.b64encode(request.encoded).decode()
    return {"address": address, "method": request.method, "request": encoded}


def _systems(only: str | None, etcd: str | None, runner: asyncio.Runner) -> dict[str, Start]:
    """Return the chosen systems, by the headings of their columns."""
    kinds: dict[str, type[scale_quorums.Quorum]] = {}
    if only != "kafka":
        kinds["Klamm"] = quorum_servers.KlammControllers
    if only != "klamm":
        title = systems.title(scale_quorums.Kafka.SYSTEM)
        kinds[title] = scale_quorums.Kafka
        kinds[f"{title}, without linger"] = quorum_servers.KafkaWithoutLinger
    starts: dict[str, Start] = {
        title: partial(quorum_servers.controllers, kind, runner) for title, kind in kinds.items()
    }
    if etcd is not None:
        # The output begins with "etcd Version: 3.6.0".
        version = subprocess.check_output([etcd, "--version"], text=True).split()[2]
        starts[f"etcd {version}"] = partial(quorum_servers.etcd_members, etcd)
    return starts


def main() -> int:
    parser = command.new_parser(__doc__)
    parser.add_argument("--etcd", metavar="PROGRAM", help="also measure this etcd server")
    options = command.prepare(parser, [] if shutil.which("go") else ["Go"])
    if options.etcd is not None and shutil.which(options.etcd) is None:
        parser.error(f"--etcd must name a program, got {options.etcd}")
    generator = systems.ROOT / "build" / "load_generator"
    source = Path(__file__).with_name("load_generator")
    if subprocess.call(["go", "build", "-buildvcs=false", "-o", generator], cwd=source) != 0:
        return command.conclude(["the load generator could not be built"])
    columns = []
    with asyncio.Runner() as runner:
        for title, start in _systems(options.only, options.etcd, runner).items():
            results = Results(title)
            columns.append(results)
            with results.part("the benchmark"):
                Run(generator, results, options.small).measure(start)
    return command.report(Table("A quorum of three", ROWS, columns))


if __name__ == "__main__":
    sys.exit(main())
