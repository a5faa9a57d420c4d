"""Data on the disk never depends on data that is only in memory: the power is cut before each
operation on the disk, and the broker loses at most the end of its log. See decision 57."""

import asyncio
import errno
from collections.abc import Awaitable, Callable
from copy import deepcopy
from random import Random
from unittest import mock

import pytest

from broker.replica import expiry, recovery_points
from broker.replica.disk.checkpoint_files import RECOVERY_POINTS
from broker.replica.disk.log_directory import PARTITION_METADATA, PRODUCERS_SNAPSHOT
from broker.replica.disk.marks import Mark
from broker.replica.partition import Partition
from klamm.common.errors import ErrorCode
from klamm.common.ids import LOG_START, Offset
from klamm.common.time_slices import TimeSlices
from klamm.storage.checkpoint import read_offsets
from klamm.storage.record_batch import read_records
from klamm.storage.segment_indexes import SAVE_INTERVAL_RECORDS
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import partition_image
from tests.unit.broker.replica.power_cuts import (
    COMPACTED,
    DATA,
    DIRECTORY,
    NAME,
    Broker,
    Promises,
    batch_of,
    batches_of,
    restarted,
)

CUTS_PER_STEP = 3


def values_of(partition: Partition) -> dict[bytes | None, int]:
    records = (record for _, batch in batches_of(partition) for record in read_records(batch))
    return {record.key: int(record.value or 0) for record in records}


async def create_a_topic(broker: Broker) -> None:
    broker.record_moments()
    broker.lead()
    broker.produce(5)
    broker.produce(2)
    await broker.checkpoint()


async def roll_segments_in_two_epochs(broker: Broker) -> None:
    broker.lead()
    broker.produce(5)
    await broker.checkpoint()
    broker.record_moments()
    broker.produce(6)
    broker.lead(epoch=2)
    broker.produce(6)


async def compact_records_after_the_recovery_point(broker: Broker) -> None:
    broker.lead(configs=COMPACTED)
    broker.produce(8, keys=8)
    await broker.checkpoint()
    broker.produce(13, keys=8)
    broker.record_moments()
    await broker.replicas.manager._compaction.compact(broker.partition)


async def truncate_flushed_records(broker: Broker) -> None:
    broker.lead()
    broker.produce(14)
    await broker.checkpoint()
    broker.record_moments()
    broker.follow_after_unclean_election(ErrorCode.NONE, 5)
    broker.lead(epoch=3)
    broker.produce(6)


async def truncate_during_a_checkpoint(broker: Broker) -> None:
    broker.lead()
    broker.produce(14)
    await broker.replicas.manager.save_log_starts()
    storage = broker.replicas.manager._log_directory
    flushing = asyncio.create_task(
        recovery_points._checkpoint_each(iter([broker.partition]), TimeSlices(), storage)
    )
    while not broker.files.exists(DIRECTORY / PRODUCERS_SNAPSHOT):
        await asyncio.sleep(0)
    broker.follow_after_unclean_election(ErrorCode.NONE, 5)
    await flushing
    broker.record_moments()
    storage.checkpoint_files.write_recovery_points()


async def truncate_deleted_records(broker: Broker) -> None:
    broker.lead()
    broker.produce(14)
    await broker.delete_before(10)
    broker.record_moments()
    broker.follow_after_unclean_election(ErrorCode.NONE, 5)
    broker.lead(epoch=3)
    broker.produce(2)


async def start_again_at_the_leaders_start(broker: Broker) -> None:
    broker.lead()
    broker.produce(10)
    await broker.checkpoint()
    broker.record_moments()
    broker.follow_after_unclean_election(ErrorCode.OFFSET_OUT_OF_RANGE, 100)


async def delete_unflushed_records(broker: Broker) -> None:
    """Up to the end of a segment. A checkpoint is written, and the log is flushed, while the
    segments have left the log but not the disk."""
    broker.lead()
    broker.produce(14)
    await broker.delete_before(broker.partition.log.readers()[2].segment.base_offset)
    broker.record_moments()
    expired = broker.partition.expire()
    assert len(expired) == 2
    await broker.replicas.manager.save_log_starts()
    broker.partition.log.flush()
    expiry._remove_segments(broker.partition, expired)
    broker.partition.retention.on_removed()
    await broker.replicas.manager.save_log_starts()


async def expire_all_records(broker: Broker) -> None:
    broker.lead(configs={"retention.bytes": "0"})
    broker.produce(5)
    await broker.checkpoint()
    broker.produce(5)
    broker.give_up(0, 10)
    broker.record_moments()
    await expiry._expire(broker.partition)
    broker.promises.deleted_before = Offset(10)
    broker.produce(1)
    await broker.checkpoint()


async def flush_short_tails(broker: Broker) -> None:
    """The second checkpoint passes a multiple of SAVE_INTERVAL_RECORDS."""
    broker.lead(configs={"internal.segment.bytes": "1000000"})
    broker.produce(SAVE_INTERVAL_RECORDS - 3)
    broker.record_moments()
    for _ in range(3):
        broker.produce(2)
        await broker.checkpoint()


async def shut_down(broker: Broker) -> None:
    broker.lead()
    broker.produce(3)
    broker.produce(5)
    broker.record_moments()
    await broker.replicas.manager.stop()


