"""With a full disk, or without free file descriptors, a broker refuses records, but its partitions
stay online.

Once, they were offline until the next start.
"""

import asyncio
import errno
import os
from pathlib import Path

import pytest

from broker.api.list_offsets import read_log
from broker.replica import expiry, recovery_points, verification
from broker.replica.context import SHORTAGE_MS, PartitionFetchParams
from broker.replica.disk.checkpoint_files import HIGH_WATERMARKS
from broker.replica.disk.log_directory import PARTITION_METADATA, PRODUCERS_SNAPSHOT
from broker.replica.follower import PartitionResponse
from broker.replica.loss_verdict import SavedLogState
from klamm.common.errors import DISK_FULL, TOO_MANY_OPEN_FILES, ApiError, ErrorCode, StartError
from klamm.common.ids import Epoch, Offset, TopicPartition
from klamm.common.time_slices import TimeSlices
from klamm.storage.checkpoint import CLEAN_SHUTDOWN, write_offsets
from klamm.storage.epoch_checkpoint import LEADER_EPOCH_CHECKPOINT
from klamm.storage.record_batch import assign_offsets
from klamm.storage.segment_indexes import SAVE_INTERVAL_BYTES
from klamm.storage.timestamp_lookup import max_timestamp_batch
from tests.deadline import wait_until
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import ME, TOPIC, TWO, Replicas, batch, partition_image
from tests.unit.broker.replica.brokers import append, restarted, started
from tests.unit.broker.replica.disks import refused, replicas_on

REASONS = {errno.ENOSPC: DISK_FULL, errno.EMFILE: TOO_MANY_OPEN_FILES}
SHORT = pytest.mark.parametrize("code", REASONS)


def create_waiting(replicas: Replicas) -> None:
    """Try again to create the partitions for which there was no room."""
    replicas.manager.roles.retry_creations()
    while replicas.manager.roles._pending_partitions:
        replicas.manager.roles.create_next()


@pytest.fixture
def files() -> SimFiles:
    return SimFiles()


@pytest.fixture
def replicas(tmp_path: Path, files: SimFiles) -> Replicas:
    return replicas_on(tmp_path, files)


@SHORT
def test_a_leader_refuses_records_until_there_is_space(
    replicas: Replicas, files: SimFiles, code: int
) -> None:
    replicas.publish(partition_image(replicas=(ME,)))
    leads = replicas.partition()
    leads.append_as_leader(batch(b"first"), requires_min_isr=False)
    files.fail("append", code, once=False)
    refused(leads)
    assert replicas.manager.shortage_message(REASONS[code])
    files.heal()
    replicas.clock.now_ms += SHORTAGE_MS
    assert not replicas.manager.shortage_message(REASONS[code])
    done = leads.append_as_leader(batch(b"second"), requires_min_isr=False)
    assert (done.base_offset, leads.high_watermark) == (1, 2)


@SHORT
async def test_a_broker_with_a_full_disk_syncs_its_logs_when_it_stops(
    replicas: Replicas, files: SimFiles, code: int
) -> None:
    """Once, it ended with an error before that."""
    replicas.hold_flushes()
    replicas.publish(partition_image(replicas=(ME,)))
    replicas.partition().append_as_leader(batch(b"first"), requires_min_isr=False)
    running = asyncio.create_task(replicas.manager.run())
    await wait_until(lambda: files.exists(replicas.directory / HIGH_WATERMARKS))
    running.cancel()
    await asyncio.wait([running])
    before = files.durable()
    files.fail("append", code, once=False)
    await replicas.manager.stop()
    files.heal()
    log = replicas.directory / "orders-0" / f"{0:020d}.log"
    assert before[log] == b""
    assert files.durable()[log]
    assert not files.exists(replicas.directory / CLEAN_SHUTDOWN), (
        "the next start must check the logs"
    )


@SHORT
def test_a_follower_continues_when_there_is_space(
    replicas: Replicas, files: SimFiles, code: int
) -> None:
    replicas.publish(partition_image(leader=TWO))
    follows = replicas.partition()
    position = follows.fetch_position()
    assert position is not None
    records = batch(b"first")
    assign_offsets(records, Offset(0), Epoch(1))
    answer = PartitionResponse(position=position, has_records=True, high_watermark=Offset(1))
    files.fail("append", code, once=False)
    assert follows.on_fetch_response(answer, records) is ErrorCode.KAFKA_STORAGE_ERROR
    assert follows.fetch_position() == position, "the follower must fetch again"
    assert replicas.manager.shortage_message(REASONS[code])
    files.heal()
    assert follows.on_fetch_response(answer, records) is ErrorCode.NONE
    assert (follows.log.end_offset, follows.high_watermark) == (1, 1)


