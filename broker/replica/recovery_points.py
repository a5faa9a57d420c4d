"""Periodically saves each log's indexes and producer state, and records its recovery point."""

import asyncio
from collections.abc import Iterable, Iterator

from broker.replica.disk.log_directory import LogDirectory, OpenedPartition, producers_saver
from broker.replica.partition import Partition
from klamm.common.errors import StorageError
from klamm.common.ids import Offset
from klamm.common.time_slices import TimeSlices
from klamm.storage.disk_errors import Operation, classify
from klamm.telemetry.logs import RepeatedFailures, logger

_log = logger(__name__)

PARALLEL_CHECKPOINTS = 4
"""How many partitions are saved at a time. Disks handle that better than one after the other."""


async def checkpoint_all(
    partitions: Iterable[Partition], interval_ms: int, log_directory: LogDirectory
) -> None:
    """Flush appended data and write recovery points, until cancelled. After a crash, only later
    records are checked, and unchanged logs are not read at all."""
    failures = RepeatedFailures(_log, "checkpoint failed, will retry")
    time_slices = TimeSlices()
    while True:
        await asyncio.sleep(interval_ms / 1_000)
        queue = iter(list(partitions))
        async with asyncio.TaskGroup() as workers:
            for _ in range(PARALLEL_CHECKPOINTS):
                workers.create_task(_checkpoint_each(queue, time_slices, log_directory))
        try:
            await asyncio.to_thread(log_directory.checkpoint_files.write_recovery_points)
            await asyncio.to_thread(log_directory.write_flushed_logs)
        except OSError as error:
            failures.failed("recovery points", error=error)
        else:
            failures.succeeded("recovery points")


async def _checkpoint_each(
    queue: Iterator[Partition], time_slices: TimeSlices, log_directory: LogDirectory
) -> None:
    """Flush partitions until the queue is empty, and note their recovery points. One that cannot be
    flushed keeps its point."""
    for partition in queue:
        await time_slices.wait()
        is_changed = partition.is_usable and not partition.log.is_saved
        if is_changed and not partition.log.are_derived_files_recent:
            await partition.prefetcher.prefetch(
                partition.log.active_segment.indexes.trial_read_for_save
            )
        recovery_point = log_directory.checkpoint_files.recovery_point(partition.name)
        token = partition.log.validity_token
        if log_directory.is_recorded_as_flushed(partition.name, partition.log):
            recovery_point = partition.log.end_offset
        elif partition.is_usable and not partition.log.is_truncating:
            try:
                recovery_point = await _checkpoint(partition, log_directory)
            except (OSError, StorageError) as error:
                failure = classify(error, Operation.CHECKPOINT, "checkpoint", partition.name)
                partition.on_checkpoint_failed(failure)
        # Meanwhile, the name may have passed to a later topic, or the offsets to different records.
        if token.is_current:
            log_directory.checkpoint_files.note_recovery_point(partition.name, recovery_point)


async def _checkpoint(partition: Partition, log_directory: LogDirectory) -> Offset:
    """Flush the log. Returns the offset up to which it is on the disk.

    Raises:
        OSError, StorageError.
    """
    log = partition.log
    producers = partition.producers
    version = log.version
    durable_offset = log.end_offset
    is_empty = durable_offset == log.log_start_offset and not producers.has_state
    is_flushed = (is_empty and not log.is_start_offset_unsaved) or log.is_saved
    if not is_flushed and log.are_derived_files_recent:
        durable_offset = min(durable_offset, await asyncio.to_thread(log.checkpoint))
    elif not is_flushed:
        coarse_end = log.coarse_end
        log.write_indexes()
        # Stop at the indexes that were written, because recovery trusts their entries up to this
        # point.
        durable_offset = min(
            durable_offset, await asyncio.to_thread(producers_saver(log, producers))
        )
        log.note_derived_files_saved(coarse_end)
    if partition.is_usable and log.version == version:
        log_directory.record_flushed(
            partition.name, OpenedPartition(partition.topic_id, log, producers)
        )
    return durable_offset
