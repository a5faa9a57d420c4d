"""Adds the current leader to NOT_LEADER_OR_FOLLOWER responses (KIP-951).

This saves the client a Metadata request.
"""

from dataclasses import dataclass

from klamm.common.ids import NO_EPOCH, NO_NODE, Epoch, NodeId
from klamm.metadata.image import MetadataImage


@dataclass(frozen=True, slots=True)
class LeaderEndpoint:
    id: NodeId
    host: str
    port: int
    rack: str | None


class LeaderHints:
    """Collects the leaders that one response names, with their endpoints for the client's
    listener."""

    def __init__(self, image: MetadataImage, listener: str, node_id: NodeId) -> None:
        """`node_id` is this broker. It is never returned, because the response says that it is not
        the leader."""
        self._node_id = node_id
        self._image = image
        self._listener = listener
        self.leader_ids: dict[NodeId, None] = {}
        """The leaders so far, in order."""

    def leader_of(self, topic: str, index: int) -> tuple[NodeId, Epoch]:
        """Return a partition's leader and leader epoch from this broker's image, or (-1, -1)."""
        topic_image = self._image.topics.named(topic)
        if topic_image is None or not 0 <= index < len(topic_image.partitions):
            return NO_NODE, NO_EPOCH
        partition = topic_image.partitions[index]
        if partition.leader in (self._node_id, NO_NODE):
            return NO_NODE, NO_EPOCH
        self.leader_ids[partition.leader] = None
        return partition.leader, partition.leader_epoch

    def endpoints(self) -> list[LeaderEndpoint]:
        endpoints = []
        for leader_id in self.leader_ids:
            broker = self._image.brokers.get(leader_id)
            endpoint = broker and broker.endpoint(self._listener)
            if broker and endpoint:
                endpoints.append(
                    LeaderEndpoint(leader_id, endpoint.host, endpoint.port, broker.rack)
                )
        return endpoints
