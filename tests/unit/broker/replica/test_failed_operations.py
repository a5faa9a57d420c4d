"""One file operation fails in the middle of work that can cost records: each one in turn.

Afterwards the broker goes on, restarts, or loses power, and does the work again. The result must be
the same as without the failure.
"""

import asyncio
import errno
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from copy import deepcopy
from itertools import count
from random import Random
from typing import NamedTuple
from unittest.mock import ANY

import pytest

from broker.replica import expiry, verification
from broker.replica.compaction import Compaction
from broker.replica.directory_state import State
from broker.replica.disk.log_directory import PARTITION_METADATA, PRODUCERS_SNAPSHOT
from broker.replica.follower import PartitionResponse
from broker.replica.partition import Partition
from broker.replica.producer_state import Marker, last_marker_offset
from klamm import node
from klamm.common.errors import ErrorCode, StartError, StorageError
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.storage.record_batch import assign_offsets, build_batch, iter_batches, read_records
from klamm.storage.records import NewRecord
from klamm.storage.segment import Segment, log_path
from tests.deadline import wait_until
from tests.sim.disk import OPERATIONS, SimFiles
from tests.sim.planting import patched
from tests.unit.broker.api.worlds import ME, TOPIC, TOPIC_ID, TWO, Replicas, batch, partition_image
from tests.unit.broker.replica.brokers import OTHER_ID
from tests.unit.broker.replica.disks import DATA

CONFIGS = {
    "cleanup.policy": "compact,delete",
    "internal.segment.bytes": "320",
    "index.interval.bytes": "1",
    "min.cleanable.dirty.ratio": "0",
}
LEADS = partition_image(replicas=(ME,))
FOLLOWS = partition_image(
    replicas=(ME, TWO), isr=(TWO,), leader=TWO, leader_epoch=2, partition_epoch=2
)._replace(unclean_epoch=Epoch(2))

TRANSACTIONS = "CACACACC"
"""Committed or aborted. Each has one record and its marker, so records have the even offsets. Two
producers take turns, and all records have the same key. A segment holds two transactions."""


class Broker:
    """A broker with one partition, on a simulated disk."""

    def __init__(self, files: SimFiles | None = None) -> None:
        self.files = files or SimFiles()
        self.files.make_directory(DATA)
        self.image = LEADS
        self.topic_id = TOPIC_ID
        self._boot = 0

    @property
    def partition(self) -> Partition:
        return self.replicas.partition()

    async def start(self) -> None:
        self.replicas = Replicas(DATA, f"boot-{self._boot}", self.files)
        await self.replicas.manager.load()
        self.replicas.publish(self.image, topic_id=self.topic_id, configs=CONFIGS)

    async def fill(self, *, is_flushed: bool = True) -> None:
        """Write `TRANSACTIONS`, and commit them if they are to be flushed."""
        await self.start()
        if not is_flushed:
            self.replicas.hold_flushes()
        partition = self.partition
        for number, outcome in enumerate(TRANSACTIONS):
            producer_id = number % 2
            records = build_batch(
                [NewRecord(key=b"key", value=b"value")],
                base_offset=Offset(0),
                leader_epoch=Epoch(-1),
                timestamp_ms=self.replicas.clock.wall_ms(),
                transactional=True,
                producer_id=producer_id,
                producer_epoch=0,
                base_sequence=number // 2,
            )
            verification_guard = last_marker_offset(partition.producers.table, producer_id)
            partition.append_as_leader(memoryview(bytearray(records)), False, verification_guard)
            partition.end_transaction(Marker(producer_id, 0, outcome == "C", 0))

    async def go_on(self) -> None:
        """Restart only if the partition is offline, or is about to be."""
        partition = self.replicas.manager.partition(TOPIC, 0)
        if partition is not None and (
            partition.offline_reason is not None or partition.log.has_failed
        ):
            await self.restart()

    async def restart(self) -> None:
        await self.replicas.manager.stop()
        await self.start()

    async def lose_power(self) -> None:
        self.files.crash(Random(self.files.operations))
        self._boot += 1
        await self.start()

    def committed(self) -> list[int]:
        """The offsets of the records that a consumer with read_committed gets."""
        partition = self.partition
        is_aborted = partition.producers.aborted_predicate()
        offsets: list[int] = []
        at = partition.log_start_offset
        while at < partition.log.end_offset:
            for header, data in iter_batches(partition.log.read_verified(at, 1_000)):
                at = header.next_offset
                if not header.is_control and not is_aborted(header):
                    offsets += (record.offset for record in read_records(data))
        return offsets

    def sequences(self) -> dict[int, int]:
        """The last sequence number of each producer, by which duplicates are recognized."""
        table = self.partition.producers.table
        return {id_: producer.batches[-1].last_sequence for id_, producer in table.items()}

    def unused_segments(self) -> set[str]:
        """Files that a start after a crash would take for a part of the log."""
        log = self.partition.log
        names = {name for name in self.files.list(log.directory) if name.endswith(".log")}
        return names - {reader.segment.path.name for reader in log.readers()}


