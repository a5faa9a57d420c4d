"""A checkpoint syncs the index files, even if a full disk kept recovery from saving them.
Entries that never reach the disk change no result."""

import errno
from random import Random

import pytest

from klamm.common.ids import Epoch, Offset
from klamm.storage.log import Log, LogConfig
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from tests.sim.disk import SimFiles
from tests.unit.klamm.storage.logs import DIRECTORY, NOW_MS, fill, offset_for_timestamp

CONFIG = LogConfig(segment_bytes=300, index_interval_bytes=1)


def killed_before_a_checkpoint() -> SimFiles:
    """Return a disk with several closed segments, whose index files were never synced."""
    files = SimFiles()
    log = Log.open(files, DIRECTORY, CONFIG)
    for _ in range(10):
        records = [NewRecord(key=None, value=b"value")]
        offset = log.end_offset
        log.append(build_batch(records, base_offset=offset, leader_epoch=Epoch(0), timestamp_ms=1))
    files.kill()
    return files


def test_the_entries_of_a_killed_process_are_synced() -> None:
    files = killed_before_a_checkpoint()
    path = DIRECTORY / "00000000000000000000.index"
    assert files.content(path) != files.durable().get(path, b"")
    files.fail("truncate", errno.ENOSPC, path="index", once=False)
    log = Log.open(files, DIRECTORY, CONFIG)
    files.heal()
    log.checkpoint()
    assert files.content(path) == files.durable()[path]


def test_a_checkpoint_does_not_create_the_index_files_that_recovery_could_not() -> None:
    files = killed_before_a_checkpoint()
    path = DIRECTORY / "00000000000000000000.index"
    files.remove(path)
    files.fail("truncate", errno.ENOSPC, path="index", once=False)
    log = Log.open(files, DIRECTORY, CONFIG)
    files.heal()
    assert log.checkpoint() == log.end_offset
    assert not files.exists(path)


@pytest.mark.parametrize("suffix", [".index", ".timeindex"])
@pytest.mark.parametrize("failed_offset", range(1, 8))
def test_entries_that_a_failed_fsync_has_dropped_change_no_result(
    suffix: str, failed_offset: int
) -> None:
    files = SimFiles()
    log = Log.open(files, DIRECTORY, CONFIG)
    batches = []
    for offset in range(10):
        batches += fill(log, [1])
        log.write_indexes()
        if offset == failed_offset:
            index_file = files.inode(log.active_segment.path.with_suffix(suffix))
            assert index_file is not None
            index_file.drop_unsynced()
        log.checkpoint()
    log.close()
    files.crash(Random(0))
    log = Log.open(files, DIRECTORY, CONFIG, clean_shutdown=True)
    for offset, batch in enumerate(batches):
        found = offset_for_timestamp(log, NOW_MS + offset)
        assert found is not None
        assert found.offset == offset
        assert log.read(Offset(offset), 1) == batch
