"""Simulates network partitions between nodes of a local cluster, and between brokers and clients.

Traffic to and from controllers passes through a relay, which holds it during a partition. Brokers
need no relay, because they hold requests from the brokers and clients that they are cut off from.
Held traffic is delivered when the partition heals.
"""

import asyncio
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import count, product
from typing import NamedTuple

from klamm.common.errors import CommandError
from klamm_tools.admin_client.history.node_events import NodeEvent, NodeEventKind
from klamm_tools.local_cluster.processes.fault_service import FaultService
from klamm_tools.local_cluster.processes.relay import Relay

CLIENTS = "clients"
"""Stands for all clients of a broker, but not for other nodes."""

CUTS_MAX = 100
"""The most network partitions that a cluster can have at a time."""

CANNOT_BE_CUT = (
    "This cluster has no simulated network. To get one, stop the cluster, and start it with "
    "`klamm up --http`."
)

Pair = tuple[str, str]


class RelayEndedError(CommandError):
    """The relay's process has ended, so no node reaches a controller."""


@dataclass(frozen=True, slots=True, eq=False)
class Cut:
    """A network partition. Ids are reused, so cuts are compared by identity."""

    id: int
    side: Sequence[str]
    """The names of the nodes that are cut off."""
    others: Sequence[str]
    """The names of the nodes on the other side, or CLIENTS; empty for all nodes and clients."""

    @property
    def other_side(self) -> str:
        """Describe the other side for people. Nodes that are cut off together are not cut off from
        "all"."""
        return ", ".join(self.others) or ("all" if len(self.side) == 1 else "the other side")

    def __str__(self) -> str:
        return f"{', '.join(self.side)} cut off from {self.other_side}"


class _Links(NamedTuple):
    """The links that a cut interrupts."""

    relay_links: set[Pair]
    """Pairs of nodes of which at least one is a controller."""
    broker_links: set[Pair]
    """Pairs of a broker and a caller that it does not respond to."""

    @property
    def pairs(self) -> set[frozenset[str]]:
        """All links, whichever side was named first."""
        return set(map(frozenset, self.relay_links | self.broker_links))


