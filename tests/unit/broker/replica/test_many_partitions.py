"""A broker with many partitions stops, and deletes topics, without one sync after the other.

On a disk that takes 5 ms for a sync, a broker with 400 empty partitions once took 16 s to stop, and
the event loop was blocked as long when their topic was deleted.
"""

import asyncio
import threading
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from random import Random
from uuid import UUID

import pytest

from broker.replica.disk.log_directory import LogDirectory, OpenedPartition
from broker.replica.disk.pending_partitions import IMMEDIATE_CREATIONS_MAX
from klamm.common.clock import SystemClock
from klamm.common.errors import ErrorCode
from klamm.common.ids import Offset, TopicId, TopicPartition
from klamm.config.topic import TopicConfig
from klamm.storage.files import SystemFile, SystemFiles
from tests.deadline import DEADLINE_S
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import THREE, TWO, Replicas, batch, partition_image

MANY = 100
TOPIC_ID = TopicId(UUID(int=7))
CONFIG = TopicConfig.effective({})
EPOCH = 9
ROOT = Path("/data")

Partitions = list[tuple[TopicPartition, OpenedPartition]]


class CountedFile(SystemFile):
    synced: Callable[[], None]

    def sync(self) -> None:
        self.synced()
        super().sync()


class CountedFiles(SystemFiles):
    """Counts syncs, and runs a callback during each of them."""

    def __init__(self) -> None:
        super().__init__()
        self.counts = Counter[str]()
        self.meanwhile: Callable[[], None] = lambda: None

    def open(self, path: Path) -> SystemFile:
        file = CountedFile(path, self.disk_timer)
        file.synced = self._synced
        return file

    def sync_directory(self, path: Path) -> None:
        self._synced()
        super().sync_directory(path)

    def _synced(self) -> None:
        self.counts["syncs"] += 1
        self.meanwhile()


def made(storage: LogDirectory, count: int) -> Partitions:
    names = [TopicPartition("orders", number) for number in range(count)]
    return [(name, storage.create(name, TOPIC_ID, CONFIG)) for name in names]


def test_stopping_many_empty_partitions_takes_few_syncs(tmp_path: Path) -> None:
    files = CountedFiles()
    storage = LogDirectory(files, tmp_path, SystemClock())
    partitions = made(storage, MANY)
    storage.sync_new()
    files.counts.clear()
    storage.close(partitions, EPOCH)
    assert files.counts["syncs"] < 10, files.counts
    again = LogDirectory(files, tmp_path, SystemClock())
    assert len(again.load(CONFIG)) == MANY
    assert again.last_use.clean_shutdown_epoch == EPOCH


def test_partitions_with_records_are_synced_in_parallel(tmp_path: Path) -> None:
    files = CountedFiles()
    storage = LogDirectory(files, tmp_path, SystemClock())
    partitions = made(storage, 2)
    storage.sync_new()
    for _, stored in partitions:
        stored.log.append(bytes(batch(b"kept")))
    both = threading.Barrier(2)
    here = threading.get_ident()
    waited = set[int]()

    def meanwhile() -> None:
        me = threading.get_ident()
        if me != here and me not in waited:
            waited.add(me)
            both.wait(DEADLINE_S)

    files.meanwhile = meanwhile
    storage.close(partitions, EPOCH)
    assert len(waited) == 2, "the partitions were synced one after the other"


def test_all_data_survives_a_power_cut_after_a_clean_shutdown() -> None:
    """Including a partition that was created just before, whose topic id the shutdown did not
    sync."""
    for seed in range(20):
        files = SimFiles()
        files.make_directory(ROOT)
        storage = LogDirectory(files, ROOT, SystemClock())
        assert storage.load(CONFIG) == {}
        partitions = made(storage, 4)
        for _, stored in partitions[:2]:
            stored.log.append(
                bytes(batch(b"kept", producer_id=5, producer_epoch=0, base_sequence=0))
            )
            stored.producers.replay(stored.log, Offset(0), 0)
        storage.close(partitions, EPOCH)
        files.crash(Random(seed))
        again = LogDirectory(files, ROOT, SystemClock())
        found = again.load(CONFIG)
        assert again.last_use.clean_shutdown_epoch == EPOCH
        assert {name: stored.log.end_offset for name, stored in found.items()} == {
            name: 1 if name.partition < 2 else 0 for name, _ in partitions
        }
        assert all(5 in found[name].producers.table for name, _ in partitions[:2])


def test_flushed_records_of_a_new_partition_survive_a_power_cut() -> None:
    for seed in range(20):
        files = SimFiles()
        files.make_directory(ROOT)
        storage = LogDirectory(files, ROOT, SystemClock())
        made = storage.create(TopicPartition("orders", 0), TOPIC_ID, CONFIG)
        made.log.append(bytes(batch(b"kept")))
        made.log.flush()
        files.crash(Random(seed))
        found = LogDirectory(files, ROOT, SystemClock()).load(CONFIG)
        assert [replica.log.end_offset for replica in found.values()] == [1], seed


