"""Remembers the leader of the quorum, and decides when to search for a new one.

    unknown ──search──▶ Leader(id, epoch, address)
       ▲                        │ its connection broke, or it rejected a call
       └────────────────────────┘

The rules depend on the client's `Route`:

|                                | a node (DIRECT)    | an application (INDIRECT)                 |
|--------------------------------|--------------------|-------------------------------------------|
| a standby names the leader     | follows the hint   | searches until the leader itself responds |
| a leader has an earlier epoch  | ignores it         | accepts it: volumes may be rolled back    |
| nobody waits for the search    | keeps searching    | cancels it                                |
"""

import asyncio
from collections.abc import Sequence

from klamm.common.errors import (
    NotControllerError,
    UnreachableError,
)
from klamm.common.identity import ANY_CLUSTER, Identity
from klamm.common.ids import NO_EPOCH, NO_NODE, Epoch, NodeId
from klamm.controller_client.cluster_guard import ClusterGuard
from klamm.controller_client.connections import NODES_MAX, Connections, Route
from klamm.controller_client.discovery import Discovery
from klamm.controller_client.leader_search import Evidence, Leader, LeaderSearch
from klamm.rpc.status import HintedNotControllerError
from klamm.rpc.transport import Transport

MISROUTED_CALLS_MAX = 20
"""After a load balancer has sent this many calls to standbys, the client searches again."""

_NO_LEADER = Leader(NO_NODE, NO_EPOCH, "")


