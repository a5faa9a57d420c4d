"""A flush costs what was appended, and what is derived from the log survives all the same."""

import errno
from pathlib import Path
from random import Random
from unittest import mock

import pytest

from broker.replica import expiry, recovery_points
from broker.replica.disk import log_directory
from broker.replica.partition import Partition
from klamm.common.ids import Epoch, Offset
from klamm.storage.log import Log
from klamm.storage.page_cache import NotCachedError, cached_only
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from klamm.storage.segment_indexes import SAVE_INTERVAL_RECORDS, SegmentIndexes
from tests.clock import FakeClock
from tests.unit.broker.api.worlds import ME, Replicas, partition_image
from tests.unit.broker.replica.power_cuts import COMPACTED, DATA, NAME, Broker, restarted

PRODUCER = 7
NOW_MS = FakeClock().wall_ms()


def produce(partition: Partition, sequence: int, timestamp_ms: int | None = None) -> Offset:
    """Send a batch of an idempotent producer, and return the offset that is acknowledged."""
    batch = build_batch(
        [NewRecord(key=b"0", value=b"1")],
        base_offset=Offset(0),
        leader_epoch=Epoch(0),
        timestamp_ms=NOW_MS + sequence if timestamp_ms is None else timestamp_ms,
        producer_id=PRODUCER,
        producer_epoch=0,
        base_sequence=sequence,
    )
    return partition.append_as_leader(memoryview(bytearray(batch)), False).base_offset


async def with_records(count: int, configs: dict[str, str] | None = None) -> Broker:
    """A broker whose last two records are a short tail."""
    broker = Broker()
    await broker.replicas.manager.load()
    broker.lead(configs={"internal.segment.bytes": "1000000"} | (configs or {}))
    for sequence in range(count):
        produce(broker.partition, sequence)
        if sequence >= count - 3:
            await broker.checkpoint()
    return broker


async def test_the_fsyncs_of_a_flush(tmp_path: Path) -> None:
    replicas = Replicas(tmp_path)
    replicas.hold_flushes()
    replicas.publish(partition_image(isr=(ME,)))
    counts = []
    for sequence in range(SAVE_INTERVAL_RECORDS + 1):
        produce(replicas.partition(), sequence)
        with mock.patch("klamm.storage.files._sync") as fsync:
            await recovery_points._checkpoint(replicas.partition(), replicas.manager._log_directory)
        counts.append(fsync.call_count)
    assert 1 < counts[0] <= 5
    assert counts[1:] == [1] * (SAVE_INTERVAL_RECORDS - 2) + [5, 1]


async def test_a_start_after_a_power_cut_reads_only_the_tail() -> None:
    last = SAVE_INTERVAL_RECORDS + 5
    broker = await with_records(last + 1)
    broker.files.crash(Random(0))
    with mock.patch.object(SegmentIndexes, "rebuild", side_effect=AssertionError):
        partition = await restarted(broker.files)
        segment = partition.log.active_segment
        assert segment.indexes.max_timestamp_batch() == segment.indexes.position_of(Offset(last))
        assert produce(partition, last) == last


async def test_a_start_after_a_graceful_stop_reads_no_record() -> None:
    broker = await with_records(3)
    await broker.replicas.manager.stop()
    with mock.patch.object(Log, "read_verified", side_effect=AssertionError):
        partition = await restarted(broker.files)
    assert produce(partition, 2) == 2


@pytest.mark.slow
@pytest.mark.parametrize("removal", ["retention", "DeleteRecords", "compaction"])
async def test_a_duplicate_is_known_after_a_power_cut_during_a_removal(removal: str) -> None:
    configs = {"retention": {"retention.bytes": "1"}, "compaction": COMPACTED}.get(removal)
    broker = await with_records(3, configs)
    broker.partition.log.roll()
    broker.produce(1)
    broker.record_moments()
    if removal == "DeleteRecords":
        await broker.delete_before(3)
    if removal == "compaction":
        await broker.replicas.manager._compaction.compact(broker.partition)
    else:
        await expiry._expire(broker.partition)
        assert broker.partition.log.log_start_offset == 3
    broker.note_moment()
    for step, (files, _) in enumerate(broker.moments):
        files.before_operation = lambda: None
        files.crash(Random(step))
        assert produce(await restarted(files), 0) == 0


async def test_nothing_is_removed_after_the_disk_has_failed_to_take_the_snapshot() -> None:
    broker = await with_records(3, {"retention.bytes": "1"})
    broker.partition.log.roll()
    broker.produce(1)
    with mock.patch.object(log_directory, "write_producers", side_effect=OSError(errno.EIO, "")):
        await expiry._expire(broker.partition)
    broker.files.crash(Random(0))
    assert produce(await restarted(broker.files), 0) == 0


