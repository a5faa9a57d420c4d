"""Remembers the endpoints that controllers advertise, whether or not they are in the log.

Every fetch includes the sender's endpoint and directory id. An administrator therefore does not
need to enter them when adding a voter, and a voter that moves reports its new address with its
first fetch. BeginQuorumEpoch includes the leader's endpoint, for followers whose log is out of
date.
"""

from dataclasses import dataclass

from controller.raft.voters import ReplicaKey
from klamm.common.ids import NodeId
from klamm.metadata.records import Endpoint

ENDPOINTS_MAX = 64
"""Maximum number of remembered endpoints. The oldest is dropped first."""


@dataclass(slots=True)
class _Entry:
    endpoint: Endpoint
    first: int
    """The sequence number of the first message that advertised this endpoint."""
    last: int


class EndpointDirectory:
    def __init__(self) -> None:
        self._count = 0
        self._known: dict[ReplicaKey, _Entry] = {}
        self._recent: dict[ReplicaKey, Endpoint] = {}

    def add(self, key: ReplicaKey, endpoint: Endpoint) -> None:
        """Remember the endpoint that a controller has advertised."""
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
        self._known[key] = _Entry(endpoint, self._count, self._count)

    def take(self) -> tuple[tuple[ReplicaKey, Endpoint], ...]:
        """Return the endpoints advertised since the last call, keeping the latest per replica."""
        recent = self._recent
        self._recent = {}
        return tuple(recent.items())

    def find(
        self, node_id: NodeId, since: ReplicaKey | None = None
    ) -> tuple[tuple[ReplicaKey, Endpoint], ...]:
        """Return the disks and endpoints that have used this node id, newest first.

        Args:
            node_id: The node to look up.
            since: One of the node's disks. If given, leave out the disks that have been silent
                since this one first appeared, because it has replaced them.
        """
        other = None if since is None else self._known.get(since)
        return tuple(
            (key, known.endpoint)
            for key, known in reversed(self._known.items())
            if key.node_id == node_id and (other is None or known.last > other.first)
        )
