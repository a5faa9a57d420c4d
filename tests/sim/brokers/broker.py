"""A broker that can be killed and restarted. Its disk, and what the controllers know of it,
stay."""

import asyncio
import copy
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from math import inf
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any
from uuid import UUID

from broker.advanced_clock import AdvancedClock
from broker.api.context import BrokerServices
from broker.api.list_offsets import offset_for_consumer
from broker.app import HEARTBEATS_PER_SESSION, UNREACHABLE_MS_MAX
from broker.control.directory_guard import DirectoryGuard
from broker.control.session import Registration, SessionConfig
from broker.groups.coordinator import GroupCoordinator
from broker.listener.dispatch import Client, ConnectionFault, Dispatcher
from broker.long_work import LongWork
from broker.replica.disk_watch import DiskWatch
from broker.replica.isr import IsrChange, IsrResponse
from broker.replica.manager import ReplicaManager
from broker.replica.partition import Partition
from broker.shares.partition_manager import SharePartitions
from broker.shares.sessions import MemberKey
from broker.transactions.coordinator import TransactionCoordinator
from broker.transactions.wiring import Transactions
from controller.plan.losses import LostReplica, ReportedEnd
from klamm import node
from klamm.common.clock import Clock, RunningClock
from klamm.common.errors import ApiError, StartError
from klamm.common.ids import NO_BROKER_EPOCH, NO_EPOCH, Epoch, NodeId, Offset, TopicId
from klamm.config.broker import BrokerConfig
from klamm.directory import DataDirectory, identify
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import EMPTY, BrokerImage, MetadataImage
from klamm.metadata.records import Endpoint, LogEnd
from tests.sim import threads
from tests.sim.brokers.acknowledgements import checked_apis
from tests.sim.brokers.controllers import PORT, LeaseHeldError, LogReader, host, rack
from tests.sim.brokers.fetch_connections import SeededSessions
from tests.sim.brokers.network import SIZE_BYTES, Link, Reply
from tests.sim.brokers.session import SimClient, SimSession
from tests.sim.disk import SimFiles
from tests.sim.loop import NODE, SimulatedLoop

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

DATA = Path("/data")
CLUSTER_ID = "simulated"
HEARS_S = 0.001, 0.03
"""The shortest and the longest time between two looks at the metadata log."""
FROZEN_S = 1.0
"""A look that takes longer was interrupted by a freeze, and has timed out."""

IN_TURNS = 0.3
BETWEEN_STEPS_S_MAX = 0.005
"""The share of metadata changes that are applied in turns, and the time between two steps."""

CONTROLLED_SHUTDOWNS = 0.5
SHUTDOWN_MS = 5_000
"""The share of stops that begin with a controlled shutdown, and its timeout."""
HASTY_MS = 300
"""The timeout of a registration that is to fail."""
OPERATIONS_OF_START = 15, 60, 200
"""A start that is to be killed gets at most one of these numbers of file operations."""

Coordinators = tuple[GroupCoordinator, TransactionCoordinator]


class Obstacle(Enum):
    """Why a start fails, after the logs were loaded."""

    NONE = auto()
    PORT_IN_USE = auto()
    NO_CONTROLLER = auto()
    NO_RESPONSE = auto()
    """The controllers register the broker, but it never learns that."""


@dataclass(slots=True)
class _Doom:
    """See `SimBroker.end_after`."""

    operations: int
    loses_power: Callable[[], bool]


class SimClock:
    def __init__(self, loop: SimulatedLoop) -> None:
        self.ahead_ms = 0
        """How much this machine's wall clock is ahead."""
        self._loop = loop
        self._rate = 1.0
        self._offset_s = 0.0

    def set_rate(self, rate: float) -> None:
        """Let both clocks run this many times as fast as they should, from now on."""
        self._offset_s += self._loop.time() * (self._rate - rate)
        self._rate = rate

    def monotonic_ms(self) -> int:
        return round((self._loop.time() * self._rate + self._offset_s) * 1_000)

    def wall_ms(self) -> int:
        return 1_700_000_000_000 + self.monotonic_ms() + self.ahead_ms


