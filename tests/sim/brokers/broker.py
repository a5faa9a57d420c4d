"""A broker that can be killed and restarted. Its disk, and what the controllers know of it,
stay."""

import asyncio
import copy
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any
from uuid import UUID

from broker.advanced_clock import AdvancedClock
from broker.api.context import BrokerServices
from broker.api.served import APIS
from broker.groups.coordinator import GroupCoordinator
from broker.listener.dispatch import Client, ConnectionFault, Dispatcher
from broker.replica.fetch_sessions import FetchSessions
from broker.replica.isr import IsrAnswer, IsrChange
from broker.replica.manager import ReplicaManager
from broker.shares.partition_manager import SharePartitions
from broker.shares.sessions import Member
from broker.transactions.wiring import Transactions
from controller.plan.losses import LostReplica
from klamm.common.clock import RunningClock
from klamm.common.config.broker import BrokerConfig
from klamm.common.directory import identify
from klamm.common.errors import StartError
from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch, TopicId
from klamm.common.metadata.delta import MetadataDelta
from klamm.common.metadata.image import EMPTY, MetadataImage
from tests.sim.brokers.controllers import LeaseHeldError
from tests.sim.brokers.network import SIZE_BYTES, Link, Reply
from tests.sim.brokers.session import SimSession
from tests.sim.disk import SimFiles
from tests.sim.loop import SimulatedLoop

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

DATA = Path("/data")
CLUSTER_ID = "simulated"
HEARS_S = 0.001, 0.03
"""The shortest and the longest time between two looks at the metadata log."""

IN_TURNS = 0.3
BETWEEN_STEPS_S_MAX = 0.005
"""The share of metadata changes that are applied in turns, and the time between two steps."""

Publishers = tuple[Callable[[Any, MetadataImage], None], ...]


class SimClock:
    def __init__(self, loop: SimulatedLoop) -> None:
        self.ahead_ms = 0
        """How much this machine's wall clock is ahead."""
        self._loop = loop

    def monotonic_ms(self) -> int:
        return round(self._loop.time() * 1_000)

    def wall_ms(self) -> int:
        return 1_700_000_000_000 + self.monotonic_ms() + self.ahead_ms


def new_disk(rng: Random, owner: NodeId, directory_id: UUID | None = None) -> SimFiles:
    """A formatted disk. By default, all disks of a broker have the same directory id."""
    files = SimFiles(rng)
    files.make_directory(DATA)
    identify(files, DATA, CLUSTER_ID, owner, directory_id or UUID(int=owner))
    return files