def flush(broker: Broker) -> None:
    """Flush once, as the fetcher does before its next request."""
    if broker.partition.needs_flush:
        broker.partition.queue_flush(lambda: None)


async def truncate(broker: Broker) -> None:
    broker.image = FOLLOWS
    broker.replicas.publish(FOLLOWS)
    position = broker.partition.fetch_position()
    if position is not None and position.fetch_offset > 10:
        diverging = OffsetAndEpoch(Epoch(1), Offset(10))
        broker.partition.on_fetch_response(
            PartitionResponse(position=position, diverging=diverging), b""
        )
    flush(broker)


async def start_anew(broker: Broker) -> None:
    broker.image = FOLLOWS
    broker.replicas.publish(FOLLOWS)
    position = broker.partition.fetch_position()
    if position is not None and position.fetch_offset < 100:
        code = ErrorCode.OFFSET_OUT_OF_RANGE
        answer = PartitionResponse(position=position, error=code, log_start_offset=Offset(100))
        broker.partition.on_fetch_response(answer, b"")
    flush(broker)


async def compact(broker: Broker) -> None:
    compaction = Compaction((), broker.replicas.config, broker.replicas.clock)
    broker.replicas.publish(LEADS, configs={**CONFIGS, "internal.segment.bytes": "2000"})
    await compaction.compact(broker.partition)


async def expire(broker: Broker) -> None:
    broker.partition.delete_before(Offset(8))
    await broker.replicas.manager.save_log_starts()
    await expiry._expire(broker.partition)


async def maintenance_round(broker: Broker) -> None:
    """Retention, although nothing has expired, and the verification of checksums."""
    await expiry._expire(broker.partition)
    await verification.verify_from(broker.partition, Offset(4), 1)


async def recreate(broker: Broker) -> None:
    broker.topic_id = OTHER_ID
    broker.replicas.publish(LEADS, topic_id=OTHER_ID)
    manager = broker.replicas.manager
    for name in manager._partitions.unused([State.NO_SPACE_TO_OPEN]):
        await manager.roles._reopen(name)
    while manager.roles._pending_partitions:
        manager.roles.create_next()


class Work(NamedTuple):
    """Work that deletes records, and its result."""

    run: Callable[[Broker], Awaitable[None]]
    committed: list[int]
    sequences: dict[int, int]


COMMITTED = [0, 4, 8, 12, 14]
SEQUENCES = {0: 3, 1: 3}
WORK = [
    Work(truncate, [0, 4, 8], {0: 2, 1: 1}),
    Work(start_anew, [], {}),
    Work(compact, [8, 12, 14], SEQUENCES),
    Work(expire, [8, 12, 14], SEQUENCES),
    Work(recreate, [], {}),
]
FAULTS = {
    "no descriptor for a file": ("open", errno.EMFILE),
    "no descriptor for a directory": ("sync_directory", errno.EMFILE),
    "no space for data": ("append", errno.ENOSPC),
    "no space for a name": ("rename", errno.ENOSPC),
    **{
        f"{operation} fails": (operation, errno.EIO)
        for operation in OPERATIONS
        if operation != "rewrite"
    },
}
EACH_FAULT = pytest.mark.parametrize(("operation", "code"), FAULTS.values(), ids=FAULTS)


@pytest.fixture
async def stopped() -> SimFiles:
    """The disk of a filled broker after its shutdown. The next start opens files only when they are
    needed, which may fail."""
    broker = Broker()
    await broker.fill()
    await broker.replicas.manager.stop()
    return broker.files


