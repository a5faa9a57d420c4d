"""A broker stops only for controllers that know neither its directory nor any of its topics."""

from uuid import UUID

import pytest

from controller.plan import brokers
from klamm.common.ids import DirectoryId, NodeId, TopicId, TopicPartition
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.metadata.strays import TOPICS_SHOWN_MAX, is_foreign, summarize_by_topic
from tests.unit.controller.plan.views import TOPIC, cluster, replayed, with_topic

ME = NodeId(1)
VIEW = with_topic(cluster(), ((2, 3), (2, 3), 2))
UNREGISTERED = replayed(VIEW, brokers.unregister(VIEW, ME).records).image
REGISTERED_DIRECTORY = VIEW.image.brokers[ME].log_dirs[0]
ANOTHER_DIRECTORY = DirectoryId(UUID(int=7))
UNKNOWN_TOPIC = TopicId(UUID(int=8))


@pytest.mark.parametrize(
    ("image", "directory", "stored", "expected"),
    [
        pytest.param(VIEW.image, REGISTERED_DIRECTORY, [UNKNOWN_TOPIC], False, id="known disk"),
        pytest.param(VIEW.image, ANOTHER_DIRECTORY, [UNKNOWN_TOPIC], True, id="same node id"),
        pytest.param(VIEW.image, ANOTHER_DIRECTORY, [], False, id="empty disk"),
        pytest.param(EMPTY, REGISTERED_DIRECTORY, [TOPIC], True, id="begun anew"),
        pytest.param(
            UNREGISTERED, REGISTERED_DIRECTORY, [UNKNOWN_TOPIC, TOPIC], False, id="one known topic"
        ),
    ],
)
def test_is_foreign(
    image: MetadataImage, directory: DirectoryId, stored: list[TopicId], expected: bool
) -> None:
    assert is_foreign(image, ME, [directory], stored) is expected


def test_internal_topics_do_not_crowd_others_out_of_a_message() -> None:
    partitions = [TopicPartition("__consumer_offsets", number) for number in range(50)]
    text = summarize_by_topic([*partitions, TopicPartition("orders", 0)])
    assert text == "orders (1 partition), __consumer_offsets (50 partitions)"
    many = [TopicPartition(f"topic-{number}", 0) for number in range(TOPICS_SHOWN_MAX + 3)]
    assert summarize_by_topic(many).endswith("(1 partition) and 3 more")