def new_disk(rng: Random, owner: NodeId, directory_id: UUID | None = None) -> SimFiles:
    """A formatted disk. By default, all disks of a broker have the same directory id."""
    files = SimFiles(rng)
    files.scatters = rng.random() < 0.5
    files.forgets_moves = True
    files.is_on_event_loop = threads.is_on_event_loop
    files.make_directory(DATA)
    identify(files, DATA, CLUSTER_ID, owner, directory_id or UUID(int=owner))
    return files


class SimBroker:
    """A machine, and the broker's process on it. It is put together as in `broker/app.py`."""

    def __init__(self, world: "BrokersWorld", node_id: NodeId) -> None:
        self.id = node_id
        self.image: MetadataImage = EMPTY
        self.files = self.own_disk = new_disk(world.rng, node_id)
        self.copied_disk: SimFiles | None = None
        self.clock = SimClock(world.loop)
        self.machine = 0
        """How often the machine has lost power."""
        self.process = f"broker-{node_id}.0"
        self.is_up = False
        """Whether the broker's process is running."""
        self.has_power = True
        self.hears_metadata = True
        self.cut_off_at_s = -inf
        """When it last decided something while it knew that it had lost the controllers."""
        self.obstacle = Obstacle.NONE
        """That of the last start."""
        self.exit_reason = ""
        """The StartError with which the last process has ended, if any."""
        self.is_supervised = False
        """A process that exits with a StartError is started again."""
        self.has_lost = False
        """It may have lost records, and the controllers do not know that yet."""
        self.was_disk_replaced = False
        self.had_disk_errors = False
        self.is_damaged = False
        """Bits on its disk have flipped."""
        self.replicas: ReplicaManager | None = None
        self.groups: GroupCoordinator | None = None
        self.session: SimSession | None = None
        self.registration: BrokerImage
        """The last one of this machine, as it has seen it last."""
        self._world = world
        self._stop = asyncio.Event()
        self._doom: _Doom | None = None
        self._dispatcher: Dispatcher | None = None
        self._shares: SharePartitions | None = None
        self._lost: list[LostReplica] = []
        self._ends: list[ReportedEnd] = []
        self._must_publish_again = False

    @property
    def incarnation(self) -> str | None:
        return self.process if self._dispatcher is not None else None

    @property
    def uptime(self) -> Offset:
        """The broker epoch of the running process."""
        return NO_BROKER_EPOCH if self.session is None else self.session.broker_epoch

    @property
    def is_stopping(self) -> bool:
        return self.is_up and self._stop.is_set()

    def replica(self, topic: str, index: int = 0) -> Partition | None:
        """This broker's replica of a partition, or None if it has none or is down."""
        return None if self.replicas is None else self.replicas.partition(topic, index)

    def start(self, obstacle: Obstacle = Obstacle.NONE) -> None:
        """Start the process. It does not start if the disk belongs to another broker."""
        try:
            self.meta = identify(self.files, DATA, CLUSTER_ID, self.id, UUID(int=self.id))
        except StartError as error:
            is_explained = self.files is not self.own_disk or isinstance(error.__cause__, OSError)
            assert is_explained, "it does not know its own disk"
            return
        self.process = f"broker-{self.id}.{next(self._world.process_numbers)}"
        self.is_up = self.has_power = True
        self.obstacle = obstacle
        self.exit_reason = ""
        self.image = EMPTY
        self._lost = []
        self._ends = []
        self._has_losses = asyncio.Event()
        self._stop = asyncio.Event()
        # Not a bound method, which a copy of the disk would copy, with the whole world.
        self.files.before_operation = lambda: self._before_operation()
        self.running_clock = RunningClock(self.clock)
        self._world.loop.spawn(self.process, self.running_clock.run())
        self._spawn(self._live())

    def start_in_vain(self, loses_power: Callable[[], bool]) -> None:
        """Start a process that meets an obstacle, is stopped at once, or ends in one of its first
        file operations; see `end_after`."""
        rng = self._world.rng
        obstacle = rng.choice([*Obstacle, Obstacle.NONE, Obstacle.NONE])
        self.start(obstacle)
        if self.is_up and obstacle is Obstacle.NONE:
            if rng.random() < 0.2:
                self.stop()
            self.end_after(rng.randrange(rng.choice(OPERATIONS_OF_START)), loses_power)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> "asyncio.Task[Any]":
        return self._world.loop.spawn(self.process, self._world.watched(work))

    def stop(self) -> None:
        """In order, as by SIGTERM. It takes a while."""
        self._stop.set()

    def start_in_any_case(self) -> None:
        """Start the process. If it refuses the disk, put its own back in first, as an operator
        would."""
        self.start()
        if not self.is_up:
            self.files = self.own_disk
            self.start()

    def end(self, *, power_lost: bool = False) -> None:
        """Kill the process at whatever it is doing, or cut the machine's power."""
        if self.is_up and not power_lost:
            self._world.before_exit(self)
        self._world.loop.kill(self.process)
        self._dispatcher = self.replicas = self.groups = self._shares = None
        self.session = self._doom = None
        self.is_up = False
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

    def end_after(self, operations: int, loses_power: Callable[[], bool]) -> None:
        """End the running process in a file operation, after so many others. `loses_power` is asked
        then."""
        self._doom = _Doom(operations, loses_power)

    def spare(self) -> None:
        """Undo `end_after`."""
        self._doom = None

    def _before_operation(self) -> None:
        threads.may_pause()
        if not NODE.get().startswith("broker-"):
            return  # A check of the scenario.
        if self._doom is not None:
            self._doom.operations -= 1
            if self._doom.operations < 0:
                self.end(power_lost=self._doom.loses_power())
        if not self.is_up or NODE.get() != self.process:
            raise threads.Killed  # Also in each `finally` on the way out.

    def replace_disk(self, by: SimFiles | None = None) -> None:
        """Replace the disk by another one, or by an empty one. The broker must be down."""
        assert not self.is_up, "its files are open"
        self.files = self.own_disk = by or new_disk(self._world.rng, self.id)
        self.has_lost = True
        self.was_disk_replaced = True
        self.is_damaged = by is not None and self.is_damaged

    def copy_disk(self) -> SimFiles:
        """Copy the disk as it is now."""
        rng = self._world.rng
        copied = copy.deepcopy(self.own_disk, {id(rng): rng})
        copied.kill()
        return copied

    async def _live(self) -> None:
        """As `broker.app.serve`."""
        config = self._world.config(self.id)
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
            on_losses_reported=lambda: self._session().mark_ready(),
            in_session=self._is_in_session,
            is_fenced=lambda: self.session is None or self.session.fenced,
            has_lease=lambda: self.session is not None and self.session.has_lease,
            use_lease=lambda: self.session is not None and self.session.use_lease(),
        )
        replicas.fetch_sessions = SeededSessions(1_000, self._world.rng)
        tasks: list[asyncio.Task[None]] = []
        try:
            await replicas.load()
            if self.obstacle is Obstacle.PORT_IN_USE:
                raise StartError("the port is in use")
            tasks += map(asyncio.create_task, self._wire(config, replicas))
            await node.while_running(tasks, self._stop.wait())
            if self._world.rng.random() < CONTROLLED_SHUTDOWNS:
                await self._session().shut_down(SHUTDOWN_MS, UNREACHABLE_MS_MAX)
        except StartError as error:
            self.exit_reason = str(error)
            self._stop.set()
        self._dispatcher = None
        await node.cancel_and_wait(tasks)
        await replicas.stop()
        self.end()
        if self.exit_reason and self.is_supervised:
            self._world.loop.spawn("world", self._world.watched(self._start_again()))

    async def _start_again(self) -> None:
        if not self.is_up:
            self.start()

    def _is_in_session(self) -> bool:
        session = self.session
        if session is not None and not session.in_session and not session.fenced:
            self.cut_off_at_s = self._world.loop.time()
        return session is not None and session.in_session

    def _session(self) -> SimSession:
        assert self.session is not None, "the logs are loaded"
        return self.session

    def _wire(
        self, config: BrokerConfig, replicas: ReplicaManager
    ) -> list[Coroutine[Any, Any, None]]:
        """Create the other parts of the broker. Returns the work of all."""
        world = self._world
        clock = AdvancedClock(self.running_clock)
        groups = self.groups = GroupCoordinator(config, replicas, clock, self._connect)
        transactions = Transactions(config, replicas, groups, world, clock, connect=self._connect)
        find_offset = partial(offset_for_consumer, LongWork())
        shares = self._shares = SharePartitions(
            config, replicas, groups, clock, find_offset, self._connect
        )
        self._serve(config, replicas, groups, shares, transactions)
        client: Any = SimClient(world, self)
        client.loses_requests = self.obstacle is Obstacle.NO_CONTROLLER
        client.loses_responses = self.obstacle is Obstacle.NO_RESPONSE
        guard = DirectoryGuard(client, DataDirectory(DATA, -1, self.meta, self.files), replicas)
        session = self.session = self._new_session(config, client, guard, replicas)
        watch = DiskWatch(
            self.files,
            DATA,
            abandon=replicas.abandon,
            are_reports_received=lambda: self.are_all_received,
        )
        return [
            replicas.run(),
            groups.run(),
            transactions.coordinator.run(),
            self._follow(guard, replicas, (groups, transactions.coordinator)),
            self._report_losses(replicas),
            session.run(),
            guard.run(lambda: session.connected),
            *([watch.run()] if world.watches_disks else []),
        ]

    def _new_session(
        self, config: BrokerConfig, client: Any, guard: DirectoryGuard, replicas: ReplicaManager
    ) -> SimSession:
        def on_registered() -> None:
            self._must_publish_again = True

        def on_lease() -> None:
            self._session().check()
            replicas.on_lease()

        endpoint = Endpoint(
            name="PLAINTEXT", host=host(self.id), port=PORT, security_protocol="PLAINTEXT"
        )
        registration = Registration(
            cluster_id=CLUSTER_ID,
            broker_id=self.id,
            incarnation_id=UUID(int=self._world.rng.getrandbits(128)),
            endpoints=(endpoint,),
            rack=rack(self.id),
            directory_id=self.meta.directory_id,
            previous_broker_epoch=replicas.previous_broker_epoch,
        )
        patient_ms = config.initial_broker_registration_timeout_ms
        times = SessionConfig(
            heartbeat_interval_ms=config.broker_heartbeat_interval_ms,
            session_timeout_ms=HEARTBEATS_PER_SESSION * config.broker_heartbeat_interval_ms,
            registration_timeout_ms=patient_ms if self.obstacle is Obstacle.NONE else HASTY_MS,
        )
        return SimSession(
            self._world,
            self,
            client,
            registration,
            times,
            self.lease_clock(),
            register=guard.register,
            on_registered=on_registered,
            on_lease=on_lease,
            wants_fence=replicas.is_disk_hanging,
        )

    def lease_clock(self) -> Clock:
        """The machine's clock, which goes on while the process is paused."""
        return self.clock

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
        self._dispatcher = Dispatcher(checked_apis(self._world), services)

    async def wait_for(self, offset: Offset, timeout_ms: int) -> None:
        raise AssertionError("no client asks for changes")

    async def serve(self, frame: bytes, reply: Reply, client: Client) -> None:
        dispatcher = self._dispatcher
        assert dispatcher is not None, "who is not there is not asked"
        try:
            answered = dispatcher.dispatch(bytearray(frame), client)
            if not isinstance(answered, list):
                if answered.pending_response is not None:
                    try:
                        answer = await answered.pending_response
                    except Exception as error:
                        dispatcher.finish_with_error(answered, error)
                    else:
                        dispatcher.finish(answered, answer)
                answered = answered.frame or []
        except ConnectionFault as error:
            self._world.found(error)
            return
        reply(b"".join(map(bytes, answered))[SIZE_BYTES:])

    def on_closed(self, member: MemberKey) -> None:
        """The connection of this member of a share group was closed."""

        async def end_session(shares: SharePartitions) -> None:
            shares.end_session(member)

        if self._shares is not None:
            self._spawn(end_session(self._shares))

    # The metadata.

    async def _follow(
        self, guard: DirectoryGuard, replicas: ReplicaManager, coordinators: Coordinators
    ) -> None:
        """Read the active controller's log, and apply it."""
        world = self._world
        session = self._session()
        reader = LogReader(world.controllers, world.rng)
        while True:
            asked_s = world.loop.time()
            await asyncio.sleep(world.rng.uniform(*HEARS_S))
            if world.loop.time() - asked_s > FROZEN_S:
                continue  # It asks again, and meanwhile answers the requests that have waited.
            if self._must_publish_again:
                self._must_publish_again = False
                await self._publish(replicas, MetadataDelta(self.image))
                for coordinator in coordinators:
                    coordinator.partitions.on_metadata_change(self.image)
            hears = self.hears_metadata and world.connects(self, world.quorum.active)
            if not (hears and reader.is_behind):
                continue
            delta, self.image = reader.read(self.image)
            own = self.image.brokers.get(self.id)
            if own is not None and own.broker_epoch == self.uptime:
                self.registration = own
            guard.publish(delta, self.image)
            await self._publish(replicas, delta)
            for coordinator in coordinators:
                coordinator.publish(delta, self.image)
            for record in delta.unregistered:
                session.on_unregistered(record.broker_id, record.broker_epoch)
            if own is None:
                session.on_missing_from_image()
            session.on_applied(self.image.provenance.offset)
            session.check()

    async def _publish(self, replicas: ReplicaManager, delta: MetadataDelta) -> None:
        """Now and then it is in turns, as a large change would be."""
        is_in_turns = self._world.rng.random() < IN_TURNS
        for _ in replicas.publish_in_steps(delta, self.image):
            if is_in_turns:
                await asyncio.sleep(self._world.rng.uniform(0, BETWEEN_STEPS_S_MAX))

    async def _report_losses(self, replicas: ReplicaManager) -> None:
        """Repeat each report until the controllers accept it."""
        world = self._world
        while True:
            await self._has_losses.wait()
            await asyncio.sleep(world.rng.uniform(*HEARS_S))
            with suppress(LeaseHeldError, ApiError):
                if world.reaches_active(self):
                    world.controllers.report(self.id, self.uptime, self._lost, self._ends)
                    self._lost = []
                    self._ends = []
                    self._has_losses.clear()
                    replicas.checkpoints.on_losses_received()

    # What replicas ask of the controllers.

    def submit(
        self,
        topic_id: TopicId,
        partition: int,
        change: IsrChange,
        answered: Callable[[IsrResponse], None],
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
        power_failure: tuple[NodeId, ...] | None = None,
        last_epoch: Epoch = NO_EPOCH,
    ) -> None:
        row = LostReplica(topic_id, partition, leader_epoch, perhaps, power_failure, last_epoch)
        self._lost.append(row)
        self._has_losses.set()

    def report_end(
        self, topic_id: TopicId, partition: int, leader_epoch: Epoch, end: LogEnd
    ) -> None:
        self._ends.append(ReportedEnd(topic_id, partition, leader_epoch, end))
        self._has_losses.set()

    async def _connect(self, host: str, _port: int) -> Link:
        await asyncio.sleep(self._world.network.delay_s())
        other = NodeId(int(host.rpartition("-")[2]))
        if not self._world.brokers[other].is_up or (self.id, other) in self._world.network.cuts:
            raise ConnectionRefusedError(host)
        return Link(self._world.network, self.id, other)