@pytest.mark.slow
@pytest.mark.parametrize(
    "then",
    [
        Broker.go_on,
        pytest.param(Broker.restart, marks=pytest.mark.long),
        pytest.param(Broker.lose_power, marks=pytest.mark.long),
    ],
)
@EACH_FAULT
@pytest.mark.parametrize("work", WORK, ids=lambda work: work.run.__name__)
async def test_the_work_can_be_done_again(
    stopped: SimFiles,
    work: Work,
    operation: str,
    code: int,
    then: Callable[[Broker], Awaitable[None]],
) -> None:
    for after in count():
        broker = Broker(deepcopy(stopped))
        await broker.start()
        broker.files.fail(operation, code, after=after)
        await work.run(broker)
        has_failed = not broker.files._faults
        broker.files.heal()
        await then(broker)
        await work.run(broker)
        assert broker.partition.offline_reason is None, after
        assert broker.partition.log.damaged_from is None, after
        assert broker.committed() == work.committed, after
        assert broker.sequences() == work.sequences, after
        assert not broker.unused_segments(), after
        if work.run is not recreate:  # The checkpoints of the former topic may suggest a loss.
            assert all(perhaps for _, _, perhaps in broker.replicas.losses.reported), after
        if not has_failed:
            break


@pytest.mark.slow
@EACH_FAULT
async def test_a_failed_shutdown_and_a_power_failure_lose_nothing(
    operation: str, code: int
) -> None:
    for after in count():
        broker = Broker()
        await broker.fill()
        broker.files.fail(operation, code, after=after)
        await broker.replicas.manager.stop()
        has_failed = not broker.files._faults
        broker.files.heal()
        broker.image = partition_image(replicas=(ME,), leader_epoch=2)
        await broker.lose_power()
        assert (broker.committed(), broker.sequences()) == (COMMITTED, SEQUENCES), after
        if not has_failed:
            assert not broker.replicas.losses.reported
            break


@pytest.mark.slow
@EACH_FAULT
async def test_a_failed_start_changes_no_records(
    stopped: SimFiles, operation: str, code: int
) -> None:
    for after in count():
        broker = Broker(deepcopy(stopped))
        broker.files.fail(operation, code, after=after)
        with suppress(StartError):
            await broker.start()
        has_failed = not broker.files._faults
        broker.files.heal()
        if broker.replicas.manager.partition(TOPIC, 0) is None:
            broker.files.kill()
            await broker.start()
        assert (broker.committed(), broker.sequences()) == (COMMITTED, SEQUENCES), after
        assert not broker.replicas.losses.reported, after
        if not has_failed:
            break


async def test_retention_without_a_free_descriptor_leaves_the_partition_online() -> None:
    broker = Broker()
    await broker.fill()
    broker.files.fail("sync_directory", errno.EMFILE, once=False)
    await expire(broker)
    broker.files.heal()
    assert broker.partition.offline_reason is None
    await broker.replicas.manager.save_log_starts()
    await broker.restart()
    assert (broker.committed(), broker.partition.log.damaged_from) == ([8, 12, 14], None)


async def test_a_checkpoint_deletes_the_segments_that_compaction_could_not() -> None:
    """Retention does not know them. After a crash, they would bring expired records back."""
    broker = Broker()
    await broker.fill()
    await broker.restart()
    broker.files.fail("sync_directory", errno.EMFILE)
    await compact(broker)
    assert broker.unused_segments()
    broker.partition.log.checkpoint()
    assert not broker.unused_segments()


async def test_segments_that_were_left_at_a_shutdown_expire_after_it() -> None:
    """The shutdown has cancelled the thread that was to delete them. Once, the next start did not
    see them, and a later one found a gap behind them."""
    broker = Broker()
    await broker.fill()
    broker.partition.delete_before(Offset(8))
    assert broker.partition.expire()
    await broker.restart()
    assert broker.committed() == [8, 12, 14]
    await expire(broker)
    assert not broker.unused_segments()


async def test_expired_segments_do_not_take_the_files_of_a_new_log_with_them() -> None:
    """After an unclean election, a follower begins at offset 0 again, while a thread has yet to
    delete its former segment with that name."""
    broker = Broker()
    await broker.fill()
    partition = broker.partition
    partition.delete_before(Offset(8))
    expired = partition.expire()
    partition.storage.begin_full_truncation(Offset(0))
    flush(broker)
    records = batch(b"new")
    partition.storage.append(records, assign_offsets(records, Offset(0), Epoch(1)))
    expiry._remove_segments(partition, expired)
    await broker.restart()
    assert (broker.committed(), broker.partition.log.end_offset) == ([0], 1)


