"""An index of partitions by broker, so that a failover takes time in proportion to that broker's
partitions, not to all.

    NodeId → TopicId → partition numbers, ascending

It is immutable like the metadata image, and updated with the same deltas.
"""

from klamm.common.ids import NodeId, TopicId
from klamm.common.metadata.delta import MetadataDelta
from klamm.common.metadata.image import TopicImage
from klamm.common.persistent_map import Map

PartitionsByBroker = Map[NodeId, Map[TopicId, tuple[int, ...]]]

NOTHING: Map[TopicId, tuple[int, ...]] = Map()


def update(partitions_by_broker: PartitionsByBroker, delta: MetadataDelta) -> PartitionsByBroker:
    """The index after `delta`. Takes time in proportion to the topics whose replicas have
    changed."""
    for topic_id in delta.topics_removed:
        # A topic that was created and deleted within the delta is not in the index.
        before = delta.image.topics.by_id.get(topic_id)
        partitions_by_broker = _replace(partitions_by_broker, topic_id, before, None)
    for topic_id, topic in delta.topics_changed.items():
        before = delta.image.topics.by_id.get(topic_id)
        if before is None or _replicas_differ(before, topic):
            partitions_by_broker = _replace(partitions_by_broker, topic_id, before, topic)
    return partitions_by_broker


def _replicas_differ(before: TopicImage, after: TopicImage) -> bool:
    if len(before.partitions) != len(after.partitions):
        return True
    pairs = zip(before.partitions, after.partitions, strict=True)
    return any(one.replicas is not two.replicas for one, two in pairs)


def _replace(
    partitions_by_broker: PartitionsByBroker,
    topic_id: TopicId,
    before: TopicImage | None,
    after: TopicImage | None,
) -> PartitionsByBroker:
    held = {} if after is None else _by_broker(after)
    for broker in sorted(set({} if before is None else _by_broker(before)) - set(held)):
        partitions_by_broker = partitions_by_broker.set(
            broker, partitions_by_broker[broker].delete(topic_id)
        )
    for broker, partitions in held.items():
        partitions_by_broker = partitions_by_broker.set(
            broker, partitions_by_broker.get(broker, NOTHING).set(topic_id, partitions)
        )
    return partitions_by_broker


def _by_broker(topic: TopicImage) -> dict[NodeId, tuple[int, ...]]:
    found: dict[NodeId, list[int]] = {}
    for partition in topic.partitions:
        for broker in partition.replicas:
            found.setdefault(broker, []).append(partition.partition)
    return {broker: tuple(partitions) for broker, partitions in found.items()}
