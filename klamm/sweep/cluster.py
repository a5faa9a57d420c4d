"""What a sweep does to a cluster besides the methods of the fixture `kafka`: it records requests,
injects faults before their topics exist, and examines the data after a test."""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from klamm.cluster.application import ApplicationProcess
from klamm.cluster.fault_service import NOTICED_MAX, InjectedFault
from klamm.common.errors import KlammError
from klamm.common.faults.fault import OBSERVER
from klamm.common.faults.recorded import ReadStart
from klamm.harness import records, status
from klamm.sweep import errors
from klamm.sweep.evidence import read_logs
from klamm.sweep.runs import ApplicationRun, Run, has_deleted_topics, topics_of
from klamm.sweep.trials import Aiming, Trial
from klamm.sweep.verdict import NOT_LOOKED_AT, Evidence, Fact, FactKind, contents, facts
from klamm.testing import Cluster

REPLICAS_MIN = 3
"""With fewer replicas, a partition can be unavailable if one is lost."""

VERDICT_S = 1.0
"""About the longest time that `examine_data` takes."""
READ_S = 0.4
"""The part of that time in which logs are read. Comparing their records takes as long."""
SWEEP_READ_S = 5.0
"""In a sweep, the data decides what is a finding, so a busy machine gets more time."""

OUTPUT_CHARACTERS_MAX = 16_384
"""How much of the end of a program's output is searched for its error."""


def notice_reads(kafka: Cluster) -> None:
    """Let the brokers report where clients begin to read, which `examine_data` needs."""
    kafka.harness.run(kafka.harness.local.faults.notice_reads())


def examine_data(kafka: Cluster) -> list[str]:
    """What went wrong with the data since the last reset, in sentences; see `sweep.verdict`."""
    evidence = _evidence(kafka, READ_S, lambda _: True)
    return [evidence.text] if isinstance(evidence, Fact) else [one.text for one in facts(evidence)]


class Watch:
    """One run of a test on a cluster, with a fault or without. It begins when this is created."""

    def __init__(self, kafka: Cluster, trial: Trial | None, limit_s: float = 0.0) -> None:
        """The fault's topic need not exist yet, and the fault outlives resets. With a fault, the
        test's waits get half of the run's time limit in addition."""
        self._kafka, self._harness = kafka, kafka.harness
        self._service = service = kafka.harness.local.faults
        self._began_s = time.time()
        self._topics_before = {topic.name for topic in kafka.topics()}
        self._failures_before = {one: len(one.failures) for one in self._harness.applications}
        service.noticed = [one for one in service.noticed if isinstance(one, ReadStart)]
        self._noticed_before = len(service.noticed)
        self._harness.run(service.start_recording())
        self.injected: InjectedFault | None = None
        self._aiming: Aiming | None = None
        if trial is not None:
            fault = replace(trial.fault, after=trial.aim.after) if trial.aim else trial.fault
            self.injected = self._harness.run(service.add(fault, outlives_clear=True))
            if trial.aim is not None:
                self._aiming = Aiming(trial.aim)
                self.injected.is_meant = self._aiming.is_meant
            self._harness.faults.append(self.injected)
            self._harness.extra_wait_s = limit_s / 2

    @property
    def matches(self) -> int:
        """How many requests have matched the trial's fault so far."""
        passed_over = self._aiming.passed_over if self._aiming else 0
        return passed_over + (self.injected.matches if self.injected else 0)

    def finish(self, run: Run, root: Path, *, was_empty: bool) -> None:
        """End the fault, and add to `run` what has happened in the cluster.

        Args:
            run: Has the test's error.
            root: Files below this directory are named relative to it.
            was_empty: Whether the topics that existed before the run had no records.
        """
        kafka, harness = self._kafka, self._harness
        harness.extra_wait_s = 0.0
        run.requests = harness.run(self._service.stop_recording())
        noticed = self._service.noticed[self._noticed_before :]
        run.reads = [
            one for one in noticed if isinstance(one, ReadStart) and one.client_id != OBSERVER
        ]
        run.applications = [
            _application_run(one, self._failures_before.get(one, 0), root)
            for one in harness.applications
        ]
        used = {topic for request in run.requests for topic in topics_of(request)}
        evidence = _evidence(kafka, SWEEP_READ_S, lambda name: name in used)
        if isinstance(evidence, Fact):
            run.facts = [evidence]
        else:
            run.facts = facts(evidence)
            old = set() if was_empty else self._topics_before
            run.topics = {name: one for name, one in contents(evidence).items() if name not in old}
        if self.injected is None:
            run.can_kill = self._can_lose_a_broker(run)
            return
        run.hits, run.requests_before = self.injected.hits, self.injected.recorded_before
        if run.error is not None or run.crashes:
            run.timeline = kafka.timeline(self._began_s)
        harness.run(self._service.remove(self.injected))
        harness.faults = [fault for fault in harness.faults if fault is not self.injected]

    def _can_lose_a_broker(self, run: Run) -> bool:
        """Whether all partitions have enough replicas, and the test itself has done nothing to the
        cluster. The replicas of a topic that it has deleted are not known."""
        if has_deleted_topics(run):
            return False
        with suppress(KlammError):
            return not any(at_s >= self._began_s for at_s, _ in [*self._harness.actions]) and all(
                len(partition.replicas) >= REPLICAS_MIN
                for topic in self._kafka.topics()
                for partition in topic.partitions
            )
        return False


