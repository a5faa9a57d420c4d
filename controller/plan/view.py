"""The two images of the active controller: the committed metadata, and the pending one, which
includes records that it has appended but that are not committed yet.

    committed ──claim──▶ pending ──propose──▶ pending' …       resign ──▶ pending = None

Images are immutable and share their structure, so that a second one costs nothing, and a controller
that loses leadership just drops it. Kafka's timeline package does the same with snapshots of
mutable tables.
"""

from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import NamedTuple

from controller.plan import name_collisions, replica_index
from controller.plan.replica_index import NOTHING, PartitionsByBroker
from klamm.common.ids import NodeId, Offset, OffsetAndEpoch, TopicId
from klamm.common.metadata.delta import MetadataDelta
from klamm.common.metadata.image import EMPTY, BrokerImage, MetadataImage, PartitionImage
from klamm.common.metadata.records import MetadataRecord, PartitionChangeRecord
from klamm.common.persistent_map import Map


class View(NamedTuple):
    """A metadata image with indexes over it: what decisions are based on. A NamedTuple because that
    is cheaper to create than a dataclass, and every commit creates two."""

    image: MetadataImage = EMPTY
    partitions_by_broker: PartitionsByBroker = Map()
    collisions: name_collisions.Collisions = Map()
    unclean_default: bool = False
    """This controller's `unclean.leader.election.enable`, which counts if it is set neither for the
    topic nor for all brokers."""

    def partitions_on(self, broker: NodeId) -> Iterator[tuple[TopicId, tuple[PartitionImage, ...]]]:
        """The partitions that have a replica on `broker`, ordered by topic id."""
        held = self.partitions_by_broker.get(broker, NOTHING)
        for topic_id in sorted(held, key=attrgetter("int")):  # Much faster than comparing UUIDs.
            partitions = self.image.topics.by_id[topic_id].partitions
            yield topic_id, tuple(partitions[index] for index in held[topic_id])

    def leads(self, broker: NodeId) -> bool:
        return any(
            partition.leader == broker
            for _, held in self.partitions_on(broker)
            for partition in held
        )

    def deposed(self, records: Iterable[MetadataRecord]) -> list[BrokerImage]:
        """The brokers from which these records take the leadership of a partition."""
        found: set[NodeId] = set()
        for record in records:
            if isinstance(record, PartitionChangeRecord):
                partitions = self.image.topics.by_id[record.topic_id].partitions
                for change in record.changes:
                    if change.leader not in (None, leader := partitions[change.partition].leader):
                        found.add(leader)
        return [
            self.image.brokers[leader] for leader in sorted(found) if leader in self.image.brokers
        ]

    def after(self, delta: MetadataDelta, image: MetadataImage) -> "View":
        if not (delta.topics_changed or delta.topics_removed):
            return View(image, self.partitions_by_broker, self.collisions, self.unclean_default)
        return View(
            image,
            replica_index.update(self.partitions_by_broker, delta),
            name_collisions.update(self.collisions, delta),
            self.unclean_default,
        )

    def replay(self, records: tuple[MetadataRecord, ...], end: OffsetAndEpoch) -> "View":
        """The view after applying `records`; the last of them has the offset `end` - 1."""
        delta = MetadataDelta(self.image)
        for offset, record in enumerate(records, end.offset - len(records)):
            delta.replay(record, Offset(offset))
        return self.after(delta, delta.apply(end))
