"""Three controllers, each with the real `FailureDetector`, and their connections with pings.

Raft is not run here. A model says who is active: if that controller does not reach a majority,
another one is elected as late as pings allow, and the former one goes on as if it led until it
hears of its successor. Controller N is on the machine of broker N if a fault says so.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from controller.active.failure_detector import FailureDetector
from controller.active.heartbeats import Transition, transition
from controller.active.metadata_progress import MetadataProgress
from controller.plan.brokers import Registration
from klamm.common.clock import RunningClock
from klamm.common.errors import ApiError, KlammError, NotControllerError
from klamm.common.ids import NodeId, Offset
from klamm.metadata.image import BrokerImage
from klamm.rpc import liveness
from klamm.v1 import controller_pb2 as pb
from tests.sim.brokers.controllers import LeaseHeldError
from tests.sim.brokers.network import CONTROLLERS

if TYPE_CHECKING:
    from tests.sim.brokers.broker import SimBroker
    from tests.sim.brokers.world import BrokersWorld

SESSION_TIMEOUT_MS = 9_000
TICK_S = 0.05
PING_S = liveness.PING_INTERVAL_MS / 1_000
PING_TIMEOUT_S = liveness.PING_TIMEOUT_MS / 1_000
ELECTION_S = 0.01, 0.05
"""The shortest and the longest time that an election takes."""


class SimController:
    """A controller's process, which can be killed and restarted."""

    def __init__(self, world: "BrokersWorld", place: NodeId) -> None:
        self.id = place
        self.is_up = self.leads = False
        self.clock_ahead_ms = 0
        self._world = world
        self._life = 0
        self.start()

    @property
    def process(self) -> str:
        return f"controller{self.id}.{self._life}"

    def start(self) -> None:
        self._life += 1
        self.is_up = True
        self.clock = RunningClock(self._world.clock)
        self.detector = FailureDetector(SESSION_TIMEOUT_MS)
        self.progress = MetadataProgress()
        for work in self.clock.run(), self._fence_lost():
            self._world.loop.spawn(self.process, self._world.watched(work))

    def end(self, *, power_lost: bool = False) -> None:
        self._world.loop.kill(self.process)
        self.is_up = self.leads = False
        for pings in [] if power_lost else list(self._world.quorum.pings):
            if pings.controller is self:
                pings.close_at_broker()

    async def _fence_lost(self) -> None:
        controllers = self._world.controllers
        while True:
            await asyncio.sleep(TICK_S)
            if self._world.quorum.commits(self):
                with suppress(LeaseHeldError):
                    now_ms = self.clock.monotonic_ms()
                    controllers.fence(*self.detector.lost(controllers.image.brokers, now_ms))
                    controllers.continue_failover()

    def register(self, asked: Registration) -> Offset:
        """As `ActiveController.register_broker`.

        Raises:
            ApiError, LeaseHeldError.
        """
        controllers = self._world.controllers
        before = controllers.image.brokers.get(asked.broker_id)
        previous = self.detector.process_state(before, self.clock.monotonic_ms())
        return controllers.register(asked, previous)

    async def heartbeat(
        self, asking: BrokerImage, request: pb.SessionRequest
    ) -> pb.SessionResponse | KlammError:
        """As `ActiveController.heartbeat`. `asking` is the registration as the broker knows it."""
        if not self.leads:
            return NotControllerError()
        try:
            broker = self._known(asking)
            self.detector.on_heartbeat(broker, self.clock.monotonic_ms())
            self.progress.on_heartbeat(
                broker,
                applied_offset=Offset(request.applied_offset),
                step_count=request.metadata_step_count,
                committed_offset=self._world.controllers.end,
                now_ms=self.clock.monotonic_ms(),
            )
            may_stop = self._world.quorum.commits(self) and self._change_state(broker, request)
            is_confirmed = request.wants_lease and self.confirms_leadership()
            if is_confirmed:
                await asyncio.sleep(self._world.network.delay_s())
            broker = self._known(asking)
        except ApiError as error:
            return error
        is_granted = is_confirmed and self.detector.grant_lease(broker, self.clock.monotonic_ms())
        is_informed = self._world.quorum.active is self
        end = self._world.controllers.end if is_informed else request.applied_offset
        return pb.SessionResponse(
            is_fenced=broker.fenced,
            should_shut_down=may_stop,
            lease_offset=end if is_granted else None,
        )

    def _known(self, asking: BrokerImage) -> BrokerImage:
        """A deposed leader knows of nothing that its successor has decided.

        Raises:
            ApiError.
        """
        if self._world.quorum.active is not self:
            return asking
        return self._world.controllers.check_epoch(asking.broker_id, asking.broker_epoch)

    def _change_state(self, broker: BrokerImage, request: pb.SessionRequest) -> bool:
        """Make the transition that a heartbeat asks for. Returns whether the broker may stop."""
        controllers = self._world.controllers
        is_caught_up = request.applied_offset > broker.broker_epoch
        wanted = transition(
            broker,
            want_fence=request.want_fence,
            want_shut_down=request.want_shut_down,
            may_unfence=is_caught_up and self.detector.may_unfence(broker),
        )
        with suppress(LeaseHeldError):
            match wanted:
                case Transition.UNFENCE:
                    self._world.brokers[broker.broker_id].has_lost = False
                    controllers.unfence(broker.broker_id)
                case Transition.FENCE | Transition.SHUT_DOWN_FENCED:
                    controllers.fence(broker.broker_id)
                case Transition.BEGIN_SHUTDOWN:
                    controllers.begin_shutdown(broker.broker_id)
            return request.want_shut_down and not controllers.is_in_an_isr(broker.broker_id)
        return False

    def confirms_leadership(self) -> bool:
        """As a read index."""
        return self._world.quorum.commits(self)


