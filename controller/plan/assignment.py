"""The replicas of a partition while it is reassigned to other brokers (KIP-455).

    before            replicas 1 2 3
    reassign to 1 4 5 replicas 1 4 5 2 3    adding 4 5    removing 2 3
    4, 5 in sync      replicas 1 4 5

All five brokers are replicas during the move, so no copy is deleted until the new ones are in sync.
"""

from collections.abc import Collection
from typing import NamedTuple

from klamm.common.ids import NodeId
from klamm.metadata.image import PartitionImage

Nodes = tuple[NodeId, ...]


class Assignment(NamedTuple):
    """A partition's replicas. The fields have the same meaning as in `PartitionImage`."""

    replicas: Nodes
    adding: Nodes = ()
    removing: Nodes = ()

    @staticmethod
    def from_partition(partition: PartitionImage) -> "Assignment":
        return Assignment(partition.replicas, partition.adding, partition.removing)

    @property
    def original(self) -> Nodes:
        """The replicas from before the reassignment."""
        return excluding(self.replicas, self.adding)

    @property
    def target(self) -> Nodes:
        """The replicas after the reassignment."""
        return excluding(self.replicas, self.removing)

    def towards(self, target: Nodes) -> "Assignment":
        """Start a reassignment or change its target. The `original` replicas stay the same."""
        removing = tuple(sorted(set(self.replicas) - set(target)))
        replicas = (*target, *removing)
        return Assignment(replicas, excluding(replicas, self.original), removing)

    def complete(self, isr: Nodes) -> "tuple[Assignment, Nodes]":
        """Complete the reassignment if this ISR allows it, and return the assignment and ISR.

        All the added replicas must be in the ISR. If the replication factor is shrinking, the
        replicas that stay must be in it too. Completing therefore never leaves a smaller ISR than
        before the reassignment, unless that ISR contains every replica.
        """
        if not (self.adding or self.removing):
            return self, isr
        new_replicas = excluding(self.adding, self.removing)
        required = self.target if len(new_replicas) < len(self.removing) else new_replicas
        if not set(required) <= set(isr):
            return self, isr
        return Assignment(self.target), excluding(isr, self.removing)


def excluding(ids: Collection[NodeId], removed: Collection[NodeId]) -> Nodes:
    """Return `ids` without those in `removed`, in linear time even for a hundred replicas."""
    if not ids or not removed:
        return tuple(ids)
    excluded = set(removed)
    return tuple([node_id for node_id in ids if node_id not in excluded])
