"""A broker deletes a partition only if the metadata prove its deletion, and never lets an empty log
lead in place of records that it cannot identify."""

import asyncio
import errno
import shutil
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from random import Random
from uuid import UUID

import pytest

from broker.replica.disk.checkpoint_files import HIGH_WATERMARKS
from broker.replica.disk.log_directory import PARTITION_METADATA
from broker.replica.disk.strays import ASSIGNMENTS_SUFFIX, HISTORY_ID
from klamm import node
from klamm.common.errors import StartError
from klamm.common.ids import EPOCH_JUMP, NO_NODE, Epoch, Offset
from klamm.metadata import assignment_counts
from klamm.metadata.records import AssignmentCount
from klamm_tools.cli.partition_files import PartitionFiles
from tests.deadline import wait_until
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import ME, TOPIC, TWO, Replicas, partition_image
from tests.unit.broker.replica.brokers import (
    ELSEWHERE,
    HERE,
    OTHER_ID,
    STRAY,
    append,
    directories,
    fill,
    kept,
    restarted,
    started,
)

FIRST_HISTORY = UUID(int=0)
"""That of the brokers in `Replicas`."""
RESTORED = UUID(int=5)


def set_history(replicas: Replicas, history_id: UUID) -> None:
    """Give the broker's registration this id in the next image."""
    own = replace(replicas.image.brokers[ME], history_id=history_id)
    replicas.image = replace(replicas.image, brokers=replicas.image.brokers.set(ME, own))


@pytest.mark.parametrize("is_restarted", [True, False], ids=["at the start", "while running"])
@pytest.mark.parametrize("change", ["moved", "created again", "fewer partitions"])
@pytest.mark.parametrize(("history_id", "expected"), [(FIRST_HISTORY, []), (RESTORED, [STRAY])])
async def test_only_the_followed_history_deletes(
    replicas: Replicas, is_restarted: bool, change: str, history_id: UUID, expected: list[str]
) -> None:
    fill(replicas)
    if is_restarted:
        replicas = await restarted(replicas)
    set_history(replicas, history_id)
    if change == "created again":
        replicas.publish(HERE, topic_id=OTHER_ID)
        assert replicas.partition().log.end_offset == 0
    else:
        replicas.publish(*([ELSEWHERE] if change == "moved" else []))
    assert kept(replicas) == expected


@pytest.mark.parametrize(("history_id", "expected"), [(RESTORED, []), (FIRST_HISTORY, [STRAY])])
async def test_a_new_history_takes_the_place_of_the_former_one(
    replicas: Replicas, history_id: UUID, expected: list[str]
) -> None:
    fill(replicas)
    set_history(replicas, RESTORED)
    replicas.publish(partition_image(leader_epoch=EPOCH_JUMP))
    again = await restarted(replicas)
    set_history(again, history_id)
    again.publish(ELSEWHERE)
    assert kept(again) == expected


def set_assignments(replicas: Replicas, leaderships: Iterable[str]) -> None:
    """Let the next image have these assignments, each by its leadership's id in base 36."""
    counts: tuple[AssignmentCount, ...] = ()
    for leadership in leaderships:
        counts = assignment_counts.next_record(counts, int(leadership, 36)).counts
    replicas.image = replace(replicas.image, assignment_counts=counts)


MANY = [str(number) for number in range(assignment_counts.LEADERSHIPS_MAX)]


@pytest.mark.parametrize("is_restarted", [True, False], ids=["at the start", "while running"])
@pytest.mark.parametrize(
    ("seen", "found", "expected"),
    [
        pytest.param("aab", "aab", [], id="the same"),
        pytest.param("aab", "aabbcd", [], id="continued"),
        pytest.param("", "ab", [], id="the first ones"),
        pytest.param("a", ["a", *MANY[1:]], [], id="long ago"),
        pytest.param("a", ["a", *MANY], [STRAY], id="too long ago"),
        pytest.param("a", "", [STRAY], id="a copy from before all counts"),
        pytest.param("aab", "aaccc", [STRAY], id="a copy from before that leadership"),
        pytest.param("aa", "accc", [STRAY], id="a copy from within it"),
    ],
)
async def test_only_metadata_with_all_seen_assignments_delete(
    replicas: Replicas, is_restarted: bool, seen: str, found: Iterable[str], expected: list[str]
) -> None:
    set_assignments(replicas, seen[:-1])
    replicas.publish(ELSEWHERE)
    set_assignments(replicas, seen)
    fill(replicas)
    if is_restarted:
        replicas = await restarted(replicas)
    set_assignments(replicas, found)
    replicas.publish(ELSEWHERE)
    assert kept(replicas) == expected


