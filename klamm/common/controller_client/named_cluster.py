"""The controllers of the cluster that a user has named, for applications and commands.

Nodes reach the controllers at their advertised addresses. A user may come through a published port,
a tunnel or a load balancer, and from there an advertised address may lead to another cluster, or
nowhere. So this client differs from a node's in these ways:

- It learns the cluster's identity at the given addresses, and names it in each call. It also checks
  each response, because either side may learn the cluster uid only while a call is under way.
- It sends a change only to an address at which the leader itself has responded.
- It reconnects to a given address that leads to a standby, or to a controller that fails.
- Every few seconds after its first response, it learns the new voters that it can reach.
- It accepts a confirmed leader of an earlier epoch, since volumes may have been put back.

It never changes its cluster. A call avoids an address that leads to another one, and raises
WrongClusterError

- at once, if all addresses lead to other clusters;
- at its deadline, if a given address does, and the client's own cluster responds nowhere;
- in place of the first change, if the given addresses leave open which cluster is meant.

See docs/decisions/070-cluster-identity.md.
"""

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress

import grpc.aio

from klamm.common.controller_client.controllers import (
    ASK_WAIT_MS,
    RECONNECT_PAUSE_S,
    Controllers,
    Leader,
    until_found,
)
from klamm.common.controller_client.node_channel import Headers, Node
from klamm.common.errors import KlammError, NotControllerError, UnreachableError, WrongClusterError
from klamm.common.identity import HEADER, Identity, IdentityMismatchError
from klamm.common.ids import NO_EPOCH, NO_NODE, Epoch, NodeId
from klamm.common.rpc.transport import Transport
from klamm.v1 import metadata_pb2 as pb

MISROUTED_CALLS_MAX = 20
"""After this many calls that a balancer has sent to standbys, the leader is searched again."""

COMPARE_WAIT_MS = 200
"""How long the given addresses have to show their clusters, before the first change is sent."""

EARLIER_EPOCH_WAIT_MS = 200
"""How long a leader of an earlier epoch than the last one is held back. After a recovery, the
former quorum may run beside the new one, which should win."""


