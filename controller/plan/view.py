"""The two images of the active controller: the committed metadata, and the pending one, which
includes records that it has appended but that are not committed yet.

    committed ──claim──▶ pending ──propose──▶ pending' …       resign ──▶ pending = None

Images are immutable and share their structure, so that a second one costs nothing, and a controller
that loses leadership just drops it. Kafka's timeline package does the same with snapshots of
mutable tables.
"""

from collections.abc import Iterable
from typing import NamedTuple

from controller.plan import name_collisions
from klamm.common.ids import NodeId, Offset, OffsetAndEpoch
from klamm.common.metadata.delta import MetadataDelta
from klamm.common.metadata.image import EMPTY, BrokerImage, MetadataImage
from klamm.common.metadata.records import (
    MetadataRecord,
    PartitionChangeRecord,
    UnregisterBrokerRecord,
)
from klamm.common.persistent_map import Map


class View(NamedTuple):
    """What decisions are based on: a metadata image with an index of names. A NamedTuple because
    that is cheaper to create than a dataclass, and every commit creates one."""

    image: MetadataImage = EMPTY
    collisions: name_collisions.Collisions = Map()
    unclean_default: bool = False
    """This controller's `unclean.leader.election.enable`, which counts if it is set neither for the
    topic nor for all brokers."""

    def deposed(self, records: Iterable[MetadataRecord]) -> list[BrokerImage]:
        """The brokers from which these records take the leadership of a partition. A broker that
        they unregister counts, since later parts of its failover do not find it any more."""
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
        """The view after applying `records`; the last of them has the offset `end` - 1."""
        delta = MetadataDelta(self.image)
        for offset, record in enumerate(records, end.offset - len(records)):
            delta.replay(record, Offset(offset))
        return self.after(delta, delta.apply(end))
