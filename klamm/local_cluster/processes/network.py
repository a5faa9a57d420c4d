"""Simulates network partitions between nodes of a local cluster, and between brokers and clients.

Messages to and from controllers pass through a relay. Brokers themselves do not respond to other
brokers and clients from which they are cut off. What was sent arrives after the partition.
"""

from collections.abc import Collection, Iterable, Mapping

from klamm.common.errors import CommandError
from klamm.local_cluster.processes.fault_service import FaultService
from klamm.local_cluster.processes.relay import Relay

CLIENTS = "clients"
"""Stands for all clients of a broker, but not for other nodes."""


class Network:
    """The network of a cluster. Without `start`, its nodes connect directly, and cannot be cut
    off."""

    def __init__(self, faults: FaultService) -> None:
        self._faults = faults
        self._relay: Relay | None = None
        self._by_relay: list[tuple[str, str]] = []
        """Pairs of a node and a controller that are cut off, as often as they were cut."""
        self._at_brokers: list[tuple[str, str]] = []
        """Pairs of a broker and a caller to whom it does not respond, likewise."""

    async def start(self) -> None:
        """Start the relay. Call it before any node starts."""
        self._relay = await Relay.start()

    async def close(self) -> None:
        if self._relay is not None:
            await self._relay.close()

    async def name(self, controllers: Mapping[str, str]) -> None:
        """Set the names of the controllers' addresses."""
        if self._relay is not None:
            await self._relay.name(controllers)

    def variables(self, node: str) -> Mapping[str, str]:
        """The environment variables with which a node connects to controllers."""
        return {} if self._relay is None else self._relay.environment(node)

    async def cut(self, node: str, others: Collection[str], controllers: Collection[str]) -> None:
        """Cut a node off from others.

        Args:
            node: The name of a node.
            others: Names of nodes, or CLIENTS.
            controllers: The names of all controllers.

        Raises:
            CommandError: The cluster was started without this possibility.
            ValueError: Controllers have no clients, and no node is cut off from itself.
        """
        if self._relay is None:
            raise CommandError("This cluster has no simulated network: use `klamm up --http`.")
        if node in controllers and CLIENTS in others:
            raise ValueError(f"{node} has no clients; only brokers do")
        if node in others:
            raise ValueError(f"{node} cannot be cut off from itself")
        by_relay, at_brokers = _ways(node, others, controllers)
        self._at_brokers += at_brokers
        for broker, caller in at_brokers:
            await self._faults.cut(broker, caller)
        if by_relay:
            self._by_relay += by_relay
            await self._relay.cut(self._by_relay)

    async def join(self, node: str, others: Collection[str], controllers: Collection[str]) -> None:
        """End a `cut`, unless `join_all` has done so. What was cut twice stays cut off."""
        by_relay, at_brokers = _ways(node, others, controllers)
        _remove(self._by_relay, by_relay)
        _remove(self._at_brokers, at_brokers)
        for broker, caller in set(at_brokers) - set(self._at_brokers):
            await self._faults.join(broker, caller)
        if by_relay and self._relay is not None:
            await self._relay.cut(self._by_relay)

    async def join_all(self) -> None:
        """End all cuts through the relay. `FaultService.clear` ends the others."""
        self._at_brokers.clear()
        if self._by_relay and self._relay is not None:
            self._by_relay.clear()
            await self._relay.cut(())


def _remove(pairs: list[tuple[str, str]], gone: Iterable[tuple[str, str]]) -> None:
    for pair in gone:
        if pair in pairs:
            pairs.remove(pair)


def _ways(
    node: str, others: Collection[str], controllers: Collection[str]
) -> tuple[list[tuple[str, str]], list[tuple[str, str]]]:
    """Returns the pairs that the relay cuts off, and pairs of a broker and a caller to whom it does
    not respond."""
    by_relay = [(node, other) for other in others if node in controllers or other in controllers]
    at_brokers = [(node, other) for other in others if (node, other) not in by_relay]
    at_brokers += [(other, node) for _, other in at_brokers if other != CLIENTS]
    return by_relay, at_brokers