class SimBroker:
    def __init__(self, world: "BrokersWorld", node_id: NodeId) -> None:
        self.id = node_id
        self.image: MetadataImage = EMPTY
        self.files = self.own_disk = new_disk(world.rng, node_id)
        self.copied_disk: SimFiles | None = None
        self.clock = SimClock(world.loop)
        self.machine = 0
        """How often the machine has lost power."""
        self.uptime = Offset(-1)
        self.is_up = False
        """Whether the broker's process is running."""
        self.has_power = True
        self.hears_metadata = True
        self.is_stopping = False
        self.has_lost = False
        """It may have lost records, and the controllers do not know that yet."""
        self.is_damaged = False
        """Bits on its disk have flipped."""
        self.replicas: ReplicaManager | None = None
        self.groups: GroupCoordinator | None = None
        self._world = world
        self._life = 0
        self._running: asyncio.Task[Any] | None = None
        self._dispatcher: Dispatcher | None = None
        self._shares: SharePartitions | None = None
        self._lost: list[LostReplica] = []

    @property
    def process(self) -> str:
        return f"broker-{self.id}.{self._life}"

    @property
    def incarnation(self) -> str | None:
        return self.process if self._dispatcher is not None else None

    def start(self) -> None:
        """Start the process. It does not start if the disk belongs to another broker."""
        try:
            self.meta = identify(self.files, DATA, CLUSTER_ID, self.id, UUID(int=self.id))
        except StartError:
            assert self.files is not self.own_disk, "it does not know its own disk"
            return
        self._life += 1
        self.is_up = True
        self.uptime, self.image = Offset(-1), EMPTY
        self._lost, self.has_power = [], True
        self.session = SimSession(self._world, self)
        self.running_clock = RunningClock(self.clock)
        self._world.loop.spawn(self.process, self.running_clock.run())
        self._running = self._spawn(self._live())

    def _spawn(self, work: Coroutine[Any, Any, None]) -> "asyncio.Task[Any]":
        return self._world.loop.spawn(self.process, self._world.watched(work))

    def stop(self) -> None:
        """In order. It takes a while."""
        if self.replicas is not None and not self.is_stopping:
            self.is_stopping = True
            self._spawn(self._stop(self.replicas))

    async def _stop(self, replicas: ReplicaManager) -> None:
        self._dispatcher = None
        assert self._running is not None, "it was started"
        self._running.cancel()
        await asyncio.wait([self._running])
        await replicas.stop()
        self.end()

    def start_in_any_case(self) -> None:
        """Start the process. If it refuses the disk, put its own back in first, as an operator
        would."""
        self.start()
        if not self.is_up:
            self.files = self.own_disk
            self.start()

    def end(self, *, power_lost: bool = False) -> None:
        """Kill the process at whatever it is doing, or cut the machine's power."""
        self._world.loop.kill(self.process)
        self._dispatcher = self.replicas = self.groups = self._shares = None
        self.is_up = self.is_stopping = False
        if power_lost:
            self.has_power = False
            self.machine += 1
            self.has_lost = True
            self.files.crash(self._world.rng)
        else:
            self.files.kill()
            for pings in self._world.quorum.pings:
                if pings.broker is self and self._world.network.links(self.id, pings.controller.id):
                    pings.close_at_controller()

    def replace_disk(self, by: SimFiles | None = None) -> None:
        """Replace the disk by another one, or by an empty one. The broker must be down."""
        assert not self.is_up, "its files are open"
        self.files = self.own_disk = by or new_disk(self._world.rng, self.id)
        self.has_lost, self.is_damaged = True, by is not None and self.is_damaged

    def copy_disk(self) -> SimFiles:
        """Copy the disk as it is now."""
        rng = self._world.rng
        copied = copy.deepcopy(self.own_disk, {id(rng): rng})
        copied.kill()
        return copied

    async def _live(self) -> None:
        world = self._world
        config = world.config(self.id)
        replicas = self.replicas = ReplicaManager(
            config=config,
            files=self.files,
            directory=DATA,
            clock=self.running_clock,
            alter_partition=self,
            losses=self,
            broker_epoch=lambda: self.uptime,
            connect=self._connect,
            boot_id=str(self.machine),
            on_losses_reported=self.session.on_ready,
            in_session=self.session.in_session,
            use_lease=self.session.use_lease,
        )
        replicas.fetch_sessions = FetchSessions(1_000, world.rng.randrange)
        await replicas.load()
        clock = AdvancedClock(self.running_clock)
        groups = self.groups = GroupCoordinator(config, replicas, clock)
        transactions = Transactions(config, replicas, groups, world, clock, connect=self._connect)
        shares = self._shares = SharePartitions(config, replicas, groups, clock, self._connect)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(replicas.run())
            tasks.create_task(groups.run())
            tasks.create_task(transactions.coordinator.run())
            self._serve(config, replicas, groups, shares, transactions)
            coordinators = groups.publish, transactions.coordinator.publish
            tasks.create_task(self._follow(replicas, coordinators))
            tasks.create_task(self._register_and_beat(replicas))

    def _serve(
        self,
        config: BrokerConfig,
        replicas: ReplicaManager,
        groups: GroupCoordinator,
        shares: SharePartitions,
        transactions: Transactions,
    ) -> None:
        controllers: Any = None  # No client asks for changes.
        services = BrokerServices(
            config=config,
            metadata=self,
            replicas=replicas,
            controllers=controllers,
            producer_ids=self._world,
            groups=groups,
            shares=shares,
            transactions=transactions,
            clock=self.running_clock,
        )
        self._dispatcher = Dispatcher(APIS, services)

    async def wait_for(self, offset: Offset, timeout_ms: int) -> None:
        raise AssertionError("no client asks for changes")

    async def serve(self, frame: bytes, reply: Reply) -> None:
        dispatcher = self._dispatcher
        assert dispatcher is not None, "who is not there is not asked"
        try:
            answered = dispatcher.dispatch(bytearray(frame), Client("client", 0, "PLAINTEXT", {}))
            if not isinstance(answered, list):
                if answered.awaited is not None:
                    try:
                        answer = await answered.awaited
                    except Exception as error:
                        dispatcher.finish_with_error(answered, error)
                    else:
                        dispatcher.finish(answered, answer)
                answered = answered.frame or []
        except ConnectionFault as error:
            self._world.found(error)
            return
        reply(b"".join(map(bytes, answered))[SIZE_BYTES:])

    def on_closed(self, member: Member) -> None:
        """The connection of this member of a share group was closed."""

        async def end_session(shares: SharePartitions) -> None:
            shares.end_session(member)

        if self._shares is not None:
            self._spawn(end_session(self._shares))

    # The metadata.

    async def _register_and_beat(self, replicas: ReplicaManager) -> None:
        world = self._world
        while self.uptime < 0:
            await asyncio.sleep(world.rng.uniform(*HEARS_S))
            with suppress(LeaseHeldError):
                if world.reaches_active(self):
                    previous = replicas.previous_broker_epoch
                    self.uptime = world.controllers.register(
                        self.id, previous, self.meta.directory_id
                    )
        await self.session.run()

    async def _follow(self, replicas: ReplicaManager, coordinators: Publishers) -> None:
        """Read the active controller's log and report lost records, from the registration on."""
        world, seen = self._world, 0
        controllers = world.controllers
        while True:
            await asyncio.sleep(world.rng.uniform(*HEARS_S))
            if self.uptime < 0 or self.replicas is None:
                continue
            with suppress(LeaseHeldError):
                if self._lost and world.reaches_active(self):
                    controllers.report(self.id, self.uptime, tuple(self._lost))
                    self._lost = []
                    self.replicas.checkpoints.on_losses_received()
            is_behind = seen < len(controllers.history)
            if is_behind and self.hears_metadata and world.connects(self, world.quorum.active):
                upto = world.rng.randint(seen + 1, len(controllers.history))
                await self._apply(seen, upto, replicas, coordinators)
                seen = upto

    async def _apply(
        self, start: int, end: int, replicas: ReplicaManager, coordinators: Publishers
    ) -> None:
        """Apply a part of the log. Now and then it is in turns, as a large change would be."""
        delta, last = MetadataDelta(self.image), self.image.provenance.offset
        for first, records in self._world.controllers.history[start:end]:
            for offset, record in enumerate(records, first):
                last = Offset(offset)
                delta.replay(record, last)
        self.image = delta.apply(OffsetAndEpoch(Epoch(1), Offset(last + 1)))
        is_in_turns = self._world.rng.random() < IN_TURNS
        for _ in replicas.publish_in_steps(delta, self.image):
            if is_in_turns:
                await asyncio.sleep(self._world.rng.uniform(0, BETWEEN_STEPS_S_MAX))
        for publish in coordinators:
            publish(delta, self.image)
        self.session.on_applied(self.image.provenance.offset)

    # What replicas ask of the controllers.

    def submit(
        self,
        topic_id: TopicId,
        partition: int,
        change: IsrChange,
        answered: Callable[[IsrAnswer], None],
    ) -> None:
        async def ask() -> None:
            """Repeat a request to the controllers until it is answered. It may have been carried
            out more than once."""
            world = self._world
            while True:
                while not world.reaches_active(self):
                    await asyncio.sleep(0.05)
                await asyncio.sleep(world.network.delay_s())
                try:
                    answer = world.controllers.alter_partition(
                        self.id, self.uptime, topic_id, partition, change
                    )
                except LeaseHeldError:
                    await asyncio.sleep(0.05)
                    continue
                await asyncio.sleep(world.network.delay_s())
                if world.reaches_active(self):
                    answered(answer)
                    return

        asyncio.get_running_loop().create_task(self._world.watched(ask()))

    @property
    def are_all_received(self) -> bool:
        return not self._lost

    def report(
        self,
        topic_id: TopicId,
        partition: int,
        leader_epoch: Epoch | None = None,
        *,
        perhaps: bool = False,
    ) -> None:
        self._lost.append(LostReplica(topic_id, partition, leader_epoch, perhaps))

    async def _connect(self, host: str, _port: int) -> Link:
        await asyncio.sleep(self._world.network.delay_s())
        other = NodeId(int(host.rpartition("-")[2]))
        if not self._world.brokers[other].is_up or (self.id, other) in self._world.network.cuts:
            raise ConnectionRefusedError(host)
        return Link(self._world.network, self.id, other)
