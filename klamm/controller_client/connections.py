"""The known controller addresses, with one connection to each.

A connection is replaced when its host name resolves to a new IP address, when the wrong node
responds on it, and when it breaks after certificates were renewed.

Ids and addresses change independently: a controller may move, and a new one may take over the
address of another. So an address never implies an id. Callers take the id from the response that
named the leader.

Only `close` closes a channel, because closing a channel raises CancelledError in the tasks that
wait for its calls, which would stop a broker. A replaced or dropped channel closes itself once
nobody uses it.
"""

import asyncio
import random
import time
from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto

from klamm.common.errors import (
    HandshakeError,
)
from klamm.common.ids import NO_NODE, NodeId
from klamm.config.listeners import parse_address
from klamm.controller_client.node_channel import Headers, Node
from klamm.controller_client.observations import Observations
from klamm.net import dns_watch
from klamm.rpc.transport import Transport
from klamm.telemetry import logs

_log = logs.logger("klamm.controller_client")

NODES_MAX = 64
"""Limit for the known addresses. Beyond it, the oldest address is dropped. A quorum has three or
five controllers."""

RECONNECT_PAUSE_S = 0.5
"""The minimum age at which a connection is replaced because the wrong node responds on it, or
because queries fail on it."""


class Route(Enum):
    """How a client reaches the controllers."""

    DIRECT = auto()
    """At their advertised addresses, as brokers and controllers do."""
    INDIRECT = auto()
    """Possibly through a published port, a tunnel or a load balancer, as applications and commands
    do. From there, an advertised address may lead to another cluster, or nowhere."""


