"""The real `BrokerSession` of a broker's process, with a client that reaches the simulated
controllers."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from broker.control.session import BrokerSession
from controller.server import requests
from klamm.common.errors import KlammError, UnreachableError
from klamm.common.ids import NodeId
from klamm.metadata.strays import is_foreign
from klamm.rpc.status import ConnectionLostError
from klamm.v1 import controller_pb2 as pb
from tests.sim.brokers.controllers import LeaseHeldError
from tests.sim.brokers.network import CONTROLLERS
from tests.sim.brokers.quorum import Pings, SimController

if TYPE_CHECKING:
    from tests.sim.brokers.broker import SimBroker
    from tests.sim.brokers.world import BrokersWorld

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
    """The part of `ControllerClient`, and of its `controllers`, that a session and a
    `DirectoryGuard` use."""

    addresses = tuple(map(str, CONTROLLERS))

    def __init__(self, world: "BrokersWorld", broker: "SimBroker") -> None:
        self.controllers = self
        self.connections = self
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


class SimSession(BrokerSession):
    """Only its connections with pings are imitated."""

    def __init__(self, world: "BrokersWorld", broker: "SimBroker", *args: Any, **more: Any) -> None:
        super().__init__(*args, **more)
        self._world = world
        self._broker = broker

    def check(self) -> None:
        """No other broker leads a partition for which this one may acknowledge alone."""
        if not self._lease.is_held(self._clock.monotonic_ms()):
            return
        me = self._broker.id
        topics = self._world.controllers.image.topics.by_id
        for topic_id, known in self._broker.image.topics.by_id.items():
            now = topics.get(topic_id, known)
            for before, row in zip(known.partitions, now.partitions, strict=False):
                if before.leader == me != row.leader:
                    why = f"{row.leader} leads {now.name}-{row.partition}, while {me} has a lease"
                    self._world.found(AssertionError(why))

    async def _keep_pinged(self, controller: Any) -> None:
        world = self._world
        other = world.quorum.all[CONTROLLERS.index(controller.id)]
        while True:
            await asyncio.sleep(world.rng.uniform(*RECONNECT_S))
            if world.connects(self._broker, other):
                await self._hold(self._pings_of(other), controller.address)
            else:
                await asyncio.sleep(world.rng.uniform(*RETRY_S))

    async def _pings_of(self, controller: SimController) -> AsyncIterator[pb.HoldResponse]:
        pings = Pings(self._world, self._broker, controller)
        try:
            yield pb.HoldResponse()
            await asyncio.shield(pings.closed_at_broker)
        finally:
            pings.close_at_broker()