async def test_segments_that_expire_during_their_compaction_stay_deleted() -> None:
    broker = Broker()
    await broker.fill()
    log = broker.partition.log
    replace = log.replace

    def expire_first(old: Sequence[Segment], new: Segment) -> bool:
        log.delete_before(Offset(4))
        return replace(old, new)

    with patched([(log, "replace", expire_first)]):
        await compact(broker)
    assert broker.committed() == COMMITTED[1:]
    await broker.restart()
    assert (broker.committed(), broker.partition.log.damaged_from) == (COMMITTED[1:], None)


async def test_a_deleted_partition_is_not_compacted() -> None:
    """It may be deleted while it waits for its turn. Once, that ended the broker."""
    broker = Broker()
    await broker.fill()
    partition = broker.partition
    broker.replicas.remove()
    before = broker.files.snapshot()
    await Compaction((), broker.replicas.config, broker.replicas.clock).compact(partition)
    assert broker.files.snapshot() == before


async def test_a_topic_id_is_written_again_after_its_sync_has_failed() -> None:
    """A second fsync succeeds without writing it. Once, the records were left without a topic."""
    broker = Broker()
    await broker.fill()
    broker.partition.log.flush()
    broker.files.fail("sync", path=PARTITION_METADATA)
    for _ in range(2):
        await broker.replicas.manager.save_log_starts()
    broker.image = partition_image(replicas=(ME,), leader_epoch=2)
    await broker.lose_power()
    assert broker.committed() == COMMITTED


async def test_failed_syncs_do_not_endanger_a_topic_id_that_is_already_durable() -> None:
    """If it were written again, a failed sync could damage it, and no mark would restore it."""
    broker = Broker()
    await broker.fill()
    broker.partition.log.flush()
    await broker.replicas.manager.save_log_starts()
    broker.files.kill()
    await broker.start()
    broker.files.fail("sync", path=PARTITION_METADATA, once=False)
    for _ in range(2):
        await broker.replicas.manager.save_log_starts()
    broker.files.kill()
    broker.files.heal()
    await broker.start()
    await broker.replicas.manager.save_log_starts()
    broker.image = partition_image(replicas=(ME,), leader_epoch=2)
    await broker.lose_power()
    assert broker.committed() == COMMITTED


async def test_a_directory_that_cannot_be_removed_is_removed_by_the_next_start() -> None:
    broker = Broker()
    await broker.fill()
    await recreate(broker)
    broker.files.fail("remove", path=f"{4:020d}.log")
    removing = asyncio.create_task(broker.replicas.manager._partitions.remove_deleted())
    await wait_until(lambda: not broker.files._faults)
    await node.cancel_and_wait([removing])
    await broker.restart()
    assert broker.committed() == []
    assert {path.parent.name for path in broker.files.snapshot()} == {DATA.name, "orders-0"}


# ── damage ───────────────────────────────────────────────────────────────────────────────────


def overwrite_segment(files: SimFiles, base_offset: int) -> None:
    """Fill a segment with garbage, so that nobody can tell where its batches end. The file keeps
    its size and its time."""
    path = log_path(DATA / "orders-0", Offset(base_offset))
    rng = Random(0)
    for position in range(len(files.content(path))):
        files.damage(path, position, rng.randint(1, 255))


@pytest.mark.parametrize("is_snapshot_lost", [False, True])
@pytest.mark.parametrize("work", [compact, maintenance_round])
async def test_work_that_meets_an_unreadable_segment_deletes_no_other_records(
    stopped: SimFiles, work: Callable[[Broker], Awaitable[None]], is_snapshot_lost: bool
) -> None:
    """This replica is the only one."""
    overwrite_segment(stopped, 4)
    if is_snapshot_lost:
        stopped.remove(DATA / "orders-0" / PRODUCERS_SNAPSHOT)
    broker = Broker(stopped)
    await broker.start()
    await work(broker)
    log = broker.partition.log
    assert (broker.partition.offline_reason, log.log_start_offset, log.end_offset) == (None, 0, 16)
    assert log.damaged_from is not None
    assert read_records(log.read_verified(Offset(8), 1))[0].value == b"value"