class Connections:
    """Opens and replaces connections, and remembers what was last seen at each address."""

    def __init__(
        self,
        addresses: Sequence[str],
        transport: Transport,
        route: Route,
        headers: Callable[[], Headers] | None,
    ) -> None:
        """
        Args:
            addresses: `host:port` of at least one controller: the bootstrap addresses.
            transport: How to connect.
            route: Whether a bootstrap address may be a load balancer.
            headers: Returns the request headers for each call.
        """
        assert addresses, "a client needs the address of at least one controller"
        self.transport = transport
        self.route = route
        self.bootstrap = frozenset(addresses)
        self.observations = Observations()
        self._headers = headers
        self._nodes = {address: self.new_node(address) for address in addresses}
        self._responders: dict[str, NodeId] = {}
        """For each address that has responded to a search, the id of the controller there."""
        self._tls_errors: dict[str, str] = {}
        """For each address that does not respond, why TLS fails there; empty if TLS is not the
        reason."""
        self._dns_watches: dict[str, asyncio.Task[None]] = {}
        """For each address with a host name, the task that waits for a new IP address."""
        self._slow_attempts: dict[str, asyncio.Task[None]] = {}
        self._tls_checks: set[asyncio.Task[None]] = set()
        self._by_id: dict[NodeId, str] = {}
        self._pinned: str | None = None
        self._address_added = asyncio.Event()
        self._query_index = random.randrange(len(self._nodes))

    # ── Addresses ─────────────────────────────────────────────────────────────────────────────

    @property
    def addresses(self) -> tuple[str, ...]:
        return tuple(self._nodes)

    def address_of(self, node_id: NodeId) -> str | None:
        """The advertised address of a controller, or None if it is unknown."""
        return self._by_id.get(node_id)

    def responder_at(self, address: str) -> NodeId | None:
        """The controller that last answered a leader search at `address`, or None if none has."""
        return self._responders.get(address)

    def set_responder(self, address: str, node_id: NodeId) -> None:
        """Record which controller answered a leader search at `address`."""
        self._responders[address] = node_id

    def add(self, address: str, node_id: NodeId) -> None:
        """Remember the address of a controller."""
        self._by_id[node_id] = address
        if address not in self._nodes:
            self._add_address(address)
            _log.info("discovered a controller's address", node=node_id, address=address)

    def _add_address(self, address: str) -> None:
        self._query_index %= len(self._nodes)  # Queries stay with their controller.
        if len(self._nodes) >= NODES_MAX:
            self._drop_oldest()
        self._nodes[address] = self.new_node(address)
        self._address_added.set()
        self._address_added = asyncio.Event()

    def forget_former_voters(self, voters: Mapping[NodeId, str]) -> None:
        """Forget the learned addresses that no voter advertises, unless they still work.

        A lagging controller may report former voters, so its word alone must not make a client
        give up an address that works.

        Args:
            voters: The advertised address of each voter, according to some controller.
        """
        self._by_id = {
            node_id: address for node_id, address in self._by_id.items() if node_id in voters
        }
        needed = {*voters.values(), *self.bootstrap, self._pinned}
        for address, node in list(self._nodes.items()):
            is_working = node.is_connected and not self.observations.has_failed(address)
            if address not in needed and not is_working:
                self._drop(address)
                _log.info("forgot a former controller's address", address=address)

    async def wait_new_address(self, known: tuple[str, ...]) -> None:
        """Wait until `addresses` differs from `known`."""
        while self.addresses == known:
            await self._address_added.wait()

    def pin(self, address: str | None) -> None:
        """Protect one address, the leader's, from being dropped. Replaces the previous pin."""
        self._pinned = address

    def _drop_oldest(self) -> None:
        """Drop the oldest learned address. A bootstrap address is dropped only if there is no
        other."""
        others = [node for node in self._nodes if node != self._pinned]
        learned = (other for other in others if other not in self.bootstrap)
        self._drop(next(learned, others[0]))

    def _drop(self, address: str) -> None:
        self._query_index %= len(self._nodes)
        if self.addresses.index(address) < self._query_index:
            self._query_index -= 1  # Queries stay with their controller.
        del self._nodes[address]
        self._responders.pop(address, None)
        if address in self._dns_watches:
            self._dns_watches.pop(address).cancel()
        self.observations.forget(address)
        self.mark_reachable(address)

    def any(self) -> Node:
        """The controller that queries currently go to. The first one is random, to spread the
        load."""
        addresses = list(self._nodes)
        return self.node(addresses[self._query_index % len(addresses)])

    def pinned_or_any(self) -> Node:
        """The connection to the pinned address, or else the current one for queries."""
        return self.any() if self._pinned is None else self.node(self._pinned)

    def try_another(self) -> None:
        """Use the next controller for queries, because this one failed or lags behind."""
        self._query_index += 1

    def avoid(self, node: Node) -> None:
        """Like `try_another`, but only if `node` is still the controller for queries. Otherwise
        several queries that fail there together could rotate all the way back to it."""
        if self.any().address == node.address:
            self.try_another()

    # ── Connecting ────────────────────────────────────────────────────────────────────────────

    def node(self, address: str) -> Node:
        """The current connection to one of `addresses`. An address that was dropped after the
        caller learned it is added again."""
        if address not in self._nodes:
            self._add_address(address)
        if self.transport.is_outdated(self._nodes[address].channel):
            self._reconnect(address)
        if address not in self._dns_watches and dns_watch.is_host_name(
            host := parse_address(address)[0]
        ):
            self._dns_watches[address] = asyncio.create_task(self._watch_dns(address, host))
        return self._nodes[address]

    def new_node(self, address: str) -> Node:
        """A new connection to `address`."""
        return Node(address, self.transport.open_channel(address), self._headers)

    async def _watch_dns(self, address: str, host: str) -> None:
        while True:
            await dns_watch.wait_address_change(
                host, is_connected=lambda: self._nodes[address].is_connected
            )
            self._reconnect(address)

    def on_wrong_node(self, address: str) -> None:
        """Handle a response from the wrong node at `address`. If the address is a host name, a new
        connection may lead elsewhere."""
        node = self._nodes[address] if address in self._dns_watches else None
        if node is not None and time.monotonic() - node.opened_s >= RECONNECT_PAUSE_S:
            self._reconnect(address)

    def try_new_connection(self, node: Node) -> None:
        """Replace a connection to an unhelpful controller, if its address may be a load balancer
        that picks a different controller next time."""
        if self.route is Route.DIRECT or self._nodes.get(node.address) is not node:
            return
        is_advertised = self._by_id.get(self._responders.get(node.address, NO_NODE)) == node.address
        if node.address in self.bootstrap and not is_advertised:
            self._reconnect(node.address)

    def _reconnect(self, address: str) -> None:
        self._nodes[address] = self.new_node(address)

    def stop(self) -> None:
        """Cancel the background tasks, but leave the channels open."""
        for task in (*self._tls_checks, *self._slow_attempts.values(), *self._dns_watches.values()):
            task.cancel()

    async def close(self) -> None:
        """Cancel the background tasks and close the channels, which cancels their calls."""
        self.stop()
        await asyncio.gather(*(node.close() for node in self._nodes.values()))

    # ── Failures ──────────────────────────────────────────────────────────────────────────────

    def describe(self) -> str:
        """What was last seen at each address, for an error message."""
        return self.observations.describe(self._nodes)

    def mark_reachable(self, address: str) -> None:
        """The controller at this address has responded."""
        self._tls_errors.pop(address, None)

    def mark_unreachable(self, address: str) -> None:
        """A call to this address has failed: find out in the background whether a slow link or TLS
        is the reason."""
        if address in self._nodes and address not in self._slow_attempts:
            attempt = self._connect_slowly(self._nodes[address])
            self._slow_attempts[address] = asyncio.create_task(attempt)
        if address not in self._tls_errors:
            self._tls_errors[address] = ""
            check = asyncio.create_task(self._explain(address), name=f"TLS check of {address}")
            self._tls_checks.add(check)
            check.add_done_callback(self._tls_checks.discard)

    async def _connect_slowly(self, node: Node) -> None:
        channel = await self.transport.connect_slowly(node.address, node.channel)
        del self._slow_attempts[node.address]
        if channel is not None and self._nodes.get(node.address) is node:
            self._nodes[node.address] = Node(node.address, channel, self._headers)

    async def _explain(self, address: str) -> None:
        why = await self.transport.explain(address)
        if why and address in self._tls_errors:
            self._tls_errors[address] = why
        elif not why:  # The next failure may have another reason.
            self._tls_errors.pop(address, None)

    def check_tls_errors(self) -> None:
        """Give up if no TLS handshake can succeed.

        Raises:
            HandshakeError: TLS fails with every controller.
        """
        if all(self._tls_errors.get(node) for node in self._nodes):
            raise HandshakeError("; ".join(self._tls_errors.values()))
