"""How many replicas a topic gets, and how many of them must be in sync to commit a record.

Controllers, brokers and tools all use these functions. The leader of a partition and the active
controller must agree on the minimum: the controller keeps a replica eligible for leadership only
because the leader commits nothing while the ISR is below it (KIP-966). So the minimum depends only
on the metadata, and never on a node's own configuration. See decision 76.
"""

from collections.abc import Iterable

from klamm.config.dynamic_keys import MIN_INSYNC
from klamm.config.topic_keys import TOPIC_KEYS
from klamm.metadata.image import MetadataImage, PartitionImage
from klamm.metadata.records import ResourceType

SAFE_REPLICATION_FACTOR = 3
"""The fewest replicas that can keep every record on two disks while one broker is down."""

_MIN_INSYNC_KEY = TOPIC_KEYS[MIN_INSYNC]


def replication_factor(configured: int | None, image: MetadataImage) -> int:
    """Return the replication factor of a new topic whose request does not specify one.

    Unless it is `configured`, it is three, or the number of registered brokers if there are fewer.
    Brokers that are down count too, because the topic will outlast their outage.
    """
    if configured is not None:
        return configured
    return max(1, min(SAFE_REPLICATION_FACTOR, len(image.brokers)))


def configured_min_insync(image: MetadataImage, topic: str) -> int | None:
    """Return the topic's `min.insync.replicas`, or else the cluster's, or None if neither is set.

    Raises:
        ValueError: The stored value is invalid. No request can store such a value.
    """
    text = image.config(ResourceType.TOPIC, topic).get(MIN_INSYNC)
    if text is None:
        text = image.config(ResourceType.BROKER, "").get(MIN_INSYNC)
    return None if text is None else _MIN_INSYNC_KEY.parse_integer(text)


def default_min_insync(replica_count: int) -> int:
    """Return the minimum for this many replicas if `min.insync.replicas` is not set.

    Two replicas get 1, because 2 would stop their writes whenever either broker restarts.
    """
    return 2 if replica_count >= SAFE_REPLICATION_FACTOR else 1


def min_insync(configured: int | None, partition: PartitionImage) -> int:
    """Return how many of the partition's replicas must be in sync to commit a record.

    A `configured` value is capped at the number of replicas, as in Kafka. Without one, a partition
    that is being reassigned counts its old or its new replicas, whichever are fewer. Starting a
    move therefore never stops writes, and a move to fewer replicas never needs more of them.
    """
    count = len(partition.replicas)
    if configured is not None:
        return min(configured, count)
    return default_min_insync(count - max(len(partition.adding), len(partition.removing)))


def topic_min_insync(configured: int | None, partitions: Iterable[PartitionImage]) -> int:
    """Return the `min.insync.replicas` to show for a whole topic.

    If it is not `configured`, this is the lowest minimum of any partition, so that it never
    overstates how many copies a committed record has.
    """
    if configured is not None:
        return configured
    return min((min_insync(None, partition) for partition in partitions), default=1)
