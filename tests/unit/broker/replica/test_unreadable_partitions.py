"""A broker starts although some files of a partition cannot be read, and knows whether that means a
loss."""

import errno
from pathlib import Path
from uuid import UUID

import pytest

from broker.replica.directory_state import State
from broker.replica.disk.log_directory import (
    PARTITION_METADATA,
    PRODUCERS_SNAPSHOT,
    LogDirectory,
    write_producers,
)
from klamm.common.clock import SystemClock
from klamm.common.errors import StorageError
from klamm.common.ids import Epoch, Offset, TopicId, TopicPartition
from klamm.config.topic import TopicConfig
from klamm.storage.record_batch import assign_offsets
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import Replicas, batch

DATA = Path("/data")
NAMES = TopicPartition("orders", 0), TopicPartition("orders", 1)
TOPIC_ID = TopicId(UUID(int=7))
CONFIG = TopicConfig.effective({})


def storage_on(files: SimFiles) -> LogDirectory:
    return LogDirectory(files, DATA, SystemClock())


@pytest.fixture
def files() -> SimFiles:
    """A disk with two partitions, each with one record, after the broker was killed."""
    files = SimFiles()
    files.make_directory(DATA)
    storage = storage_on(files)
    for name in NAMES:
        stored = storage.create(name, TOPIC_ID, CONFIG)
        write_producers(stored.log, stored.producers.snapshot(stored.log.epochs))
        data = batch(b"kept")
        assign_offsets(data, Offset(0), Epoch(0))
        stored.log.append(data)
    files.kill()
    return files


@pytest.mark.parametrize("file", [PARTITION_METADATA, PRODUCERS_SNAPSHOT])
@pytest.mark.parametrize(
    ("code", "state"), [(errno.EIO, State.UNREADABLE), (errno.ENOSPC, State.NO_SPACE_TO_OPEN)]
)
async def test_a_partition_with_an_unreadable_file_is_offline(
    files: SimFiles, file: str, code: int, state: State
) -> None:
    """On a full disk, nothing is lost. Once, the replica was reported as lost then,
    and an unreadable topic id kept the broker from starting."""
    files.fail("open", code, path=f"{NAMES[0]}/{file}", once=False)
    manager = Replicas(DATA, files=files).manager
    await manager.load()
    assert [manager._partitions.directory(name).state for name in NAMES] == [state, State.LOADED]


def test_a_directory_with_the_name_of_another_partition_is_not_used(files: SimFiles) -> None:
    """Somebody has restored it to the wrong place. Its records look right to followers."""
    for path, content in files.snapshot().items():
        if path.parent.name == str(NAMES[0]):
            files.replace_content(DATA / str(NAMES[1]) / path.name, content)
    assert set(storage_on(files).load(CONFIG)) == {NAMES[0]}


def test_topics_whose_names_differ_only_in_case_do_not_share_a_directory(
    files: SimFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Most disks on macOS ignore case. The second topic would have taken the first one's place."""
    exists = files.exists
    monkeypatch.setattr(files, "exists", lambda path: exists(path.parent / path.name.lower()))
    storage = storage_on(files)
    with pytest.raises(StorageError, match="case-insensitive"):
        storage.create(TopicPartition("Orders", 0), TopicId(UUID(int=8)), CONFIG)
    assert set(storage_on(files).load(CONFIG)) == set(NAMES)


def test_a_deleted_partition_that_cannot_be_removed_yet_is_ignored(files: SimFiles) -> None:
    storage = storage_on(files)
    doomed = storage.rename_for_deletion(NAMES[0], storage.load(CONFIG)[NAMES[0]])
    files.kill()
    files.fail("remove", errno.EROFS)
    assert set(storage_on(files).load(CONFIG)) == {NAMES[1]}
    assert files.exists(doomed)
    storage_on(files).load(CONFIG)
    assert not files.exists(doomed)


def test_a_failed_sync_of_new_partitions_is_repeated() -> None:
    """Otherwise a later power failure could remove whole partitions."""
    files = SimFiles()
    files.make_directory(DATA)
    storage = storage_on(files)
    storage.create(NAMES[0], TOPIC_ID, CONFIG)
    files.fail("open", errno.EMFILE, path=PARTITION_METADATA)
    with pytest.raises(OSError, match="Too many open files"):
        storage.sync_new()
    storage.sync_new()
    assert b"topic_id" in files.durable()[DATA / str(NAMES[0]) / PARTITION_METADATA]
