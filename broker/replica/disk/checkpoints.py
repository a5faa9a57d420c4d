"""The checkpoint files of a broker, and how it finds out after a start that logs have lost records.

    start ──▶ logs opened ──▶ first image ──▶ losses are reported ──▶ the controllers know of them
                                                                                 │
           high watermarks, written periodically ◀── the broker may be unfenced ◀┘

A log has lost records if it ends below the high watermark that was written before the start. Until
the controllers have all reports, all signs of losses stay on the disk: the old high watermarks, the
old boot id, and the marks of `log_directory`. If the process ends earlier, its next start finds the same
losses again. The broker epoch, however, is written as soon as it is known (`last_use`).

A loss that a power failure explains is reported as such: from that, the controllers recover by
themselves. See docs/decisions/033-eligible-leader-replicas.md.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress

from broker.replica.disk.directory_state import NOT_CREATED, UNCHECKED, Assignment, Directory, State
from broker.replica.disk.log_directory import Checkpoint, LogDirectory, Mark, Offsets, Stored
from broker.replica.isr import LossReports
from broker.replica.partition import Partition
from klamm.common.ids import LOG_START, NO_NODE, NodeId, Offset, TopicId, TopicPartition
from klamm.common.metadata.image import TopicImage
from klamm.common.metadata.strays import summarize_by_topic
from klamm.common.telemetry.logs import RepeatedFailures, logger

_log = logger(__name__)

LOST = 2**62
"""This bit is set in the former high watermark of a log that has `Mark.LOST`. So the value is
larger than any end offset. Earlier versions have written it to the disk in place of the mark."""

PERHAPS_LOST = 2**61
"""Like LOST, for `Mark.PERHAPS_LOST`."""

_BITS = {Mark.LOST: LOST, Mark.PERHAPS_LOST: PERHAPS_LOST}


def offsets_of(partitions: Iterable[Partition]) -> tuple[Offsets, Offsets]:
    """The partitions' high watermarks, and the log start offsets of those whose disk still holds
    earlier records."""
    starts = (partition for partition in partitions if partition.retention.is_raised)
    return {partition.name: partition.high_watermark for partition in partitions}, {
        partition.name: partition.log_start_offset for partition in starts
    }


class Checkpoints:
    """The checkpoints of one broker."""

    def __init__(
        self,
        log_directory: LogDirectory,
        losses: LossReports,
        *,
        interval_ms: int,
        broker_epoch: Callable[[], int],
        on_losses_reported: Callable[[], None],
    ) -> None:
        """
        Args:
            interval_ms: Time between two checkpoints.
            broker_epoch: Returns this process's broker epoch; called once the broker is registered.
            on_losses_reported: Called after each `report_losses`, when the controllers know of all
                losses, so that the broker may be unfenced.
        """
        self._log_directory = log_directory
        self._losses = losses
        self._interval_ms = interval_ms
        self._broker_epoch = broker_epoch
        self._checked_epoch = -1
        """The broker epoch in which `report_losses` was called last."""
        self._broker_epoch_written = -1
        self._is_ready_due = False
        """Whether `on_losses_reported` has yet to be called for that."""
        self._on_losses_reported = on_losses_reported
        self._is_new = False
        """No high watermarks were found: the broker has never run with this directory, or its
        contents are gone."""
        self._may_lack_writes = False
        """See `LastUse`."""
        self._former: dict[TopicPartition, Offset] = {}
        """The high watermarks that were on the disk at the start; with LOST or PERHAPS_LOST set
        for logs that have lost records."""
        self._damaged: set[tuple[TopicPartition, TopicId]] = set()
        """The logs that have lost more than a power failure explains, until `take_damage`."""
        self._starts: Offsets = {}
        """Log start offsets that are larger than the first offset on the disk, because of
        DeleteRecords."""
        self._failures = RepeatedFailures(_log, "checkpoint failed, will retry")
        self._active_brokers: tuple[NodeId, ...] = ()
        self._active_brokers_changed = asyncio.Event()
        self._registered = asyncio.Event()
        self.losses_reported = asyncio.Event()
        """Set when the controllers know of all losses that were found after the registration."""
        self._writing = asyncio.Lock()
        self._asked = self._saved = 0
        """The number of calls of `save`, and of those that are done."""

    def load(self, logs: Mapping[TopicPartition, Stored]) -> None:
        """Read the checkpoint files, once the logs are open. Synchronous."""
        former = self._log_directory.read_high_watermarks()
        self._is_new = former is None
        self._former = former or {}
        self._starts = self._log_directory.read_log_starts()
        self._may_lack_writes = self._log_directory.last_use.may_lack_writes
        for name, stored in logs.items():
            self.on_opened(name, stored)

    def on_opened(self, name: TopicPartition, stored: Stored) -> None:
        """Apply the marks of a log that was opened."""
        if Mark.YOUNGER in stored.marks:
            self.forget(name)
        for mark, bit in _BITS.items():
            if mark in stored.marks:
                self._former[name] = Offset(self._former.get(name, 0) | bit)

    def take(self, name: TopicPartition, default: Offset) -> Offset:
        """Returns the partition's high watermark before the start, or `default`, and removes it
        from this object."""
        return Offset(self._former.pop(name, default) % PERHAPS_LOST)

    def take_damage(self, name: TopicPartition, topic_id: TopicId) -> bool:
        """Returns whether the checks of the start have found that flushed records are gone, and
        removes that from this object."""
        is_damaged = (name, topic_id) in self._damaged
        self._damaged.discard((name, topic_id))
        return is_damaged

    def take_start(self, name: TopicPartition) -> Offset:
        """Returns the partition's log start offset before the start, if earlier records are still
        on the disk, and removes it from this object."""
        return self._starts.pop(name, LOG_START)

    def put_back_start(self, partition: Partition) -> None:
        """Keep the log start offset of a replica that has retired, until `forget`."""
        if partition.retention.is_raised:
            self._starts[partition.name] = partition.log_start_offset

    def start_of(self, name: TopicPartition) -> Offset:
        """As `take_start`, but keeps it."""
        return self._starts.get(name, LOG_START)

    def forget(self, name: TopicPartition) -> None:
        """Drop the offsets of a partition, because its log is gone."""
        self._former.pop(name, None)
        self._starts.pop(name, None)

    def report_losses(
        self,
        me: NodeId,
        topics: Iterable[TopicImage],
        directory_of: Callable[[TopicPartition], Directory],
    ) -> None:
        """Report the replicas that have lost records to the controllers.

        Replicas in an ISR or ELR matter, since these count as complete. Others matter if there is
        no leader: an unclean election prefers those that have lost nothing. So do those without a
        readable topic id, which are only replaced once the controllers know. A missing log does not
        matter if its loss was accepted: a report would keep the partition offline.

        A loss is certain if a log cannot be opened, or ends below its last checkpointed high
        watermark. It is only possible if the log does not exist, because the partition may be new;
        if the machine has restarted without a clean shutdown; and see PERHAPS_LOST.
        """
        replaced: list[TopicPartition] = []
        for topic in topics:
            for partition in topic.partitions:
                name = TopicPartition(topic.name, partition.partition)
                if me not in partition.replicas:
                    continue
                assignment = Assignment(topic.topic_id, partition)
                self.report_loss(me, name, assignment, directory_of(name))
                if partition.replicas == (me,) and partition.awaits_unclean_election:
                    replaced.append(name)
        if replaced:
            _log.warning(
                "this broker's log directory has changed. Partitions with no other replica "
                "continue with whatever records the new directory holds; those in the old "
                "directory are lost",
                topics=summarize_by_topic(replaced),
            )
        for name in [*self._former, *self._starts]:
            if directory_of(name).state in NOT_CREATED:
                self.forget(name)
                self._log_directory.on_gone(name)
        # The reports are repeated until they arrive, and the disk keeps the signs until then.
        self._is_new = False
        self._may_lack_writes = False
        self._checked_epoch = self._broker_epoch()
        self._is_ready_due = True
        self._registered.set()
        self.on_losses_received()

    def suspend(self) -> None:
        """Write nothing until `report_losses` is called again, and the controllers know."""
        self._registered.clear()
        self.losses_reported.clear()

    def report_loss(
        self, me: NodeId, name: TopicPartition, assignment: Assignment, directory: Directory
    ) -> None:
        """As `report_losses`, for one partition."""
        topic_id, image = assignment
        state = directory.state
        if image.awaits_unclean_election and state in NOT_CREATED:
            return
        is_of_another = directory.topic_id not in (None, topic_id)
        end = directory.end_offset
        # A log that is there may have lost its checkpoint only.
        is_emptied = self._is_new and end == 0 and not image.awaits_unclean_election
        former = self._former.get(name, LOST if is_emptied else 0)
        is_waiting = state in (State.NO_ROOM_TO_OPEN, State.OPENING)
        is_short = (former & ~PERHAPS_LOST) > end and not is_waiting
        is_unreadable = state in (State.UNREADABLE, State.UNIDENTIFIED)
        is_certain = (is_short or is_unreadable) and not is_of_another
        has_lost_flushed = bool(former & LOST) or name in self._log_directory.missing
        is_damaged = is_certain and (is_unreadable or has_lost_flushed)
        if is_damaged:
            self._damaged.add((name, topic_id))
        has_lost_power = self._log_directory.last_use.has_lost_power
        is_complete = me in (*image.isr, *image.elr)
        matters = is_complete or image.leader == NO_NODE or state is State.UNIDENTIFIED
        if not matters:
            return
        is_there = state in UNCHECKED and not is_of_another
        may_lack = former & PERHAPS_LOST or self._may_lack_writes
        if is_certain:
            _log.error(
                "committed records were lost: this replica must fetch them again",
                partition=name,
                end_offset=end,
            )
        elif not is_complete or (is_there and not may_lack):
            return
        is_explained = has_lost_power and not is_damaged and (is_certain or self._may_lack_writes)
        self._losses.report(
            topic_id,
            image.partition,
            perhaps=not is_certain,
            power_failure=self._active_before(image.replicas) if is_explained else None,
        )

    def _active_before(self, replicas: tuple[NodeId, ...]) -> tuple[NodeId, ...]:
        """Those of the replicas whose brokers may have been active when the last process ended."""
        active = self._log_directory.last_use.active_brokers
        return tuple(replica for replica in replicas if active is None or replica in active)

    def on_losses_received(self) -> None:
        """The controllers have all reports of losses."""
        if self._registered.is_set() and self._losses.are_all_received:
            self.losses_reported.set()

    async def run(self, partitions: Iterable[Partition], is_due: asyncio.Event) -> None:
        """Write checkpoints periodically, and whenever `is_due` is set, until cancelled."""
        while True:
            await self._registered.wait()
            is_due.clear()
            epoch = self._checked_epoch
            await self._write_broker_epoch(epoch)
            await self.losses_reported.wait()
            await self.save(partitions)
            is_current = epoch == self._checked_epoch == self._broker_epoch()
            if self._is_ready_due and is_current and self.losses_reported.is_set():
                self._is_ready_due = False
                self._on_losses_reported()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._interval_ms / 1_000):
                    await is_due.wait()

    def on_active_brokers(self, broker_ids: Iterable[NodeId]) -> None:
        """These brokers are active now."""
        active = tuple(sorted(broker_ids))
        if active != self._active_brokers:
            self._active_brokers = active
            self._active_brokers_changed.set()

    async def save_active_brokers(self) -> None:
        """Write the active brokers whenever they change, until cancelled.

        If all brokers lose power, the controllers remove them from the ISRs one after the other. So
        only the brokers can tell which replicas were in sync until then.
        """
        write = self._log_directory.last_use.write_active_brokers
        while True:
            await self._active_brokers_changed.wait()
            await self.losses_reported.wait()
            self._active_brokers_changed.clear()
            try:
                await asyncio.to_thread(write, self._active_brokers)
            except OSError as error:
                self._failures.failed("active brokers", error=error)
                await asyncio.sleep(self._interval_ms / 1_000)
                self._active_brokers_changed.set()
            else:
                self._failures.succeeded("active brokers")

    async def save(self, partitions: Iterable[Partition]) -> None:
        """Write high watermarks and log start offsets now. Calls that wait together share one
        write. If it fails, it is tried again later."""
        self._asked += 1
        number = self._asked
        async with self._writing:
            if self._saved < number and self.losses_reported.is_set():
                latest = self._asked
                await self._write(offsets_of(partitions))
                self._saved = latest

    async def _write_broker_epoch(self, epoch: int) -> None:
        """Write the broker epoch if it has changed."""
        if epoch != self._broker_epoch_written:
            try:
                await asyncio.to_thread(self._log_directory.last_use.write_broker_epoch, epoch)
            except OSError as error:
                self._failures.failed("broker epoch", error=error)
            else:
                self._failures.succeeded("broker epoch")
                self._broker_epoch_written = epoch

    def close(self, high_watermarks: Offsets, starts: Offsets) -> bool:
        """Write the final values when the broker stops. Synchronous.

        Returns:
            Whether the shutdown may be marked as clean. It may not if the disk failed, or if the
            next start has to look for losses again.
        """
        if not (self.losses_reported.is_set() and self._losses.are_all_received):
            return False
        begun = self._begin(high_watermarks, starts)
        try:
            self._log_directory.write_checkpoint(begun)
        except OSError as error:
            _log.error("checkpoint failed; the next start will run log recovery", error=error)
            return False
        self._log_directory.end_checkpoint(begun)
        return True

    def _begin(self, high_watermarks: Offsets, starts: Offsets) -> Checkpoint:
        """A checkpoint with these offsets, and the former ones of the logs that are not in use."""
        return self._log_directory.begin_checkpoint(
            self._former | high_watermarks, self._starts | starts, in_use=high_watermarks
        )

    async def _write(self, current: tuple[Offsets, Offsets]) -> None:
        def write() -> None:
            self._log_directory.write_checkpoint(begun)
            # Last: the old high watermarks and a new boot id together would be a sign of damage.
            self._log_directory.last_use.write_boot_id()

        if self._losses.are_all_received:
            begun = self._begin(*current)
            try:
                await asyncio.to_thread(write)
            except OSError as error:
                self._failures.failed("offsets", error=error)
            else:
                self._log_directory.end_checkpoint(begun)
                self._failures.succeeded("offsets")