@pytest.mark.parametrize(("is_restarted", "expected"), [(True, []), (False, [STRAY])])
async def test_metadata_that_have_gone_back_prove_deletions_only_after_a_start(
    replicas: Replicas, is_restarted: bool, expected: list[str]
) -> None:
    """The image of a running broker may keep a topic that the controllers have forgotten."""
    set_assignments(replicas, "ab")
    fill(replicas)
    if is_restarted:
        replicas = await restarted(replicas)
    set_assignments(replicas, "ac")
    replicas.publish(partition_image(leader_epoch=5))
    again = await restarted(replicas)
    set_assignments(again, "ac")
    again.publish(ELSEWHERE)
    assert kept(again) == expected


@pytest.mark.parametrize("failure", ["none", "rename"])
async def test_a_killed_broker_knows_the_assignment_of_its_newest_partition(failure: str) -> None:
    files = SimFiles()
    directory = Path("/data")
    files.make_directory(directory)
    replicas = Replicas(directory, files=files)
    await replicas.manager.load()
    set_assignments(replicas, "a")
    replicas.publish(ELSEWHERE)
    await replicas.manager.stop()
    replicas = Replicas(directory, files=files)
    await replicas.manager.load()
    set_assignments(replicas, "a")
    replicas.publish(ELSEWHERE)
    if failure != "none":
        files.fail(failure, errno.ENOSPC, once=False)
    set_assignments(replicas, "aa")
    fill(replicas)
    files.heal()
    again = Replicas(directory, files=files)
    await again.manager.load()
    set_assignments(again, "ab")
    again.publish(ELSEWHERE)
    assert STRAY in files.list(directory)


def test_an_unregistered_broker_deletes_nothing(replicas: Replicas) -> None:
    fill(replicas)
    replicas.image = replace(replicas.image, brokers=replicas.image.brokers.delete(ME))
    replicas.remove()
    assert kept(replicas) == ["orders-0"]


@pytest.mark.parametrize("content", [None, b"", b"\xff" * 40])
async def test_without_a_readable_history_id_nothing_is_deleted(
    replicas: Replicas, content: bytes | None
) -> None:
    fill(replicas)
    (replicas.directory / HISTORY_ID).unlink()
    if content is not None:
        (replicas.directory / HISTORY_ID).write_bytes(content)
    again = await restarted(replicas)
    again.publish(ELSEWHERE)
    assert kept(again) == [STRAY]


@pytest.mark.parametrize("name", [None, "damaged.assignments"])
@pytest.mark.parametrize("found", ["", "a"], ids=["an old copy", "the same"])
async def test_without_a_readable_count_nothing_is_deleted(
    replicas: Replicas, name: str | None, found: str
) -> None:
    set_assignments(replicas, "a")
    fill(replicas)
    (path,) = replicas.directory.glob(f"*{ASSIGNMENTS_SUFFIX}")
    path.unlink()
    if name is not None:
        path.with_name(name).touch()
    again = await restarted(replicas)
    set_assignments(again, found)
    again.publish(ELSEWHERE)
    assert kept(again) == [STRAY]


