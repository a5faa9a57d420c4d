"""Reads a partition's minimum number of in-sync replicas from a controller's description."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from klamm.v1.metadata_pb2 import Partition, Topic


def min_insync(topic: "Topic", partition: "Partition") -> int:
    """Return how many replicas must be in sync for a write with acks=all.

    During a rolling upgrade, the controller may report only the topic's value. Such a cluster
    always has a configured minimum, which is capped at the number of replicas.
    """
    return partition.min_insync_replicas or min(topic.min_insync_replicas, len(partition.replicas))
