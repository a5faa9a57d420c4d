"""The replicas of a partition while it is reassigned to other brokers (KIP-455).

    before            replicas 1 2 3
    reassign to 1 4 5 replicas 1 4 5 2 3    adding 4 5    removing 2 3
    4, 5 in sync      replicas 1 4 5

Until the end, all five are replicas: no copy is deleted before another one is complete.
"""

from collections.abc import Collection
from typing import NamedTuple

from klamm.common.ids import NodeId
from klamm.common.metadata.image import PartitionImage

Nodes = tuple[NodeId, ...]


class Assignment(NamedTuple):
    """Replicas of a partition; the fields are those of `PartitionImage`."""

    replicas: Nodes
    adding: Nodes = ()
    removing: Nodes = ()

    @staticmethod
    def from_partition(partition: PartitionImage) -> "Assignment":
        return Assignment(partition.replicas, partition.adding, partition.removing)

    @property
    def home(self) -> Nodes:
        """The replicas from before the reassignment."""
        return excluding(self.replicas, self.adding)

    @property
    def target(self) -> Nodes:
        """The replicas after the reassignment."""
        return excluding(self.replicas, self.removing)

    def towards(self, target: Nodes) -> "Assignment":
        """Begin a reassignment, or change the target of one in progress; `home` stays the same."""
        removing = tuple(sorted(set(self.replicas) - set(target)))
        replicas = (*target, *removing)
        return Assignment(replicas, excluding(replicas, self.home), removing)

    def complete(self, isr: Nodes) -> "tuple[Assignment, Nodes]":
        """Complete the reassignment, if that is possible with this ISR. Returns the assignment and
        the ISR, without the replicas to be removed.

        It is possible when all added replicas are in the ISR. If fewer are added than removed, the
        remaining ones must be in it, too. So the ISR is not smaller than without the reassignment,
        or it has all replicas.
        """
        if not (self.adding or self.removing):
            return self, isr
        joining = excluding(self.adding, self.removing)
        awaited = self.target if len(joining) < len(self.removing) else joining
        if not set(awaited) <= set(isr):
            return self, isr
        return Assignment(self.target), excluding(isr, self.removing)


def excluding(ids: Collection[NodeId], gone: Collection[NodeId]) -> Nodes:
    return tuple([node_id for node_id in ids if node_id not in gone]) if ids else ()
