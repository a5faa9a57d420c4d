"""The cluster operations that a sweep needs beyond those of the `kafka` fixture.

They record requests, inject faults before their topics exist, and examine the data after a test.
Functions that take a `Cluster` run in the test process. Everything else runs in the host.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Self

from klamm.common.errors import KlammError
from klamm.common.ids import TopicPartition
from klamm.faults.recorded import ReadStart, RecordedRequest
from klamm_tools.local_cluster import faults, groups, records, status
from klamm_tools.local_cluster.harness import Harness
from klamm_tools.local_cluster.host.remote import Remote
from klamm_tools.local_cluster.processes.application import ApplicationProcess
from klamm_tools.local_cluster.processes.fault_service import ACCESS_LOG_MAX, InjectedFault
from klamm_tools.local_cluster.timeline import timeline
from klamm_tools.local_cluster.topics import delete_topics
from klamm_tools.sweep import errors
from klamm_tools.sweep.evidence import read_logs
from klamm_tools.sweep.runs import ApplicationRun, Run, topics_of
from klamm_tools.sweep.search import Attempt
from klamm_tools.sweep.trials import TargetFilter
from klamm_tools.sweep.verdict import NOT_CHECKED, Evidence, Fact, FactKind, contents, facts
from klamm_tools.testing import Cluster

REPLICAS_MIN = 3
"""With fewer replicas, a partition can be unavailable if one is lost."""

VERDICT_S = 1.0
"""About the longest time that `examine_data` takes."""
READ_S = 0.4
"""The part of that time in which logs are read. Comparing their records takes as long."""
SWEEP_READ_S = 5.0
"""In a sweep, the data decides what is a finding, so a busy machine gets more time."""

POLL_S = 0.25
"""How often to check whether the data has settled after a test."""

OUTPUT_CHARACTERS_MAX = 16_384
"""How much of the end of a program's output is searched for its error."""


def track_reads(kafka: Cluster) -> None:
    """Make the brokers report where clients start reading, which `examine_data` needs."""
    kafka.remote.run(faults.track_reads)


def examine_data(kafka: Cluster) -> list[str]:
    """What went wrong with the data since the last reset, in sentences; see `sweep.verdict`."""
    return kafka.remote.run(_examine_data, READ_S)


def begin_watch(kafka: Cluster, attempt: Attempt, *, was_empty: bool) -> "Remote[Watch]":
    """Begin a run of a test; see `Watch.begin`."""
    return kafka.remote.keep(Watch.begin, attempt, SWEEP_READ_S, was_empty=was_empty)


async def _examine_data(harness: Harness, read_s: float) -> list[str]:
    evidence = await _evidence(harness, read_s, lambda _: True)
    return (
        [evidence.text] if isinstance(evidence, Fact) else [fact.text for fact in facts(evidence)]
    )


class Watch:
    """One run of a test on a cluster, with a fault or without."""

    def __init__(self, harness: Harness, attempt: Attempt, read_s: float) -> None:
        self._harness = harness
        self._attempt = attempt
        self._read_s = read_s
        self._service = harness.local.faults
        self._began_s = time.time()
        self._old_topics: set[str] = set()
        self._failures_before = {
            application: len(application.failures) for application in harness.applications
        }
        self._injected: InjectedFault | None = None
        self._target_filter: TargetFilter | None = None

    @classmethod
    async def begin(
        cls, harness: Harness, attempt: Attempt, read_s: float, *, was_empty: bool
    ) -> Self:
        """Start recording requests, and inject the attempt's fault. The fault's topic need not
        exist yet, and the fault survives resets. After the first two runs, the test's waits are
        extended by half of the run's time limit.

        Args:
            harness: The cluster.
            attempt: The fault and the time limits.
            read_s: The time limit for reading the logs.
            was_empty: Whether the topics that exist already have no records.
        """
        watch = cls(harness, attempt, read_s)
        service = harness.local.faults
        if not was_empty:
            watch._old_topics = await _topic_names(harness)
        service.access_log = [entry for entry in service.access_log if isinstance(entry, ReadStart)]
        await service.start_recording()
        if (trial := attempt.trial) is not None:
            fault = replace(trial.fault, after=trial.target.after) if trial.target else trial.fault
            watch._injected = await service.add(fault, outlives_clear=True)
            if trial.target is not None:
                watch._target_filter = TargetFilter(trial.target)
                watch._injected.topic_filter = watch._target_filter.accepts
            harness.faults.append(watch._injected)
        harness.extra_wait_s = round(attempt.limit_s / 2) if attempt.baseline else 0.0
        return watch

    @property
    def matches(self) -> int:
        """How many requests have matched the trial's fault so far."""
        skipped_count = self._target_filter.skipped_count if self._target_filter else 0
        return skipped_count + (self._injected.matches if self._injected else 0)

    @property
    def why_to_stop(self) -> str:
        """Why the test need not continue, or ""."""
        applications = self._harness.applications
        is_over = bool(applications) and all(application.has_exited for application in applications)
        is_over &= self._attempt.needs_applications
        return "because the application had exited and did not come back" if is_over else ""

    async def finish(self, run: Run) -> Run:
        """Wait for the fault's effect, and end the fault. Returns `run`, which has the test's
        error, together with what has happened in the cluster."""
        harness = self._harness
        harness.extra_wait_s = 0.0
        if not run.is_stopped:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._attempt.settle_s):
                    await self._settle(run)
        await self._examine(run, await self._service.stop_recording())
        run.applications = [
            _application_run(application, self._failures_before.get(application, 0))
            for application in harness.applications
        ]
        if self._injected is None:
            run.can_lose_broker = await self._can_lose_a_broker(run)
            return run
        run.hits = self._injected.hits
        if run.error is not None or run.crashes or not self._attempt.baseline:
            run.timeline = await timeline(harness, self._began_s)
        await self._service.remove(self._injected)
        harness.faults = [fault for fault in harness.faults if fault is not self._injected]
        return run

    async def _settle(self, run: Run) -> None:
        """Wait until waiting longer would not change the data."""
        while await self._has_active_clients([*self._service.requests]):
            await self._examine(run, [*self._service.requests])
            if self._attempt.is_settled(run):
                return
            await asyncio.sleep(POLL_S)

    async def _has_active_clients(self, requests: Sequence[RecordedRequest]) -> bool:
        """Whether an application runs, or a consumer is still a member of its group."""
        if any(application.is_running for application in self._harness.applications):
            return True
        names = {
            str(values["group"])
            for request in requests
            for values in request.selectors
            if "group" in values
        }
        for name in names:
            with suppress(KlammError, TimeoutError):  # It is deleted, or no consumer group.
                if (await groups.group(self._harness, name)).members:
                    return True
        return False

    async def _examine(self, run: Run, requests: Sequence[RecordedRequest]) -> None:
        """Add the requests to `run`, along with the current contents of their topics."""
        used = {topic for request in requests for topic in topics_of(request)}
        evidence = await _evidence(self._harness, self._read_s, lambda name: name in used)
        run.requests = requests
        if isinstance(evidence, Fact):
            run.facts = [evidence]
            run.topics = {}
        else:
            # In a thread, because the brokers wait for this event loop whenever a fault matches.
            run.facts = await asyncio.to_thread(facts, evidence)
            topics = await asyncio.to_thread(contents, evidence)
            run.topics = {name: topics[name] for name in topics.keys() - self._old_topics}

    async def _can_lose_a_broker(self, run: Run) -> bool:
        """Whether all partitions have enough replicas, and the test itself has done nothing to the
        cluster. The replicas of a topic that it has deleted are not known."""
        if any(request.api == "DeleteTopics" for request in run.requests):
            return False
        if any(at_s >= self._began_s for at_s, _ in self._harness.actions):
            return False
        with suppress(KlammError):
            return all(
                len(partition.replicas) >= REPLICAS_MIN
                for topic in await status.topics(self._harness)
                for partition in topic.partitions
            )
        return False


