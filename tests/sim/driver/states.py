"""Controllers whose metadata images must agree, in the simulated quorum.

    decide ─▶ propose ─▶ on_commit, on_snapshot ─▶ image ─▶ equal to the one in `Truth`

The decisions, images and snapshots are the real code. `Truth` replays all committed records.
"""

import asyncio
import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import cast

import grpc.aio

from controller.active.controller import ActiveController
from controller.active.feature_updates import FeatureUpdates
from controller.active.snapshots import Snapshots
from controller.active.voter_changes import VoterChanges
from controller.plan.decision import Decision
from controller.plan.view import View
from controller.quorum.quorum import Quorum
from controller.server.admin_service import AdminService
from controller.server.error_responder import ErrorResponder
from controller.server.metadata_service import MetadataService
from klamm.common.clock import Clock
from klamm.common.errors import CommitUnknownError, DefiniteError, KlammError
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.config.controller import ControllerConfig
from klamm.metadata.codec import encode
from klamm.metadata.image import MetadataImage
from klamm.metadata.loader import MetadataLoader
from klamm.metadata.records import Cause, ConfigRecord, MetadataRecord, ResourceType
from klamm.v1.admin_pb2_grpc import add_AdminServiceServicer_to_server
from klamm.v1.metadata_pb2_grpc import add_MetadataServiceServicer_to_server
from tests.sim.chance import exponential
from tests.sim.driver import failovers, registers
from tests.sim.driver.administrator import Administrator
from tests.sim.driver.fault_schedule import FaultSchedule
from tests.sim.driver.recorder import History, Recorder
from tests.sim.driver.subscribers import Subscriber
from tests.sim.driver.transport import Server
from tests.sim.driver.turnover import Turnover
from tests.sim.driver.world import DriverWorld, Node
from tests.sim.loop import NODE

STATES = "states"
"""Name of the profile of `scenario.Run` that uses this module."""

CAUSE = Cause(principal="Simulated", request="IncrementalAlterConfigs")
BROKERS = 100
"""Enough that a wrong config is seldom overwritten before the next snapshot."""
COMING_S = 0.03
"""Time within which waiting requests arrive at a new leader."""

COMMIT_WAIT_MS = 1_500
PEACE_S = 20.0
COMPLETE_S = 4.0
"""Time for the rest of a failover; shorter than the session timeout, which begins another."""
OLD_BROKER_ID = 111
NEW_BROKER_ID = 112
FOLLOW_S = 3.0
"""Time for a broker to catch up with a leader, without faults."""
LOG_END = Offset(1 << 62)
CONFIG = ControllerConfig.for_tests(
    metadata_max_idle_interval_ms="0", metadata_log_max_snapshot_interval_ms="1500"
)


