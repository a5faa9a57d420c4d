"""A broker that can be killed and restarted. Its disk, and what the controllers know of it,
stay."""

import asyncio
import copy
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from math import inf
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any
from uuid import UUID

from broker.groups.coordinator import GroupCoordinator
from broker.listener.dispatch import Client, ConnectionFault, Dispatcher
from broker.replica.manager import ReplicaManager
from broker.replica.partition import Partition
from broker.shares.partition_manager import SharePartitions
from broker.shares.sessions import MemberKey
from broker.wiring import Broker
from klamm import node
from klamm.common.clock import RunningClock
from klamm.common.errors import StartError
from klamm.common.ids import NO_BROKER_EPOCH, NodeId, Offset
from klamm.directory import DataDirectory, identify
from klamm.metadata.image import BrokerImage, MetadataImage
from klamm.metadata.loader import MetadataLoader
from klamm.metadata.records import Endpoint
from klamm.storage.trust import Trust
from tests.sim import threads
from tests.sim.brokers.acknowledgements import checked_apis
from tests.sim.brokers.controller_client import SimClient
from tests.sim.brokers.controllers import PORT, host, rack
from tests.sim.brokers.fetch_connections import SeededSessions
from tests.sim.brokers.metadata_follower import SimFollower
from tests.sim.brokers.network import COORDINATOR_ROLES, SIZE_BYTES, Link, Reply
from tests.sim.disk import SimFiles
from tests.sim.loop import NODE, SimulatedLoop

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

DATA = Path("/data")
CLUSTER_ID = "simulated"
CONTROLLED_SHUTDOWNS = 0.5
"""The share of stops that begin with a controlled shutdown."""
HASTY_MS = 300
"""The timeout of a registration that is to fail."""
OPERATIONS_OF_START = 15, 60, 200
"""A start that is to be killed gets at most one of these numbers of file operations."""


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
    """A machine, and the broker's process on it. The process runs the real `Broker`, with what
    `broker/app.py` would give it replaced by simulated parts."""

    def __init__(self, world: "BrokersWorld", node_id: NodeId) -> None:
        self.id = node_id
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
        self.hears_metadata_from_s = 0.0
        """It hears none before this time either."""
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
        self.running: Broker | None = None
        """The broker of the running process."""
        self.registration: BrokerImage
        """The last one of this machine, as it has seen it last."""
        self._world = world
        self._loader = MetadataLoader()
        self._stop = asyncio.Event()
        self._doom: _Doom | None = None
        self._dispatcher: Dispatcher | None = None

    @property
    def incarnation(self) -> str | None:
        return self.process if self._dispatcher is not None else None

    @property
    def uptime(self) -> Offset:
        """The broker epoch of the running process."""
        return NO_BROKER_EPOCH if self.running is None else self.running.session.broker_epoch

    @property
    def image(self) -> MetadataImage:
        """That of the running process or, if there is none, of the last one."""
        return self._loader.image

    @property
    def replicas(self) -> ReplicaManager | None:
        return None if self.running is None else self.running.replicas

    @property
    def groups(self) -> GroupCoordinator | None:
        return None if self.running is None else self.running.groups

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
        self._stop = asyncio.Event()
        # Not a bound method, which a copy of the disk would copy, with the whole world.
        self.files.before_operation = lambda: self._before_operation()
        self.files.trust = Trust(lambda: self.clock.monotonic_ms())
        self.files.check_sync = threads.check_may_sync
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
        self._dispatcher = self.running = self._doom = None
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
        broker = self.running = self._new_broker()
        self._loader = broker.loader
        endpoint = Endpoint(
            name="PLAINTEXT", host=host(self.id), port=PORT, security_protocol="PLAINTEXT"
        )
        try:
            await broker.load()
            if self.obstacle is Obstacle.PORT_IN_USE:
                raise StartError("the port is in use")
            broker.start((endpoint,))
            await node.while_running(broker.tasks, self._stop.wait(), self._listen(broker))
            if self._world.rng.random() < CONTROLLED_SHUTDOWNS:
                await broker.shut_down()
        except StartError as error:
            self.exit_reason = str(error)
            self._stop.set()
        self._dispatcher = None
        await broker.close()
        self.end()
        if self.exit_reason and self.is_supervised:
            self._world.loop.spawn("world", self._world.watched(self._start_again()))

    async def _start_again(self) -> None:
        if not self.is_up:
            self.start()

    def _new_broker(self) -> Broker:
        world = self._world
        settings = {"cluster_id": CLUSTER_ID, "broker_rack": rack(self.id)}
        if self.obstacle is not Obstacle.NONE:
            settings["initial_broker_registration_timeout_ms"] = str(HASTY_MS)
        client: Any = SimClient(world, self)
        client.loses_requests = self.obstacle is Obstacle.NO_CONTROLLER
        client.loses_responses = self.obstacle is Obstacle.NO_RESPONSE
        broker = Broker(
            world.config(self.id, **settings),
            DataDirectory(DATA, -1, self.meta, self.files),
            files=self.files,
            clock=RunningClock(self.clock),
            boot_id=str(self.machine),
            client=client,
            new_follower=partial(SimFollower, world, self),
            connect=self._connect,
        )
        broker.replicas.fetch_sessions = SeededSessions(1_000, world.rng)
        return broker

    async def _listen(self, broker: Broker) -> None:
        self._dispatcher = Dispatcher(checked_apis(self._world), await broker.wait_ready())
        await asyncio.get_running_loop().create_future()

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
                if answered.closes_connection and answered.api.role in COORDINATOR_ROLES:
                    client.connection.is_closed = True
                answered = answered.frame or []
        except ConnectionFault as error:
            self._world.found(error)
            return
        reply(b"".join(map(bytes, answered))[SIZE_BYTES:])

    def on_closed(self, member: MemberKey) -> None:
        """The connection of this member of a share group was closed."""

        async def end_session(shares: SharePartitions) -> None:
            shares.end_session(member)

        if self.running is not None:
            self._spawn(end_session(self.running.shares))

    async def _connect(self, host: str, _port: int) -> Link:
        await asyncio.sleep(self._world.network.delay_s())
        other = NodeId(int(host.rpartition("-")[2]))
        if not self._world.brokers[other].is_up or (self.id, other) in self._world.network.cuts:
            raise ConnectionRefusedError(host)
        return Link(self._world.network, self.id, other)
