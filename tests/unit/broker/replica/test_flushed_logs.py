"""A broker opens logs that have not changed since their last flush without reading them."""

import os
from collections.abc import Callable
from pathlib import Path
from random import Random
from uuid import UUID

import pytest

from broker.replica.disk.checkpoint_files import RECOVERY_POINTS
from broker.replica.disk.log_directory import LogDirectory, OpenedPartition
from broker.replica.retention import summarize_segment
from klamm.common.clock import SystemClock
from klamm.common.ids import LOG_START, Epoch, Offset, TopicId, TopicPartition
from klamm.config.topic import TopicConfig
from klamm.storage import epoch_checkpoint
from klamm.storage.checkpoint import write_offsets
from klamm.storage.epoch_checkpoint import LEADER_EPOCH_CHECKPOINT
from klamm.storage.files import SystemFile, SystemFiles
from klamm.storage.log import Log
from klamm.storage.record_batch import assign_offsets
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import batch

NAME = TopicPartition("orders", 0)
TOPIC_ID = TopicId(UUID(int=7))
EPOCH = 9
LOG = "00000000000000000000.log"


class RecordedFiles(SystemFiles):
    """Records which files are opened."""

    def __init__(self) -> None:
        super().__init__()
        self.opened: list[str] = []

    def open(self, path: Path) -> SystemFile:
        self.opened.append(path.name)
        return super().open(path)


def append(log: Log, producer_id: int = -1) -> Offset:
    sequence = log.end_offset if producer_id >= 0 else -1
    data = batch(b"kept", producer_id=producer_id, producer_epoch=0, base_sequence=sequence)
    assign_offsets(data, log.end_offset, Epoch(0))
    return log.append(data)


def create(storage: LogDirectory, config: TopicConfig) -> OpenedPartition:
    """A new partition, after its first checkpoint."""
    stored = storage.create(NAME, TOPIC_ID, config)
    storage.sync_new()
    begun = storage.checkpoint_files.begin({NAME: LOG_START}, {}, {})
    storage.checkpoint_files.write(begun)
    storage.checkpoint_files.end(begun)
    return stored


def stop(directory: Path, records: int, producer_id: int = -1, epoch: int = EPOCH) -> None:
    """Append some records, and shut down cleanly."""
    storage = LogDirectory(SystemFiles(), directory, SystemClock())
    config = TopicConfig.effective({})
    stored = storage.load(config).get(NAME) or create(storage, config)
    for _ in range(records):
        append(stored.log, producer_id)
    stored.producers.replay(stored.log, Offset(0), 0)
    storage.close([(NAME, stored)], epoch)


def crash(directory: Path, records: int, unflushed: int = 0) -> None:
    """Append and flush some records, append others, and end without a shutdown."""
    storage = LogDirectory(SystemFiles(), directory, SystemClock())
    config = TopicConfig.effective({})
    stored = storage.load(config).get(NAME) or create(storage, config)
    for _ in range(records):
        append(stored.log)
    stored.log.write_indexes()
    stored.log.checkpoint()
    storage.record_flushed(NAME, stored)
    storage.write_flushed_logs()
    for _ in range(unflushed):
        append(stored.log)


def start(directory: Path) -> tuple[OpenedPartition, list[str]]:
    """Returns the partition, and which of its files were opened."""
    files = RecordedFiles()
    found = LogDirectory(files, directory, SystemClock()).load(TopicConfig.effective({}))
    opened = [name for name in files.opened if (directory / str(NAME) / name).exists()]
    return found[NAME], opened


@pytest.mark.parametrize("end", [stop, crash])
def test_no_file_of_an_unchanged_log_is_opened(
    tmp_path: Path, end: Callable[[Path, int], None]
) -> None:
    end(tmp_path, 3)
    found, opened = start(tmp_path)
    assert opened == []
    assert [
        summarize_segment(reader, 2**62).max_timestamp_ms for reader in found.log.readers()
    ] == [1_700_000_000_000]
    assert (found.topic_id, found.log.end_offset, found.log.epochs.last_epoch) == (TOPIC_ID, 3, 0)
    append(found.log)
    assert found.log.read(Offset(3), 1_000)
    assert len(found.log.read(Offset(0), 10_000)) == found.log.size_bytes


def test_producers_are_known_after_a_clean_shutdown(tmp_path: Path) -> None:
    stop(tmp_path, records=3, producer_id=5)
    found, _ = start(tmp_path)
    assert found.producers.table[5].batches[-1].last_offset == 2


def test_unchanged_partitions_are_not_written_at_a_shutdown(tmp_path: Path) -> None:
    stop(tmp_path, records=3)
    before = {path.name: path.stat().st_mtime_ns for path in (tmp_path / str(NAME)).iterdir()}
    stop(tmp_path, records=0, epoch=EPOCH + 1)
    assert before == {
        path.name: path.stat().st_mtime_ns for path in (tmp_path / str(NAME)).iterdir()
    }
    assert start(tmp_path)[0].log.end_offset == 3