class Leftovers:
    """For a cluster that is not reset: what a run adds to it. It begins when this is created."""

    def __init__(self, kafka: Cluster) -> None:
        self._kafka = kafka
        self._topics = {topic.name for topic in kafka.topics()}
        self._empty = kafka.harness.run(records.empty_partitions(kafka.harness))

    def remove(self) -> None:
        """Delete new topics with their committed offsets, and the records of partitions that were
        empty. Records after older ones cannot be deleted."""
        kafka, harness = self._kafka, self._kafka.harness
        kafka.heal()
        names = {topic.name for topic in kafka.topics()} - self._topics
        with suppress(KlammError):  # The test's own clean-up may be under way.
            if new := [name for name in names if not name.startswith("__")]:
                kafka.delete_topics(*new)
        with suppress(KlammError):
            if filled := self._empty - harness.run(records.empty_partitions(harness)):
                harness.run(records.delete_records(harness, filled))


def _application_run(application: ApplicationProcess, skipped: int, root: Path) -> ApplicationRun:
    found = [
        errors.in_output(output[-OUTPUT_CHARACTERS_MAX:], f"exit status {exit_status}", root)
        for exit_status, output in application.failures[skipped:]
    ]
    return ApplicationRun(application.name, found, application.is_running)


def _evidence(kafka: Cluster, read_s: float, is_wanted: Callable[[str], bool]) -> Evidence | Fact:
    """The logs of internal topics and of the wanted ones; or why there are none."""
    harness, began_s = kafka.harness, time.monotonic()
    try:
        topics = harness.run(status.topics(harness), read_s)
    except (KlammError, TimeoutError) as error:
        why = str(error) or "no controller responds"
        return Fact(FactKind.UNCHECKED, f"{NOT_LOOKED_AT} the data, since {why}.")
    # Internal topics first: a transaction that ends meanwhile is not open in the others.
    internal = [topic for topic in topics if topic.name.startswith("__")]
    others = [topic for topic in topics if topic not in internal and is_wanted(topic.name)]
    logs, unread = read_logs(harness.local.layout.directory, internal + others, began_s + read_s)
    faults = harness.local.faults
    try:
        harness.run(faults.catch_up(), max(read_s, VERDICT_S - read_s))
        knows_reads = len(faults.noticed) < NOTICED_MAX
    except TimeoutError:
        knows_reads = False
    return Evidence(
        logs=logs,
        noticed=tuple(faults.noticed),
        knows_reads=knows_reads,
        unread=unread,
        now_ms=time.time_ns() // 1_000_000,
    )
