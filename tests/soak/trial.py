"""One run: starts the cluster and the clients, watches them, and checks the last records."""

import os
import random
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from pathlib import Path

from tests.process.running import Running, running
from tests.soak import resources, settings
from tests.soak.churn import Churn
from tests.soak.faults import LASTING, Faults
from tests.soak.node import reported_bytes
from tests.soak.nodes import SASL_OVERRIDES, Nodes
from tests.soak.readers import SHARE_GROUP, Auditor, CopiesReader, Group, Member, ShareGroup
from tests.soak.resources import MB, Resource
from tests.soak.settings import ACCOUNTS, BULK, JOBS, ORDERS, PARTITIONS, RECORDS_PER_S, STALL_S
from tests.soak.workers import Worker
from tests.soak.writers import Pipeline, Writer

CHECK_INTERVAL_S = 0.25
SAMPLES_MAX = 1_500
"""Of each resource of each node. In a longer run, samples are further apart."""
SAMPLE_INTERVAL_S_MIN = 2.0
PROGRESS_INTERVAL_S = 60.0
RATE_SHARE_MIN = 0.9
"""A cluster that becomes slower and slower never stalls, so the run must reach its rate, too."""
CLIENTS = "all clients"
"""This process is sampled like a node, but is not judged."""


@dataclass(frozen=True, slots=True)
class Work:
    """What a client has done."""

    count: int
    unit: str
    longest_stall_s: float


@dataclass(slots=True)
class Outcome:
    """What a run has shown, up to its end or its first failure."""

    run_s: float = 0.0
    written_bytes: int = 0
    """The values of the acknowledged records. Each is stored three times."""
    work: dict[str, Work] = field(default_factory=dict)
    faults: Counter[str] = field(default_factory=Counter)
    samples: dict[tuple[str, Resource], list[tuple[float, float]]] = field(
        default_factory=lambda: defaultdict(list)
    )
    failures: list[str] = field(default_factory=list)


class Trial:
    """The clients and the faults of a running cluster."""

    def __init__(self, cluster: Running, nodes: Nodes, megabytes_per_s: float, seed: int) -> None:
        """Create the topics, and start the load and the faults."""
        self._cluster = cluster
        self._nodes = nodes
        self._log_positions = dict.fromkeys(cluster.nodes, 0)
        sasl_clients = nodes.add_sasl_user(cluster)
        self._last_action_s = 0.0
        for topic in settings.TOPICS:
            cluster.create_topic(topic.name, partitions=PARTITIONS, replicas=3, **topic.config)
        cluster.configure_group(SHARE_GROUP, share_auto_offset_reset="earliest")
        clients = {**cluster.client_settings, **settings.CLIENT_SETTINGS}
        rng = random.Random(seed)
        bulk_per_s = megabytes_per_s * MB / BULK.record_bytes / PARTITIONS
        bulk = Writer(clients, BULK, bulk_per_s, "none")
        orders = Writer(clients, ORDERS, RECORDS_PER_S, "zstd")
        jobs = Writer(sasl_clients, JOBS, RECORDS_PER_S, "lz4")
        accounts = Writer(clients, ACCOUNTS, RECORDS_PER_S, "gzip")
        self._writers = {writer: Worker(writer) for writer in (bulk, orders, jobs, accounts)}
        classic = Group(BULK, "classic")
        consumer = Group(ORDERS, "consumer")
        self._readers = {
            Worker(Member(clients, classic, rng)): bulk,
            Worker(Member(clients, classic, rng)): bulk,
            Worker(Member(clients, consumer, rng)): orders,
            Worker(Member(clients, consumer, rng)): orders,
            Worker(CopiesReader(clients)): orders,
            Worker(ShareGroup(clients, rng)): jobs,
        }
        """Each with the writer whose records it must get."""
        self._faults = Faults(cluster, random.Random(seed))
        self._fault_worker = Worker(self._faults)
        self._auditor = Worker(Auditor(clients, orders, accounts))
        others = [self._auditor, Worker(Pipeline(clients, rng)), Worker(Churn(sasl_clients))]
        self._workers = [*self._writers.values(), *self._readers, *others, self._fault_worker]

    def run(self, seconds: float, outcome: Outcome, say: Callable[[str], None]) -> None:
        """Watch the run for this long, and then check the last records. Fills in `outcome`.

        Raises:
            AssertionError: A check has failed.
            TimeoutError: A reader has not got the last records.
        """
        began_s = time.monotonic()
        sample_at_s = 0.0
        say_at_s = PROGRESS_INTERVAL_S
        try:
            while outcome.run_s < seconds:
                time.sleep(CHECK_INTERVAL_S)  # The pace of the checks; it waits for no event.
                outcome.run_s = time.monotonic() - began_s
                self._check_logs()
                for worker in self._workers:
                    worker.check(self._cluster.harness.note)
                if outcome.run_s >= sample_at_s:
                    sample_at_s += max(SAMPLE_INTERVAL_S_MIN, seconds / SAMPLES_MAX)
                    self._sample(outcome)
                if outcome.run_s >= say_at_s:
                    say_at_s += PROGRESS_INTERVAL_S
                    say(self._progress(outcome, seconds))
            self._finish()
        finally:
            for worker in self._workers:
                worker.ask_to_stop()
            self._count(outcome)
            self._write_actions()

    def _finish(self) -> None:
        """Everything that was acknowledged must be read."""
        self._fault_worker.stop()
        self._auditor.stop()
        for worker in self._writers.values():
            worker.stop()
        for worker, writer in self._readers.items():
            what = f"{worker.client.name} to read {writer.sent}"
            self._cluster.until(partial(worker.has_reached, writer.sent), what, STALL_S)
        for worker in self._workers:
            worker.stop()
        self._check_logs()

    def _check_logs(self) -> None:
        for node, position in self._log_positions.items():
            with self._cluster.cluster.node(node).log_file.open("rb") as log:
                log.seek(position)
                lines = log.read().rpartition(b"\n")[0]
            assert b"Traceback" not in lines, f"the log of {node} has a traceback"
            self._log_positions[node] += len(lines)

    def _sample(self, outcome: Outcome) -> None:
        used = {CLIENTS: resources.of_process(os.getpid())}
        for name, node in self._cluster.cluster.nodes.items():
            directory = self._cluster.directory / name
            used[name] = resources.of_process(node.pid) | resources.of_directory(directory)
            if size_bytes := reported_bytes(self._nodes.memory_report(name), node.pid):
                used[name][resources.MEMORY] = size_bytes / MB
        for name, values in used.items():
            for resource, value in values.items():
                outcome.samples[name, resource].append((outcome.run_s, value))
        self._write_actions()

    def _write_actions(self) -> None:
        """Append what was done since the last call to a file beside the nodes' logs."""
        with (self._cluster.directory / "logs" / "faults.txt").open("a") as file:
            for at_s, action in list(self._cluster.harness.actions):
                if at_s > self._last_action_s:
                    self._last_action_s = at_s
                    print(datetime.fromtimestamp(at_s).astimezone().isoformat(), action, file=file)

    def _count(self, outcome: Outcome) -> None:
        outcome.faults = self._faults.caused.copy()
        outcome.written_bytes = sum(
            sum(writer.counts()) * writer.topic.record_bytes for writer in self._writers
        )
        for worker in self._workers:
            client = worker.client
            if client is not self._faults:
                work = Work(sum(client.counts()), client.unit, worker.longest_stall_s)
                outcome.work[client.name] = work

    def _progress(self, outcome: Outcome, seconds: float) -> str:
        self._count(outcome)
        memory = ", ".join(
            f"{node} {outcome.samples[node, resources.MEMORY][-1][1]:.0f} MB" for node in LASTING
        )
        return (
            f"{outcome.run_s:.0f} of {seconds:.0f} s: {outcome.written_bytes / 1e9:.1f} GB "
            f"written, {outcome.faults.total()} faults; memory in use: {memory}"
        )


