"""Finds out who is at each address: which cluster, which controller, and which voters it knows.

Every response is checked against the `ClusterGuard`, even if the request named the cluster, because
either side may learn the cluster uid while a call is in flight.

Controllers may be replaced while a client runs, so every few seconds it learns the new addresses
and forgets the former ones. A broker runs `keep_refreshing` itself; an application's client starts
it after the first response.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress

import grpc.aio

from klamm.common.errors import (
    KlammError,
    UnreachableError,
    WrongClusterError,
)
from klamm.common.identity import Identity, IdentityMismatchError
from klamm.common.ids import NO_EPOCH, NO_NODE, Epoch, NodeId
from klamm.controller_client.cluster_guard import ClusterGuard
from klamm.controller_client.connections import RECONNECT_PAUSE_S, Connections, Route
from klamm.controller_client.node_channel import Node
from klamm.quorum_status.status import QuorumStatus
from klamm.rpc import status
from klamm.v1 import metadata_pb2 as pb

LEARN_INTERVAL_S = 5.0

QUERY_WAIT_MS = 1_000
"""A controller that knows no leader may hold a request for this long, and is then asked again."""

QUERY_GRACE_MS = 500
"""A controller that has not responded this long after QUERY_WAIT_MS counts as unreachable."""

REASON_WAIT_MS = 200
"""How long to wait for the controllers to say why a query has failed."""

COMPARE_WAIT_MS = 200
"""How long the bootstrap addresses get to identify their clusters before the first change."""


class Discovery:
    """Sends FindController requests, and checks which cluster each response comes from."""

    def __init__(
        self, connections: Connections, guard: ClusterGuard, on_foreign: Callable[[str], None]
    ) -> None:
        """`on_foreign` is called with an address whenever another cluster responds there."""
        self._connections = connections
        self._guard = guard
        self._on_foreign = on_foreign
        self._outdated = asyncio.Event()
        self._refresh_task: asyncio.Task[None] | None = None

    def stop(self) -> None:
        """Cancel the background refresh."""
        if self._refresh_task is not None:
            self._refresh_task.cancel()

    # ── The cluster ───────────────────────────────────────────────────────────────────────────

    def on_response(self, node: Node, header: pb.ResponseHeader) -> None:
        """Check a response before it is used.

        Raises:
            UnreachableError: It comes from another cluster; try the next address.
            WrongClusterError: Another cluster has replaced the client's, so the call must fail.
        """
        if self._guard.is_abandoned:
            raise self._replaced_error()
        self._connections.mark_reachable(node.address)
        identity = Identity(header.cluster_id, header.cluster_uid)
        if not self._guard.identity.matches(identity):
            raise self._on_other_cluster(node, identity)
        self._guard.on_own_cluster(node.address, identity)
        if self._refresh_task is None and self._connections.route is Route.INDIRECT:
            self._refresh_task = asyncio.create_task(self.keep_refreshing(), name="refresh voters")

    def on_failure(self, node: Node, error: KlammError) -> KlammError:
        """Record that a call failed with `error`. Returns the error to raise to its caller."""
        if isinstance(error, IdentityMismatchError):
            return self._on_other_cluster(node, error.actual)
        self._guard.on_call_failed(node.address)
        self._connections.observations.record_failure(node.address, status.problem(error))
        return error

    def check_not_replaced(self) -> None:
        """Check whether a call timed out because the cluster was replaced.

        Raises:
            WrongClusterError: An application's bootstrap address leads to another cluster, and its
                own cluster responds nowhere.
        """
        if self._guard.is_replaced and self._guard.is_absent_from(self._connections.addresses):
            raise self._replaced_error()

    async def compare_addresses(self) -> None:
        """Check that the bootstrap addresses agree on the cluster, unless that is already settled.

        Raises:
            WrongClusterError: They lead to different clusters.
        """
        if not self._guard.is_tentative:
            return
        nodes = [
            self._connections.node(address)
            for address in self._connections.addresses
            if address in self._connections.bootstrap
        ]
        await asyncio.gather(*(self.identify(node, COMPARE_WAIT_MS) for node in nodes))
        self._guard.settle()

    def _on_other_cluster(self, node: Node, identity: Identity) -> KlammError:
        """Avoid an address where another cluster responded. Returns the error for the call."""
        self._guard.on_other_cluster(node.address, identity)
        problem = f"belongs to {identity}, not to {self._guard.identity}"
        self._connections.observations.record_failure(node.address, problem)
        self._on_foreign(node.address)
        if self._connections.route is Route.DIRECT:
            self._connections.on_wrong_node(node.address)
        elif time.monotonic() - node.opened_s >= RECONNECT_PAUSE_S:
            self._connections.try_new_connection(node)
        if self._guard.is_abandoned or self._guard.is_replaced_at(self._connections.addresses):
            return self._replaced_error()
        return UnreachableError(f"{node.address} {problem}")

    def _replaced_error(self) -> WrongClusterError:
        return WrongClusterError(
            f"only another cluster responds: {self._connections.describe()}. Correct the "
            "addresses, or reconnect if the cluster was recreated"
        )

    # ── FindController ────────────────────────────────────────────────────────────────────────

    async def identify(self, node: Node, timeout_ms: int) -> pb.FindControllerResponse | None:
        """Ask who is at an address, which needs neither a majority nor any permission. Returns None
        if the call fails or reaches another cluster.

        Raises:
            WrongClusterError: As `on_response`.
        """
        return await self._find_controller(
            node, pb.FindControllerRequest(after_epoch=NO_EPOCH), timeout_ms
        )

    async def confirm(self, node: Node, wait_ms: int) -> pb.FindControllerResponse | None:
        """Ask a controller for a leader that a majority confirms within `wait_ms`. Returns None if
        it names none. Raises as `identify`."""
        request = pb.FindControllerRequest(after_epoch=NO_EPOCH, max_wait_ms=wait_ms)
        response = await self._find_controller(node, request, wait_ms + QUERY_GRACE_MS)
        return None if response is None or response.header.leader_id == NO_NODE else response

    async def query_leader(self, node: Node, after: Epoch) -> pb.FindControllerResponse | None:
        """Ask for a leader with an epoch later than `after`, and learn the addresses in the
        response. Returns and raises like `identify`."""
        request = pb.FindControllerRequest(after_epoch=after, max_wait_ms=QUERY_WAIT_MS)
        response = await self._find_controller(node, request, QUERY_WAIT_MS + QUERY_GRACE_MS)
        if response is None:
            self._connections.mark_unreachable(node.address)
            return None
        self._connections.set_responder(node.address, NodeId(response.header.responder_id))
        if response.header.leader_id != NO_NODE and response.header.epoch > after:
            for controller in response.controllers:
                self._connections.add(controller.grpc, NodeId(controller.node_id))
        return response

    async def diagnose_no_leader(self) -> QuorumStatus:
        """Ask all controllers why there is no leader, for at most REASON_WAIT_MS. That is too short
        to confirm one, so the state is never LEADER.

        Raises:
            WrongClusterError: As `on_response`.
        """
        queries = (
            self.identify(self._connections.node(address), REASON_WAIT_MS)
            for address in self._connections.addresses
        )
        await asyncio.gather(*queries)
        return self._connections.observations.status()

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
            self._guard.on_probe_failed(node.address)
            return None
        except UnreachableError:
            return None
        self._connections.observations.record_response(node.address, response)
        return response

    # ── The voters ────────────────────────────────────────────────────────────────────────────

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
        """Refresh early because the voters may have changed, and the known ones may soon be
        gone."""
        self._outdated.set()

    async def refresh(self) -> None:
        """Learn the addresses of the current voters. Failures are left to the next refresh."""
        if self._connections.route is Route.DIRECT:
            await self._learn_advertised_voters()
            return
        with suppress(WrongClusterError):  # The user's calls report it.
            # Compare now, because an address may be reused long before the first change.
            await self.compare_addresses()
        with suppress(WrongClusterError):
            await self._learn_reachable_voters()

    async def _learn_advertised_voters(self) -> None:
        """Ask the leader, or a different controller each time while there is none."""
        node = self._connections.pinned_or_any()
        self._connections.try_another()
        response = await self.identify(node, QUERY_WAIT_MS)
        if response is None:
            return
        for controller in response.controllers:
            self._connections.add(controller.grpc, NodeId(controller.node_id))
        self._forget_former_voters(response)

    async def _learn_reachable_voters(self) -> None:
        """Ask until a controller knows a leader. A removed one may know only the former voters."""
        current = self._connections.any().address
        for address in dict.fromkeys((current, *reversed(self._connections.addresses))):
            if address not in self._connections.addresses:
                continue
            response = await self.identify(self._connections.node(address), QUERY_WAIT_MS)
            if response is not None and response.header.leader_id != NO_NODE:
                await asyncio.gather(*map(self._add_if_reachable, response.controllers))
                self._forget_former_voters(response)
                return

    def _forget_former_voters(self, response: pb.FindControllerResponse) -> None:
        voters = {NodeId(voter.node_id): voter.grpc for voter in response.controllers}
        if response.header.leader_id in voters:  # Otherwise the responder is out of touch.
            self._connections.forget_former_voters(voters)

    async def _add_if_reachable(self, voter: pb.Controller) -> None:
        """An address that works only inside a container network would delay queries and watches."""
        if voter.grpc not in self._connections.addresses:
            node = self._connections.new_node(voter.grpc)
            async with node.channel:
                if await self.identify(node, QUERY_WAIT_MS) is None:
                    return
        self._connections.add(voter.grpc, NodeId(voter.node_id))