@SHORT
@pytest.mark.parametrize("operation", ["open", "append"])
@pytest.mark.parametrize("after", range(2))
def test_a_new_partition_is_created_when_there_is_space(
    replicas: Replicas, files: SimFiles, operation: str, code: int, after: int
) -> None:
    """Failed attempts leave no files."""
    files.fail(operation, code, after=after, once=False)
    replicas.publish(partition_image(0, replicas=(ME,)), partition_image(1, replicas=(ME,)))
    assert replicas.manager.shortage_message(REASONS[code])
    last = TopicPartition(TOPIC, 1)
    assert replicas.manager.partition(TOPIC, 1) is None
    assert replicas.manager.missing_partition_error(last).code is ErrorCode.KAFKA_STORAGE_ERROR
    for _ in range(3):
        create_waiting(replicas)
    files.heal()
    create_waiting(replicas)
    for index in range(2):
        found = replicas.partition(index)
        assert found.append_as_leader(batch(b"first"), requires_min_isr=False).base_offset == 0
    assert not replicas.manager._partitions.unused()
    directories = {path.parent for path in files.snapshot()} - {replicas.directory}
    assert {path.name for path in directories} == {"orders-0", "orders-1"}


async def test_records_that_cannot_be_flushed_are_committed_by_a_later_flush(
    replicas: Replicas, files: SimFiles
) -> None:
    """The producer repeats its batch meanwhile, and has to wait for the same flush."""
    replicas.flush_in_threads()
    replicas.publish(partition_image(replicas=(ME,)))
    producer = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0}
    files.fail("sync_directory", errno.EMFILE, once=False)
    append(replicas, b"precious", **producer)
    await wait_until(lambda: replicas.manager.shortage_message(TOO_MANY_OPEN_FILES))
    append(replicas, b"precious", **producer)
    assert replicas.partition().high_watermark == 0
    files.heal()
    await wait_until(lambda: replicas.partition().high_watermark == 1)
    assert sum(data.count(b"precious") for data in files.durable().values()) == 1


async def test_the_last_segment_expires_when_there_is_space_for_a_new_one(
    replicas: Replicas, files: SimFiles
) -> None:
    replicas.publish(partition_image(replicas=(ME,)))
    append(replicas, b"1", b"2")
    leads = replicas.partition()
    leads.delete_before(Offset(2))
    files.fail("append", errno.ENOSPC, once=False)
    await expiry._expire(leads)
    assert (leads.offline_reason, leads.log_start_offset, leads.log.log_start_offset) == (
        None,
        2,
        0,
    )
    files.heal()
    await expiry._expire(leads)
    assert (leads.log.log_start_offset, leads.log.end_offset) == (2, 2)


async def test_a_producer_snapshot_without_space_leaves_the_partition_online(
    replicas: Replicas, files: SimFiles
) -> None:
    replicas.publish(partition_image(replicas=(ME,)))
    append(replicas, b"1" * SAVE_INTERVAL_BYTES)
    leads = replicas.partition()
    storage = replicas.manager._log_directory
    files.fail("append", errno.ENOSPC, path=PRODUCERS_SNAPSHOT)
    for recovery_point in (0, 1):
        await recovery_points._checkpoint_each(iter([leads]), TimeSlices(), storage)
        assert (leads.offline_reason, storage.checkpoint_files.recovery_point(leads.name)) == (
            None,
            recovery_point,
        )