class NamedCluster(Controllers):
    """Controllers that all belong to one cluster."""

    def __init__(self, addresses: Sequence[str], transport: Transport, expected: Identity) -> None:
        """
        Args:
            addresses, transport: As for `Controllers`.
            expected: What is known of the cluster from elsewhere. The rest is learned from the
                first given address that matches it.
        """
        self._expected = expected
        self._identity = expected
        self._is_settled = bool(expected.cluster_uid) or len(addresses) == 1
        """There is no doubt which cluster the user means."""
        self._alternatives: dict[str, Identity] = {}
        """Other clusters that the user may mean, by the given address that has shown them."""
        self._foreign: set[str] = set()
        """The addresses that have last shown another cluster."""
        self._absent: set[str] = set()
        """The addresses at which the cluster was missing since the latest one became foreign."""
        self._is_abandoned = False
        self._refreshing: asyncio.Task[None] | None = None
        self._discovered = asyncio.Event()
        self._misrouted = 0
        self._waiters = 0
        super().__init__(addresses, transport)

    # ── The identity ──────────────────────────────────────────────────────────────────────────

    @property
    def is_replaced(self) -> bool:
        """Whether a given address shows another cluster, and none shows this one."""
        is_any_foreign = not self._foreign.isdisjoint(self._initial)
        return is_any_foreign and self._absent.issuperset(self._initial)

    def check_not_replaced(self) -> None:
        if self.is_replaced and self._absent.issuperset(self.addresses):
            raise self._replaced_error()

    def abandon(self) -> None:
        """Let all queries and watches fail. `close` would cancel the tasks that wait for them."""
        self._is_abandoned = True
        self._cancel_background_tasks()

    async def compare_addresses(self) -> None:
        if self._is_settled:
            return
        given = [self.node(address) for address in self.addresses if address in self._initial]
        await asyncio.gather(*(self.identify(node, COMPARE_WAIT_MS) for node in given))
        if self._alternatives:
            address, other = min(self._alternatives.items())
            raise WrongClusterError(
                f"the given addresses lead to different clusters: {address} belongs to {other}, "
                f"and another one to {self._identity}. Connect again, with those of one cluster"
            )
        self._is_settled = True

    def on_response(self, node: Node, header: pb.ResponseHeader) -> None:
        if self._is_abandoned:
            raise self._replaced_error()
        self.mark_reachable(node.address)
        shown = Identity(header.cluster_id, header.cluster_uid)
        if not self._identity.matches(shown):
            raise self._on_other_cluster(node, shown)
        self._foreign.discard(node.address)
        self._absent.discard(node.address)
        self._alternatives.pop(node.address, None)
        if node.address in self._initial:
            self._identity = self._identity.completed_by(shown)
        if self._refreshing is None:
            self._refreshing = asyncio.create_task(self.keep_refreshing(), name="refresh voters")

    def on_failure(self, node: Node, error: KlammError) -> KlammError:
        if isinstance(error, IdentityMismatchError):
            return self._on_other_cluster(node, error.actual)
        self._foreign.discard(node.address)
        return super().on_failure(node, error)

    def _on_other_cluster(self, node: Node, shown: Identity) -> KlammError:
        """Avoid an address that has shown another cluster. Returns the error for the call."""
        address = node.address
        if address not in self._foreign:
            self._foreign.add(address)
            self._absent = set(self._foreign)  # A controller that was down may be back.
        if address in self._initial and self._expected.matches(shown):
            self._alternatives[address] = shown
        problem = f"belongs to {shown}, not to {self._identity}"
        self._seen.failed(address, problem)
        if self._leader is not None and self._leader.address == address:
            self.leader_lost(self._leader)
        if time.monotonic() - node.opened_s >= RECONNECT_PAUSE_S:
            self.try_new_connection(node)
        if self._is_abandoned or self._foreign.issuperset(self.addresses):
            return self._replaced_error()
        return UnreachableError(f"{address} {problem}")

    def _replaced_error(self) -> WrongClusterError:
        return WrongClusterError(
            f"only another cluster responds: {self.describe()}. Correct the addresses, or connect "
            "again if the cluster was created anew"
        )

    async def _find_controller(
        self, node: Node, request: pb.FindControllerRequest, timeout_ms: int
    ) -> pb.FindControllerResponse | None:
        response = await super()._find_controller(node, request, timeout_ms)
        if response is None:  # Other calls also fail at a controller that only lacks a majority.
            self._absent.add(node.address)
        return response

    def _node_on(self, address: str, channel: grpc.aio.Channel) -> Node:
        return Node(address, channel, self._headers)

    def _headers(self) -> Headers:
        return ((HEADER, self._identity.to_header()),)

    # ── The voters ────────────────────────────────────────────────────────────────────────────

    async def refresh(self) -> None:
        """Learn the voters from the first controller that knows a leader. One that was removed
        may know only the former voters."""
        with suppress(WrongClusterError):  # The user's calls report it.
            # Now, because an address may be reused long before the first change.
            await self.compare_addresses()
        with suppress(WrongClusterError):
            for address in dict.fromkeys((self.any().address, *reversed(self.addresses))):
                if address not in self._nodes:
                    continue
                response = await self.identify(self.node(address), ASK_WAIT_MS)
                if response is not None and response.header.leader_id != NO_NODE:
                    await asyncio.gather(*map(self._add_if_reachable, response.controllers))
                    return

    async def _add_if_reachable(self, voter: pb.Controller) -> None:
        """An address that works only inside a container network would delay queries and watches."""
        if voter.grpc not in self._nodes:
            node = self.new_node(voter.grpc)
            async with node.channel:
                if await self.identify(node, ASK_WAIT_MS) is None:
                    return
        self.add(voter.grpc, NodeId(voter.node_id))

    def _cancel_background_tasks(self) -> None:
        super()._cancel_background_tasks()
        if self._refreshing is not None:
            self._refreshing.cancel()

    # ── The leader ────────────────────────────────────────────────────────────────────────────

    async def find(self, timeout_ms: int) -> Leader:
        if self._leader is not None and not self.node(self._leader.address).is_connected:
            self.leader_lost(self._leader)  # The next connection may lead elsewhere.
        self._waiters += 1
        try:
            return await super().find(timeout_ms)
        finally:
            self._waiters -= 1
            if not self._waiters and self._search is not None:
                self._search.cancel()  # It would reconnect for as long as the client is open.
                self._search = None

    def on_leader_refused(self, leader: Leader, error: NotControllerError) -> None:
        # A standby at the leader's address shows that a balancer chooses for each call. With a
        # search between all attempts, round robin would give the leader only the searches.
        self._misrouted += 1
        is_misrouted = (error.leader, error.epoch) == (leader.node_id, leader.epoch)
        if not is_misrouted or self._misrouted % MISROUTED_CALLS_MAX == 0:
            self.leader_lost(leader)

    def learn_leader(self, node_id: NodeId, epoch: Epoch) -> None:
        if self._leader is not None and epoch > self._leader.epoch:
            self.leader_lost(self._leader)

    def add(self, address: str, node_id: NodeId) -> None:
        if address not in self._nodes:
            self._next_any %= len(self._nodes)  # Queries stay with their controller.
            self._discovered.set()
            self._discovered = asyncio.Event()
        super().add(address, node_id)

    def try_new_connection(self, node: Node) -> None:
        is_current = self._nodes.get(node.address) is node
        is_advertised = self._by_id.get(self._responders.get(node.address, NO_NODE)) == node.address
        if is_current and node.address in self._initial and not is_advertised:
            self._reconnect(node.address)

    async def _run_search(self) -> Leader:
        leader = await self._search_later_leader(None)
        if self._leader is not None and self._leader.epoch > leader.epoch:
            return self._leader  # A slow call has found it meanwhile.
        self._lost = Leader(NO_NODE, NO_EPOCH, "")
        self.leader = leader
        return leader

    async def _search_later_leader(self, lost: Leader | None) -> Leader:
        """Ask each address at its own pace, until the leader itself responds at one."""
        asking: dict[str, asyncio.Task[Leader]] = {}
        try:
            while not (done := [task for task in asking.values() if task.done()]):
                for address in self.addresses:
                    if address not in asking and (lost is None or address != lost.address):
                        asking[address] = asyncio.create_task(self._keep_asking(address, lost))
                discovered = asyncio.create_task(self._discovered.wait())
                try:
                    await asyncio.wait(
                        (discovered, *asking.values()), return_when=asyncio.FIRST_COMPLETED
                    )
                finally:
                    discovered.cancel()
            leader = done[0].result()
        finally:
            for task in asking.values():
                task.cancel()
        await self.compare_addresses()
        return leader

    async def _keep_asking(self, address: str, lost: Leader | None) -> Leader:
        useless: Node | None = None

        async def attempt() -> Leader | None:
            nonlocal useless
            if useless is not None:
                self.try_new_connection(useless)
            if address not in self._nodes:
                return None
            node = self.node(address)
            was_connected = node.is_connected
            # The leader that was lost last may still lead, and any address may lead to it.
            after = NO_EPOCH if lost is None else lost.epoch
            response = await self._ask_for_leader(node, after)
            # A connection that is still being made over a slow link keeps its chance.
            useless = node if was_connected or response is not None else None
            if response is None:
                if lost is None:
                    self.check_tls_errors()
                return None
            header = response.header
            if header.responder_id != header.leader_id or header.epoch <= after:
                return None
            if header.epoch < self._lost.epoch:
                await asyncio.sleep(EARLIER_EPOCH_WAIT_MS / 1_000)
            return Leader(NodeId(header.leader_id), Epoch(header.epoch), address)

        return await until_found(attempt)
