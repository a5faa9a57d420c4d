"""What a broker tells the controllers after its machine has lost power."""

import asyncio
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from broker.replica.disk.checkpoint_files import RECOVERY_POINTS
from broker.replica.disk.last_use import ACTIVE_BROKERS
from klamm import node
from klamm.common.ids import NO_NODE, Offset, TopicPartition
from klamm.metadata.records import UncleanRecovery
from klamm.storage import checkpoint
from tests.deadline import wait_until
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import (
    ME,
    THREE,
    TWO,
    Delta,
    Replicas,
    batch,
    partition_image,
    publish,
)
from tests.unit.broker.replica.brokers import fill, restarted

DATA = Path("/data")
NAME = TopicPartition("orders", 0)
SEGMENT = DATA / str(NAME) / f"{0:020d}.log"
ELIGIBLE = partition_image(leader=NO_NODE, leader_epoch=2, isr=())._replace(elr=(ME,))


async def start(files: SimFiles, boot_id: str = "tuesday/1") -> Replicas:
    replicas = Replicas(DATA, boot_id, files)
    await replicas.manager.load()
    return replicas


async def with_half_lost(*, was_flushed: bool = False) -> SimFiles:
    """The disk of a broker that has one of its two committed records left. Broker 3 was fenced."""
    files = SimFiles()
    files.make_directory(DATA)
    replicas = await start(files, "monday/1")
    fenced = replace(replicas.image.brokers[THREE], fenced=True)
    replicas.image = replace(replicas.image, brokers=replicas.image.brokers.set(THREE, fenced))
    replicas.publish(partition_image(isr=(ME,)))
    for value in (b"1", b"2"):
        replicas.partition().append_as_leader(batch(value), requires_min_isr=False)
    running = asyncio.create_task(replicas.manager.run())
    await wait_until(
        lambda: replicas.session.times_ready > 0 and files.exists(DATA / ACTIVE_BROKERS)
    )
    await node.cancel_and_wait([running])
    replicas.partition().log.flush()
    if was_flushed:
        offsets = checkpoint.encode_offsets({NAME: Offset(2)})
        checkpoint.write_atomically(files, DATA / RECOVERY_POINTS, offsets)
    files.crash(Random(0))
    content = files.content(SEGMENT)
    files.replace_content(SEGMENT, content[: len(content) // 2])
    return files


async def test_a_short_log_is_reported_with_its_end_and_the_brokers_that_ran() -> None:
    replicas = await start(await with_half_lost())
    replicas.publish(ELIGIBLE)
    assert replicas.losses.power_failures == {0: (ME, TWO)}
    assert replicas.losses.ends[0] == (ME, replicas.session.broker_epoch, 1, 1, 2, False)


async def test_an_end_is_reported_when_the_broker_becomes_active(tmp_path: Path) -> None:
    """Its unfencing does not change a partition whose only eligible replica is down."""
    replicas = Replicas(tmp_path)
    fill(replicas)
    replicas = await restarted(replicas)
    active = replicas.image.brokers
    fenced = active.set(ME, replace(active[ME], fenced=True))
    replicas.image = replace(replicas.image, brokers=fenced)
    replicas.publish(ELIGIBLE._replace(elr=(TWO,)))
    assert not replicas.losses.ends
    unfenced = replace(replicas.image, brokers=active)
    publish(replicas.manager, Delta(brokers_changed={ME: active[ME]}), unfenced)
    assert replicas.losses.ends[0].offset == 1


async def test_an_end_that_the_controllers_know_is_not_reported_again() -> None:
    replicas = await start(await with_half_lost())
    replicas.publish(ELIGIBLE)
    end = replicas.losses.ends.pop(0)
    replicas.publish(ELIGIBLE._replace(recovery=UncleanRecovery(ends=(end,))))
    assert not replicas.losses.ends
    former = end._replace(broker_epoch=Offset(end.broker_epoch - 1))
    replicas.publish(ELIGIBLE._replace(recovery=UncleanRecovery(ends=(former,))))
    assert replicas.losses.ends == {0: end}


@pytest.mark.parametrize("was_flushed", [False, True])
async def test_a_loss_is_still_reported_when_the_leader_turns_out_dead(was_flushed: bool) -> None:
    replicas = await start(await with_half_lost(was_flushed=was_flushed))
    replicas.publish(partition_image(leader=TWO, leader_epoch=2, isr=(TWO,)))
    assert not replicas.losses.reported
    replicas.publish(partition_image(leader=NO_NODE, leader_epoch=3, isr=()))
    end = replicas.losses.ends[0]
    assert (end.high_watermark, end.is_damaged) == (2, was_flushed)


async def test_with_a_damaged_list_all_brokers_may_have_run() -> None:
    files = await with_half_lost()
    files.damage(DATA / ACTIVE_BROKERS, 0, 1)
    replicas = await start(files)
    replicas.publish(ELIGIBLE)
    assert replicas.losses.power_failures == {0: (ME, TWO, THREE)}


@pytest.mark.parametrize(
    ("boot_id", "was_flushed", "is_removed", "is_explained"),
    [
        ("monday/1", False, False, False),
        ("monday/2", False, False, False),
        ("tuesday/1", True, False, False),
        ("tuesday/1", True, True, False),
        ("tuesday/1", False, True, True),
    ],
)
async def test_only_a_reboot_explains_a_loss_and_only_of_unflushed_records(
    boot_id: str, was_flushed: bool, is_removed: bool, is_explained: bool
) -> None:
    files = await with_half_lost(was_flushed=was_flushed)
    if is_removed:
        for entry in files.list(SEGMENT.parent):
            files.remove(SEGMENT.parent / entry)
        files.remove_directory(SEGMENT.parent)
    replicas = await start(files, boot_id)
    replicas.publish(ELIGIBLE)
    assert replicas.losses.reported == [(0, None, False)]
    assert bool(replicas.losses.power_failures) == is_explained


async def test_the_recovery_point_of_a_deleted_topic_is_no_sign_of_damage() -> None:
    """The topic was created again, and the power failure has undone the new directory."""
    files = await with_half_lost(was_flushed=True)
    files.rename(SEGMENT.parent, DATA / f"{NAME}.{'0' * 32}-delete")
    await start(files)  # This start removes the directory, and fails.
    files.kill()
    replicas = await start(files)
    replicas.publish(ELIGIBLE)
    assert replicas.losses.power_failures == {0: (ME, TWO)}
