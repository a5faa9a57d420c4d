"""A restored state equals the backup, but ids and epochs that were used since are not used
again."""

from dataclasses import replace
from random import Random

import pytest

from controller.plan.producer_ids import IDS_PER_MS
from controller.recovery.epoch_bump import bump_epochs, epoch_jump
from klamm.common.ids import EPOCH_JUMP, Epoch, Offset, OffsetAndEpoch
from klamm.common.persistent_map import Map
from klamm.metadata.image import (
    EMPTY,
    MetadataImage,
    TopicImage,
    TopicsImage,
)
from tests.clock import FakeClock
from tests.unit.controller.recovery.directories import HISTORY, OFFSET_JUMP, bumped
from tests.unit.klamm.metadata.histories import history

CLOCK_ID = FakeClock().wall_ms() * IDS_PER_MS


def expected_after(image: MetadataImage) -> MetadataImage:
    """The result of `bumped` for an image with small epochs."""
    by_id = {topic.topic_id: _with_late_epochs(topic) for topic in image.topics.by_id.values()}
    brokers = {id_: replace(broker, history_id=HISTORY) for id_, broker in image.brokers.items()}
    end = Offset(image.provenance.offset + OFFSET_JUMP)
    return replace(
        image,
        brokers=Map(brokers),
        topics=TopicsImage(Map(by_id), image.topics.by_name),
        next_producer_id=CLOCK_ID,
        provenance=replace(image.provenance, offset=end),
        unchanged_since=Map({topic.name: end for topic in image.topics}),
    )


def _with_late_epochs(topic: TopicImage) -> TopicImage:
    partitions = tuple(
        partition._replace(leader_epoch=Epoch(EPOCH_JUMP), partition_epoch=EPOCH_JUMP)
        for partition in topic.partitions
    )
    return replace(topic, partitions=partitions)


def leader_epochs(image: MetadataImage) -> set[int]:
    return {partition.leader_epoch for topic in image.topics for partition in topic.partitions}


@pytest.mark.parametrize("seed", range(6))
def test_only_epochs_and_ids_change(seed: int) -> None:
    _, image = history(Random(seed), 300)
    assert bumped(image) == expected_after(image)


def test_each_restore_has_later_epochs_whichever_backup_it_takes() -> None:
    _, original = history(Random(3), 300)
    now_ms = 1_796_225_600_000
    first = bump_epochs(original, now_ms, HISTORY)
    second = bump_epochs(first, now_ms + 100_000, HISTORY)
    third = bump_epochs(original, now_ms + 200_000, HISTORY)
    with_slow_clock = bump_epochs(third, 0, HISTORY)
    epochs = [leader_epochs(image) for image in (first, second, third, with_slow_clock)]
    assert epochs == [{30_000_000}, {30_000_100}, {30_000_200}, {31_000_200}]


def test_a_later_restore_jumps_further_within_limits() -> None:
    in_2027_ms = 1_800_000_000_000
    assert epoch_jump(in_2027_ms + 60_000) == epoch_jump(in_2027_ms) + 60
    assert epoch_jump(0) == EPOCH_JUMP
    assert epoch_jump(2**60) < 2**30


def test_ids_increase_even_in_an_empty_state() -> None:
    """There may have been producers and topics after the backup."""
    assert bumped(EMPTY).next_producer_id == CLOCK_ID
    assert bumped(EMPTY).provenance.offset == OFFSET_JUMP


def test_a_slow_clock_does_not_lower_producer_ids() -> None:
    assert bumped(replace(EMPTY, next_producer_id=CLOCK_ID + 1)).next_producer_id == CLOCK_ID + 1


def test_an_error_if_no_higher_epoch_or_offset_is_left() -> None:
    with pytest.raises(OverflowError):
        bumped(replace(EMPTY, provenance=OffsetAndEpoch(Epoch(1), Offset(2**63 - 1))))
    _, image = history(Random(3), 300)
    late = next(topic for topic in image.topics if topic.partitions)
    last = late.partitions[0]._replace(leader_epoch=Epoch(2**31 - 1))
    topic = replace(late, partitions=(last, *late.partitions[1:]))
    topics = TopicsImage(image.topics.by_id.set(topic.topic_id, topic), image.topics.by_name)
    with pytest.raises(OverflowError, match="no epoch is left"):
        bumped(replace(image, topics=topics))