@pytest.mark.parametrize("moment", ["after a graceful stop", "during a later flush"])
async def test_the_largest_timestamp_of_a_tail_survives_a_power_cut(moment: str) -> None:
    """The end of the offset index reaches the disk, but that of the time index does not."""
    broker = Broker()
    await broker.replicas.manager.load()
    broker.lead(configs={"internal.segment.bytes": "1000000", "index.interval.bytes": "100"})
    log = broker.partition.log
    peak = SAVE_INTERVAL_RECORDS + 1
    for sequence in range(SAVE_INTERVAL_RECORDS + 10):
        produce(broker.partition, sequence, NOW_MS + (9_000 if sequence == peak else 0))
        if sequence >= SAVE_INTERVAL_RECORDS:
            await broker.checkpoint()
    path = log.active_segment.indexes.time_index_path
    synced = broker.files.durable()[path]
    if moment == "after a graceful stop":
        await broker.replicas.manager.stop()
    else:
        broker.produce(1)
        log.write_indexes()
    broker.files.write_back()
    broker.files.crash(Random(0))
    broker.files.replace_content(path, synced)
    partition = await restarted(broker.files)
    produce(partition, SAVE_INTERVAL_RECORDS + 10, NOW_MS)
    assert partition.log.active_segment.indexes.max_timestamp_ms == NOW_MS + 9_000


async def test_the_first_read_of_a_log_without_indexes_does_not_wait_for_the_disk() -> None:
    broker = Broker()
    await broker.replicas.manager.load()
    broker.lead()
    broker.produce(3)
    await broker.checkpoint()
    await broker.checkpoint()
    await broker.replicas.manager.stop()
    log = (await restarted(broker.files)).log
    assert not broker.files.exists(log.active_segment.indexes.offset_index_path)
    broker.files.evict()
    with pytest.raises(NotCachedError), cached_only():
        log.active_segment.indexes.position_of(Offset(1))
    assert log.active_segment.indexes.position_of(Offset(1)) > 0


@pytest.mark.parametrize("writer", ["a checkpoint of a flushed log", "a graceful stop", "a roll"])
async def test_recovery_trusts_no_index_entry_that_was_not_synced(writer: str) -> None:
    """The kernel has written the offset index when the power fails, but not the time index."""
    broker = Broker()
    await broker.replicas.manager.load()
    broker.lead(configs={"internal.segment.bytes": "1000000"})
    log = broker.partition.log
    path = log.active_segment.indexes.time_index_path
    peak = SAVE_INTERVAL_RECORDS + 1
    count = peak + (10 if writer == "a roll" else SAVE_INTERVAL_RECORDS)
    for sequence in range(count):
        produce(broker.partition, sequence, NOW_MS + (9_000 if sequence == peak else 0))
        if sequence == SAVE_INTERVAL_RECORDS:
            await broker.checkpoint()
    if writer == "a checkpoint of a flushed log":
        log.flush()
    if writer == "a graceful stop":
        await broker.replicas.manager.stop()
        broker.replicas = Replicas(DATA, "monday", broker.files)
        await broker.replicas.manager.load()
        broker.lead(2, configs={"internal.segment.bytes": "1000000"})
    await broker.checkpoint()
    if writer == "a roll":
        log.roll()
    produce(broker.partition, count, NOW_MS)
    synced = broker.files.durable().get(path, b"")
    broker.files.write_back()
    broker.files.crash(Random(0))
    broker.files.replace_content(path, synced)
    log = (await restarted(broker.files)).log
    first = (*log.closed_segments(log.end_offset), log.active_segment)[0]
    assert first.indexes.max_timestamp_ms == NOW_MS + 9_000


async def test_a_record_that_arrives_during_a_flush_is_flushed_by_the_next_one() -> None:
    broker = await with_records(3)
    broker.produce(1)
    log = broker.partition.log
    checkpoint = log.checkpoint

    def with_append() -> Offset:
        end = checkpoint()
        broker.produce(1)
        return end

    with mock.patch.object(log, "checkpoint", with_append):
        await broker.checkpoint()
    await broker.checkpoint()
    path = log.active_segment.file.path
    assert broker.files.durable()[path] == broker.files.content(path)


async def test_the_recovery_point_stays_while_too_many_open_files_keep_an_index_unsynced() -> None:
    broker = await with_records(3)
    checkpoint_files = broker.replicas.manager._log_directory.checkpoint_files
    broker.produce(SAVE_INTERVAL_RECORDS)
    path = broker.partition.log.active_segment.indexes.time_index_path
    broker.partition.log.roll()
    broker.files.fail("open", errno.EMFILE, path=str(path), once=False)
    await broker.checkpoint()
    assert broker.partition.log.is_flushed
    assert checkpoint_files.recovery_point(NAME) == 3
    broker.files.heal()
    await broker.checkpoint()
    assert checkpoint_files.recovery_point(NAME) == 3 + SAVE_INTERVAL_RECORDS
    assert broker.files.durable()[path] == broker.files.content(path)


async def test_a_graceful_stop_syncs_the_indexes_that_recovery_has_written() -> None:
    broker = Broker()
    await broker.replicas.manager.load()
    broker.lead()
    path = broker.partition.log.active_segment.indexes.time_index_path
    broker.produce(10)
    broker.files.kill()
    replicas = Replicas(DATA, "monday", broker.files)
    await replicas.manager.load()
    replicas.publish(partition_image(isr=(ME,), leader_epoch=2))
    await replicas.manager.stop()
    assert broker.files.durable()[path] == broker.files.content(path) != b""