@pytest.mark.slow
@pytest.mark.parametrize("failure", ["none", "rename", "sync_directory", "remove"])
@pytest.mark.parametrize("seed", range(4))
async def test_a_stray_survives_disk_errors_and_a_power_failure(failure: str, seed: int) -> None:
    files = SimFiles()
    directory = Path("/data")
    files.make_directory(directory)
    replicas = Replicas(directory, files=files)
    fill(replicas)
    await replicas.manager.stop()
    for attempt in range(3):
        replicas = Replicas(directory, files=files)
        await replicas.manager.load()
        if attempt == 0 and failure != "none":
            path = "orders-0" if failure == "rename" else ""
            files.fail(failure, errno.EIO, path=path, once=False)
        set_history(replicas, RESTORED)
        replicas.publish(ELSEWHERE)
        files.heal()
        files.crash(Random(seed))
    (segment,) = (path for path, data in files.snapshot().items() if b"precious" in data)
    assert segment.parent.name == STRAY


@pytest.mark.parametrize("is_restarted", [True, False], ids=["at the start", "while running"])
@pytest.mark.parametrize("failure", ["none", "append", "rename"])
async def test_deleted_records_do_not_come_back_from_a_stray(
    tmp_path: Path, is_restarted: bool, failure: str
) -> None:
    files = SimFiles()
    directory = Path("/data")
    files.make_directory(directory)
    replicas = Replicas(directory, files=files)
    replicas.publish(partition_image(replicas=(ME,), isr=(ME,)))
    await replicas.manager.save_log_starts()
    append(replicas, b"deleted")
    append(replicas, b"precious")
    replicas.partition().delete_before(Offset(1))
    replicas.partition().log.flush()
    for _ in range(2):  # If the directory cannot be renamed, the next start does it.
        if is_restarted:
            await replicas.manager.stop()
            replicas = Replicas(directory, files=files)
            await replicas.manager.load()
        if failure != "none":
            files.fail(failure, errno.ENOSPC, path="orders-0", once=False)
        set_history(replicas, RESTORED)
        replicas.publish(ELSEWHERE)
        files.heal()
        failure = "none"
        is_restarted = True
    files.crash(Random(0))
    (stray,) = (directory / name for name in files.list(directory) if name.endswith("-stray"))
    (tmp_path / stray.name).mkdir()
    for name in files.list(stray):
        (tmp_path / stray.name / name).write_bytes(files.content(stray / name))
    records = PartitionFiles(tmp_path / stray.name).records()
    assert [record.value for record in records] == [b"precious"]


async def test_a_former_disk_keeps_the_records_that_it_would_truncate(replicas: Replicas) -> None:
    """The partition went on without them on a new disk, and has got another replica since."""
    fill(replicas)
    again = await restarted(replicas)
    set_history(again, RESTORED)
    image = partition_image(leader=TWO, leader_epoch=5, isr=(TWO,))
    again.publish(image._replace(unclean_epoch=Epoch(3)))
    assert kept(again) == [STRAY]
    assert again.partition().fetch_position() is not None


@pytest.mark.slow
async def test_so_does_a_former_disk_that_has_no_room_to_open_them_at_first() -> None:
    files = SimFiles()
    directory = Path("/data")
    files.make_directory(directory)
    fill(Replicas(directory, files=files))
    files.kill()
    files.fail("open", errno.ENOSPC, path=f"orders-0/{0:020d}.log", once=False)
    again = Replicas(directory, files=files)
    await again.manager.load()
    set_history(again, RESTORED)
    image = partition_image(leader=TWO, leader_epoch=5, isr=(TWO,))
    again.publish(image._replace(unclean_epoch=Epoch(3)))
    assert again.manager.partition(TOPIC, 0) is None
    files.heal()
    running = asyncio.create_task(again.manager.run())
    await wait_until(lambda: again.manager.partition(TOPIC, 0) is not None)
    await node.cancel_and_wait([running])
    (segment,) = (path for path, data in files.snapshot().items() if b"precious" in data)
    assert segment.parent.name == STRAY


async def test_so_does_one_that_cannot_read_them_until_it_is_repaired() -> None:
    files = SimFiles()
    directory = Path("/data")
    files.make_directory(directory)
    fill(Replicas(directory, files=files))
    files.fail("open", errno.EACCES, path=f"orders-0/{0:020d}.log", once=False)
    image = partition_image(leader=TWO, leader_epoch=5, isr=(TWO,))
    for _ in range(2):
        files.kill()
        again = Replicas(directory, files=files)
        await again.manager.load()
        await again.manager.note_registration(RESTORED)
        set_history(again, RESTORED)
        again.publish(image._replace(unclean_epoch=Epoch(3)))
        files.heal()
    assert STRAY in files.list(directory)


