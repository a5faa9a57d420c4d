"""Counts the cluster's partitions by state, for DescribeCluster and ListBrokers. Does no I/O."""

from collections import Counter
from dataclasses import dataclass, field

from klamm.common.ids import NO_NODE, NodeId
from klamm.metadata import replication
from klamm.metadata.image import MetadataImage


@dataclass(slots=True)
class PartitionCounts:
    """The partitions in one metadata image, counted by state and by broker."""

    partitions: int = 0
    offline: int = 0
    """Partitions without a leader."""
    under_min_isr: int = 0
    """Partitions that have a leader, but too few in-sync replicas to accept `acks=all` writes."""
    writable: Counter[int] = field(default_factory=Counter)
    """The number of partitions that accept `acks=all` writes, keyed by how many in-sync replicas
    they can lose and still accept them."""
    missing_brokers: set[NodeId] = field(default_factory=set)
    """The brokers that unhealthy partitions are missing.

    For an offline partition, these are all of its replicas. For a partition below its minimum ISR,
    they are the out-of-sync replicas.
    """
    under_replicated: int = 0
    not_preferred: int = 0
    """Partitions whose leader is not their first replica."""
    leaders: Counter[NodeId] = field(default_factory=Counter)
    """The number of partitions that each broker leads."""
    replicas: Counter[NodeId] = field(default_factory=Counter)
    """The number of replicas on each broker."""


def count(image: MetadataImage) -> PartitionCounts:
    """Count the partitions. This visits every partition, so call it in a thread."""
    counts = PartitionCounts()
    for topic in image.topics.by_id.values():
        partitions = topic.partitions
        configured = replication.configured_min_insync(image, topic.name)
        counts.partitions += len(partitions)
        counts.replicas.update([replica for each in partitions for replica in each.replicas])
        counts.leaders.update([each.leader for each in partitions if each.leader != NO_NODE])
        for partition in partitions:
            counts.under_replicated += partition.is_under_replicated
            if partition.leader == NO_NODE:
                counts.offline += 1
                counts.missing_brokers.update(partition.replicas)
                continue
            counts.not_preferred += partition.leader != partition.replicas[0]
            spare = len(partition.isr) - replication.min_insync(configured, partition)
            if spare >= 0:
                counts.writable[spare] += 1
            else:
                counts.under_min_isr += 1
                counts.missing_brokers.update(set(partition.replicas).difference(partition.isr))
    return counts
