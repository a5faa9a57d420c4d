"""Which partitions a broker would delete on the word of controllers that do not know it. Pure.

A stray is a partition in a broker's log directory that the metadata do not assign to the broker,
for example because its topic was deleted while the broker was down. Brokers delete strays. But to
controllers that have lost their disks and begun anew with the same cluster id, all partitions are
strays. Such controllers have no registration with the id of the broker's log directory, which is
random. See docs/decisions/043-no-deletion-by-unknown-controllers.md.
"""

from collections.abc import Collection, Iterable

from klamm.common.ids import DirectoryId, NodeId, TopicId
from klamm.common.metadata.image import MetadataImage

PartitionId = tuple[TopicId, int]
"""A topic's id, and the number of one of its partitions."""


def unconfirmed_strays(
    image: MetadataImage,
    broker_id: NodeId,
    log_dirs: Collection[DirectoryId],
    stored: Iterable[PartitionId],
) -> list[PartitionId]:
    """The partitions among `stored` that `image` does not assign to the broker; none of them if
    `image` has a registration of the broker with one of these log directories."""
    registered = image.brokers.get(broker_id)
    if registered is not None and any(log_dir in log_dirs for log_dir in registered.log_dirs):
        return []
    return [
        partition
        for partition in stored
        if (known := image.topics.partition(*partition)) is None or broker_id not in known.replicas
    ]
