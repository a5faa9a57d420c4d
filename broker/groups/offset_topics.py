"""Detects committed offsets that belong to a deleted topic of the same name (decision 64).

Each offset records the id of its topic:

- If the id is in the metadata, the offset is valid.
- If that topic was deleted, the offset is stale. It is never returned, and is deleted later.
- If this broker has not learned of the id yet, its metadata is behind, and the offset is valid. The
  broker may still know an older topic with the same name, but a commit for that older topic cannot
  overwrite the offset.
"""

from collections.abc import Iterable, Mapping

from broker.groups.group_records import CommittedOffset
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import PartitionKey
from klamm.metadata.image import MetadataImage


def check_not_older(
    offsets: Mapping[PartitionKey, CommittedOffset],
    existing: Iterable[tuple[PartitionKey, CommittedOffset]],
    image: MetadataImage,
) -> None:
    """Check that new offsets for the topics in `image` would not replace a later topic's offsets.

    Raises:
        ApiError: COORDINATOR_LOAD_IN_PROGRESS, so that the client retries.
    """
    for key, offset in existing:
        topic = offset.topic
        if key not in offsets or topic.is_deleted(image):
            continue
        if topic.topic_id not in image.topics.by_id:
            why = f"{key[0]!r} was recreated, and this broker's metadata does not include it yet"
            raise ApiError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, why)