class Pings:
    """A connection with pings. gRPC's threads keep it, so a busy event loop does not end it."""

    def __init__(self, world: "BrokersWorld", broker: "SimBroker", to: SimController) -> None:
        self.broker = broker
        self.controller = to
        self.closed_at_broker = world.loop.create_future()
        self._is_open_at_controller = True
        self._world = world
        self._processes = broker.process, to.process
        self._registration = broker.registration
        world.quorum.pings.append(self)
        world.loop.spawn("world", self._ping())
        self._at_controller(self._on_began)

    def close_at_broker(self) -> None:
        if not self.closed_at_broker.done():
            self.closed_at_broker.set_result(None)

    def close_at_controller(self) -> None:
        if self._is_open_at_controller:
            self._is_open_at_controller = False
            self._at_controller(self._on_ended)

    async def _ping(self) -> None:
        while True:
            await asyncio.sleep(PING_S)
            if not self._responds():
                await asyncio.sleep(self._world.rng.uniform(0, PING_TIMEOUT_S / 2))
                is_retransmitted = self._responds()
                await asyncio.sleep(PING_TIMEOUT_S * 0.75)
                if not is_retransmitted:
                    break
        self._world.quorum.pings.remove(self)
        self.close_at_broker()
        self.close_at_controller()

    def _responds(self) -> bool:
        is_open = self._is_open_at_controller and not self.closed_at_broker.done()
        is_same = self._processes == (self.broker.process, self.controller.process)
        return is_open and is_same and self._world.connects(self.broker, self.controller)

    def _at_controller(self, handle: Callable[[], None]) -> None:
        async def run() -> None:
            try:
                handle()
            except Exception as error:
                self._world.found(error)

        self._world.loop.spawn(self._processes[1], run())

    def _on_began(self) -> None:
        brokers = self._world.controllers.image.brokers
        now_ms = self.controller.clock.monotonic_ms()
        self.controller.detector.on_pings_began(self._registration, brokers, now_ms)
        if not self._world.firewall:
            self.controller.detector.on_port_accepted(self._registration)

    def _on_ended(self) -> None:
        world = self._world
        broker = self.broker
        detector = self.controller.detector
        now_ms = self.controller.clock.monotonic_ms()
        detector.on_pings_ended(self._registration, world.controllers.image.brokers, now_ms)
        is_closed = not broker.is_up and broker.has_power and not world.firewall
        is_reached = world.network.links(broker.id, self.controller.id)
        if is_reached and (is_closed or world.firewall == "rejects"):
            detector.on_port_refused(self._registration, now_ms)


class Quorum:
    """The three controllers, and which of them is active."""

    def __init__(self, world: "BrokersWorld") -> None:
        self.all = [SimController(world, place) for place in CONTROLLERS]
        self.pings: list[Pings] = []
        self.is_away = False
        """No controller can be elected, or commit anything."""
        self.active = self.all[0]
        """The controller that was elected last."""
        self.active.leads = True
        self.active.detector.on_elected(-1_000)
        self._world = world
        world.controllers.silent_brokers = lambda: self.active.detector.silent(
            world.controllers.image.brokers, self.active.clock.monotonic_ms()
        )
        world.controllers.end_leases = lambda leaders: self.active.detector.end_leases(
            leaders, self.active.clock.monotonic_ms()
        )

    def commits(self, controller: SimController) -> bool:
        """Whether the decisions of this controller are committed."""
        return controller is self.active and controller.leads and self._has_majority(controller)

    def is_heard_by(self, broker: "SimBroker") -> bool:
        """Whether a broker reaches a controller that knows the active one."""
        connects = self._world.connects
        return any(connects(broker, it) and connects(it, self.active) for it in self.all)

    def elect(self) -> None:
        """Elect another controller, if one reaches a majority; otherwise the same one again."""
        able = [controller for controller in self.all if self._has_majority(controller)]
        if able:
            self.active = self._world.rng.choice([c for c in able if c is not self.active] or able)
            self.active.leads = True
            self.active.detector.on_elected(self.active.clock.monotonic_ms())
            self.active.progress.clear()

    async def run(self) -> None:
        rng = self._world.rng
        while True:
            await asyncio.sleep(TICK_S)
            for other in self.all:
                if other is not self.active and self._world.connects(other, self.active):
                    other.leads = False
            if not self.commits(self.active):
                await asyncio.sleep(
                    PING_TIMEOUT_S + rng.uniform(0, liveness.CALLER_PING_AFTER_MS / 1_000)
                )
                if not self.commits(self.active):
                    await asyncio.sleep(rng.uniform(*ELECTION_S))
                    self.elect()

    def _has_majority(self, controller: SimController) -> bool:
        reached = sum(self._world.connects(controller, other) for other in self.all)
        return not self.is_away and reached >= 2
