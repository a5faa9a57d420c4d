"""Builds the entries of a Metadata response from an image, using one listener's addresses."""

from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_NODE, NodeId
from klamm.metadata.image import MetadataImage, PartitionImage, TopicImage
from klamm.metadata.topic_names import INTERNAL_TOPICS
from klamm.protocol.messages.metadata import (
    MetadataResponseBroker,
    MetadataResponsePartition,
    MetadataResponseTopic,
)

_NO_LISTENER_ERROR_VERSION = 6
"""Earlier versions return LEADER_NOT_AVAILABLE instead of LISTENER_NOT_FOUND."""


def brokers_of(
    image: MetadataImage, listener: str, included_fenced: tuple[NodeId, ...] = ()
) -> list[MetadataResponseBroker]:
    """Brokers that are not fenced, and those in `included_fenced`, with their endpoints for
    `listener`."""
    brokers = []
    for _, broker in sorted(image.brokers.items()):
        endpoint = broker.endpoint(listener)
        is_listed = not broker.fenced or broker.broker_id in included_fenced
        if is_listed and endpoint is not None:
            brokers.append(
                MetadataResponseBroker(
                    node_id=broker.broker_id,
                    host=endpoint.host,
                    port=endpoint.port,
                    rack=broker.rack,
                )
            )
    return brokers


def controller_of(image: MetadataImage, node_id: NodeId, listener: str) -> NodeId:
    """Return the broker to which clients should send changes. Any broker can forward them to the
    active controller, so this is the client's current broker, unless it is fenced."""
    serving = [NodeId(broker.node_id) for broker in brokers_of(image, listener)]
    if node_id in serving:
        return node_id
    return serving[0] if serving else NO_NODE


class TopicEntryBuilder:
    """Builds the entries for topics and their partitions."""

    def __init__(self, image: MetadataImage, version: int, listener: str) -> None:
        """
        Args:
            version: Of the response; the errors depend on it.
            listener: The one that the client is connected to.
        """
        self._version = version
        live = [broker for broker in image.brokers.values() if not broker.fenced]
        self._live: set[int] = {broker.broker_id for broker in live}
        self._reachable: set[int] = {
            broker.broker_id for broker in live if broker.endpoint(listener)
        }

    def topic(self, topic: TopicImage) -> MetadataResponseTopic:
        return MetadataResponseTopic(
            name=topic.name,
            topic_id=topic.topic_id,
            is_internal=topic.name in INTERNAL_TOPICS,
            partitions=[self.partition(partition) for partition in topic.partitions],
        )

    def partition(self, partition: PartitionImage) -> MetadataResponsePartition:
        replicas: list[int] = list(partition.replicas)
        isr: list[int] = list(partition.isr)
        offline = [replica for replica in replicas if replica not in self._reachable]
        entry = MetadataResponsePartition(
            partition_index=partition.partition,
            leader_id=partition.leader,
            leader_epoch=partition.leader_epoch,
            replica_nodes=replicas,
            isr_nodes=isr,
            offline_replicas=offline,
        )
        if partition.leader not in self._reachable:
            entry.error_code = ErrorCode.LEADER_NOT_AVAILABLE
            if partition.leader in self._live and self._version >= _NO_LISTENER_ERROR_VERSION:
                entry.error_code = ErrorCode.LISTENER_NOT_FOUND
            entry.leader_id = NO_NODE
        elif self._version == 0 and offline:
            # Version 0 has no field for offline replicas, and clients expect to reach all replicas.
            entry.error_code = ErrorCode.REPLICA_NOT_AVAILABLE
            entry.replica_nodes = [replica for replica in replicas if replica in self._reachable]
            entry.isr_nodes = [broker_id for broker_id in isr if broker_id in self._reachable]
        return entry
