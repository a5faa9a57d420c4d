"""Finds the leader of the quorum by asking all controllers, and remembers it.

unknown ──search──▶ Leader(id, epoch, address)
   ▲                        │ its connection broke, or it refused without naming another
   └────────────────────────┘ (the next search asks for a later epoch than `lost`)

A node never goes back to a deposed leader. Controllers answer a search only with a leader that a
majority has just confirmed, and a response that names an earlier epoch than the node knows is
ignored.

Controllers may be replaced while a client runs. Long-running clients therefore refresh their list
of addresses now and then (`keep_refreshing`). A connection is replaced when its host name has a new
IP address, when another node responds on it, and when it breaks after certificates were renewed.

Only `close` closes a channel, because that raises CancelledError in the tasks that wait for its
calls, and would end a broker. One that is replaced or dropped closes itself when its last user has
let go of it.

Long because the search, the connections and what was seen on them all change with each response.
"""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import grpc.aio
from tenacity import AsyncRetrying, retry_if_result, wait_random_exponential

from klamm.common.config.listeners import parse_address
from klamm.common.controller_client.node_channel import Node
from klamm.common.controller_client.observations import Observations
from klamm.common.errors import (
    HandshakeError,
    KlammError,
    NotControllerError,
    UnreachableError,
    WrongClusterError,
)
from klamm.common.identity import Identity
from klamm.common.ids import NO_EPOCH, NO_NODE, Epoch, NodeId
from klamm.common.net import names
from klamm.common.quorum.status import QuorumStatus
from klamm.common.rpc import status
from klamm.common.rpc.status import HintedNotControllerError
from klamm.common.rpc.transport import Transport
from klamm.common.telemetry import logs
from klamm.v1 import metadata_pb2 as pb

_log = logs.logger("klamm.common.controller_client")

NODES_MAX = 64
"""Limit for the known addresses. Beyond it, the oldest address is dropped. A quorum has three or
five controllers."""

LEARN_INTERVAL_S = 5.0

ASK_WAIT_MS = 1_000
"""A controller that knows no leader may delay its response for this time; then it is asked
again."""

ASK_GRACE_MS = 500
"""A controller that has not responded this long after ASK_WAIT_MS counts as unreachable."""

LEARNED_ADDRESS_WAIT_MS = 200
"""How long to wait for the leader's own response, if its address is only known from other
controllers. Outside of a container network such addresses may be unreachable."""

REASON_WAIT_MS = 200
"""How long to wait for the controllers to say why a query has failed."""

RECONNECT_PAUSE_S = 0.5
"""The least age of a connection that is replaced because another node responds on it, or because
queries fail on it."""

ROUND_PAUSE_MS = (5, 100)
"""The pause between searches that found no leader: random, from 0 to the first value, which is
doubled each time up to the second."""


@dataclass(frozen=True, slots=True)
class Leader:
    node_id: NodeId
    epoch: Epoch
    address: str


