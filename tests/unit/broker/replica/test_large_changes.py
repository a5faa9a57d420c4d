"""A change of many partitions is applied in turns and in order, and is one line in the log."""

import asyncio
import logging
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from broker.control.publications import IMMEDIATE_STEPS_MAX, AppliedMetadata, Publications
from broker.replica.disk.pending_partitions import IMMEDIATE_CREATIONS_MAX
from klamm import node
from klamm.common import time_slices
from klamm.metadata.image import PartitionImage, TopicsImage
from klamm.metadata.loader import MetadataLoader
from klamm.telemetry.logs import LINES_PER_CHANGE_MAX
from tests.deadline import DEADLINE_MS, DEADLINE_S
from tests.unit.broker.api.worlds import TOPIC, TWO, Delta, Replicas, partition_image

MANY = LINES_PER_CHANGE_MAX + 1
assert MANY <= IMMEDIATE_CREATIONS_MAX


def publication(name: str, step_count: int, happened: list[str]) -> Iterator[None]:
    for _ in range(step_count):
        yield
        happened.append(name)
    happened.append(f"{name} is applied")


def test_a_small_change_is_applied_at_once() -> None:
    happened: list[str] = []
    Publications().add(publication("small", IMMEDIATE_STEPS_MAX - 1, happened))
    assert happened[-1] == "small is applied"


async def test_a_large_change_yields_and_is_not_overtaken(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time_slices, "TIME_SLICE_MS", 0)
    happened: list[str] = []
    publications = Publications()
    publications.add(publication("large", 2 * IMMEDIATE_STEPS_MAX, happened))
    publications.add(publication("small", 1, happened))
    running = asyncio.create_task(publications.run())
    asyncio.get_running_loop().call_soon(happened.append, "other work")
    async with asyncio.timeout(DEADLINE_S):
        await publications.wait_complete()
    await node.cancel_and_wait([running])
    assert happened[-3:] == ["large is applied", "small", "small is applied"]
    assert happened.index("other work") < IMMEDIATE_STEPS_MAX + 2
    assert publications.step_count == IMMEDIATE_STEPS_MAX + 1


async def test_a_client_waits_until_a_large_change_is_applied() -> None:
    happened: list[str] = []
    loader = MetadataLoader()
    publications = Publications()
    publications.add(publication("large", 2 * IMMEDIATE_STEPS_MAX, happened))
    metadata = AppliedMetadata(loader, publications)
    with pytest.raises(TimeoutError):
        await metadata.wait_for(loader.end.offset, timeout_ms=1)
    running = asyncio.create_task(publications.run())
    await metadata.wait_for(loader.end.offset, DEADLINE_MS)
    assert happened[-1] == "large is applied"
    await node.cancel_and_wait([running])


def steps_to(replicas: Replicas, partitions: list[PartitionImage]) -> Iterator[None]:
    """The steps that give the topic these partitions."""
    topics = replicas.image.topics
    former = topics.named(TOPIC)
    assert former is not None
    topic = replace(former, partitions=tuple(partitions))
    by_id = topics.by_id.set(topic.topic_id, topic)
    replicas.image = replace(replicas.image, topics=TopicsImage(by_id, topics.by_name))
    return replicas.manager.roles.publish_in_steps(Delta({topic.topic_id: topic}), replicas.image)


def leading(replicas: Replicas) -> int:
    return sum(partition.leader is not None for partition in replicas.manager)


@pytest.mark.parametrize("replicas_after", [(TWO,), partition_image().replicas])
def test_a_step_moves_or_drops_one_partition(
    tmp_path: Path, replicas_after: tuple[int, ...]
) -> None:
    replicas = Replicas(tmp_path)
    before = [partition_image(index) for index in range(MANY)]
    replicas.publish(*before)
    moved = [
        partition._replace(leader=TWO, leader_epoch=9, isr=(TWO,), replicas=replicas_after)  # type: ignore[arg-type]
        for partition in before
    ]
    counts = {leading(replicas) for _ in steps_to(replicas, moved)}
    assert counts | {leading(replicas)} == set(range(MANY + 1))


def test_unchanged_partitions_of_a_changed_topic_take_no_steps(tmp_path: Path) -> None:
    replicas = Replicas(tmp_path)
    partitions = [partition_image(index) for index in range(MANY)]
    replicas.publish(*partitions)
    partitions[7] = partition_image(7, leader=TWO, leader_epoch=9)
    assert len(list(steps_to(replicas, partitions))) == 3, "the topic twice, and one partition"
    assert leading(replicas) == MANY - 1


@pytest.mark.parametrize(
    ("count", "lines"),
    [
        (1, ["leading", "following", "replica dropped"]),
        (MANY, ["partitions changed", "partitions changed", "replicas dropped"]),
        (
            IMMEDIATE_CREATIONS_MAX + 9,
            ["partitions changed", "partitions changed", "replicas dropped"],
        ),
    ],
)
def test_a_change_is_one_line_at_info(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, count: int, lines: list[str]
) -> None:
    replicas = Replicas(tmp_path)
    replicas.publish()
    caplog.clear()
    with caplog.at_level(logging.INFO):
        replicas.publish(*(partition_image(index) for index in range(count)))
        while len(replicas.manager) < count:
            replicas.manager.roles.create_next()
        replicas.publish(
            *(partition_image(index, leader=TWO, leader_epoch=9) for index in range(count))
        )
        replicas.remove()
    assert caplog.messages == lines