def test_the_topic_id_of_a_new_partition_is_synced_after_a_crash() -> None:
    """Once, only the process that had created the partition synced it."""
    for seed in range(20):
        files = SimFiles()
        files.make_directory(ROOT)
        LogDirectory(files, ROOT, SystemClock()).create(
            TopicPartition("orders", 0), TOPIC_ID, CONFIG
        )
        files.kill()
        storage = LogDirectory(files, ROOT, SystemClock())
        assert storage.load(CONFIG)
        storage.sync_new()
        files.crash(Random(seed))
        assert LogDirectory(files, ROOT, SystemClock()).load(CONFIG), seed


def test_deleting_a_topic_needs_no_sync(tmp_path: Path) -> None:
    """A sync would block the event loop."""
    files = CountedFiles()
    replicas = Replicas(tmp_path, files=files)
    replicas.publish(*map(partition_image, range(MANY)))
    found = replicas.partition()
    found.append_as_leader(batch(b"gone"), requires_min_isr=False)
    files.counts.clear()
    replicas.remove()
    assert files.counts["syncs"] == 0
    assert not len(replicas.manager)


def test_flushing_a_deleted_partition_does_nothing(tmp_path: Path) -> None:
    """Once, the partition was deleted during a flush in a thread, and an assertion ended the
    broker."""
    storage = LogDirectory(SystemFiles(), tmp_path, SystemClock())
    ((name, stored),) = made(storage, 1)
    stored.log.append(bytes(batch(b"gone")))
    storage.rename_for_deletion(name, stored)
    assert stored.log.flush() == 0


@pytest.mark.slow
async def test_creating_thousands_of_partitions_does_not_block_the_event_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Once, five thousand took three seconds on a busy machine."""
    monkeypatch.setattr("klamm.common.time_slices.TIME_SLICE_MS", 0)
    replicas = Replicas(tmp_path)
    manager = replicas.manager
    replicas.publish()
    before = len(manager)
    count = 10 * IMMEDIATE_CREATIONS_MAX
    replicas.publish(*map(partition_image, range(count)))
    assert len(manager) - before == IMMEDIATE_CREATIONS_MAX
    last = TopicPartition("orders", count - 1)
    assert manager.partition("orders", count - 1) is None
    assert manager.missing_partition_error(last).code is ErrorCode.NOT_LEADER_OR_FOLLOWER, (
        "clients must retry"
    )
    making = asyncio.create_task(manager.run())
    turns = 0
    async with asyncio.timeout(DEADLINE_S):
        while len(manager) < count:
            turns += 1
            await asyncio.sleep(0)
    assert turns >= count - IMMEDIATE_CREATIONS_MAX
    found = manager.partition("orders", count - 1)
    assert found is not None
    assert found.leader is not None
    making.cancel()
    await asyncio.gather(making, return_exceptions=True)


def test_partitions_created_later_have_their_latest_state(tmp_path: Path) -> None:
    """The leader or the replicas may have changed, or the topic may have been deleted."""
    replicas = Replicas(tmp_path)
    manager = replicas.manager
    replicas.publish()
    count = IMMEDIATE_CREATIONS_MAX + 6
    images = [*map(partition_image, range(count))]
    replicas.publish(*images)
    assert list(manager.roles._pending_partitions._names) == [
        TopicPartition("orders", number) for number in range(IMMEDIATE_CREATIONS_MAX, count)
    ]
    images[-1] = partition_image(count - 1, leader=TWO, leader_epoch=2)
    images[-2] = partition_image(count - 2, replicas=(TWO, THREE), leader=TWO, leader_epoch=2)
    images[-3] = partition_image(count - 3, leader_epoch=3)
    # Only a few new partitions are created at once, but calls for the others find them.
    replicas.publish(*images)
    while manager.roles._pending_partitions:
        manager.roles.create_next()
    made = [manager.partition("orders", number) for number in range(count - 3, count)]
    assert made[0] is not None
    assert made[0].leader_epoch == 3
    assert made[1] is None
    assert made[2] is not None
    assert made[2].follower is not None
    replicas.remove()
    assert not len(manager)


def test_partitions_deleted_meanwhile_are_not_created(tmp_path: Path) -> None:
    replicas = Replicas(tmp_path)
    replicas.publish()
    replicas.publish(*map(partition_image, range(IMMEDIATE_CREATIONS_MAX + 3)))
    replicas.remove()
    while replicas.manager.roles._pending_partitions:
        replicas.manager.roles.create_next()
    assert not len(replicas.manager)
    assert all(path.name.endswith("-delete") for path in tmp_path.iterdir() if path.is_dir())


def test_a_partition_that_is_deleted_while_it_is_flushed(tmp_path: Path) -> None:
    """Otherwise a client that creates and deletes topics in a loop makes each checkpoint fail."""
    files = CountedFiles()
    storage = LogDirectory(files, tmp_path, SystemClock())
    name = TopicPartition("t", 0)
    made = storage.create(name, TOPIC_ID, CONFIG)

    def delete() -> None:
        files.meanwhile = lambda: None
        storage.rename_for_deletion(name, made)

    files.meanwhile = delete
    storage.sync_new()
    assert not (tmp_path / "t-0").exists()