class Controllers:
    """A client's view of the quorum: its connections, its cluster, and the last known leader."""

    def __init__(
        self,
        addresses: Sequence[str],
        transport: Transport,
        route: Route = Route.DIRECT,
        expected: Identity = ANY_CLUSTER,
    ) -> None:
        """
        Args:
            addresses: `host:port` of at least one controller. Others are learned from responses.
            transport: How to connect. For a node, it also supplies the cluster id.
            route: How the client reaches the controllers.
            expected: What an application already knows about its cluster.
        """
        addresses = addresses[:NODES_MAX]
        if route is Route.DIRECT:
            self.guard = ClusterGuard(Identity(transport.cluster_id), bootstrap_addresses=())
            self.connections = Connections(addresses, transport, route, headers=None)
            self._evidence = Evidence.HINT
        else:
            self.guard = ClusterGuard(expected, bootstrap_addresses=addresses)
            self.connections = Connections(addresses, transport, route, self.guard.headers)
            self._evidence = Evidence.LEADER_RESPONSE
        self.discovery = Discovery(self.connections, self.guard, self._forget_leader_at)
        self._route = route
        self._leader: Leader | None = None
        self._lost_leader = _NO_LEADER
        self._leader_changed = asyncio.Event()
        self._search: asyncio.Task[Leader] | None = None
        self._waiters = 0
        self._refusals = 0

    def abandon(self) -> None:
        """Make all queries and watches fail. `close` would cancel the tasks that wait for them."""
        self.guard.abandon()
        self.discovery.stop()
        self.connections.stop()

    async def close(self) -> None:
        """Cancel all background work and calls, and close the connections."""
        self.discovery.stop()
        self._cancel_search()
        await self.connections.close()

    # ── The known leader ──────────────────────────────────────────────────────────────────────

    @property
    def leader(self) -> Leader | None:
        """The last known leader; None while a search is running."""
        return self._leader

    @leader.setter
    def leader(self, leader: Leader | None) -> None:
        self._leader = leader
        self.connections.pin(None if leader is None else leader.address)
        self._leader_changed.set()
        self._leader_changed = asyncio.Event()

    @property
    def _latest_epoch(self) -> Epoch:
        """The latest epoch whose leader this client has known."""
        return self._lost_leader.epoch if self._leader is None else self._leader.epoch

    def leader_lost(self, leader: Leader) -> None:
        """The connection to `leader` broke: search again, unless another leader is known
        already."""
        if self.leader == leader:
            self.leader = None
        if leader.epoch > self._lost_leader.epoch:
            self._lost_leader = leader

    def _forget_leader_at(self, address: str) -> None:
        if self._leader is not None and self._leader.address == address:
            self.leader_lost(self._leader)

    def on_leader_refused(self, leader: Leader, error: NotControllerError) -> None:
        """Handle a call to `leader` that was rejected with `error`, which may include a hint."""
        address = error.address if isinstance(error, HintedNotControllerError) else ""
        if self._route is Route.INDIRECT:
            # A standby at the leader's address means that a load balancer routes each call. If we
            # searched between all attempts, round robin could give the leader only the searches.
            self._refusals += 1
            is_misrouted = (error.leader, error.epoch) == (leader.node_id, leader.epoch)
            if not is_misrouted or self._refusals % MISROUTED_CALLS_MAX == 0:
                self.leader_lost(leader)
        elif error.leader != NO_NODE and error.epoch >= self._latest_epoch and address:
            self.connections.add(address, error.leader)
            self.leader = Leader(error.leader, error.epoch, address)
        else:
            self.leader_lost(leader)

    def learn_leader(self, node_id: NodeId, epoch: Epoch) -> None:
        """A response named the leader. Ignored unless its epoch is later than the known one."""
        if epoch <= self._latest_epoch:
            return
        if self._route is Route.INDIRECT:
            if self._leader is not None:
                self.leader_lost(self._leader)
        elif (address := self.connections.address_of(node_id)) is not None:
            self.leader = Leader(node_id, epoch, address)

    async def wait_leader(self) -> None:
        """Wait until a leader is known. This does not start a search."""
        while self._leader is None:
            await self._leader_changed.wait()

    async def wait_other_leader(self, address: str) -> Leader:
        """Wait until the leader is known to be a controller with another address."""
        while self._leader is None or self._leader.address == address:
            await self._leader_changed.wait()
        return self._leader

    # ── Searching ─────────────────────────────────────────────────────────────────────────────

    async def find(self, timeout_ms: int) -> Leader:
        """Return the known leader, or search for one. Concurrent callers share the search.

        Raises:
            UnreachableError: No controller responded, or there was no leader in time.
            HandshakeError: TLS fails with every controller.
            WrongClusterError: The cluster was replaced, or the bootstrap addresses disagree.
        """
        if self._leader is not None:
            if (
                self._route is Route.DIRECT
                or self.connections.node(self._leader.address).is_connected
            ):
                return self._leader
            self.leader_lost(self._leader)  # The next connection may lead elsewhere.
        if self._search is None or self._search.done():
            self._search = asyncio.create_task(self._run_search(), name="find controller")
        self._waiters += 1
        try:
            async with asyncio.timeout(timeout_ms / 1_000):
                return await asyncio.shield(self._search)
        except TimeoutError:
            self.discovery.check_not_replaced()
            why = self.connections.describe()
            raise UnreachableError(f"no active controller was found in time: {why}") from None
        finally:
            self._waiters -= 1
            if not self._waiters and self._route is Route.INDIRECT:
                self._cancel_search()  # It would reconnect for as long as the client is open.

    async def wait_successor(self, leader: Leader, after_ms: int) -> None:
        """Wait for `after_ms`, then keep asking the other controllers for a successor to `leader`.

        A paused node keeps its connections, so only the election of another leader shows that it is
        gone. Cancel this when `leader` has responded.
        """
        await asyncio.sleep(after_ms / 1_000)
        later = await self._new_search(self._evidence, stalled=leader).run()
        if later.epoch > self._latest_epoch:
            self.leader = later

    async def wait_majority(self) -> None:
        """Wait until a controller names a leader that a majority confirms. Unlike with `find`, this
        client need not reach that leader. Raises as `find`, but has no deadline."""
        await self._new_search(Evidence.HINT).run()

    async def _run_search(self) -> Leader:
        while True:
            leader = await self._new_search(self._evidence).run()
            await self.discovery.compare_addresses()
            if self._route is Route.INDIRECT:
                self._lost_leader = _NO_LEADER  # An earlier epoch is acceptable.
            # Another response may have named a later leader in the meantime.
            if leader.epoch >= self._latest_epoch:
                self.leader = leader
            if self._leader is not None:
                return self._leader

    def _new_search(self, evidence: Evidence, stalled: Leader | None = None) -> LeaderSearch:
        return LeaderSearch(
            self.connections,
            self.discovery,
            evidence,
            after_epoch=self._after_epoch if stalled is None else lambda _: stalled.epoch,
            last_epoch=self._lost_leader.epoch,
            stalled_address=None if stalled is None else stalled.address,
        )

    def _after_epoch(self, address: str) -> Epoch:
        """The epoch that a leader must exceed if the controller at `address` names it."""
        if self._route is Route.INDIRECT:
            return NO_EPOCH
        # If only the connection broke, the lost leader may still lead in the same epoch. It may
        # also be reachable at an address that it does not advertise.
        responder_id = self.connections.responder_at(address)
        if address == self._lost_leader.address or responder_id == self._lost_leader.node_id:
            return Epoch(self._lost_leader.epoch - 1)
        return self._lost_leader.epoch

    def _cancel_search(self) -> None:
        if self._search is not None:
            self._search.cancel()
            self._search = None
