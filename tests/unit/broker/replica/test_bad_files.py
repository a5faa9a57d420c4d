"""What a start does with files that it cannot read, and with names that are not the broker's."""

import errno
import os
from pathlib import Path

import pytest

from broker.replica.disk.checkpoint_files import HIGH_WATERMARKS, LOG_STARTS
from broker.replica.disk.last_use import BROKER_EPOCH
from broker.replica.disk.log_directory import FLUSHED_LOGS, PARTITION_METADATA, PRODUCERS_SNAPSHOT
from broker.replica.disk.strays import HISTORY_ID
from klamm.common.errors import StartError
from klamm.common.ids import Offset
from klamm.storage import checkpoint
from klamm.storage.checkpoint import CHECKPOINT_BYTES_MAX, CLEAN_SHUTDOWN
from klamm.storage.checksummed_text import add_checksum
from tests.unit.broker.api.worlds import TOPIC, Replicas, partition_image
from tests.unit.broker.replica.brokers import append, started
from tests.unit.broker.replica.disks import DATA, serving


@pytest.fixture
async def stopped(replicas: Replicas) -> Replicas:
    """A broker that was shut down, with one record of an idempotent producer."""
    replicas.publish(partition_image())
    append(replicas, b"kept", producer_id=1, producer_epoch=0, base_sequence=0)
    await replicas.manager.stop()
    return replicas


@pytest.mark.parametrize(
    ("name", "is_served"), [(PARTITION_METADATA, False), (PRODUCERS_SNAPSHOT, True)]
)
async def test_a_file_that_is_far_too_large_counts_as_damaged(
    stopped: Replicas, name: str, is_served: bool
) -> None:
    path = stopped.directory / "orders-0" / name
    os.truncate(path, 2 * CHECKPOINT_BYTES_MAX)
    (stopped.directory / FLUSHED_LOGS).unlink()
    again = await started(stopped)
    again.publish(partition_image(leader_epoch=2))
    assert (again.manager.partition(TOPIC, 0) is not None) == is_served
    assert not is_served or 1 in again.partition().producers.table


async def test_the_limit_for_a_producer_snapshot_grows_with_its_log(
    stopped: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a log with many aborted transactions would be replayed at every start."""
    directory = stopped.directory / "orders-0"
    monkeypatch.setattr(checkpoint, "CHECKPOINT_BYTES_MAX", 10_000)
    path = directory / PRODUCERS_SNAPSHOT
    fields, _, _ = path.read_bytes().partition(b',"crc32c"')
    padding = b" " * (10_001 - path.stat().st_size)
    path.write_bytes(add_checksum(b"{" + padding + fields[1:] + b"}"))
    (stopped.directory / FLUSHED_LOGS).unlink()
    again = await started(stopped)
    again.publish(partition_image(leader_epoch=2))
    assert again.partition().log.has_snapshot_up_to(Offset(1))


@pytest.mark.parametrize(
    "name", [BROKER_EPOCH, CLEAN_SHUTDOWN, HIGH_WATERMARKS, HISTORY_ID, LOG_STARTS]
)
async def test_a_file_that_cannot_be_looked_up_is_not_taken_for_absent(
    stopped: Replicas, name: str
) -> None:
    """A link to itself fails as a damaged inode does."""
    path = stopped.directory / name
    path.unlink(missing_ok=True)
    path.symlink_to(path)
    with pytest.raises(StartError, match=name):
        await started(stopped)


async def test_a_damaged_mark_of_a_clean_shutdown_is_named(
    stopped: Replicas, caplog: pytest.LogCaptureFixture
) -> None:
    (stopped.directory / CLEAN_SHUTDOWN).write_bytes(b"\xff")
    again = await started(stopped)
    assert again.manager.clean_shutdown_epoch == -1
    assert any("is damaged" in message for message in caplog.messages)


@pytest.mark.parametrize("name", [FLUSHED_LOGS, BROKER_EPOCH])
async def test_a_start_that_could_not_load_the_logs_keeps_flushed_logs(name: str) -> None:
    files, replicas = await serving()
    await replicas.manager.stop()
    before = files.content(DATA / FLUSHED_LOGS)
    files.fail("read", errno.EIO, path=name)
    failed = Replicas(DATA, files=files)
    with pytest.raises(StartError, match=name):
        await failed.manager.load()
    await failed.manager.stop()
    assert files.content(DATA / FLUSHED_LOGS) == before


@pytest.mark.parametrize("name", ["do-not-delete", "orders-01", "backup-9999999999"])
async def test_a_directory_that_the_broker_cannot_have_made_is_left_alone(
    tmp_path: Path, name: str
) -> None:
    """The last number does not fit into a registration."""
    notes = tmp_path / name / "notes.log"
    notes.parent.mkdir()
    notes.write_text("important")
    replicas = Replicas(tmp_path)
    await replicas.manager.load()
    assert not list(replicas.manager.stored_partitions())
    replicas.publish(partition_image())
    assert notes.exists()
