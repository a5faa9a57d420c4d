"""A restored state equals the backup, but ids and epochs that were used since are not used
again."""

from dataclasses import replace
from random import Random

import pytest

from controller.recovery.epoch_bump import (
    OFFSET_JUMP,
    PARTITION_EPOCHS_JUMP,
    PRODUCER_IDS_JUMP,
    bump_epochs,
)
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.common.metadata.image import (
    EMPTY,
    MetadataImage,
    PartitionImage,
    TopicImage,
    TopicsImage,
)
from klamm.common.persistent_map import Map
from tests.unit.klamm.common.metadata.histories import history


def lowered(image: MetadataImage) -> MetadataImage:
    """Undo the effect of `bump_epochs`."""
    by_id = {topic.topic_id: _lowered(topic) for topic in image.topics.by_id.values()}
    return replace(
        image,
        topics=TopicsImage(Map(by_id), image.topics.by_name),
        next_producer_id=image.next_producer_id - PRODUCER_IDS_JUMP,
        provenance=replace(image.provenance, offset=Offset(image.provenance.offset - OFFSET_JUMP)),
    )


def _lowered(topic: TopicImage) -> TopicImage:
    return replace(topic, partitions=tuple(map(_earlier, topic.partitions)))


def _earlier(partition: PartitionImage) -> PartitionImage:
    return partition._replace(
        leader_epoch=Epoch(partition.leader_epoch - PARTITION_EPOCHS_JUMP),
        partition_epoch=partition.partition_epoch - PARTITION_EPOCHS_JUMP,
    )


@pytest.mark.parametrize("seed", range(6))
def test_only_epochs_and_ids_change(seed: int) -> None:
    _, image = history(Random(seed), 300)
    after = bump_epochs(image)
    assert lowered(after) == image


def test_ids_increase_even_in_an_empty_state() -> None:
    """There may have been producers and topics after the backup."""
    assert bump_epochs(EMPTY).next_producer_id == PRODUCER_IDS_JUMP
    assert bump_epochs(EMPTY).provenance.offset == OFFSET_JUMP


def test_an_error_if_no_higher_epoch_or_id_is_left() -> None:
    with pytest.raises(OverflowError):
        bump_epochs(replace(EMPTY, next_producer_id=2**63 - 1))
    with pytest.raises(OverflowError):
        bump_epochs(replace(EMPTY, provenance=OffsetAndEpoch(Epoch(1), Offset(2**63 - 1))))
    _, image = history(Random(3), 300)
    late = next(topic for topic in image.topics if topic.partitions)
    last = late.partitions[0]._replace(leader_epoch=Epoch(2**31 - 1))
    topic = replace(late, partitions=(last, *late.partitions[1:]))
    topics = TopicsImage(image.topics.by_id.set(topic.topic_id, topic), image.topics.by_name)
    with pytest.raises(OverflowError, match="no epoch is left"):
        bump_epochs(replace(image, topics=topics))
