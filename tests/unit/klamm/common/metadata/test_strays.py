"""Only controllers that know a broker's log directory can make it delete partitions."""

from uuid import UUID

import pytest

from controller.plan import brokers
from controller.recovery.epoch_bump import bump_epochs
from klamm.common.ids import DirectoryId, NodeId, TopicId
from klamm.common.metadata.image import EMPTY, MetadataImage
from klamm.common.metadata.strays import PartitionId, unconfirmed_strays
from tests.unit.controller.plan.views import TOPIC, cluster, replayed, with_topic

ME = NodeId(1)
VIEW = with_topic(cluster(), ((1, 2), (1, 2), 1), ((2, 3), (2, 3), 2))
REGISTERED_DIRECTORY = VIEW.image.brokers[ME].log_dirs[0]
ANOTHER_DIRECTORY = DirectoryId(UUID(int=7))
ASSIGNED, MOVED_AWAY, DELETED = (TOPIC, 0), (TOPIC, 1), (TopicId(UUID(int=8)), 0)
STORED = [ASSIGNED, MOVED_AWAY, DELETED]


def strays(image: MetadataImage, directory: DirectoryId) -> list[PartitionId]:
    return unconfirmed_strays(image, ME, [directory], STORED)


@pytest.mark.parametrize("image", [VIEW.image, bump_epochs(VIEW.image)], ids=["same", "restored"])
def test_controllers_that_know_the_directory_may_have_anything_deleted(
    image: MetadataImage,
) -> None:
    assert strays(image, REGISTERED_DIRECTORY) == []


def test_controllers_that_have_begun_anew_may_have_nothing_deleted() -> None:
    assert strays(EMPTY, REGISTERED_DIRECTORY) == STORED


def test_the_same_broker_id_and_topic_name_do_not_make_a_directory_known() -> None:
    anew = with_topic(cluster(), ((1,), (1,), 1), topic_id=TopicId(UUID(int=9)))
    assert strays(anew.image, ANOTHER_DIRECTORY) == STORED


def test_an_unregistered_broker_is_asked_only_for_what_is_not_assigned_to_it() -> None:
    after = replayed(VIEW, brokers.unregister(VIEW, ME).records)
    assert strays(after.image, REGISTERED_DIRECTORY) == [MOVED_AWAY, DELETED]
