"""Checkpoints a broker's offsets, and preserves evidence of lost records until it is reported.

    start ──▶ logs opened ──▶ first image ──▶ losses are reported ──▶ the controllers know of them
                                                                                 │
           high watermarks, written periodically ◀── the broker may be unfenced ◀┘

At startup, `loss_verdict` compares each log with what the previous process saved: the high
watermarks, the boot id and the files that mark a partition as new or as having lost records
(`marks`). That evidence is not overwritten until the controllers have received every loss report.
If the broker crashes before then, the next startup finds the same losses again. Only the broker
epoch is saved as soon as it is known (see `last_use`).

See docs/decisions/033-eligible-leader-replicas.md.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress

from broker.replica.directory_state import NOT_CREATED, Assignment, Directory
from broker.replica.disk.checkpoint_files import Checkpoint
from broker.replica.disk.log_directory import LogDirectory, OpenedPartition
from broker.replica.disk.marks import Mark
from broker.replica.disk.offset_file import Offsets
from broker.replica.isr import LossReports
from broker.replica.loss_verdict import Evidence, SavedLogState
from broker.replica.partition import Partition
from klamm.common.ids import LOG_START, NodeId, Offset, TopicPartition
from klamm.telemetry.logs import RepeatedFailures, logger

_log = logger(__name__)


def offsets_of(partitions: Iterable[Partition]) -> tuple[Offsets, Offsets]:
    """The high watermarks of these partitions, and the log start offsets of those partitions whose
    segments still hold earlier records."""
    starts = (
        partition for partition in partitions if partition.retention.has_deleted_records_on_disk
    )
    return {partition.name: partition.durable_high_watermark for partition in partitions}, {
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
        on_start_saved: Callable[[Partition], None],
    ) -> None:
        """
        Args:
            interval_ms: The time between two checkpoints.
            broker_epoch: Returns this process's broker epoch, once the broker is registered.
            on_losses_reported: Called after each `on_checked`, when the controllers know of all
                losses, so that the broker may be unfenced.
            on_start_saved: Called when a checkpoint has raised a partition's `saved_start`.
        """
        self._log_directory = log_directory
        self._files = log_directory.checkpoint_files
        self._losses = losses
        self._interval_ms = interval_ms
        self._broker_epoch = broker_epoch
        self._checked_epoch = -1
        """The broker epoch in which the logs were checked last."""
        self._broker_epoch_written = -1
        self._must_notify = False
        """Whether `on_losses_reported` has yet to be called for that check."""
        self._on_losses_reported = on_losses_reported
        self._on_start_saved = on_start_saved
        self._is_disk_new = False
        """Whether startup found no high watermarks, which means that the broker has never used this
        log directory, or that its contents are gone. This is reset after the first check."""
        self._may_lack_writes = False
        """`LastUse.may_lack_writes`, until the first check is over."""
        self._saved: dict[TopicPartition, SavedLogState] = {}
        """The saved state, as found at startup, of each log that no replica uses yet."""
        self._log_start_offsets: Offsets = {}
        """Log start offsets that are larger than the first offset on the disk, because of
        DeleteRecords."""
        self._failures = RepeatedFailures(_log, "checkpoint failed, will retry")
        self._active_brokers: tuple[NodeId, ...] = ()
        self._active_brokers_changed = asyncio.Event()
        self._registered = asyncio.Event()
        self.losses_reported = asyncio.Event()
        """Set when the controllers know of all losses that were found after the registration."""
        self.first_write_attempted = asyncio.Event()
        """Set after this process's first attempt to write the high watermarks. From then on, a
        truncation lowers the saved one."""
        self._write_lock = asyncio.Lock()
        self._saves_requested = self._saves_completed = 0
        """How many times `save` has been called, and how many of those calls have completed."""

    def load(self, logs: Mapping[TopicPartition, OpenedPartition]) -> None:
        """Read the checkpoint files, once the logs are open. This method blocks."""
        saved = self._files.read_high_watermarks()
        self._is_disk_new = saved is None
        self._saved = saved or {}
        self._log_start_offsets = self._files.log_starts()
        self._may_lack_writes = self._log_directory.last_use.may_lack_writes
        for name, opened in logs.items():
            self.on_opened(name, opened)

    def on_opened(self, name: TopicPartition, opened: OpenedPartition) -> None:
        """Record the marks of a log that has just been opened."""
        if Mark.RECREATED in opened.marks:
            self.forget(name)
        if Mark.LOST in opened.marks:
            self._saved[name] = self._saved.get(name, SavedLogState())._replace(is_marked_lost=True)
        if Mark.PERHAPS_LOST in opened.marks:
            self._saved[name] = self._saved.get(name, SavedLogState())._replace(
                is_marked_perhaps_lost=True
            )

    def evidence(
        self, name: TopicPartition, assignment: Assignment, directory: Directory
    ) -> Evidence:
        """Gather the evidence for checking a partition's log."""
        return Evidence(
            directory.state,
            is_checked=False,
            end_offset=directory.end_offset,
            saved=self._saved.get(name),
            is_of_another_topic=directory.topic_id not in (None, assignment.topic_id),
            is_loss_accepted=assignment.partition.awaits_unclean_election,
            is_disk_new=self._is_disk_new,
            is_flushed_log_missing=name in self._log_directory.missing_logs,
            has_lost_power=self._log_directory.last_use.has_lost_power,
            may_lack_writes=self._may_lack_writes,
            has_flushed_first=self._log_directory.last_use.has_flushed_first,
        )

    def high_watermark_of(self, name: TopicPartition, default: Offset) -> Offset:
        """The partition's high watermark before the start, or `default` if none was saved."""
        return self._saved.get(name, SavedLogState(default)).high_watermark

    def start_of(self, name: TopicPartition) -> Offset:
        """Return the partition's log start offset if earlier records are still on disk and no
        replica uses its log, and otherwise LOG_START."""
        return self._log_start_offsets.get(name, LOG_START)

    def keep_retired_start(self, partition: Partition) -> None:
        """Keep the log start offset of a replica that has retired, until `forget` is called."""
        if partition.retention.has_deleted_records_on_disk:
            self._log_start_offsets[partition.name] = partition.log_start_offset

    def forget(self, name: TopicPartition) -> None:
        """Drop a partition's offsets, because its log is gone or a replica has taken them over."""
        self._saved.pop(name, None)
        self._log_start_offsets.pop(name, None)

    def on_checked(self, directory_of: Callable[[TopicPartition], Directory]) -> None:
        """Note that all logs have been checked, and their loss reports are in flight. Checkpoints
        resume once the controllers have received those reports."""
        for name in [*self._saved, *self._log_start_offsets]:
            if directory_of(name).state in NOT_CREATED:
                self.forget(name)
                self._files.forget_recovery_point(name)
        # The reports are retried until they arrive, and the disk keeps the evidence until then.
        self._is_disk_new = False
        self._may_lack_writes = False
        self._checked_epoch = self._broker_epoch()
        self._must_notify = True
        self._registered.set()
        self.on_losses_received()

    def suspend(self) -> None:
        """Write nothing until the logs have been checked again, and the controllers know the
        result."""
        self._registered.clear()
        self.losses_reported.clear()

    def on_losses_received(self) -> None:
        """Note that the controllers have received all reports of losses."""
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
            if self._must_notify and is_current and self.losses_reported.is_set():
                self._must_notify = False
                self._on_losses_reported()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._interval_ms / 1_000):
                    await is_due.wait()

    def on_active_brokers(self, broker_ids: Iterable[NodeId]) -> None:
        """Note which brokers are active now."""
        active = tuple(sorted(broker_ids))
        if active != self._active_brokers:
            self._active_brokers = active
            self._active_brokers_changed.set()

    async def save_active_brokers(self) -> None:
        """Write the active brokers whenever they change, until cancelled.

        If all brokers lose power, the controllers remove them from the ISRs one by one. So only the
        brokers can tell which replicas were in sync until that moment.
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
        write. If the write fails, the next checkpoint tries again."""
        self._saves_requested += 1
        number = self._saves_requested
        async with self._write_lock:
            if self._saves_completed < number and self.losses_reported.is_set():
                latest = self._saves_requested
                await self._write(partitions)
                self._saves_completed = latest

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
        """Write the final offsets when the broker stops. This method blocks.

        Returns:
            Whether the shutdown may be marked as clean. It may not if the disk failed, or if the
            next startup has to check for losses again.
        """
        if not (self.losses_reported.is_set() and self._losses.are_all_received):
            return False
        checkpoint = self._begin(high_watermarks, starts)
        try:
            self._write_files(checkpoint)
        except OSError as error:
            _log.error("checkpoint failed; the next start will run log recovery", error=error)
            return False
        self._files.end(checkpoint)
        return True

    def _begin(self, high_watermarks: Offsets, starts: Offsets) -> Checkpoint:
        """Begin a checkpoint with these offsets. Logs that are not in use keep their saved ones."""
        return self._files.begin(
            high_watermarks, self._log_start_offsets | starts, unused=self._saved
        )

    def _write_files(self, checkpoint: Checkpoint) -> None:
        self._log_directory.sync_new()  # The marks that the checkpoint removes hold the topic ids.
        self._files.write(checkpoint)

    async def _write(self, partitions: Iterable[Partition]) -> None:
        def write() -> None:
            self._write_files(checkpoint)
            # Write this last: old high watermarks with a new boot id would look like corruption.
            self._log_directory.last_use.write_boot_id()

        if self._losses.are_all_received:
            checkpoint = self._begin(*offsets_of(partitions))
            raised = [partition for partition in partitions if partition.retention.begin_save()]
            try:
                await asyncio.to_thread(write)
            except OSError as error:
                self._failures.failed("offsets", error=error)
            else:
                self._files.end(checkpoint)
                self._failures.succeeded("offsets")
                for partition in raised:
                    partition.on_start_saved()
                    self._on_start_saved(partition)
            self.first_write_attempted.set()
