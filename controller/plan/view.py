"""The view of the metadata on which decisions are based.

The active controller keeps two views. The *committed* view reflects only committed records, while
the *pending* view also includes the records that it has proposed.

    committed ──claim──▶ pending ──propose──▶ pending' …       resign ──▶ pending = None

Images are immutable and share structure, so the second view is cheap, and a controller that loses
leadership simply drops it. Kafka's timeline package achieves the same with snapshots of mutable
tables.
"""

from collections.abc import Iterable
from typing import NamedTuple

from controller.plan import name_collisions
from klamm.common.ids import NodeId, Offset, OffsetAndEpoch
from klamm.common.persistent_map import Map
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import EMPTY, BrokerImage, MetadataImage
from klamm.metadata.records import (
    MetadataRecord,
    PartitionChangeRecord,
    UnregisterBrokerRecord,
)


class View(NamedTuple):
    """The input to a decision: a metadata image plus an index of topic name collisions.

    This is a NamedTuple because every commit creates one, and that is cheaper than a dataclass.
    """

    image: MetadataImage = EMPTY
    collisions: name_collisions.Collisions = Map()
    unclean_default: bool = False
    """This controller's static `unclean.leader.election.enable`, which applies unless a topic or
    cluster-wide config overrides it."""

    def deposed_leaders(self, records: Iterable[MetadataRecord]) -> list[BrokerImage]:
        """Return the brokers that these records would remove as the leader of some partition.

        A broker that is being unregistered is always included, because later parts of its failover
        can no longer look it up.
        """
        found: set[NodeId] = set()
        for record in records:
            if isinstance(record, UnregisterBrokerRecord):
                found.add(record.broker_id)
            elif isinstance(record, PartitionChangeRecord):
                partitions = self.image.topics.by_id[record.topic_id].partitions
                for change in record.changes:
                    if change.leader not in (None, leader := partitions[change.partition].leader):
                        found.add(leader)
        return [
            self.image.brokers[leader] for leader in sorted(found) if leader in self.image.brokers
        ]

    def after(self, delta: MetadataDelta, image: MetadataImage) -> "View":
        return View(image, name_collisions.update(self.collisions, delta), self.unclean_default)

    def replay(self, records: tuple[MetadataRecord, ...], end: OffsetAndEpoch) -> "View":
        """Return the view after applying `records`, the last of which is at `end.offset - 1`."""
        delta = MetadataDelta(self.image)
        for offset, record in enumerate(records, end.offset - len(records)):
            delta.replay(record, Offset(offset))
        return self.after(delta, delta.apply(end))
