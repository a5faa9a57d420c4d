"""Runs a check: sends traffic to every partition until stopped, then looks for losses."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from klamm.common.clock import SystemClock
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.verify import quorum_probe
from klamm_tools.verify.availability import Availability
from klamm_tools.verify.incident_log import IncidentLog
from klamm_tools.verify.metadata_check import MetadataCheck
from klamm_tools.verify.metadata_history import NotChecked
from klamm_tools.verify.producer import NumberedProducer
from klamm_tools.verify.reader import PartitionReader
from klamm_tools.verify.report import QUORUM, Incident, Report, Subject
from klamm_tools.verify.topic import Topic
from klamm_tools.verify.verdict import Acks, History, NotJudged, PartitionResult

WRITE_THRESHOLD_MS = 500
"""A shorter pause in a partition's writes counts as an interruption only if the leader changed."""

_NO_METADATA_CHECK = NotChecked("It was not requested")


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    acks: Acks
    send_interval_s: float
    """The time between two records of a partition. It is also the resolution of pauses."""
    recovery_timeout_s: float
    """How long the final read of a partition, or of the metadata, may make no progress."""


class PartitionCheck:
    """The traffic and the final read of one partition."""

    def __init__(
        self,
        topic: Topic,
        partition: int,
        options: Options,
        controllers: ControllerApi | None,
        now_ms: Callable[[], int],
    ) -> None:
        self.partition = partition
        self.history = History()
        self.availability = Availability(WRITE_THRESHOLD_MS)
        self.reader = PartitionReader(topic, partition, self.history, controllers)
        self.producer_errors: list[str] = []
        """Why the producer had to be replaced, since `Check.take_producer_errors` was called."""
        self.is_finished = False
        """Whether the final read has ended."""
        self._options = options
        self._now_ms = now_ms
        self._producer = NumberedProducer(
            topic,
            partition,
            self.history,
            acks=options.acks,
            on_acknowledged=lambda: self.availability.on_success(now_ms()),
            on_error=self.producer_errors.append,
        )

    @property
    def is_flowing(self) -> bool:
        """Whether both the producer and the consumer have had their first success."""
        return bool(self.history.acknowledged and self.history.consumed)

    async def run(self, stop: asyncio.Event) -> None:
        """Send and consume records until `stop` is set, then reread the partition."""
        try:
            async with asyncio.TaskGroup() as tasks:
                consumer_task = tasks.create_task(self.reader.consume(self.availability.on_leader))
                await self._producer.run(self._options.send_interval_s, stop)
                consumer_task.cancel()
            # If the last record is still waiting, its pause lasts until the marker is acknowledged.
            if self.history.sent - 1 in self.history.acknowledged:
                self.availability.on_finished()
        finally:
            await self._producer.close()
        await self.reader.reread(self._options.recovery_timeout_s, self._on_marker)
        self.is_finished = True

    def _on_marker(self, broker_id: int) -> None:
        self.availability.on_success(self._now_ms(), broker_id)
        self.availability.on_finished()

    def result(self, now_ms: int) -> PartitionResult:
        not_judged = NotJudged(self.reader.obstacle or "The final read was interrupted")
        return PartitionResult(
            partition=self.partition,
            history=self.history,
            outcome=self.reader.findings or not_judged,
            replicas=self.reader.replicas.all,
            longest_pause_ms=self.availability.longest_pause_ms(now_ms),
        )


class Check:
    """Checks one topic. Start `run` as a task, set `stop` later, await the task, and call `report`.

    If the task is cancelled, the report covers the partitions that were judged by then.
    """

    def __init__(
        self,
        topic: Topic,
        options: Options,
        controllers: ControllerApi | None = None,
        metadata: MetadataCheck | NotChecked = _NO_METADATA_CHECK,
    ) -> None:
        """
        Args:
            controllers: If given, quorum outages are timed too. They must have just responded.
            metadata: The check of the metadata to run alongside, or why there is none.
        """
        self.stop = asyncio.Event()
        self.metadata = metadata
        self._topic = topic
        self.options = options
        self._controllers = controllers
        self._clock = SystemClock()
        self._start_ms = self._clock.monotonic_ms()
        self._incidents = IncidentLog()
        self.partitions = [
            PartitionCheck(topic, partition, options, controllers, self.elapsed_ms)
            for partition in range(topic.partitions)
        ]
        self._availability: dict[Subject, Availability] = {
            check.partition: check.availability for check in self.partitions
        }
        if controllers is not None:
            self._availability[QUORUM] = Availability(quorum_probe.THRESHOLD_MS)
            self._availability[QUORUM].on_success(0)

    def elapsed_ms(self) -> int:
        return self._clock.monotonic_ms() - self._start_ms

    @property
    def acknowledged_count(self) -> int:
        return sum(len(check.history.acknowledged) for check in self.partitions)

    @property
    def consumed_count(self) -> int:
        return sum(len(check.history.consumed) for check in self.partitions)

    async def run(self) -> None:
        """Send traffic until `stop` is set. Return when every final read has ended."""
        async with asyncio.TaskGroup() as tasks:
            probe_task = tasks.create_task(self._probe_quorum())
            partition_tasks = [tasks.create_task(check.run(self.stop)) for check in self.partitions]
            if isinstance(self.metadata, MetadataCheck):
                await self.metadata.run(self.stop, self.options.recovery_timeout_s)
                if self.metadata.findings().is_topic_lost:  # It cannot recover.
                    for partition, task in zip(self.partitions, partition_tasks, strict=True):
                        partition.reader.obstacle = "The topic is gone"
                        task.cancel()
            await asyncio.wait(partition_tasks)
            probe_task.cancel()

    async def _probe_quorum(self) -> None:
        if self._controllers is None:
            return
        availability = self._availability[QUORUM]
        await quorum_probe.probe(
            self._controllers, self._topic.name, availability, self.elapsed_ms, self.stop
        )

    def take_ended(self) -> list[Incident]:
        """Return the interruptions that have ended since the previous call."""
        ended = [
            Incident(subject, interruption)
            for subject, availability in self._availability.items()
            for interruption in availability.take_ended()
        ]
        self._incidents.extend(ended)
        return ended

    def take_producer_errors(self) -> list[tuple[int, str]]:
        """Return the partition and the reason for each producer failure since the previous call."""
        errors = []
        for check in self.partitions:
            errors += [(check.partition, reason) for reason in check.producer_errors]
            check.producer_errors.clear()
        return errors

    def ongoing(self) -> list[Incident]:
        """The interruptions that have not ended yet."""
        now_ms = self.elapsed_ms()
        return [
            Incident(subject, interruption)
            for subject, availability in self._availability.items()
            if (interruption := availability.ongoing(now_ms)) is not None
        ]

    def report(self) -> Report:
        """The result. Call this right after `run` has ended, since ongoing pauses keep growing."""
        for availability in self._availability.values():
            availability.flush()
        self.take_ended()
        now_ms = self.elapsed_ms()
        quorum = self._availability.get(QUORUM)
        metadata = self.metadata
        return Report(
            topic=self._topic.name,
            acks=self.options.acks,
            partitions=[check.result(now_ms) for check in self.partitions],
            metadata=metadata if isinstance(metadata, NotChecked) else metadata.findings(),
            incidents=[*self._incidents.kept, *self.ongoing()],
            omitted_incident_count=self._incidents.omitted_count,
            longest_quorum_pause_ms=None if quorum is None else quorum.longest_pause_ms(now_ms),
        )
