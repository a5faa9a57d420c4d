"""Searches for the quorum leader by asking all controllers at the same time.

Each request is a long poll: the controller holds it until it knows a leader that a majority
confirms. So the client hears of a new leader right after the election, and a dead or paused
controller delays nothing. The first acceptable response wins, and the other requests are cancelled.

Suppose that leader 1 has crashed, and controllers 2 and 3 are holding our requests. Address 1
refuses connections immediately. When to ask it again depends on the `Evidence` that we need:

- If a hint is enough, 2 or 3 will tell us who wins, even if that is 1. So address 1 waits for the
  next round, and hundreds of brokers each try it only once per second.
- If the leader itself must respond, address 1 may be a load balancer, and our only way to the new
  leader. So each address is retried at its own pace.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial

from tenacity import AsyncRetrying, retry_if_result, wait_random_exponential

from klamm.common.ids import NO_NODE, Epoch, NodeId
from klamm.controller_client.connections import Connections
from klamm.controller_client.discovery import Discovery
from klamm.controller_client.node_channel import Node
from klamm.v1 import metadata_pb2 as pb

LEARNED_ADDRESS_WAIT_MS = 200
"""How long to wait for the leader's own response, if its address is only known from other
controllers. Outside of a container network such addresses may be unreachable."""

EARLIER_EPOCH_WAIT_MS = 200
"""How long to hold back a leader whose epoch is earlier than the last known one. After a recovery,
the former quorum may still be running beside the new one, which should win."""

ROUND_PAUSE_MS = (5, 100)
"""The pause between searches that found no leader: random, from 0 to the first value, which is
doubled each time up to the second."""


@dataclass(frozen=True, slots=True)
class Leader:
    node_id: NodeId
    epoch: Epoch
    address: str


class Evidence(Enum):
    """What ends a search."""

    HINT = auto()
    """Any controller names the leader."""
    LEADER_RESPONSE = auto()
    """The leader itself responds, which proves that the client can reach it at that address."""


class LeaderSearch:
    """A single search. Create a new one for each `run`."""

    def __init__(
        self,
        connections: Connections,
        discovery: Discovery,
        evidence: Evidence,
        *,
        after_epoch: Callable[[str], Epoch],
        last_epoch: Epoch,
        stalled_address: str | None = None,
    ) -> None:
        """
        Args:
            connections: The addresses to ask, including any that are added during the search.
            discovery: Sends the requests.
            evidence: What ends the search.
            after_epoch: Given an address, returns the epoch that a leader named there must exceed.
            last_epoch: A leader of an earlier epoch is held back for EARLIER_EPOCH_WAIT_MS.
            stalled_address: A leader that is still connected, but may be paused. It is not asked,
                because every round would wait for it.
        """
        self._connections = connections
        self._discovery = discovery
        self._evidence = evidence
        self._after_epoch = after_epoch
        self._last_epoch = last_epoch
        self._stalled_address = stalled_address
        self._previous_connections: dict[str, Node] = {}
        """For each address, the established connection that the previous request used."""
        self._failed: set[str] = set()
        """The addresses at which a request of this search has failed."""

    async def run(self) -> Leader:
        """Return the leader, however long it takes to find one.

        Raises:
            HandshakeError: TLS fails with every controller.
            WrongClusterError: Another cluster has replaced the client's.
        """
        return await _until_found(self._round)

    async def _round(self) -> Leader | None:
        # Tasks are inspected in address order, so that a simulation can be repeated.
        tasks: dict[str, asyncio.Task[Leader | None]] = {}
        try:
            while True:
                results = [task.result() for task in tasks.values() if task.done()]
                leaders = [leader for leader in results if leader is not None]
                for leader in leaders:
                    if self._is_known_to_work(leader.address):
                        return leader
                if not leaders:
                    for address in self._connections.addresses:
                        if address not in tasks and address != self._stalled_address:
                            tasks[address] = asyncio.create_task(self._poll(address))
                pending = [task for task in tasks.values() if not task.done()]
                timeout_s = LEARNED_ADDRESS_WAIT_MS / 1_000 if leaders else None
                if not pending or not await self._wait_progress(pending, timeout_s):
                    return next(iter(leaders), None)
        finally:
            for task in tasks.values():
                task.cancel()

    def _is_known_to_work(self, address: str) -> bool:
        has_responded = self._connections.responder_at(address) is not None
        return has_responded or address in self._connections.bootstrap

    async def _wait_progress(
        self, pending: list[asyncio.Task[Leader | None]], timeout_s: float | None
    ) -> bool:
        """Wait until a task finishes or an address is added. Returns False on a timeout."""
        added = asyncio.create_task(self._connections.wait_new_address(self._connections.addresses))
        try:
            done, _ = await asyncio.wait(
                (added, *pending), timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED
            )
        finally:
            added.cancel()
        return bool(done)

    async def _poll(self, address: str) -> Leader | None:
        if self._evidence is Evidence.HINT:
            return await self._query(address)
        return await _until_found(partial(self._query, address))

    async def _query(self, address: str) -> Leader | None:
        if address in self._previous_connections:
            self._connections.try_new_connection(self._previous_connections.pop(address))
        if address not in self._connections.addresses:
            return None
        node = self._connections.node(address)
        was_connected = node.is_connected
        after_epoch = self._after_epoch(address)
        response = await self._discovery.query_leader(node, after_epoch)
        # Keep a connection that is still being established over a slow link.
        if was_connected or response is not None:
            self._previous_connections[address] = node
        if response is None:
            self._failed.add(address)
            # Until all have failed, a TLS error may be left over from an earlier search.
            if self._failed.issuperset(self._connections.addresses):
                self._connections.check_tls_errors()
            return None
        leader = _leader_in(response, address, self._evidence)
        if leader is None or leader.epoch <= after_epoch:
            return None
        if leader.epoch < self._last_epoch:
            await asyncio.sleep(EARLIER_EPOCH_WAIT_MS / 1_000)
        return leader


def _leader_in(
    response: pb.FindControllerResponse, address: str, evidence: Evidence
) -> Leader | None:
    """The leader that a response from `address` identifies with the required evidence, if any."""
    leader_id = NodeId(response.header.leader_id)
    epoch = Epoch(response.header.epoch)
    if leader_id == NO_NODE:
        return None
    if response.header.responder_id == leader_id:
        return Leader(leader_id, epoch, address)
    if evidence is Evidence.HINT:
        for controller in response.controllers:
            if controller.node_id == leader_id:
                return Leader(leader_id, epoch, controller.grpc)
    return None


async def _until_found(attempt: Callable[[], Awaitable[Leader | None]]) -> Leader:
    """Repeat `attempt` until it returns a leader, with the pauses of ROUND_PAUSE_MS."""
    first_ms, max_ms = ROUND_PAUSE_MS
    pause = wait_random_exponential(multiplier=first_ms / 1_000, max=max_ms / 1_000)
    retrying = AsyncRetrying(wait=pause, retry=retry_if_result(lambda leader: leader is None))
    leader: Leader | None = await retrying(attempt)
    assert leader is not None, "retried until there is a leader"
    return leader
