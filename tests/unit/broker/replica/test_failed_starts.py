"""A start that fails at any step disarms no check of the next one."""

import errno
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random
from uuid import UUID

import pytest

from broker.replica.disk.last_use import BOOT_ID, BROKER_EPOCH
from klamm.common.errors import StartError
from klamm.common.ids import NO_NODE
from klamm.common.request_limits import INCARNATIONS_MAX
from klamm.storage.checkpoint import CLEAN_SHUTDOWN
from tests.sim.disk import PowerCutError, SimFiles
from tests.unit.broker.api.worlds import EPOCHS, ME, THREE, TWO, Replicas, partition_image
from tests.unit.broker.replica.disks import DATA, save_checkpoints, serving, start

SEGMENT = DATA / "orders-0" / f"{0:020d}.log"
ELIGIBLE = partition_image(leader=NO_NODE, leader_epoch=2, isr=())._replace(elr=(ME,))
ELSEWHERE = partition_image(replicas=(TWO, THREE), leader=TWO, leader_epoch=2)
PERHAPS = [(0, None, True)]
CERTAIN = [(0, None, False)]


async def stop(files: SimFiles, replicas: Replicas) -> None:
    await replicas.manager.stop()


async def cut_the_power(files: SimFiles, replicas: Replicas) -> None:
    files.crash(Random(0))


async def cut_the_power_of_the_released_version(files: SimFiles, replicas: Replicas) -> None:
    files.crash(Random(0))
    files.replace_content(replicas.directory / BOOT_ID, b"monday\n")


async def tear_the_last_batch(files: SimFiles, replicas: Replicas) -> None:
    files.replace_content(SEGMENT, files.content(SEGMENT)[:-3])


async def damage_a_length(files: SimFiles, replicas: Replicas) -> None:
    """And all else by which recovery could find the end of the last batch."""
    content = files.content(SEGMENT)
    files.replace_content(SEGMENT, content[: len(content) // 2] + b"\xff" * 80)


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [True, False], ids=["killed", "stops"])
@pytest.mark.parametrize(
    ("end", "boot_id", "reports"),
    [
        (stop, "tuesday", []),
        (cut_the_power, "tuesday", []),
        (cut_the_power_of_the_released_version, "tuesday", PERHAPS),
        (tear_the_last_batch, "monday", PERHAPS),
        (damage_a_length, "monday", CERTAIN),
    ],
)
async def test_the_next_start_finds_what_the_failed_one_has_found(
    end: Callable[[SimFiles, Replicas], Awaitable[None]],
    boot_id: str,
    reports: list[tuple[int, None, bool]],
    is_killed: bool,
) -> None:
    """It fails at each operation in turn. At last it registers, and ends before the controllers
    have its reports."""
    for operations in range(1_000):
        files, replicas = await serving()
        await end(files, replicas)
        files.kill()
        has_loaded = await fail_to_start(files, boot_id, operations, is_killed=is_killed)
        replicas = await start(files, boot_id)
        assert replicas.manager.previous_broker_epoch == EPOCHS[ME], operations
        replicas.publish(ELIGIBLE)
        assert replicas.losses.reported == reports, operations
        if has_loaded:
            return
    raise AssertionError("the start has never got through")


async def fail_to_start(files: SimFiles, boot_id: str, operations: int, *, is_killed: bool) -> bool:
    """Returns whether the start has needed no more than this many operations."""
    replicas = Replicas(DATA, boot_id, files)
    replicas.losses.are_all_received = False
    files.crash_at_operation = files.operations + operations
    has_loaded = False
    with suppress(PowerCutError):
        await replicas.manager.load()
        replicas.publish(ELIGIBLE)
        has_loaded = True
    files.crash_at_operation = None
    if not is_killed:
        await replicas.manager.stop()
    files.kill()
    return has_loaded


@pytest.mark.slow
async def test_the_mark_of_a_clean_shutdown_is_gone_for_good_after_a_start() -> None:
    """Also if the start before was killed right after it had removed the mark."""
    for operations in range(30):
        files, replicas = await serving()
        await replicas.manager.stop()
        await fail_to_start(files, "monday", operations, is_killed=True)
        await start(files)
        assert DATA / CLEAN_SHUTDOWN not in files.durable()


async def test_a_loss_is_not_reported_again_once_the_controllers_know() -> None:
    files, replicas = await serving()
    await damage_a_length(files, replicas)
    files.kill()
    replicas = await start(files)
    replicas.publish(ELIGIBLE)
    await save_checkpoints(replicas)
    assert replicas.losses.reported == CERTAIN
    files.crash(Random(0))
    replicas = await start(files)
    replicas.publish(ELIGIBLE)
    assert replicas.losses.reported == []


async def test_nothing_is_cut_off_if_that_cannot_be_marked() -> None:
    files, replicas = await serving()
    await damage_a_length(files, replicas)
    files.kill()
    before = files.content(SEGMENT)
    files.fail("open", errno.ENOSPC, path="lost", once=False)
    await start(files)
    assert files.content(SEGMENT) == before


@pytest.mark.slow
async def test_registrations_are_remembered_until_an_epoch_is_written() -> None:
    files, _ = await serving()
    ids = [UUID(int=number) for number in range(INCARNATIONS_MAX + 2)]
    for count, incarnation_id in enumerate(ids):
        files.crash(Random(count))
        replicas = await start(files)
        previous = await replicas.manager.note_registration(incarnation_id)
        assert list(previous) == ids[:count][-(INCARNATIONS_MAX - 1) :]
    replicas.publish(ELIGIBLE)
    await save_checkpoints(replicas)
    replicas = await start(files)
    assert await replicas.manager.note_registration(UUID(int=999)) == ()


@pytest.mark.parametrize(("content", "epoch"), [(None, -1), (b"{", 0)], ids=["missing", "damaged"])
async def test_without_the_broker_epoch_nothing_is_deleted(
    content: bytes | None, epoch: int
) -> None:
    """The controllers cannot tell then that they run on an old copy of their disk."""
    files, _ = await serving()
    files.remove(DATA / BROKER_EPOCH)
    if content is not None:
        files.replace_content(DATA / BROKER_EPOCH, content)
    for number in range(2):
        files.kill()
        replicas = await start(files)
        await replicas.manager.note_registration(UUID(int=number))
    assert replicas.manager.previous_broker_epoch == epoch
    replicas.publish(ELSEWHERE)
    assert "orders-0.0-stray" in files.list(DATA)


async def test_an_epoch_that_cannot_be_read_stops_the_start_and_stays() -> None:
    files, _ = await serving()
    before = files.snapshot()
    files.fail("read", errno.EIO, path=BROKER_EPOCH)
    with pytest.raises(StartError, match=f"{BROKER_EPOCH}.* Check the disk"):
        await start(files)
    assert files.snapshot() == before


async def test_a_loss_that_was_accepted_is_not_reported_for_a_directory_that_is_gone() -> None:
    """The broker was refused, and a person has moved its partitions away, but not the checkpoint.
    A report would keep the partition offline, although it has no other replica."""
    files, replicas = await serving()
    await replicas.manager.stop()
    files.rename(SEGMENT.parent, DATA / "moved-stray")
    again = await start(files)
    accepted = partition_image(replicas=(ME,), leader=NO_NODE, leader_epoch=2, isr=())
    again.publish(accepted._replace(unclean_epoch=accepted.leader_epoch))
    assert not again.losses.reported