async def without_topic_id(replicas: Replicas, content: bytes | None = b"version: 0\n") -> Replicas:
    """Kill the broker, damage the topic id of its partition, and start it again."""
    fill(replicas)
    await replicas.manager.save_log_starts()  # Until a checkpoint, a mark has the topic id, too.
    path = replicas.directory / "orders-0" / PARTITION_METADATA
    path.unlink()
    if content is not None:
        path.write_bytes(content)
    return await started(replicas)


@pytest.mark.parametrize("content", [None, b"", b"version: 0\n"])
async def test_records_without_a_topic_id_are_not_replaced_by_a_log_that_leads(
    replicas: Replicas, content: bytes | None, caplog: pytest.LogCaptureFixture
) -> None:
    again = await without_topic_id(replicas, content)
    before = {path: path.read_bytes() for path in again.directory.glob("orders-0/*")}
    offline = partition_image(leader=NO_NODE, leader_epoch=2, isr=())
    again.publish(offline._replace(elr=(ME,)))
    assert again.losses.reported == [(0, None, False)]
    again.publish(offline._replace(lost=(ME,)))
    again.publish(partition_image(leader_epoch=3, isr=(ME,)))  # An unclean election.
    assert again.manager.partition(TOPIC, 0) is None
    assert {path: path.read_bytes() for path in again.directory.glob("orders-0/*")} == before
    assert any(f"orders-0/{PARTITION_METADATA}" in str(vars(line)) for line in caplog.records)


async def test_records_without_a_topic_id_give_way_once_the_controllers_know(
    replicas: Replicas,
) -> None:
    again = await without_topic_id(replicas)
    led_by_another = partition_image(leader=TWO, leader_epoch=2, isr=(TWO,))
    again.publish(led_by_another)
    assert again.losses.reported == [(0, None, False)]
    assert kept(again) == ["orders-0"]
    again.publish(led_by_another._replace(lost=(ME,), leader_epoch=Epoch(3)))
    assert kept(again) == [STRAY]
    assert again.partition().fetch_position() is not None


async def test_records_without_a_topic_id_do_not_block_the_next_topic_of_that_name(
    replicas: Replicas,
) -> None:
    again = await without_topic_id(replicas)
    again.publish(partition_image(leader=NO_NODE, leader_epoch=2, isr=()))
    again.publish(HERE, topic_id=OTHER_ID)
    assert kept(again) == [STRAY]
    assert again.partition().leader is not None


async def test_a_directory_without_topic_id_and_records_is_no_loss(replicas: Replicas) -> None:
    replicas.publish(HERE)
    await replicas.manager.save_log_starts()
    (replicas.directory / HIGH_WATERMARKS).write_bytes(b"")
    (replicas.directory / "orders-0" / PARTITION_METADATA).write_bytes(b"")
    again = await started(replicas)
    again.publish(HERE)
    assert again.losses.reported == [(0, None, True)]
    assert directories(again) == ["orders-0"]


async def test_the_only_replica_on_a_new_disk_reports_no_loss(replicas: Replicas) -> None:
    """The controllers have accepted it already; a report would take the partition offline."""
    new = await started(replicas)
    image = partition_image(replicas=(ME,), leader=NO_NODE, leader_epoch=3, isr=())
    new.publish(image._replace(unclean_epoch=Epoch(3)), image._replace(partition=1))
    assert new.losses.reported == [(1, None, False)]


async def test_a_checkpoint_that_cannot_be_opened_is_named(replicas: Replicas) -> None:
    fill(replicas)
    await replicas.manager.stop()
    path = replicas.directory / HIGH_WATERMARKS
    path.unlink()
    path.mkdir()  # Permissions would not bind root.
    with pytest.raises(StartError, match=f"{HIGH_WATERMARKS}.* Check the disk"):
        await started(replicas)
    shutil.rmtree(path)
    assert kept(await started(replicas)) == ["orders-0"]
