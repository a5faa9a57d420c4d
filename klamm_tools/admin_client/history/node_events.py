"""Kills, pauses and network cuts in a local cluster, and their combined effect.

Nodes are identified by their names in cluster.json, such as `broker-1`.
"""

from collections import Counter
from collections.abc import Collection
from enum import StrEnum
from typing import NamedTuple

from klamm.quorum_status.status import electable


class NodeEventKind(StrEnum):
    """What happened to a node. The values are stored in cluster.json."""

    STARTED = "started"
    ENDED = "ended"
    KILLED = "killed"
    PAUSED = "paused"
    RESUMED = "resumed"
    CUT_OFF = "cut off"
    RECONNECTED = "reconnected"

    @property
    def ends_failure(self) -> bool:
        return self in (NodeEventKind.STARTED, NodeEventKind.RESUMED, NodeEventKind.RECONNECTED)


class NodeEvent(NamedTuple):
    """Something that happened to a node's process or to its network links."""

    at_ms: int
    """In ms since the Unix epoch."""
    node: str
    kind: NodeEventKind
    peers: tuple[str, ...] = ()
    """For CUT_OFF and RECONNECTED: the nodes on the other side of the cut."""
    other_side: str = ""
    """A short description of `peers` for display, such as "all"."""


def is_broker(node: str) -> bool:
    """Return whether a node name belongs to a broker."""
    return node.startswith("broker-")


class NodeFailures:
    """Tracks which nodes are stopped (exited or paused) and which network links are cut."""

    def __init__(self) -> None:
        self._stopped = set[str]()
        self._cuts = Counter[frozenset[str]]()
        """The number of cuts between each pair of nodes. Cuts can overlap."""

    def apply(self, event: NodeEvent) -> None:
        links = Counter(frozenset((event.node, peer)) for peer in event.peers)
        if event.kind is NodeEventKind.CUT_OFF:
            self._cuts += links
        elif event.kind is NodeEventKind.RECONNECTED:
            self._cuts -= links
        elif event.kind.ends_failure:
            self._stopped.discard(event.node)
        else:
            self._stopped.add(event.node)

    def has_majority(self, voters: Collection[str]) -> bool:
        """Return whether some voter can reach a majority. Assume so if no voters are known."""
        return not voters or bool(electable(voters, self._stopped, self._cuts))

    def failed_nodes(self, voters: Collection[str]) -> frozenset[str]:
        """Return the nodes that are stopped, or cut off from the majority of the voters."""
        candidates = electable(voters, (), self._cuts)
        targets = candidates or voters
        isolated = {
            node
            for node in set[str]().union(*self._cuts)
            if (node in voters and not candidates)
            or (targets and all(frozenset((node, voter)) in self._cuts for voter in targets))
        }
        return frozenset(self._stopped | isolated)