def test_data_from_a_checkpoint_before_a_crash_is_not_written_again(tmp_path: Path) -> None:
    stop(tmp_path, records=3)
    (tmp_path / ".kafka_cleanshutdown").unlink()
    write_offsets(SystemFiles(), tmp_path / RECOVERY_POINTS, {NAME: Offset(3)})
    before = (tmp_path / str(NAME) / "producers.snapshot").stat().st_mtime_ns
    stop(tmp_path, records=0)
    assert before == (tmp_path / str(NAME) / "producers.snapshot").stat().st_mtime_ns


def test_records_after_the_last_flush_are_found_after_a_crash(tmp_path: Path) -> None:
    crash(tmp_path, records=3, unflushed=2)
    found, opened = start(tmp_path)
    assert found.log.end_offset == 5
    assert opened


def cut(directory: Path) -> None:
    path = directory / str(NAME) / LOG
    path.write_bytes(path.read_bytes()[:-1])


def damage(directory: Path) -> None:
    path = directory / "flushed-logs"
    path.write_bytes(path.read_bytes().replace(b"orders", b"others"))


def write_again(directory: Path) -> None:
    """The log has the same size as before, but was truncated in the meantime."""
    path = directory / str(NAME) / LOG
    content = path.read_bytes()
    path.write_bytes(content[: len(content) // 3 * 2] + bytes(len(content) // 3))


def add_segment(directory: Path) -> None:
    """Retention has deleted this segment from the log, but not yet from the disk."""
    (directory / str(NAME) / f"{3:020d}.log").touch()


@pytest.mark.parametrize(
    ("change", "end"), [(cut, 2), (damage, 3), (write_again, 2), (add_segment, 3)]
)
def test_logs_are_read_if_they_may_have_changed(
    tmp_path: Path, change: Callable[[Path], None], end: int
) -> None:
    stop(tmp_path, records=3)
    change(tmp_path)
    found, opened = start(tmp_path)
    assert found.log.end_offset == end
    assert len(opened) > 1


def test_a_torn_line_of_a_leader_epoch_does_not_hide_later_lines(tmp_path: Path) -> None:
    """The power has failed just after an election: the first batch of the new epoch is lost, so the
    segment is unchanged, but its line has left garbage."""
    crash(tmp_path, records=3)
    path = tmp_path / str(NAME) / LEADER_EPOCH_CHECKPOINT
    path.write_bytes(path.read_bytes() + bytes(epoch_checkpoint.LINE_BYTES))
    found, _ = start(tmp_path)
    data = batch(b"later")
    assign_offsets(data, found.log.end_offset, Epoch(2))
    found.log.append(data)
    assert epoch_checkpoint.decode(path.read_bytes()).starts == ((0, 0), (2, 3))


def test_a_directory_without_files_does_not_count_as_a_partition(tmp_path: Path) -> None:
    """The broker reports the loss, as it does without the file about the shutdown."""
    stop(tmp_path, records=3)
    for path in (tmp_path / str(NAME)).iterdir():
        path.unlink()
    storage = LogDirectory(SystemFiles(), tmp_path, SystemClock())
    assert storage.load(TopicConfig.effective({})) == {}


def test_appends_succeed_after_unnoticed_damage(tmp_path: Path) -> None:
    stop(tmp_path, records=3)
    path = tmp_path / str(NAME) / LOG
    data = bytearray(path.read_bytes())
    modified_ns = path.stat().st_mtime_ns
    data[8] ^= 1  # The length of the first batch.
    path.write_bytes(data)
    os.utime(path, ns=(modified_ns, modified_ns))
    found, _ = start(tmp_path)
    assert append(found.log) == 4
    assert found.log.read(Offset(3), 1_000)


def test_no_record_is_lost_in_a_power_cut_after_the_next_start() -> None:
    """The file about the shutdown may be lost. Then the logs are read."""
    for seed in range(20):
        files = SimFiles()
        root = Path("/data")
        files.make_directory(root)
        config = TopicConfig.effective({})
        storage = LogDirectory(files, root, SystemClock())
        stored = storage.create(NAME, TOPIC_ID, config)
        append(stored.log)
        storage.close([(NAME, stored)], EPOCH)
        again = LogDirectory(files, root, SystemClock()).load(config)[NAME]
        assert again.log.end_offset == 1
        files.crash(Random(seed))
        found = LogDirectory(files, root, SystemClock()).load(config)[NAME]
        assert (found.log.end_offset, found.log.recovery.truncations) == (1, ())
