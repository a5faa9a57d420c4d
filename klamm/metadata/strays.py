"""Detects that the controllers do not recognize a broker's log directory, so the broker must stop.

Controllers that have lost their disks may start over with the same cluster id. They then know
neither the broker's directory id nor any of its topic ids, all of which are random. If the broker
joined them, it would set aside all of its partitions and serve an empty cluster.

`broker/replica/disk/strays.py` handles individual partitions that are no longer assigned to the
broker. See docs/decisions/051-one-rule-for-deleting.md.
"""

from collections import Counter
from collections.abc import Collection, Iterable

from klamm.common.ids import DirectoryId, NodeId, TopicId, TopicPartition
from klamm.metadata.image import MetadataImage

TOPICS_SHOWN_MAX = 20
"""The most topics that a message names."""


def is_foreign(
    image: MetadataImage,
    broker_id: NodeId,
    log_dirs: Collection[DirectoryId],
    stored: Iterable[TopicId],
) -> bool:
    """Whether the broker has partitions, yet `image` knows neither its log directory nor any of
    their topics.

    Args:
        stored: The topic ids of the partitions on the broker's disk.
    """
    registered = image.brokers.get(broker_id)
    if registered is not None and any(log_dir in log_dirs for log_dir in registered.log_dirs):
        return False
    topic_ids = list(stored)
    return bool(topic_ids) and not any(topic_id in image.topics.by_id for topic_id in topic_ids)


def summarize_by_topic(partitions: Iterable[TopicPartition]) -> str:
    """Returns text such as `orders (1 partition), __consumer_offsets (50 partitions)`. Internal
    topics come last."""
    counts = Counter(partition.topic for partition in partitions)
    topics = sorted(counts, key=lambda topic: (topic.startswith("__"), topic))
    text = ", ".join(
        f"{topic} ({counts[topic]} partition{'' if counts[topic] == 1 else 's'})"
        for topic in topics[:TOPICS_SHOWN_MAX]
    )
    if len(topics) > TOPICS_SHOWN_MAX:
        text += f" and {len(topics) - TOPICS_SHOWN_MAX} more"
    return text