class Truth:
    """A replay of the committed records in which no planted bug applies."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._loader = MetadataLoader()
        self._images = {0: self._loader.image}
        """For the end offset of each batch, the image there."""

    def image_at(self, offset: Offset) -> MetadataImage:
        """The image at the end of a committed batch."""
        here = NODE.set("truth")
        try:
            while data := self._history.batches.get(self._loader.end.offset):
                self._loader.load(data, LOG_END)
                self._images[self._loader.end.offset] = self._loader.image
        finally:
            NODE.reset(here)
        return self._images[offset]

    def images(self) -> list[MetadataImage]:
        """The image after each committed batch."""
        self.image_at(Offset(self._history.end))
        return list(self._images.values())


class Replica(Recorder):
    """The state machine of one process, with its decisions and snapshots."""

    def __init__(
        self, incarnation: str, history: History, world: DriverWorld, truth: Truth
    ) -> None:
        super().__init__(incarnation, history, world.loop.time)
        self.claimed: Callable[[], None] = lambda: None
        """Called when the node has claimed leadership."""
        self._truth = truth
        self.active: ActiveController
        self.snapshots: Snapshots

    def open(self, quorum: Quorum, clock: Clock, world: DriverWorld) -> None:
        rng = random.Random(f"replica {world.seed} {self._incarnation}")
        self.active = ActiveController(quorum, CONFIG, clock, rng)
        log = self.active.metadata
        self.snapshots = Snapshots(
            quorum, log, CONFIG, clock, rng, now_ns=lambda: int(world.loop.time() * 1e9)
        )

    async def on_snapshot(
        self, snapshot_id: OffsetAndEpoch, pieces: Iterator[tuple[memoryview, ...]]
    ) -> None:
        await self.active.metadata.on_snapshot(snapshot_id, pieces)
        self.end = snapshot_id.offset
        self._history.loads += 1
        self._tell("load", self.end)
        self._check()

    def on_commit(self, batches: tuple[memoryview, ...]) -> None:
        super().on_commit(batches)
        self.active.metadata.on_commit(batches)
        self._check()

    def on_claim(self, epoch: Epoch, end_offset: Offset) -> None:
        super().on_claim(epoch, end_offset)
        self.active.metadata.on_claim(epoch, end_offset)
        self.claimed()

    def on_renounce(self, epoch: Epoch) -> None:
        super().on_renounce(epoch)
        self.active.metadata.on_renounce(epoch)

    def _check(self) -> None:
        image = self.active.metadata.image
        assert image == self._truth.image_at(self.end), f"{self._incarnation} has another state"


class States:
    """The state machines of all nodes, and their clients."""

    def __init__(self, world: DriverWorld) -> None:
        self.truth = Truth(world.history)
        self._world = world
        self._rng = random.Random(f"states {world.seed}")
        self._proposals = 0
        world.make_machine = self._make
        world.opened = self._opened

    def replica(self, node: Node) -> Replica:
        return cast("Replica", node.recorder)

    def _make(self, incarnation: str) -> Replica:
        return Replica(incarnation, self._world.history, self._world, self.truth)

    def _opened(self, node: Node, quorum: Quorum, clock: Clock) -> None:
        replica = self.replica(node)
        replica.open(quorum, clock, self._world)
        _add_services(self._world.network.servers[node.host], quorum, replica.active, clock)
        replica.claimed = partial(self._come, node)
        for work in (replica.active.run, replica.snapshots.run):
            self._world.network.spawn(node.incarnation, work)

    async def trim_for_ever(self) -> None:
        """Let the logs of random nodes begin at one of their snapshots."""
        while True:
            await asyncio.sleep(exponential(self._rng, 2.0))
            quorums = [node.quorum for node in self._world.nodes if node.running and node.quorum]
            if quorums:
                quorum = self._rng.choice(quorums)
                if quorum.snapshots:
                    quorum.trim(self._rng.choice(quorum.snapshots).snapshot_id)

    async def decide_for_ever(self, every_s: float) -> None:
        while True:
            await asyncio.sleep(exponential(self._rng, every_s))
            claimants = [node for node in self._world.nodes if node.running and node.claims]
            if claimants:
                self._decide(self._rng.choice(claimants))

    def _come(self, node: Node) -> None:
        """Send requests that have waited for a leader, at the same time as its own first
        decisions."""

        def decide() -> None:
            if node.claims:
                self._decide(node)

        for _ in range(self._rng.choice((0, 4, 12))):
            self._world.loop.call_later(self._rng.uniform(0.0, COMING_S), decide)

    def _decide(self, node: Node) -> None:
        self._proposals += 1
        number = self._rng.randrange(BROKERS)
        key = self._rng.choice(("log.retention.ms", "log.segment.bytes"))
        value = str(self._proposals)
        record: MetadataRecord = ConfigRecord(ResourceType.BROKER, str(number), key, value)
        self._world.network.spawn(node.incarnation, self._commit, self.replica(node), record)

    async def _commit(self, replica: Replica, record: MetadataRecord) -> None:
        history = self._world.history
        value = encode((record,), CAUSE)[0].value or b""

        def decision(view: View, _: Offset) -> Decision[None]:
            return Decision((record,), None)

        try:
            _, end = await replica.active.metadata.decide(decision, CAUSE, COMMIT_WAIT_MS)
        except DefiniteError:
            history.refuse(value)
        except CommitUnknownError:
            history.unknown += 1
        else:
            history.acknowledge(value, end)


def _add_services(server: Server, quorum: Quorum, active: ActiveController, clock: Clock) -> None:
    """Serve queries and admin changes as `controller.app` does, but without authorization."""
    metadata = MetadataService(quorum, active.metadata, clock)
    voter_changes = VoterChanges(quorum, active.metadata, clock)
    features = FeatureUpdates(quorum, active.metadata, clock)
    admin = AdminService(active, quorum, voter_changes, features, ErrorResponder(quorum))
    server.interceptor.check = lambda method, context, _: metadata.identity.check(method, context)
    add_MetadataServiceServicer_to_server(metadata, cast("grpc.aio.Server", server))
    add_AdminServiceServicer_to_server(admin, cast("grpc.aio.Server", server))


async def ended(work: asyncio.Task[None]) -> None:
    work.cancel()
    with suppress(asyncio.CancelledError, KlammError):
        await work


async def trouble_and_states(
    world: DriverWorld, trouble_s: float, without: Sequence[str], profile: str
) -> None:
    """Like `scenario.trouble_and_peace`, but with metadata images that must agree. In the end, a
    broker that has followed the log all along, and one that has just started, must both catch up.

    The profiles of `failovers` and `registers` add stub brokers, and the checks of these modules.
    """
    states = States(world)
    brokers = failovers.Brokers(world, states)
    topic_administrators = registers.Administrators(world)
    with_brokers = profile != STATES
    world.history.are_unique = not with_brokers
    administrator = Administrator(world, lambda node: states.replica(node).active.metadata)
    faults = FaultSchedule(world, without)
    changes = Turnover(world, administrator, without)
    old_broker = Subscriber(world, OLD_BROKER_ID)
    new_broker = Subscriber(world, NEW_BROKER_ID)
    world.start_all()
    old_broker.restart()
    work = [
        world.loop.create_task(coroutine)
        for coroutine in (
            administrator.go_on(),
            brokers.come_and_go() if with_brokers else states.decide_for_ever(0.06),
            states.trim_for_ever(),
            faults.go_on(),
            changes.go_on(),
        )
    ]
    if profile == registers.REGISTERS:
        work.append(world.loop.create_task(topic_administrators.change_for_ever()))
        if "cut_off" not in without:
            work.append(world.loop.create_task(faults.isolate_leaders()))
    healing, *troubling = work
    await world.watch(work, trouble_s)
    for task in troubling:
        await ended(task)
    faults.stop()
    await changes.finish()
    new_broker.restart()

    async def check_subscribers() -> None:
        for subscriber in (old_broker, new_broker):
            await subscriber.catch_up(FOLLOW_S)
            subscriber.check(states.truth)

    def all_are_up_to_date() -> bool:
        world.start_all()
        at_end = all(
            node.running and node.recorder.end == world.history.end for node in world.nodes
        )
        return at_end and administrator.all_is_well()

    await world.until(all_are_up_to_date, PEACE_S, "quorum of all nodes in peace")
    await check_subscribers()
    await changes.let_each_lead(check_subscribers)
    if profile == registers.REGISTERS:
        await topic_administrators.finish()
        world.conditional_outcomes = topic_administrators.check()
    if profile == failovers.FAILOVERS:
        await brokers.lose_one_with_the_leader()
        await world.until(all_are_up_to_date, PEACE_S, "quorum after the loss of its leader")
        await world.until(
            lambda: failovers.is_complete(states.truth.images()[-1]), COMPLETE_S, "last part"
        )
        world.failovers_inherited = failovers.check(states.truth.images())
    await ended(healing)
    for value, end in world.history.acknowledged.items():
        assert world.history.place.get(value) == end, f"{value!r} is lost"
    world.tell("end", world.history.end, world.loop.steps)