class Network:
    """The network of a cluster. Without `start`, its nodes connect directly, and cannot be cut
    off."""

    def __init__(self, faults: FaultService, on_events: Callable[[list[NodeEvent]], None]) -> None:
        """`on_events` is called when a cut begins or ends, before any node can react."""
        self._on_events = on_events
        self._faults = faults
        self._relay: Relay | None = None
        self._cuts: dict[Cut, _Links] = {}
        self._ids = count(1)
        self._change_lock = asyncio.Lock()
        """Keeps the relay and the brokers from getting two changes in different orders."""

    @property
    def cuts(self) -> list[Cut]:
        """The current network partitions, oldest first."""
        return list(self._cuts)

    @property
    def cut_links(self) -> frozenset[frozenset[str]]:
        """The pairs of a node and a controller, by name, whose link is interrupted."""
        return frozenset(map(frozenset, self._interrupted_links().relay_links))

    def is_cut(self, node: str, controller: str) -> bool:
        """Whether the link between a node and a controller is interrupted."""
        return frozenset((node, controller)) in self.cut_links

    def check_relay(self) -> None:
        """Check that the relay is still running, if there is one.

        Raises:
            RelayEndedError: It is not.
        """
        if self._relay is not None and self._relay.has_ended:
            raise RelayEndedError(
                "The process that simulates the cluster's network has ended, so no node can reach "
                "a controller. It was probably killed. Stop the cluster, and start it again."
            )

    async def start(self) -> None:
        """Start the relay. Call it before any node starts."""
        self._relay = await Relay.start()

    async def close(self) -> None:
        if self._relay is not None:
            await self._relay.close()

    async def set_names(self, controllers: Mapping[str, str]) -> None:
        """Set the names of the controllers' addresses."""
        if self._relay is not None:
            await self._relay.set_names(controllers)

    def variables(self, node: str) -> Mapping[str, str]:
        """The environment variables with which a node connects to controllers."""
        return {} if self._relay is None else self._relay.environment(node)

    async def cut(
        self,
        side: Sequence[str],
        others: Sequence[str],
        controllers: Collection[str],
        brokers: Collection[str],
        *,
        may_repeat: bool = False,
    ) -> Cut:
        """Cut nodes off from others.

        Args:
            side: See `Cut`.
            others: See `Cut`.
            controllers: The names of all controllers.
            brokers: The names of all brokers.
            may_repeat: Add the cut even if another one interrupts exactly the same links.

        Raises:
            CommandError: The cluster was started without this possibility, has too many cuts, or
                has this cut already.
            ValueError: Controllers have no clients, and no node is cut off from itself.
        """
        if self._relay is None:
            raise CommandError(CANNOT_BE_CUT)
        self.check_relay()
        if CLIENTS in others and all(node in controllers for node in side):
            raise ValueError(f"{side[0]} has no clients; only brokers do")
        for node in side:
            if node in others:
                raise ValueError(f"{node} cannot be cut off from itself")
        everybody_else = [name for name in (*controllers, *brokers, CLIENTS) if name not in side]
        links = _links(side, others or everybody_else, controllers)
        async with self._change_lock:
            if len(self._cuts) >= CUTS_MAX:
                raise CommandError(f"A cluster can have at most {CUTS_MAX} cuts. Heal some first.")
            for existing, its_links in self._cuts.items():
                if its_links.pairs == links.pairs and not may_repeat:
                    raise CommandError(f"This cut already exists: {existing}.")
            cut = Cut(next(self._ids), tuple(dict.fromkeys(side)), tuple(dict.fromkeys(others)))
            self._cuts[cut] = links
            self._on_events(_events(NodeEventKind.CUT_OFF, cut, links))
            for broker, caller in sorted(links.broker_links):
                await self._faults.cut(broker, caller)
            if links.relay_links:
                await self._relay.cut(sorted(self._interrupted_links().relay_links))
        return cut

    async def reconnect(self, cut: Cut) -> bool:
        """End a cut. Links that another cut also interrupts stay interrupted. Returns False if the
        cut had already ended."""
        async with self._change_lock:
            if (links := self._cuts.pop(cut, None)) is None:
                return False
            self._on_events(_events(NodeEventKind.RECONNECTED, cut, links))
            remaining = self._interrupted_links()
            for broker, caller in sorted(links.broker_links - remaining.broker_links):
                await self._faults.reconnect(broker, caller)
            if links.relay_links and self._relay is not None:
                await self._relay.cut(sorted(remaining.relay_links))
        return True

    def reset_ids(self) -> None:
        """Number the next cuts from 1 again, if there are no cuts now."""
        if not self._cuts:
            self._ids = count(1)

    def _interrupted_links(self) -> _Links:
        return _Links(
            {pair for links in self._cuts.values() for pair in links.relay_links},
            {pair for links in self._cuts.values() for pair in links.broker_links},
        )


def _events(kind: NodeEventKind, cut: Cut, links: _Links) -> list[NodeEvent]:
    """An event for each node that is cut off. `kind` is CUT_OFF or RECONNECTED."""
    now_ms = round(1_000 * time.time())
    pairs = sorted(links.relay_links | links.broker_links)
    return [
        NodeEvent(now_ms, node, kind, peers, cut.other_side)
        for node in cut.side
        if (peers := tuple(peer for source, peer in pairs if source == node))
    ]


def _links(side: Sequence[str], others: Sequence[str], controllers: Collection[str]) -> _Links:
    """The links between two sides."""
    links = _Links(set(), set())
    for node, other in product(side, others):
        if other == CLIENTS:
            if node not in controllers:
                links.broker_links.add((node, CLIENTS))
        elif node in controllers or other in controllers:
            links.relay_links.add((node, other))
        else:
            links.broker_links.update({(node, other), (other, node)})
    return links
