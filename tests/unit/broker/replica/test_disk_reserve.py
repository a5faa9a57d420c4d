"""A broker refuses records while there is still room for controllers and for its own files."""

import asyncio
import errno
import logging
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from broker.replica.context import SHORTAGE_MS
from broker.replica.disk_reserve import PARTITION_BYTES, DiskReserve, Priority
from broker.replica.follower import PartitionResponse
from klamm.common.errors import DISK_FULL, ApiError, ErrorCode, NoSpaceError
from klamm.common.ids import Epoch, Offset
from klamm.storage.record_batch import assign_offsets
from tests.deadline import wait_until
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import ME, TOPIC, TWO, Replicas, batch, partition_image
from tests.unit.broker.replica.disks import CompactedPartition, refused, replicas_on

MIB = 1024 * 1024
RESERVED_BYTES = 64 * MIB
SMALL_DISK_BYTES = 80_000
"""Its reserve is 10,000 bytes."""


class Disk:
    def __init__(self, total_bytes: int) -> None:
        self.total_bytes = total_bytes
        self.free_bytes = total_bytes

    def reserve(self, partitions: int = 0) -> DiskReserve:
        return DiskReserve(
            "/data", lambda: (self.free_bytes, self.total_bytes), RESERVED_BYTES, lambda: partitions
        )

    def fill(self, reserves: list[DiskReserve], size_bytes: int, priority: Priority) -> None:
        """Let brokers write in turns, until each was refused."""
        writing = list(reserves)
        while writing:
            reserve = writing.pop(0)
            try:
                reserve.allocate(size_bytes, priority)
            except NoSpaceError:
                continue
            self.free_bytes -= size_bytes
            writing.append(reserve)


@pytest.mark.parametrize(
    ("total_bytes", "partitions", "reserve_bytes"),
    [
        (64 * MIB, 0, 8 * MIB),
        (64 * MIB, 1_000, 8 * MIB),
        (1024 * MIB, 0, RESERVED_BYTES),
        (1024 * MIB, 1_000, RESERVED_BYTES + 1_000 * PARTITION_BYTES),
    ],
)
def test_clients_leave_the_reserve_and_upkeep_half_of_it(
    total_bytes: int, partitions: int, reserve_bytes: int
) -> None:
    disk = Disk(total_bytes)
    reserve = disk.reserve(partitions)
    disk.fill([reserve], 50_000, Priority.CLIENTS)
    assert 0 <= disk.free_bytes - reserve_bytes < 50_000
    disk.fill([reserve], 50_000, Priority.MAINTENANCE)
    assert 0 <= disk.free_bytes - reserve_bytes // 2 < 50_000


def test_brokers_that_share_a_disk_leave_most_of_the_reserve() -> None:
    disk = Disk(1024 * MIB)
    disk.fill([disk.reserve() for _ in range(9)], 50_000, Priority.CLIENTS)
    assert disk.free_bytes > RESERVED_BYTES * 0.85


def test_the_disk_counts_as_full_until_the_refused_write_would_fit() -> None:
    disk = Disk(1024 * MIB)
    reserve = disk.reserve()
    disk.free_bytes = RESERVED_BYTES + 1_000
    reserve.check()
    with pytest.raises(NoSpaceError, match=f"{RESERVED_BYTES} are reserved"):
        reserve.allocate(2_000, Priority.CLIENTS)
    reserve.allocate(10, Priority.CLIENTS)
    with pytest.raises(NoSpaceError):
        reserve.check()
    disk.free_bytes += 1_000
    reserve.check()


def _unreadable() -> tuple[int, int]:
    raise OSError(errno.ENOSYS, "not implemented")


@pytest.mark.parametrize("room", [lambda: (0, 0), _unreadable])
def test_a_file_system_of_unknown_size_has_no_reserve(room: Callable[[], tuple[int, int]]) -> None:
    reserve = DiskReserve("/data", room, RESERVED_BYTES, lambda: 0)
    reserve.allocate(1024 * MIB, Priority.CLIENTS)
    reserve.check()
    assert reserve.segment_bytes_max() > 1024 * MIB


