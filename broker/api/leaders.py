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

    def __init__(self, image: MetadataImage, listener: str, me: NodeId) -> None:
        """`me` is this broker. It is never returned, because the response says that it is not the
        leader."""
        self._me = me
        self._image = image
        self._listener = listener
        self.named: dict[NodeId, None] = {}
        """The leaders so far, in order."""

    def leader_of(self, topic: str, index: int) -> tuple[NodeId, Epoch]:
        """Return a partition's leader and leader epoch from this broker's image, or (-1, -1)."""
        topic_image = self._image.topics.named(topic)
        if topic_image is None or not 0 <= index < len(topic_image.partitions):
            return NO_NODE, NO_EPOCH
        image = topic_image.partitions[index]
        if image.leader in (self._me, NO_NODE):
            return NO_NODE, NO_EPOCH
        self.named[image.leader] = None
        return image.leader, image.leader_epoch

    def endpoints(self) -> list[LeaderEndpoint]:
        found = []
        for id_ in self.named:
            broker = self._image.brokers.get(id_)
            endpoint = broker and broker.endpoint(self._listener)
            if broker and endpoint:
                found.append(LeaderEndpoint(id_, endpoint.host, endpoint.port, broker.rack))
        return found