def growth_in(outcome: Outcome) -> Sequence[str]:
    """A sentence for each resource of a node that keeps growing."""
    found = []
    for (node, resource), series in outcome.samples.items():
        medians = resources.levels(series, outcome.run_s)
        if node != CLIENTS and resources.keeps_growing(resource, medians):
            values = ", ".join(f"{median:.1f}" for median in medians)
            found.append(f"{node} keeps growing: {resource.name}: {values}")
    return found


def soak(
    directory: Path,
    seconds: float,
    megabytes_per_s: float,
    seed: int,
    say: Callable[[str], None],
    *,
    is_leaking: bool,
) -> Outcome:
    """Run a cluster in a new directory, until the time is over, a check fails, or Ctrl-C.

    Args:
        directory: For the nodes' data and logs.
        seconds: How long the load and the faults last.
        megabytes_per_s: The rate at which the values of `BULK` are written.
        seed: Chooses the faults and their times. It cannot repeat a run of real processes exactly.
        say: Gets a line about the progress every minute.
        is_leaking: Whether the nodes have the leaks of `planted`.
    """
    outcome = Outcome()
    overrides = {key: str(value) for key, value in settings.OVERRIDES.items()} | SASL_OVERRIDES
    nodes = Nodes(directory, is_leaking=is_leaking)
    try:
        with running(directory, overrides, command=nodes.command, secure=True) as cluster:
            Trial(cluster, nodes, megabytes_per_s, seed).run(seconds, outcome, say)
        reached = outcome.written_bytes / MB / seconds
        assert reached >= RATE_SHARE_MIN * megabytes_per_s, (
            f"the cluster took only {reached:.1f} of {megabytes_per_s:g} MB a second. If the "
            "machine is too slow for that, lower --rate"
        )
    except (AssertionError, TimeoutError) as error:
        outcome.failures.append(str(error))
    except KeyboardInterrupt:
        outcome.failures.append("interrupted before the last records were checked")
    outcome.failures += growth_in(outcome)
    return outcome