@pytest.mark.parametrize(
    ("total_bytes", "segment_bytes"),
    [(4 * MIB, MIB), (1024 * MIB, 64 * MIB), (100 * 1024 * MIB, 1024 * MIB)],
)
def test_a_segment_takes_only_a_part_of_the_disk(
    tmp_path: Path, total_bytes: int, segment_bytes: int
) -> None:
    replicas = replicas_on(tmp_path, SimFiles(capacity=total_bytes))
    replicas.publish(partition_image(replicas=(ME,)))
    assert replicas.partition().log.config.segment_bytes == segment_bytes


def leave_free(replicas: Replicas, files: SimFiles, free_bytes: int) -> None:
    """Let another process use the rest of a small disk."""
    files.capacity = SMALL_DISK_BYTES
    ballast = replicas.directory / "ballast"
    files.replace_content(ballast, b"")
    files.replace_content(ballast, bytes(files.disk_space(ballast)[0] - free_bytes))
    replicas.manager._context.check_shortages()


def test_a_follower_stops_later_than_a_leader(tmp_path: Path) -> None:
    files = SimFiles()
    replicas = replicas_on(tmp_path, files)
    replicas.publish(partition_image(0, replicas=(ME,)), partition_image(1, leader=TWO))
    follower = replicas.partition(1)
    position = follower.fetch_position()
    assert position is not None
    records = batch(b"first")
    assign_offsets(records, Offset(0), Epoch(1))
    response = PartitionResponse(position=position, has_records=True, high_watermark=Offset(1))
    leave_free(replicas, files, 5_000)
    assert follower.on_fetch_response(response, records) is ErrorCode.KAFKA_STORAGE_ERROR
    leave_free(replicas, files, 10_000)
    refused(replicas.partition(0))
    assert follower.on_fetch_response(response, records) is ErrorCode.NONE


def test_new_partitions_wait_for_room(tmp_path: Path) -> None:
    files = SimFiles()
    replicas = replicas_on(tmp_path, files)
    leave_free(replicas, files, 5_000)
    replicas.publish(partition_image(replicas=(ME,)))
    assert replicas.manager.partition(TOPIC, 0) is None
    leave_free(replicas, files, 50_000)
    replicas.manager.roles.retry_creations()
    replicas.manager.roles.create_next()
    replicas.partition().append_as_leader(batch(b"first"), requires_min_isr=False)


async def test_compaction_waits_for_room_and_says_so_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    world = CompactedPartition(tmp_path)
    world.produce(Random(0), 50)
    size_bytes = world.partition.log.size_bytes
    leave_free(world.replicas, world.files, 5_000)
    for _ in range(3):
        await world.compact()
    assert world.partition.log.size_bytes == size_bytes
    assert caplog.messages.count("failed to compact log") == 1
    leave_free(world.replicas, world.files, 10_000)
    await world.compact()
    assert world.partition.log.size_bytes < size_bytes


def test_a_full_disk_is_logged_once_however_long_it_lasts(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    files = SimFiles()
    replicas = replicas_on(tmp_path, files)
    replicas.publish(partition_image(replicas=(ME,)))
    caplog.clear()
    for _ in range(3):
        leave_free(replicas, files, 10_000)
        assert replicas.manager.shortage_message(DISK_FULL)
        refused(replicas.partition())
        replicas.clock.now_ms += 2 * SHORTAGE_MS
    leave_free(replicas, files, 50_000)
    assert not replicas.manager.shortage_message(DISK_FULL)
    assert caplog.messages == ["disk full: rejecting writes", "accepting writes again"]


@pytest.mark.slow
async def test_a_lower_retention_frees_a_full_disk_although_nobody_writes(tmp_path: Path) -> None:
    """And not only at the next log.retention.check.interval.ms."""
    files = SimFiles(capacity=SMALL_DISK_BYTES)
    replicas = replicas_on(tmp_path, files)
    image = partition_image(replicas=(ME,))
    replicas.publish(image)
    with pytest.raises(ApiError, match="reserved"):  # noqa: PT012 - until it is refused
        while True:
            replicas.partition().append_as_leader(batch(bytes(1_000)), requires_min_isr=False)
    replicas.publish(image, configs={"retention.bytes": "0"})
    running = asyncio.create_task(replicas.manager.run())
    async with asyncio.timeout(20):  # The first regular check comes after 30 s.
        await wait_until(lambda: files.disk_space(tmp_path)[0] > SMALL_DISK_BYTES / 2)
    running.cancel()
    await asyncio.wait([running])
    replicas.partition().append_as_leader(batch(bytes(1_000)), requires_min_isr=False)
