"""Stands in for a broker's `ControllerClient`, and reaches the simulated controllers."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, TypeVar

from controller.plan.producer_ids import BLOCK_IDS
from controller.server import requests
from controller.server.controller_service import isr_result
from klamm.common.errors import KlammError, UnreachableError
from klamm.common.ids import NodeId, Offset
from klamm.metadata.strays import is_foreign
from klamm.rpc import check_ins
from klamm.rpc.status import ConnectionLostError
from klamm.v1 import controller_pb2 as pb
from klamm.v1.quorum_pb2 import CheckInRequest, CheckInResponse
from tests.sim.brokers.controllers import LeaseHeldError
from tests.sim.brokers.network import CONTROLLERS
from tests.sim.brokers.quorum import Pings, SimController

if TYPE_CHECKING:
    from tests.sim.brokers.broker import SimBroker
    from tests.sim.brokers.world import BrokersWorld

T = TypeVar("T")

RECONNECT_S = 0.03, 0.08
RETRY_S = 0.1, 2.4
"""After a failed attempt to connect. It varies, since TCP backs off for each connection."""
SEARCH_S = 0.05
"""A search for the active controller takes this long."""


@dataclass(frozen=True, slots=True)
class _Node:
    """A connection to a controller. Its hash is the same in each run."""

    id: NodeId

    @property
    def address(self) -> str:
        return str(self.id)

    @property
    def channel(self) -> None:
        """`SimClient.pinged` needs only the address."""


class _Stream:
    """A stream of heartbeats."""

    def __init__(self, world: "BrokersWorld", broker: "SimBroker", to: SimController) -> None:
        self.address = str(to.id)
        self._world = world
        self._broker = broker
        self._controller = to

    async def send(self, request: pb.SessionRequest) -> None:
        self._request = request

    async def receive(self) -> pb.SessionResponse:
        world = self._world
        controller = self._controller
        registration = self._broker.registration
        await world.network.carry(self._broker.id, controller.id)
        if not controller.is_up:
            raise ConnectionLostError(f"{self.address} is down")
        handle = controller.heartbeat(registration, self._request)
        response = await asyncio.shield(world.loop.spawn(controller.process, handle))
        await world.network.carry(controller.id, self._broker.id)
        if isinstance(response, KlammError):
            raise response
        assert isinstance(response, pb.SessionResponse)
        return response

    def close(self) -> None:
        """Nothing is left to close."""


class SimClient:
    """The part of `ControllerClient` that a broker uses unless a client asks it for changes."""

    addresses = tuple(map(str, CONTROLLERS))

    def __init__(self, world: "BrokersWorld", broker: "SimBroker") -> None:
        self.controllers = self
        self.connections = self
        self.transport = self
        self.loses_requests = False
        self.loses_responses = False
        """Those of registrations."""
        self._world = world
        self._broker = broker
        self._leader = world.quorum.active
        self._has_failed = False

    def node(self, address: str) -> _Node:
        return _Node(NodeId(int(address)))

    async def register_broker(
        self, request: pb.RegisterBrokerRequest, timeout_ms: int
    ) -> pb.RegisterBrokerResponse:
        """As `ControllerService.RegisterBroker`."""
        response = await self.validate_registration(request, timeout_ms)
        if response.strays:
            return response
        try:
            broker_epoch = self._world.quorum.active.register(requests.registration(request))
        except LeaseHeldError:
            raise UnreachableError("the decision has to wait") from None
        self._broker.registration = self._world.controllers.image.brokers[self._broker.id]
        await asyncio.sleep(self._world.network.delay_s())
        if self.loses_responses or not self._world.reaches_active(self._broker):
            raise ConnectionLostError("the response was lost")
        return pb.RegisterBrokerResponse(broker_epoch=broker_epoch)

    async def validate_registration(
        self, request: pb.RegisterBrokerRequest, _timeout_ms: int
    ) -> pb.RegisterBrokerResponse:
        await asyncio.sleep(self._world.network.delay_s())
        if self.loses_requests or not self._world.reaches_active(self._broker):
            raise UnreachableError("no controller is active")
        asked = requests.registration(request)
        image = self._world.controllers.image
        stored = requests.stored_topics(request)
        is_refused = is_foreign(image, asked.broker_id, asked.log_dirs, stored)
        return pb.RegisterBrokerResponse(strays=request.stored if is_refused else ())

    async def alter_partition(
        self, request: pb.AlterPartitionRequest, timeout_ms: int
    ) -> pb.AlterPartitionResponse:
        sender = NodeId(request.broker_id), Offset(request.broker_epoch)
        changes = requests.isr_changes(request)
        alter = partial(self._world.controllers.alter_partition, *sender, changes)
        results = await self._call(alter, timeout_ms)
        return pb.AlterPartitionResponse(results=map(isr_result, results))

    async def report_lost_replicas(
        self, request: pb.ReportLostReplicasRequest, timeout_ms: int
    ) -> pb.ReportLostReplicasResponse:
        sender = NodeId(request.broker_id), Offset(request.broker_epoch)
        reports = requests.lost_replicas(request), requests.log_ends(request)
        await self._call(partial(self._world.controllers.report, *sender, *reports), timeout_ms)
        return pb.ReportLostReplicasResponse()

    async def allocate_producer_ids(
        self, _request: pb.AllocateProducerIdsRequest, timeout_ms: int
    ) -> pb.AllocateProducerIdsResponse:
        """The block is not written to the log, so brokers take all producers for new ones; see
        `ReplicaContext.is_new_producer`."""
        first_id = await self._call(partial(self._world.allocate_ids, BLOCK_IDS), timeout_ms)
        return pb.AllocateProducerIdsResponse(first_producer_id=first_id, count=BLOCK_IDS)

    async def _call(self, decide: Callable[[], T], timeout_ms: int) -> T:
        """Wait for an active controller, and let it make a decision.

        Raises:
            ApiError, UnreachableError: Nothing was decided.
            ConnectionLostError: The decision was made, but the response was lost.
        """
        world = self._world
        end_s = world.loop.time() + timeout_ms / 1_000
        while world.loop.time() < end_s:
            await asyncio.sleep(world.network.delay_s())
            if world.reaches_active(self._broker):
                with suppress(LeaseHeldError):
                    result = decide()
                    await asyncio.sleep(world.network.delay_s())
                    if not world.reaches_active(self._broker):
                        raise ConnectionLostError("the response was lost")
                    return result
            await asyncio.sleep(SEARCH_S)
        raise UnreachableError("no controller is active")

    async def check_in(self, address: str, request: CheckInRequest) -> CheckInResponse:
        """As `QuorumService.CheckIn`. The claim is left to the quorum's simulator."""
        world = self._world
        controller = world.quorum.all[self.addresses.index(address)]
        if request.may_wait:
            await asyncio.sleep(check_ins.WAIT_MS / 1_000)
        if not world.connects(self._broker, controller):
            raise UnreachableError(f"{address} does not respond")
        timestamp_ms = world.clock.wall_ms() + controller.clock_ahead_ms
        return CheckInResponse(
            responder_id=controller.id, timestamp_ms=timestamp_ms, voter_ids=CONTROLLERS
        )

    async def open_session(self, _timeout_ms: int) -> _Stream:
        if self._has_failed:
            await asyncio.sleep(SEARCH_S)
        self._has_failed = False
        if self._is_replaced():
            self._leader = self._world.quorum.active
        return _Stream(self._world, self._broker, self._leader)

    def on_session_ended(self, _stream: _Stream, _error: KlammError) -> None:
        self._has_failed = True

    async def wait_other_leader(self, _address: str) -> None:
        while not self._is_replaced():
            await asyncio.sleep(2 * SEARCH_S)

    def _is_replaced(self) -> bool:
        quorum = self._world.quorum
        return self._leader is not quorum.active and quorum.is_heard_by(self._broker)

    @asynccontextmanager
    async def pinged(self, address: str, _main_channel: None) -> AsyncIterator[Any]:
        """As `Transport.pinged`. The channel serves only `LivenessService.Hold`."""
        world = self._world
        controller = world.quorum.all[self.addresses.index(address)]
        await asyncio.sleep(world.rng.uniform(*RECONNECT_S))
        if not world.connects(self._broker, controller):
            await asyncio.sleep(world.rng.uniform(*RETRY_S))
            yield None
            return

        def method(*_: object, **__: object) -> Callable[[object], AsyncIterator[pb.HoldResponse]]:
            return lambda _request: self._pings_of(controller)

        yield SimpleNamespace(unary_unary=method, unary_stream=method)

    async def _pings_of(self, controller: SimController) -> AsyncIterator[pb.HoldResponse]:
        pings = Pings(self._world, self._broker, controller)
        try:
            yield pb.HoldResponse()
            await asyncio.shield(pings.closed_at_broker)
        finally:
            pings.close_at_broker()
