"""What a broker reports after its machine has gone down: nothing, unless records may be gone."""

from pathlib import Path
from random import Random

import pytest

from broker.replica.disk.last_use import BOOT_ID
from broker.replica.disk.log_directory import PARTITION_METADATA
from broker.replica.follower import PartitionResponse
from klamm.common.ids import NO_NODE, Epoch, Offset
from klamm.storage.record_batch import assign_offsets
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import ME, TWO, Replicas, batch, partition_image
from tests.unit.broker.replica.brokers import append
from tests.unit.broker.replica.disks import DATA, start

NOTHING: list[tuple[int, None, bool]] = []
PERHAPS_LOST = [(0, None, True)]
LOST = [(0, None, False)]


async def booted(directory: Path, boot_id: str) -> Replicas:
    replicas = Replicas(directory, boot_id)
    await replicas.manager.load()
    return replicas


async def with_two_committed_records(directory: Path) -> Replicas:
    replicas = await booted(directory, "monday/original")
    replicas.publish(partition_image(replicas=(ME, TWO), isr=(ME,)))
    append(replicas, b"1", b"2")
    await replicas.manager.save_log_starts()
    return replicas


async def reports_at_start(directory: Path, boot_id: str = "tuesday/original") -> object:
    replicas = await booted(directory, boot_id)
    replicas.publish(partition_image(replicas=(ME, TWO), leader=NO_NODE))
    return replicas.losses.reported


def segment_of(directory: Path) -> Path:
    (path,) = (directory / "orders-0").glob("*.log")
    return path


def make_it_the_released_versions(directory: Path) -> None:
    (directory / BOOT_ID).write_text("monday/original\n")


async def test_a_power_failure_is_like_a_kill(tmp_path: Path) -> None:
    await with_two_committed_records(tmp_path)
    assert await reports_at_start(tmp_path) == NOTHING


@pytest.mark.parametrize(
    ("tail", "expected"), [("cut short", NOTHING), ("zeros", NOTHING), ("flipped", PERHAPS_LOST)]
)
async def test_an_unflushed_write_may_be_torn(tmp_path: Path, tail: str, expected: object) -> None:
    """A power failure flips no bits, so that batch may have been flushed and acknowledged."""
    replicas = await with_two_committed_records(tmp_path)
    flushed = segment_of(tmp_path).read_bytes()
    replicas.hold_flushes()
    append(replicas, b"x" * 2_000)
    written = segment_of(tmp_path).read_bytes()
    torn = {
        "cut short": written[:-700],
        "zeros": flushed.ljust(len(written), b"\0"),
        "flipped": written[:-700] + b"y" + written[-699:],
    }
    segment_of(tmp_path).write_bytes(torn[tail])
    assert await reports_at_start(tmp_path) == expected
    assert segment_of(tmp_path).read_bytes() == flushed


@pytest.mark.parametrize("seed", range(8))
async def test_a_second_power_failure_does_not_hide_a_damaged_tail(seed: int) -> None:
    """Recovery cuts off a batch that may have been acknowledged, before anybody knows of that."""
    files = SimFiles()
    files.make_directory(DATA)
    replicas = await start(files, "monday")
    replicas.publish(partition_image(replicas=(ME, TWO), isr=(ME,)))
    await replicas.manager.save_log_starts()
    append(replicas, b"precious")
    files.crash(Random(seed))
    ((path, data),) = (item for item in files.durable().items() if item[0].suffix == ".log")
    files.damage(path, data.index(b"precious"), 1)
    await start(files, "tuesday")
    files.crash(Random(seed))
    replicas = await start(files, "wednesday")
    replicas.publish(partition_image(replicas=(ME, TWO), leader=NO_NODE))
    assert replicas.losses.reported == PERHAPS_LOST


async def test_a_new_partition_survives_a_remount_without_a_reboot(tmp_path: Path) -> None:
    """Its records are flushed before `partition.metadata` is."""
    replicas = await booted(tmp_path, "monday/original")
    await replicas.manager.save_log_starts()
    replicas.publish(partition_image(replicas=(ME, TWO), isr=(ME,)))
    append(replicas, b"1")
    (tmp_path / "orders-0" / PARTITION_METADATA).write_bytes(b"")
    assert await reports_at_start(tmp_path, "monday/original") == NOTHING


async def test_a_disk_that_has_lied_about_fsync_is_reported(tmp_path: Path) -> None:
    await with_two_committed_records(tmp_path)
    segment_of(tmp_path).write_bytes(b"")
    assert await reports_at_start(tmp_path) == LOST


async def test_a_copy_of_a_running_broker_may_lack_its_later_records(tmp_path: Path) -> None:
    await with_two_committed_records(tmp_path)
    assert await reports_at_start(tmp_path, "tuesday/copy") == PERHAPS_LOST


async def test_the_released_version_may_have_lost_what_it_acknowledged(tmp_path: Path) -> None:
    await with_two_committed_records(tmp_path)
    make_it_the_released_versions(tmp_path)
    assert await reports_at_start(tmp_path) == PERHAPS_LOST


async def test_an_upgrade_after_a_kill_flushes_before_a_reboot_is_trusted(tmp_path: Path) -> None:
    replicas = await with_two_committed_records(tmp_path)
    replicas.hold_flushes()
    append(replicas, b"acknowledged from memory")
    make_it_the_released_versions(tmp_path)
    upgraded = await booted(tmp_path, "monday/original")
    upgraded.hold_flushes()
    upgraded.publish(partition_image(replicas=(ME, TWO), leader=NO_NODE))
    assert upgraded.partition().log.flushed_offset == 3
    await upgraded.manager.checkpoints.save(upgraded.manager)
    assert await reports_at_start(tmp_path) == NOTHING


async def test_a_follower_saves_no_high_watermark_beyond_its_flushed_records(
    tmp_path: Path,
) -> None:
    replicas = await booted(tmp_path, "monday/original")
    replicas.hold_flushes()
    replicas.publish(partition_image(replicas=(ME, TWO), leader=TWO, isr=(TWO,)))
    position = replicas.partition().fetch_position()
    assert position is not None
    records = batch(b"committed without this replica")
    assign_offsets(records, Offset(0), Epoch(1))
    response = PartitionResponse(position=position, high_watermark=Offset(1), has_records=True)
    replicas.partition().on_fetch_response(response, records)
    assert replicas.partition().high_watermark == 1
    await replicas.manager.save_log_starts()
    segment_of(tmp_path).write_bytes(b"")
    assert await reports_at_start(tmp_path) == NOTHING
