"""Endpoints of controllers, as they advertise them, including those that the log does not have.

Each fetch contains the sender's endpoint. So an administrator does not have to enter the endpoint
and directory id of a new voter, and a voter that has moved reports it with its first fetch.
BeginQuorumEpoch contains the leader's endpoint, for followers whose log is not up to date.
"""

from dataclasses import dataclass

from controller.raft.voters import ReplicaKey
from klamm.common.ids import NodeId
from klamm.common.metadata.records import Endpoint

ENDPOINTS_MAX = 64
"""The most endpoints that are remembered; beyond that, the oldest is forgotten."""


@dataclass(slots=True)
class _Known:
    endpoint: Endpoint
    first: int
    """Sequence number of the first message with this endpoint; `last` is that of the latest."""
    last: int


class EndpointDirectory:
    def __init__(self) -> None:
        self._count = 0
        self._known: dict[ReplicaKey, _Known] = {}
        self._recent: dict[ReplicaKey, Endpoint] = {}

    def add(self, key: ReplicaKey, endpoint: Endpoint) -> None:
        """Add the endpoint that a controller has sent."""
        if len(self._recent) < ENDPOINTS_MAX or key in self._recent:
            self._recent[key] = endpoint
        self._count += 1
        known = self._known.get(key)
        if known is not None and known.endpoint == endpoint:
            known.last = self._count
            return
        self._known.pop(key, None)
        if len(self._known) >= ENDPOINTS_MAX:
            del self._known[next(iter(self._known))]
        self._known[key] = _Known(endpoint, self._count, self._count)

    def take(self) -> tuple[tuple[ReplicaKey, Endpoint], ...]:
        """The latest endpoint of each controller that has sent one since the last call."""
        recent = self._recent
        self._recent = {}
        return tuple(recent.items())

    def find(
        self, node_id: NodeId, since: ReplicaKey | None = None
    ) -> tuple[tuple[ReplicaKey, Endpoint], ...]:
        """The disks and endpoints that have used this node id, the most recent first.

        Args:
            node_id: The node id.
            since: Another disk of the same node, or None. If it is known, only disks are returned
                that were heard after its first message, since a disk that it replaced is silent
                from then on.
        """
        other = None if since is None else self._known.get(since)
        return tuple(
            (key, known.endpoint)
            for key, known in reversed(self._known.items())
            if key.node_id == node_id and (other is None or known.last > other.first)
        )