async def test_files_that_cannot_be_opened_yet_do_not_take_a_partition_offline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a start, the files of a log are opened when they are first needed."""
    before = Replicas(tmp_path)
    await before.manager.load()
    before.publish(partition_image(replicas=(ME,)))
    append(before, b"1", b"2")
    again = await restarted(before)
    again.publish(partition_image(replicas=(ME,)))
    held = again.partition()

    def refused(*_: object) -> int:
        raise OSError(errno.EMFILE, "Too many open files")

    with monkeypatch.context() as short:
        short.setattr(os, "open", refused)
        for use in (
            lambda: append(again, b"3"),
            lambda: held.read(PartitionFetchParams(fetch_offset=Offset(0), max_bytes=1), True),
        ):
            with pytest.raises(ApiError, match="too many open files"):
                use()
        with pytest.raises(ApiError, match="too many open files"):
            await read_log(held, max_timestamp_batch)
        held.expire()
    assert held.offline_reason is None
    append(again, b"3")
    assert await verification.verify_from(held, Offset(0), 1_000) == 3


def test_new_partitions_are_synced_by_the_next_attempt(replicas: Replicas, files: SimFiles) -> None:
    """Otherwise a power failure could remove them, with records that were synced later."""
    replicas.publish(partition_image(replicas=(ME,)))
    storage = replicas.manager._log_directory
    files.fail("sync_directory", errno.EMFILE, once=False)
    with pytest.raises(OSError, match="Too many open files"):
        storage.sync_new()
    files.heal()
    assert PARTITION_METADATA not in {path.name for path in files.durable()}
    storage.sync_new()
    assert PARTITION_METADATA in {path.name for path in files.durable()}


@pytest.mark.parametrize("suffix", [".log", "partition.metadata"])
async def test_a_broker_does_not_start_without_its_logs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, suffix: str
) -> None:
    """With some of them missing, it would report their records as lost."""
    before = Replicas(tmp_path)
    await before.manager.load()
    before.publish(partition_image(replicas=(ME,)))
    append(before, b"1")
    real = os.open

    def limited(path: Path, *more: int) -> int:
        if str(path).endswith(suffix):
            raise OSError(errno.EMFILE, "Too many open files", str(path))
        return real(path, *more)

    with monkeypatch.context() as short:
        short.setattr(os, "open", limited)
        with pytest.raises(StartError, match="ulimit"):
            await started(before)
    again = await started(before)
    again.publish(partition_image(replicas=(ME,), leader_epoch=2))
    append(again, b"2")


async def test_a_log_is_opened_when_there_is_space_again(tmp_path: Path, files: SimFiles) -> None:
    """Once, it was offline until the next start, and reported as lost."""
    before = replicas_on(tmp_path, files)
    images = [partition_image(index, replicas=(ME, TWO)) for index in range(2)]
    before.publish(*images)
    await before.manager.save_log_starts()
    append(before, b"1", b"2")
    write_offsets(files, tmp_path / HIGH_WATERMARKS, {TopicPartition(TOPIC, 0): Offset(2)})
    files.kill()
    files.fail("open", errno.ENOSPC, path=f"{TOPIC}-0/{0:020d}.log", once=False)
    again = replicas_on(tmp_path, files)
    await again.manager.load()
    again.publish(*(image._replace(leader_epoch=Epoch(2)) for image in images))
    name = TopicPartition(TOPIC, 0)
    assert again.manager.missing_partition_error(name).code is ErrorCode.KAFKA_STORAGE_ERROR
    await again.manager.roles._reopen(name)
    assert again.manager.partition(TOPIC, 0) is None
    assert again.manager.shortage_message(DISK_FULL)
    await again.manager.checkpoints._write(again.manager)
    assert again.manager._log_directory.checkpoint_files.read_high_watermarks() == {
        name: SavedLogState(Offset(2)),
        TopicPartition(TOPIC, 1): SavedLogState(),
    }
    files.heal()
    running = asyncio.create_task(again.manager.run())
    await wait_until(lambda: again.manager.partition(TOPIC, 0) is not None)
    running.cancel()
    await asyncio.wait([running])
    append(again, b"3")
    assert (again.partition().log.end_offset, again.partition().high_watermark) == (3, 2)
    assert not again.manager._partitions.unused()
    assert {perhaps for _, _, perhaps in again.losses.reported} == {True}


@pytest.mark.slow
@SHORT
@pytest.mark.parametrize("deleted", [1, 2], ids=["one segment", "all records"])
@pytest.mark.parametrize("is_checkpointed", [False, True])
async def test_segments_that_expired_without_a_checkpoint_are_not_taken_for_lost(
    replicas: Replicas, files: SimFiles, code: int, deleted: int, is_checkpointed: bool
) -> None:
    """Retention deletes segments even if it cannot write down the new log start offset."""
    image = partition_image(replicas=(ME,))
    replicas.publish(image)
    held = replicas.partition()
    for value in (b"1", b"2"):
        append(replicas, value)
        held.log.roll()
    held.delete_before(Offset(deleted))
    files.fail("append", code, path=LEADER_EPOCH_CHECKPOINT, once=False)
    await expiry._expire(held)
    files.heal()
    if is_checkpointed:
        await recovery_points._checkpoint(held, replicas.manager._log_directory)
    await replicas.manager.stop()

    for _ in range(2):
        again = replicas_on(replicas.directory, files)
        await again.manager.load()
        again.publish(image)
        log = again.partition().log
        assert (log.log_start_offset, log.damaged_from) == (deleted, None)
        append(again, b"3")
        files.kill()
