"""A broker that has started is ready once it is in sync, and stays so."""

from uuid import UUID

import pytest

from broker.control.first_sync import FirstSync
from klamm.common.ids import NO_NODE, Epoch, NodeId, TopicId
from klamm.common.persistent_map import Map
from klamm.metadata.image import PartitionImage, TopicImage, TopicsImage

ME = NodeId(1)
OTHER = NodeId(2)
IN_SYNC = PartitionImage(0, (ME, OTHER), (OTHER, ME), OTHER, Epoch(0), 0)
BEHIND = IN_SYNC._replace(isr=(OTHER,))
OFFLINE = IN_SYNC._replace(isr=(), leader=NO_NODE)
NOT_MINE = BEHIND._replace(replicas=(OTHER,))


def orders(*partitions: PartitionImage) -> TopicsImage:
    numbered = tuple(each._replace(partition=number) for number, each in enumerate(partitions))
    topic = TopicImage(topic_id=TopicId(UUID(int=1)), name="orders", partitions=numbered)
    return TopicsImage(Map({topic.topic_id: topic}), Map({topic.name: topic.topic_id}))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("images", "waits_for"),
    [
        ([orders(IN_SYNC, OFFLINE, NOT_MINE)], []),
        ([orders(IN_SYNC, BEHIND)], ["orders-1"]),
        ([orders(BEHIND), orders(BEHIND, BEHIND, BEHIND)], ["orders-0 and 2 more"]),
        ([orders(BEHIND), orders(IN_SYNC), orders(BEHIND)], []),
    ],
)
def test_it_waits_once_for_its_partitions_that_have_a_leader(
    images: list[TopicsImage], waits_for: list[str]
) -> None:
    *_, reasons = map(FirstSync(ME).not_ready, images)
    assert [reason.text.partition("ISR of ")[2] for reason in reasons] == waits_for