@pytest.mark.slow
@pytest.mark.parametrize(
    "work",
    [
        create_a_topic,
        roll_segments_in_two_epochs,
        compact_records_after_the_recovery_point,
        truncate_flushed_records,
        truncate_during_a_checkpoint,
        truncate_deleted_records,
        start_again_at_the_leaders_start,
        delete_unflushed_records,
        expire_all_records,
        flush_short_tails,
        shut_down,
    ],
)
async def test_a_power_cut_loses_at_most_the_unflushed_end_of_the_log(
    work: Callable[[Broker], Awaitable[None]],
) -> None:
    broker = Broker()
    await broker.replicas.manager.load()
    await work(broker)
    broker.note_moment()
    for step, (disk, promises) in enumerate(broker.moments):
        for cut in range(CUTS_PER_STEP):
            files = deepcopy(disk)
            files.before_operation = lambda: None
            files.scatters = cut == 1
            files.crash(Random(f"{step} {cut}"))
            await check(files, promises)


async def check(files: SimFiles, promises: Promises) -> None:
    recovery_point = read_offsets(files, DATA / RECOVERY_POINTS).get(NAME, LOG_START)
    partition = await restarted(files)
    assert partition.log.damaged_from is None
    assert partition.log.end_offset >= recovery_point
    assert not [name for name in files.list(DIRECTORY) if name.endswith(Mark.LOST.value)]
    assert not [name for name in files.list(DATA) if name.endswith("-stray")]
    assert partition.log_start_offset >= min(promises.deleted_before, partition.log.end_offset)
    values = values_of(partition)
    assert {key for key, value in promises.flushed.items() if values.get(key, 0) < value} == set()

    partition.append_as_leader(batch_of(b"afterwards", 1), requires_min_isr=False)
    assert b"afterwards" in values_of(partition)
    files.kill()
    assert b"afterwards" in values_of(await restarted(files, leader_epoch=10))


async def flushed_broker(records: int) -> Broker:
    broker = Broker()
    await broker.replicas.manager.load()
    broker.lead()
    broker.produce(records)
    await broker.checkpoint()
    return broker


async def test_a_log_that_ends_below_its_recovery_point_is_damaged() -> None:
    """Whole segments are missing at its end, so nothing else shows it. The mark takes the place of
    the recovery point, which must not apply to new records."""
    broker = await flushed_broker(14)
    broker.partition.log.readers()[-1].segment.remove()
    broker.files.kill()
    partition = await restarted(broker.files)
    durable = broker.files.durable()
    assert [path for path in durable if path.suffix == Mark.LOST.value]
    assert read_offsets(broker.files, DATA / RECOVERY_POINTS) == {NAME: partition.log.end_offset}


async def test_a_truncation_waits_until_the_recovery_point_can_be_lowered() -> None:
    broker = await flushed_broker(14)
    broker.files.fail("append", errno.ENOSPC, path=RECOVERY_POINTS)
    broker.follow_after_unclean_election(ErrorCode.NONE, 5)
    for end_offset in (14, 5):
        assert broker.partition.is_usable
        assert broker.partition.needs_flush == (end_offset == 14)
        assert read_offsets(broker.files, DATA / RECOVERY_POINTS) == {NAME: end_offset}
        assert (await restarted(deepcopy(broker.files))).log.end_offset == end_offset
        broker.replicas.flush()


async def test_a_follower_behind_the_leaders_start_makes_room_on_a_full_disk() -> None:
    broker = await flushed_broker(14)
    broker.files.fill(0)
    broker.follow_after_unclean_election(ErrorCode.OFFSET_OUT_OF_RANGE, 100)
    assert broker.partition.high_watermark == broker.partition.log.end_offset == 14
    await expiry._expire(broker.partition)
    broker.follow_after_unclean_election(ErrorCode.OFFSET_OUT_OF_RANGE, 100)
    assert broker.partition.log.end_offset == 100


@pytest.mark.parametrize(
    ("contents", "unreadable", "is_stray"),
    [
        ({}, None, False),
        ({PARTITION_METADATA: b"", f"{0:020d}.log": b""}, None, False),
        ({PARTITION_METADATA: b"", f"{0:020d}.log": b"records"}, None, True),
        ({PARTITION_METADATA: b"a topic id?"}, PARTITION_METADATA, True),
        ({"notes.txt": b"somebody else's"}, None, True),
    ],
)
async def test_a_directory_with_neither_records_nor_a_topic_id_is_no_stray(
    contents: dict[str, bytes], unreadable: str | None, is_stray: bool
) -> None:
    broker = Broker()
    await broker.replicas.manager.load()
    broker.files.make_directory(DIRECTORY)
    for name, content in contents.items():
        broker.files.replace_content(DIRECTORY / name, content)
    if unreadable is not None:
        broker.files.fail("read", path=unreadable)
    broker.lead()
    assert broker.partition.is_usable
    assert broker.files.exists(DATA / f"{NAME}.0-stray") == is_stray


@pytest.mark.parametrize(
    ("error", "offset", "counts"),
    [
        (ErrorCode.NONE, 3, [7]),
        (ErrorCode.NONE, 10, []),
        (ErrorCode.OFFSET_OUT_OF_RANGE, 0, [10]),
        (ErrorCode.OFFSET_OUT_OF_RANGE, 20, []),
    ],
)
async def test_a_truncation_of_committed_records_gives_a_warning_with_their_number(
    error: ErrorCode, offset: int, counts: list[int]
) -> None:
    broker = Broker()
    await broker.replicas.manager.load()
    broker.lead()
    broker.produce(10)
    broker.replicas.publish(partition_image(partition_epoch=2))
    broker.produce(2)
    assert broker.partition.high_watermark == 10
    with mock.patch("broker.replica.partition._log") as log:
        broker.follow_after_unclean_election(error, offset)
    assert broker.partition.log.end_offset == offset
    assert [call.kwargs["records"] for call in log.warning.call_args_list] == counts
