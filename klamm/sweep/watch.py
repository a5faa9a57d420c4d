"""What a sweep does to a cluster besides the methods of the fixture `kafka`: it records requests,
injects faults before their topics exist, and examines the data after a test."""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from klamm.common.errors import KlammError
from klamm.common.faults.recorded import ReadStart, RecordedRequest
from klamm.local_cluster import records, status
from klamm.local_cluster.processes.application import ApplicationProcess
from klamm.local_cluster.processes.fault_service import NOTICED_MAX, InjectedFault
from klamm.sweep import errors
from klamm.sweep.evidence import read_logs
from klamm.sweep.runs import ApplicationRun, Run, topics_of
from klamm.sweep.search import Attempt
from klamm.sweep.trials import Aiming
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

POLL_S = 0.25
"""How often to look whether the data has settled after a test."""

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

    def __init__(self, kafka: Cluster, attempt: Attempt, *, was_empty: bool) -> None:
        """The fault's topic need not exist yet, and the fault outlives resets. After the first two
        runs, the test's waits get half of the run's time limit in addition. `was_empty` says
        whether the topics that exist already have no records."""
        self._attempt = attempt
        trial = attempt.trial
        self._kafka = kafka
        self._harness = kafka.harness
        self._service = service = kafka.harness.local.faults
        self._began_s = time.time()
        self._old_topics = set() if was_empty else {topic.name for topic in kafka.topics()}
        self._failures_before = {one: len(one.failures) for one in self._harness.applications}
        service.noticed = [one for one in service.noticed if isinstance(one, ReadStart)]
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
        self._harness.extra_wait_s = round(attempt.limit_s / 2) if attempt.usual else 0.0

    @property
    def matches(self) -> int:
        """How many requests have matched the trial's fault so far."""
        passed_over = self._aiming.passed_over if self._aiming else 0
        return passed_over + (self.injected.matches if self.injected else 0)

    def why_to_stop(self) -> str:
        """Why the test need not go on; or empty."""
        applications = self._harness.applications
        is_over = bool(applications) and all(one.is_gone for one in applications)
        is_over &= self._attempt.needs_applications
        return "because the application had exited and did not come back" if is_over else ""

    def finish(self, run: Run) -> None:
        """Wait for the fault's effect, end the fault, and add to `run` what has happened in the
        cluster. `run` has the test's error."""
        kafka = self._kafka
        harness = self._harness
        harness.extra_wait_s = 0.0
        end_s = time.monotonic() + (0.0 if run.is_stopped else self._attempt.settle_s)
        while time.monotonic() < end_s and self._may_go_on([*self._service.requests]):
            self._examine(run, [*self._service.requests])
            if self._attempt.is_settled(run):
                break
            time.sleep(POLL_S)
        self._examine(run, harness.run(self._service.stop_recording()))
        run.applications = [
            _application_run(one, self._failures_before.get(one, 0)) for one in harness.applications
        ]
        if self.injected is None:
            run.can_kill = self._can_lose_a_broker(run)
            return
        run.hits = self.injected.hits
        if run.error is not None or run.crashes or not self._attempt.usual:
            run.timeline = kafka.timeline(self._began_s)
        harness.run(self._service.remove(self.injected))
        harness.faults = [fault for fault in harness.faults if fault is not self.injected]

    def _may_go_on(self, requests: Sequence[RecordedRequest]) -> bool:
        """Whether an application runs, or a consumer is still a member of its group."""
        if any(application.is_running for application in self._harness.applications):
            return True
        groups = {
            str(place["group"]) for one in requests for place in one.places if "group" in place
        }
        for group in groups:
            with suppress(KlammError, TimeoutError):  # It is deleted, or no consumer group.
                if self._kafka.group(group).members:
                    return True
        return False

    def _examine(self, run: Run, requests: Sequence[RecordedRequest]) -> None:
        """Put the requests into `run`, and what their topics have now."""
        used = {topic for request in requests for topic in topics_of(request)}
        evidence = _evidence(self._kafka, SWEEP_READ_S, lambda name: name in used)
        run.requests = requests
        if isinstance(evidence, Fact):
            run.facts = [evidence]
            run.topics = {}
        else:
            run.facts = facts(evidence)
            topics = contents(evidence)
            run.topics = {name: topics[name] for name in topics.keys() - self._old_topics}

    def _can_lose_a_broker(self, run: Run) -> bool:
        """Whether all partitions have enough replicas, and the test itself has done nothing to the
        cluster. The replicas of a topic that it has deleted are not known."""
        if any(request.api == "DeleteTopics" for request in run.requests):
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
        kafka = self._kafka
        harness = self._kafka.harness
        kafka.heal()
        names = {topic.name for topic in kafka.topics()} - self._topics
        with suppress(KlammError):  # The test's own clean-up may be under way.
            if new := [name for name in names if not name.startswith("__")]:
                kafka.delete_topics(*new)
        with suppress(KlammError):
            if filled := self._empty - harness.run(records.empty_partitions(harness)):
                harness.run(records.delete_records(harness, filled))


def _application_run(application: ApplicationProcess, skipped: int) -> ApplicationRun:
    found = [
        errors.of_application(output[-OUTPUT_CHARACTERS_MAX:], f"exit status {exit_status}")
        for exit_status, output in application.failures[skipped:]
    ]
    # The log of a process that has crashed says more than that of the next one.
    logs = [one.output for one in application.failures[skipped:]] or [application.output()]
    log = logs[-1][-OUTPUT_CHARACTERS_MAX:]
    return ApplicationRun(application.name, found, application.is_gone, log)


def _evidence(kafka: Cluster, read_s: float, is_wanted: Callable[[str], bool]) -> Evidence | Fact:
    """The logs of internal topics and of the wanted ones; or why there are none."""
    harness = kafka.harness
    began_s = time.monotonic()
    try:
        topics = harness.run(status.topics(harness), read_s)
    except (KlammError, TimeoutError) as error:
        why = str(error) or "no controller is responding"
        return Fact(FactKind.UNCHECKED, f"{NOT_LOOKED_AT} the data, because {why}.")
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