class Leftovers:
    """Tracks what a run adds to a cluster that is not reset."""

    def __init__(self, harness: Harness, topics: set[str], empty: set[TopicPartition]) -> None:
        self._harness = harness
        self._topics = topics
        self._empty = empty

    @classmethod
    async def begin(cls, harness: Harness) -> Self:
        """Note which topics exist, and which of their partitions are empty."""
        return cls(harness, await _topic_names(harness), await records.empty_partitions(harness))

    async def remove(self) -> None:
        """Delete new topics with their committed offsets, and the records of partitions that were
        empty. Records that follow older ones cannot be deleted."""
        harness = self._harness
        await faults.heal_after_test(harness)
        names = await _topic_names(harness) - self._topics
        with suppress(KlammError):  # The test's own clean-up may be under way.
            if new := [name for name in names if not name.startswith("__")]:
                await delete_topics(harness, *new)
        with suppress(KlammError):
            if filled := self._empty - await records.empty_partitions(harness):
                await records.delete_records(harness, filled)


async def _topic_names(harness: Harness) -> set[str]:
    return {topic.name for topic in await status.topics(harness)}


def _application_run(application: ApplicationProcess, old_count: int) -> ApplicationRun:
    crashes = [
        errors.from_application(output[-OUTPUT_CHARACTERS_MAX:], f"exit status {exit_status}")
        for exit_status, output in application.failures[old_count:]
    ]
    # The log of a process that has crashed says more than that of the next one.
    logs = [failure.output for failure in application.failures[old_count:]] or [application.output]
    log = logs[-1][-OUTPUT_CHARACTERS_MAX:]
    return ApplicationRun(application.name, crashes, application.has_exited, log)


async def _evidence(
    harness: Harness, read_s: float, is_wanted: Callable[[str], bool]
) -> Evidence | Fact:
    """The logs of the internal topics and the wanted ones, or the reason why there are none."""
    deadline_s = time.monotonic() + read_s
    try:
        async with asyncio.timeout(read_s):
            topics = await status.topics(harness)
    except (KlammError, TimeoutError) as error:
        why = str(error) or "no controller is responding"
        return Fact(FactKind.UNCHECKED, f"{NOT_CHECKED} the data, because {why}.")
    # Read internal topics first, so that a transaction that ends in the meantime is not open in the
    # others.
    internal = [topic for topic in topics if topic.name.startswith("__")]
    others = [topic for topic in topics if topic not in internal and is_wanted(topic.name)]
    directory = harness.local.layout.directory
    logs, unread = await asyncio.to_thread(read_logs, directory, internal + others, deadline_s)
    service = harness.local.faults
    try:
        async with asyncio.timeout(max(read_s, VERDICT_S - read_s)):
            await service.catch_up()
        has_all_reads = len(service.access_log) < ACCESS_LOG_MAX
    except TimeoutError:
        has_all_reads = False
    return Evidence(
        logs=logs,
        access_log=tuple(service.access_log),
        has_all_reads=has_all_reads,
        unread=unread,
        now_ms=time.time_ns() // 1_000_000,
    )