@pytest.mark.slow
@EACH_FAULT
async def test_a_damaged_follower_that_cannot_cut_its_log_stays_reported(
    stopped: SimFiles, operation: str, code: int
) -> None:
    """It must not count as complete before it has fetched the damaged segment again."""
    overwrite_segment(stopped, 4)
    for after in count():
        broker = Broker(deepcopy(stopped))
        await broker.start()
        partition = broker.partition
        await verification.verify_from(partition, Offset(4), 1)
        broker.files.fail(operation, code, after=after)
        broker.replicas.publish(FOLLOWS)
        has_failed = not broker.files._faults
        broker.files.heal()
        broker.replicas.losses.reported.clear()
        partition.on_time_passed(broker.replicas.clock.now_ms)
        if partition.offline_reason is None and not broker.replicas.losses.reported:
            assert (broker.committed(), broker.sequences()) == ([0], {0: 0, 1: 0}), after
        if not has_failed:
            assert (partition.log.end_offset, partition.log.damaged_from) == (4, None)
            break


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize(
    "name", [f"{0:020}.log", f"{12:020}.log", "leader-epoch", ".index", PARTITION_METADATA]
)
async def test_what_a_failed_fsync_has_dropped_is_written_after_a_restart(
    name: str, is_killed: bool
) -> None:
    """The kernel keeps those pages in its cache, and takes them for written."""
    broker = Broker()
    await broker.fill(is_flushed=False)
    broker.files.fail("sync", path=name, once=False)
    try:
        broker.partition.log.checkpoint()
    except StorageError as error:
        broker.partition.on_flush_failed(error)
    with suppress(OSError):
        broker.replicas.manager._log_directory.sync_new()
    if is_killed:
        broker.files.kill()
    else:
        await broker.replicas.manager.stop()
    had_dropped_pages = broker.files.has_dropped_pages
    broker.image = partition_image(replicas=(ME,), leader_epoch=2)
    broker.files.heal()
    await broker.start()
    await broker.replicas.manager.stop()
    assert (had_dropped_pages, broker.files.has_dropped_pages) == (True, False)
    await broker.lose_power()
    assert broker.committed() == COMMITTED


async def test_a_start_writes_again_only_what_follows_the_recovery_point() -> None:
    broker = Broker()
    await broker.fill()
    checkpoint_files = broker.replicas.manager._log_directory.checkpoint_files
    checkpoint_files.note_recovery_point(broker.partition.name, broker.partition.log.checkpoint())
    checkpoint_files.write_recovery_points()
    await broker.restart()
    broker.replicas.publish(LEADS, configs={})
    broker.partition.append_as_leader(unflushed := batch(b"value"), False)
    broker.files.write_back()
    broker.files.kill()
    broker.files.fail("sync_directory", errno.EMFILE, path=TOPIC, once=False)  # Delays the flush.
    await Replicas(DATA, "boot-0", broker.files).manager.load()
    segments = [inode for path, inode in broker.files._names.items() if path.suffix == ".log"]
    assert [change for inode in segments for change in inode.changes] == [(ANY, bytes(unflushed))]


async def test_a_start_flushes_the_records_of_a_killed_process() -> None:
    broker = Broker()
    await broker.fill(is_flushed=False)
    broker.files.kill()
    await Replicas(DATA, "boot-0", broker.files).manager.load()
    broker.image = partition_image(replicas=(ME,), leader_epoch=2)
    await broker.lose_power()
    assert broker.partition.log.end_offset == 2 * len(TRANSACTIONS)


async def test_records_that_a_start_could_not_flush_are_flushed_before_they_count() -> None:
    broker = Broker()
    await broker.fill(is_flushed=False)
    broker.files.kill()
    replicas = Replicas(DATA, "boot-0", broker.files)
    broker.files.fail("sync_directory", errno.EMFILE, path=TOPIC, once=False)
    await replicas.manager.load()
    broker.files.heal()
    replicas.flush_in_threads()
    replicas.publish(partition_image(replicas=(ME,), leader_epoch=2))
    assert replicas.partition().high_watermark == 0
    await wait_until(lambda: replicas.partition().high_watermark == 2 * len(TRANSACTIONS))
    assert replicas.partition().log.is_flushed
