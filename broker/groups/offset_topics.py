"""Decides whether an offset belongs to the topic that has its name now (decision 64). Pure.

the offset's topic id      the offset
is in the metadata         is valid
was deleted                is stale: nobody gets it, and its tombstone is written later
is not there yet           is valid, and no offset for the former topic may replace it
was not stored             is valid, until this coordinator sees a deletion of that name
"""

from collections.abc import Iterable, Mapping

from broker.groups.group_records import Committed
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import LOG_START
from klamm.common.metadata.image import MetadataImage

Place = tuple[str, int]
"""A topic and a partition."""


class OffsetTopics:
    """What one partition of `__consumer_offsets` knows about the topics of its offsets."""

    def __init__(self) -> None:
        self._metadata_offset = LOG_START
        """The latest metadata with which an offset was stored."""
        self._without_ids: set[str] = set()
        """Topics for which an older broker has stored offsets."""
        self._deleted: set[str] = set()
        """Those that were deleted since. Offsets for their successors all have an id."""

    def on_replayed(self, topic: str, offset: Committed) -> None:
        """The log has this offset for a topic with this name."""
        if offset.topic is None:
            self._without_ids.add(topic)
        elif offset.topic.metadata_offset > self._metadata_offset:
            self._metadata_offset = offset.topic.metadata_offset

    def on_deleted(self, topics: set[str], *, is_loaded: bool) -> None:
        """Topics with these names were deleted. `is_loaded`: all of the log was replayed."""
        self._deleted |= topics & self._without_ids if is_loaded else topics

    def is_stale(self, place: Place, offset: Committed, image: MetadataImage) -> bool:
        """Whether the offset is known to be that of a deleted topic."""
        if offset.topic is None:
            return place[0] in self._deleted
        return offset.topic.is_deleted(image)

    def is_behind(self, image: MetadataImage) -> bool:
        """Whether a former coordinator had later metadata than these."""
        return image.provenance.offset < self._metadata_offset


def check_not_older(
    offsets: Mapping[Place, Committed],
    known: Iterable[tuple[Place, Committed]],
    image: MetadataImage,
) -> None:
    """Check that new offsets, for topics of `image`, replace no known offset of a later topic.

    Raises:
        ApiError: COORDINATOR_LOAD_IN_PROGRESS, so that the client retries.
    """
    for place, offset in known:
        topic = offset.topic
        if place not in offsets or topic is None or topic.is_deleted(image):
            continue
        if topic.topic_id not in image.topics.by_id:
            why = f"{place[0]!r} was created again, and this broker's metadata do not have it yet"
            raise ApiError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, why)