class Controllers:
    """The addresses and connections of the controllers, and the current leader as far as is
    known. Nodes use this class, and all others its subclass `NamedCluster`."""

    def __init__(self, addresses: Sequence[str], transport: Transport) -> None:
        """
        Args:
            addresses: `host:port` of at least one controller. Others are learned from responses.
            transport: How to connect.
        """
        self.transport = transport
        assert addresses, "a client needs the address of at least one controller"
        self._initial = frozenset(addresses[:NODES_MAX])
        self._nodes = {address: self.new_node(address) for address in addresses[:NODES_MAX]}
        self._responders: dict[str, NodeId] = {}
        """For each address that has responded to a search, the id of the controller there."""
        self._tls_errors: dict[str, str] = {}
        """For each address that does not respond, why TLS fails there; empty if TLS is not the
        reason."""
        self._seen = Observations()
        self._following: dict[str, asyncio.Task[None]] = {}
        """For each address with a host name, the task that waits for a new IP address."""
        self._slow_attempts: dict[str, asyncio.Task[None]] = {}
        self._checks: set[asyncio.Task[None]] = set()
        self._leader: Leader | None = None
        self._by_id: dict[NodeId, str] = {}
        self._changed = asyncio.Event()
        self._outdated = asyncio.Event()
        self._lost = Leader(NO_NODE, NO_EPOCH, "")
        self._search: asyncio.Task[Leader] | None = None
        self._next_any = random.randrange(len(self._nodes))

    @property
    def leader(self) -> Leader | None:
        """The last known leader; None while a search is running."""
        return self._leader

    @leader.setter
    def leader(self, leader: Leader | None) -> None:
        self._leader = leader
        self._changed.set()
        self._changed = asyncio.Event()

    @property
    def _latest_epoch(self) -> Epoch:
        """The latest epoch of which this client has known the leader."""
        return self._lost.epoch if self._leader is None else self._leader.epoch

    @property
    def addresses(self) -> tuple[str, ...]:
        return tuple(self._nodes)

    def node(self, address: str) -> Node:
        if self.transport.is_outdated(self._nodes[address].channel):
            self._reconnect(address)
        if address not in self._following and names.is_name(host := parse_address(address)[0]):
            self._following[address] = asyncio.create_task(self._follow(address, host))
        return self._nodes[address]

    async def _follow(self, address: str, host: str) -> None:
        while True:
            await names.wait_moved(host, is_connected=lambda: self._nodes[address].is_connected)
            self._reconnect(address)

    def on_wrong_node(self, address: str) -> None:
        """Another node than the expected one has responded at `address`. If that has a host name, a
        new connection may lead elsewhere."""
        node = self._nodes[address] if address in self._following else None
        if node is not None and time.monotonic() - node.opened_s >= RECONNECT_PAUSE_S:
            self._reconnect(address)

    def _reconnect(self, address: str) -> None:
        self._nodes[address] = self.new_node(address)

    def any(self) -> Node:
        """The current controller for queries. At first a random one, so that clients are
        distributed."""
        addresses = list(self._nodes)
        return self.node(addresses[self._next_any % len(addresses)])

    def try_another(self) -> None:
        """Use the next controller for queries, because this one failed or lags behind."""
        self._next_any += 1

    def avoid(self, node: Node) -> None:
        """As `try_another`, unless `node` is no longer the current controller for queries. So
        several queries that fail there together do not lead back to it."""
        if self.any().address == node.address:
            self.try_another()

    def leader_lost(self, leader: Leader) -> None:
        """The connection to `leader` broke: search again, unless another leader is known
        already."""
        if self.leader == leader:
            self.leader = None
        if leader.epoch > self._lost.epoch:
            self._lost = leader

    def on_leader_refused(self, leader: Leader, error: NotControllerError) -> None:
        """`leader` has said that it is not the leader. Follow its hint if there is one."""
        address = error.address if isinstance(error, HintedNotControllerError) else ""
        if error.leader != NO_NODE and error.epoch >= self._latest_epoch and address:
            self.add(address, error.leader)
            self.leader = Leader(error.leader, error.epoch, address)
        else:
            self.leader_lost(leader)

    def learn_leader(self, node_id: NodeId, epoch: Epoch) -> None:
        """A response named the leader. Ignored unless its epoch is later than the known one."""
        address = self._by_id.get(node_id)
        if address is not None and epoch > self._latest_epoch:
            self.leader = Leader(node_id, epoch, address)

    def id_of(self, address: str) -> NodeId:
        """The id of the controller at `address`, or NO_NODE if it is unknown."""
        return next((node for node, at in self._by_id.items() if at == address), NO_NODE)

    def mark_reachable(self, address: str) -> None:
        """The controller at this address has responded."""
        self._tls_errors.pop(address, None)

    def check_not_replaced(self) -> None:
        """Call this when a call has run out of time. It does nothing for a node.

        Raises:
            WrongClusterError: A given address leads to another cluster, and the client's own one
                responds nowhere.
        """

    async def compare_addresses(self) -> None:
        """Check once, after a first response, that the given addresses leave no doubt which cluster
        is meant. It does nothing for a node, which knows its cluster.

        Raises:
            WrongClusterError: They lead to different clusters.
        """

    def on_response(self, node: Node, header: pb.ResponseHeader) -> None:
        """Check a response before it is used.

        Raises:
            UnreachableError: It comes from another cluster; try the next address.
            WrongClusterError: The same, but the call has to fail.
        """
        self.mark_reachable(node.address)
        if not Identity(self.transport.cluster_id).matches(Identity(header.cluster_id)):
            self._seen.failed(node.address, "belongs to a different cluster")
            self.on_wrong_node(node.address)
            raise UnreachableError(f"{node.address} belongs to a different cluster")

    def on_failure(self, node: Node, error: KlammError) -> KlammError:
        """Note that a call has failed with `error`. Returns the error for its caller."""
        self._seen.failed(node.address, status.problem(error))
        return error

    def try_new_connection(self, node: Node) -> None:
        """The controller on this connection is of no use. Replace the connection if another one may
        lead to another controller, which is never so for a node."""

    def describe(self) -> str:
        """What was last seen at each address, for an error message."""
        return self._seen.describe(self._nodes)

    def seen_at(self, address: str) -> str:
        """What was last seen at one address, such as "connection refused"."""
        return self._seen.at(address)

    def mark_unreachable(self, address: str) -> None:
        """A call to this address has failed: find out in the background whether a slow link or TLS
        is the reason."""
        if address in self._nodes and address not in self._slow_attempts:
            attempt = self._connect_slowly(self._nodes[address])
            self._slow_attempts[address] = asyncio.create_task(attempt)
        if address not in self._tls_errors:
            self._tls_errors[address] = ""
            check = asyncio.create_task(self._explain(address), name=f"TLS check of {address}")
            self._checks.add(check)
            check.add_done_callback(self._checks.discard)

    async def _connect_slowly(self, node: Node) -> None:
        channel = await self.transport.connect_slowly(node.address, node.channel)
        del self._slow_attempts[node.address]
        if channel is not None and self._nodes.get(node.address) is node:
            self._nodes[node.address] = self._node_on(node.address, channel)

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

    async def wait_leader(self) -> None:
        """Wait until a leader is known. This does not start a search."""
        while self._leader is None:
            await self._changed.wait()

    async def wait_other_leader(self, address: str) -> Leader:
        """Wait until the leader is known to be a controller with another address."""
        while self._leader is None or self._leader.address == address:
            await self._changed.wait()
        return self._leader

    async def wait_successor(self, leader: Leader, after_ms: int) -> None:
        """Wait for `after_ms`, then ask the others for a later leader than `leader` until there is
        one.

        A paused node keeps its connections, so only the election of another leader shows that it is
        gone. Cancel this when `leader` has responded.
        """
        await asyncio.sleep(after_ms / 1_000)
        later = await self._search_later_leader(leader)
        if later.epoch > self._latest_epoch:
            self.leader = later

    async def find(self, timeout_ms: int) -> Leader:
        """The known leader, or the result of a search.

        Raises:
            UnreachableError: No controller responded, or there was no leader in time.
            HandshakeError: TLS fails with every controller.
            WrongClusterError: As `on_response`, `check_not_replaced` and `compare_addresses`.
        """
        if self.leader is not None:
            return self.leader
        if self._search is None or self._search.done():
            self._search = asyncio.create_task(self._run_search(), name="find controller")
        try:
            async with asyncio.timeout(timeout_ms / 1_000):
                return await asyncio.shield(self._search)
        except TimeoutError:
            self.check_not_replaced()
            why = self.describe()
            raise UnreachableError(f"no active controller within {timeout_ms} ms: {why}") from None

    async def wait_majority(self) -> None:
        """Wait until a controller names a leader that a majority confirms. Unlike with `find`, this
        client need not reach that leader. Raises as `find`, but has no deadline."""

        async def attempt() -> Leader | None:
            connected = [node for node in self._nodes.values() if node.is_connected]
            leader = await self._ask_all(None)
            for node in connected if leader is None else ():
                self.try_new_connection(node)
            return leader

        await until_found(attempt)

    async def ask_why_no_leader(self) -> QuorumStatus:
        """Ask all controllers why there is no leader, for at most REASON_WAIT_MS. That is too short
        to confirm one, so the verdict is never LEADER.

        Raises:
            WrongClusterError: As `on_response`.
        """
        asked = (self.identify(self.node(address), REASON_WAIT_MS) for address in self.addresses)
        await asyncio.gather(*asked)
        return self._seen.status()

    async def confirm(self, node: Node, wait_ms: int) -> pb.FindControllerResponse | None:
        """Ask a controller for a leader that a majority confirms within `wait_ms`. Returns None if
        it names none. Raises as `identify`."""
        request = pb.FindControllerRequest(after_epoch=NO_EPOCH, max_wait_ms=wait_ms)
        response = await self._find_controller(node, request, wait_ms + ASK_GRACE_MS)
        return None if response is None or response.header.leader_id == NO_NODE else response

    async def identify(self, node: Node, timeout_ms: int) -> pb.FindControllerResponse | None:
        """Ask who is at an address. This needs neither a majority nor a right. Returns None if the
        call fails, or reaches another cluster.

        Raises:
            WrongClusterError: As `on_response`.
        """
        return await self._find_controller(
            node, pb.FindControllerRequest(after_epoch=NO_EPOCH), timeout_ms
        )

    async def _find_controller(
        self, node: Node, request: pb.FindControllerRequest, timeout_ms: int
    ) -> pb.FindControllerResponse | None:
        try:
            response = await node.metadata.FindController(request, timeout=timeout_ms / 1_000)
            self.on_response(node, response.header)
        except grpc.aio.AioRpcError as error:
            failure = self.on_failure(node, status.from_call(error))
            if isinstance(failure, WrongClusterError):
                raise failure from None
            return None
        except UnreachableError:
            return None
        self._seen.responded(node.address, response)
        return response

    async def keep_refreshing(self) -> None:
        """Refresh the addresses every LEARN_INTERVAL_S and after `refresh_soon`, until
        cancelled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(LEARN_INTERVAL_S):
                    await self._outdated.wait()
            self._outdated.clear()
            await self.refresh()

    def refresh_soon(self) -> None:
        """The voters may have changed. Those that are known now may be gone in a moment."""
        self._outdated.set()

    async def refresh(self) -> None:
        """Ask a controller for the addresses of all. If it fails, the next call asks another
        one."""
        node = self.any() if self._leader is None else self.node(self._leader.address)
        self.try_another()
        response = await self.identify(node, ASK_WAIT_MS)
        for controller in () if response is None else response.controllers:
            self.add(controller.grpc, NodeId(controller.node_id))

    async def close(self) -> None:
        self._cancel_background_tasks()
        if self._search is not None:
            self._search.cancel()
        await asyncio.gather(*(node.close() for node in self._nodes.values()))

    def _cancel_background_tasks(self) -> None:
        for task in (*self._checks, *self._slow_attempts.values(), *self._following.values()):
            task.cancel()

    async def _run_search(self) -> Leader:
        while True:
            leader = await self._search_later_leader(None)
            # The response may have been overtaken by another one, which named a later leader.
            if leader.epoch >= self._latest_epoch:
                self.leader = leader
            if self._leader is not None:
                return self._leader

    async def _search_later_leader(self, lost: Leader | None) -> Leader:
        """Ask all controllers repeatedly until one knows a leader with a later epoch than `lost`.

        None stands for the leader that was lost last. Any other is not asked itself: it may be
        paused, and each round would wait for it.
        """
        return await until_found(partial(self._ask_all, lost))

    async def _ask_all(self, lost: Leader | None) -> Leader | None:
        """Ask all controllers once. See `_search_later_leader` for `lost`."""
        asked = [
            asyncio.create_task(self._ask(self.node(address), self._after_epoch(address, lost)))
            for address in self.addresses
            if lost is None or address != lost.address
        ]
        named: Leader | None = None
        try:
            while asked:
                wait_s = None if named is None else LEARNED_ADDRESS_WAIT_MS / 1_000
                await asyncio.wait(asked, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
                # Lists, not sets, so that a simulation can be repeated.
                done = [task for task in asked if task.done()]
                asked = [task for task in asked if not task.done()]
                found = [leader for task in done if (leader := task.result()) is not None]
                for leader in found:
                    if leader.address in self._initial or leader.address in self._responders:
                        return leader
                named = named or next(iter(found), None)
                if not done:
                    break
        finally:
            for task in asked:
                task.cancel()
        if lost is None:
            self.check_tls_errors()
        return named

    def _after_epoch(self, address: str, lost: Leader | None) -> Epoch:
        """The controller at `address` is asked for a leader of a later epoch than this. See
        `_search_later_leader` for `lost`."""
        if lost is not None:
            return lost.epoch
        # If only the connection broke, the lost leader may still lead in the same epoch. It may
        # also be reachable at another address than the one that it advertises.
        if address == self._lost.address or self._responders.get(address) == self._lost.node_id:
            return Epoch(self._lost.epoch - 1)
        return self._lost.epoch

    async def _ask(self, node: Node, after: Epoch) -> Leader | None:
        """The leader that `node` knows, if its epoch is later than `after`; else None."""
        response = await self._ask_for_leader(node, after)
        if response is None:
            return None
        header = response.header
        if header.leader_id == NO_NODE or header.epoch <= after:
            return None
        if header.responder_id == header.leader_id:
            return Leader(NodeId(header.leader_id), Epoch(header.epoch), node.address)
        for controller in response.controllers:
            if controller.node_id == header.leader_id:
                return Leader(NodeId(header.leader_id), Epoch(header.epoch), controller.grpc)
        return None

    async def _ask_for_leader(self, node: Node, after: Epoch) -> pb.FindControllerResponse | None:
        """Ask for a leader of a later epoch than `after`, and learn the addresses that come with
        one. Returns and raises as `identify`."""
        request = pb.FindControllerRequest(after_epoch=after, max_wait_ms=ASK_WAIT_MS)
        response = await self._find_controller(node, request, ASK_WAIT_MS + ASK_GRACE_MS)
        if response is None:
            self.mark_unreachable(node.address)
            return None
        self._responders[node.address] = NodeId(response.header.responder_id)
        if response.header.leader_id != NO_NODE and response.header.epoch > after:
            for controller in response.controllers:
                self.add(controller.grpc, NodeId(controller.node_id))
        return response

    def add(self, address: str, node_id: NodeId) -> None:
        """Remember the address of a controller."""
        self._by_id[node_id] = address
        if address in self._nodes:
            return
        if len(self._nodes) >= NODES_MAX:
            self._drop_one()
        self._nodes[address] = self.new_node(address)
        _log.info("discovered a controller's address", node=node_id, address=address)

    def _drop_one(self) -> None:
        """Drop the oldest learned address; one of those given at the start only if there is no
        other."""
        kept = {self._leader.address} if self._leader is not None else set()
        others = [node for node in self._nodes if node not in kept]
        learned = (other for other in others if other not in self._initial)
        node = self._nodes.pop(next(learned, others[0]))
        self._responders.pop(node.address, None)
        if node.address in self._following:
            self._following.pop(node.address).cancel()
        self._seen.forget(node.address)
        self.mark_reachable(node.address)

    def new_node(self, address: str) -> Node:
        """A new connection to `address`."""
        return self._node_on(address, self.transport.open_channel(address))

    def _node_on(self, address: str, channel: grpc.aio.Channel) -> Node:
        return Node(address, channel)


async def until_found(attempt: Callable[[], Awaitable[Leader | None]]) -> Leader:
    """Repeat `attempt` until it returns a leader, with the pauses of ROUND_PAUSE_MS."""
    first_ms, max_ms = ROUND_PAUSE_MS
    pause = wait_random_exponential(multiplier=first_ms / 1_000, max=max_ms / 1_000)
    retrying = AsyncRetrying(wait=pause, retry=retry_if_result(lambda leader: leader is None))
    leader: Leader | None = await retrying(attempt)
    assert leader is not None, "retried until there is a leader"
    return leader
