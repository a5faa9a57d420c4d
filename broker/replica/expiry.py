"""Removes expired segments and idempotent producers from all partitions.

`retention` decides which segments have expired, and `producer_state` which producers.
"""

import asyncio
from collections.abc import Callable, Iterable

from broker.replica import task_failures
from broker.replica.compaction import Compaction, save_producers_up_to
from broker.replica.context import ReplicaContext
from broker.replica.partition import Partition
from broker.replica.producer_state import (
    ALL_PRODUCERS_MAX,
    ProducerLimits,
    Producers,
    is_recent,
    next_producer_limit,
)
from klamm.common.errors import StorageError, UnflushedError, lacks_descriptor
from klamm.common.time_slices import TimeSlices
from klamm.config.broker import BrokerConfig
from klamm.storage.segment import Segment
from klamm.telemetry.logs import logger

_log = logger(__name__)

INITIAL_DELAY_MS = 30_000
"""The time from startup to the first retention check, as in Kafka."""

COUNTED_PER_STEP = 1_000


async def expire_producers(
    partitions: Iterable[Partition],
    now_ms: int,
    expiration_ms: int,
    limit: int,
    *,
    all_partitions: bool,
) -> ProducerLimits:
    """Remove idempotent producers that have expired, and the oldest ones of partitions that have
    more than `limit`. Returns the next limits."""
    tables = {partition: partition.producers.table for partition in partitions}
    total_count = sum(map(len, tables.values()))
    recent_total = 0
    time_slices = TimeSlices()
    for partition, table in tables.items():
        is_crowded = len(table) > limit * 1.1
        recent_count = 0
        if is_crowded or total_count >= ALL_PRODUCERS_MAX:
            recent_count = await _count_recent(table, now_ms, time_slices)
            recent_total += recent_count
        # A pass takes time in proportion to the table, so wait until it can remove a good part.
        if all_partitions or (is_crowded and len(table) > recent_count * 1.1):
            partition.producers.expire(now_ms, expiration_ms, partition.log_start_offset, limit)
            await time_slices.wait()
    next_limit = next_producer_limit(limit, total_count)
    return ProducerLimits(next_limit, is_broker_full=recent_total >= ALL_PRODUCERS_MAX)


async def _count_recent(table: Producers, now_ms: int, time_slices: TimeSlices) -> int:
    recent_count = 0
    for number, producer in enumerate(table.values()):
        if number % COUNTED_PER_STEP == 0:
            await time_slices.wait()
        recent_count += is_recent(producer, now_ms)
    return recent_count


async def expire_all(
    partitions: Iterable[Partition], interval_ms: int, context: ReplicaContext
) -> None:
    """Delete expired segments until cancelled: periodically, and every few seconds while the disk
    is full."""
    time_slices = TimeSlices()
    await context.wait_for_shortage(min(interval_ms, INITIAL_DELAY_MS) / 1_000)
    while True:
        for partition in list(partitions):
            await _expire(partition)
            await time_slices.wait()  # After a start, each partition has to read its indexes.
        await context.wait_for_shortage(interval_ms / 1_000)


async def make_older(
    partitions: Iterable[Partition],
    clock_advance_since: Callable[[int], int],
    config: BrokerConfig,
    context: ReplicaContext,
    compaction: Compaction,
) -> None:
    """Age all stored data for a test, and delete or compact whatever is then due.
    `clock_advance_since` is as in `PartitionLog.make_older`."""
    time_slices = TimeSlices()
    for partition in list(partitions):
        await _expire(partition, clock_advance_since)
        now_ms = context.clock.monotonic_ms()
        expiration_ms = config.dynamic.producer_id_expiration_ms
        partition.producers.expire(now_ms, expiration_ms, partition.log_start_offset)
        await time_slices.wait()
    await compaction.compact_all()


async def _expire(
    partition: Partition, clock_advance_since: Callable[[int], int] | None = None
) -> None:
    time_slices = TimeSlices()
    while partition.is_usable:
        await _expire_confirmed(partition, clock_advance_since)
        if "retention" in partition.failed_tasks or not partition.retention.is_confirming:
            return
        if clock_advance_since is not None:
            clock_advance_since = _no_added_time  # The records have already been aged.
        await time_slices.wait()


def _no_added_time(_: int) -> int:
    return 0


async def _expire_confirmed(
    partition: Partition, clock_advance_since: Callable[[int], int] | None
) -> None:
    with task_failures.guarded(partition, "retention"):
        await partition.prefetcher.prefetch(partition.trial_read_for_expiry)
        async with partition.between_flushes():
            removed_segments = partition.expire(clock_advance_since) if partition.is_usable else ()
        if removed_segments:
            await save_producers_up_to(partition, partition.log.log_start_offset)
        # If that snapshot could not be written, the next startup needs these segments.
        if removed_segments and partition.offline_reason is None:
            try:
                with task_failures.changing_log():
                    await asyncio.to_thread(_remove_segments, partition, removed_segments)
            except (OSError, StorageError) as error:
                # Without a descriptor, only the sync is missing. The next removal includes it.
                if not lacks_descriptor(error):
                    partition.on_removal_failed(error)
            else:
                partition.retention.on_removed()
                # If the disk was too full for the snapshot, there is room now.
                await save_producers_up_to(partition, partition.log.log_start_offset)


def _remove_segments(partition: Partition, segments: Iterable[Segment]) -> None:
    """Durably delete expired segments. The log's checkpoint first records that the log starts after
    them, or a startup after a crash would mistake them for lost.

    Raises:
        OSError, StorageError: The disk failed.
    """
    is_written = _checkpoint_log(partition)
    partition.log.remove_detached()
    for segment in segments:
        _log.info("old records removed", partition=partition.name, path=segment.path)
    if not is_written:  # The disk was full; now there is room.
        _checkpoint_log(partition)
    partition.log.files.sync_directory(partition.log.directory)


def _checkpoint_log(partition: Partition) -> bool:
    try:
        partition.log.checkpoint()
    except UnflushedError as error:
        _log.warning("checkpoint failed, will retry", partition=partition.name, error=error)
        return False
    return True
