"""One simulated quorum: nodes that are started and killed, with a simulated network and disks."""

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import cast
from unittest.mock import patch

import grpc.aio

from controller.quorum.disk.bounds import QUORUM_BOUNDS, Bounds
from controller.quorum.disk.known_voters import latest_voters
from controller.quorum.disk.quorum_state import QUORUM_STATE
from controller.quorum.disk.startup_recovery import METADATA_LOG, NEW_DISK
from controller.quorum.quorum import Quorum
from controller.quorum.quorum_config import QuorumConfig
from controller.quorum.wire.addresses import FIRST_BOOTSTRAP
from controller.raft.state import RaftConfig
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from klamm.common.errors import CorruptLogError, StartError, StorageError
from klamm.common.ids import DirectoryId, NodeId
from klamm.config.listeners import format_address
from klamm.metadata.records import Endpoint
from klamm.net import dns_watch
from klamm.storage.record_batch import BatchHeader, iter_batches
from klamm.storage.records import CorruptBatchError
from tests.sim.disk import SimFiles
from tests.sim.driver import voting
from tests.sim.driver.disks import CLUSTER, DIRECTORY, Disk
from tests.sim.driver.model_check import ModelCheck, with_model_check
from tests.sim.driver.network import Network
from tests.sim.driver.recorder import History, Recorder
from tests.sim.driver.transport import Server, SimulatedTransport
from tests.sim.loop import NODE, SimulatedLoop

PORT = 9093
SEGMENT_BYTES = 16 * 1024
ELECTION_TIMEOUT_MS = 300
FETCH_TIMEOUT_MS = 600
NO_VOTERS = VoterSet(())


class WorldLoop(SimulatedLoop):
    """A loop on which work in threads takes as long as the node's disk needs."""

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.disk_s: dict[str, tuple[float, float]] = {}
        """The shortest and the longest duration of a disk operation, for nodes with a slow disk."""

    def executor_plan(self) -> tuple[bool, float]:
        node = NODE.get().partition(".")[0]
        low_s, high_s = self.disk_s.get(node, (0.0001, self.executor_delay_max_s))
        return self.rng.random() < 0.5, self.rng.uniform(low_s, high_s)


class SimClock:
    def __init__(self, loop: SimulatedLoop, ahead_ms: int, node: "Node") -> None:
        self._loop = loop
        self._ahead_ms = ahead_ms
        self._node = node

    def monotonic_ms(self) -> int:
        return self._ahead_ms + int(self._loop.time() * 1_000)

    def wall_ms(self) -> int:
        return 1_700_000_000_000 + self._node.wall_ahead_ms + self.monotonic_ms()


class Node:
    """A controller. Its disk and its configuration remain when its process ends."""

    def __init__(self, world: "DriverWorld", node_id: int, host: int) -> None:
        self.id = node_id
        self.host = host
        """The number of the host that it runs on."""
        self.configured = NO_VOTERS
        """Its controller.quorum.voters."""
        self.bootstrap: tuple[str, ...] = ()
        """Its controller.quorum.bootstrap.servers."""
        self.disk = Disk(node_id, world.rng)
        self.quorum: Quorum | None = None
        self.recorder: Recorder
        self.incarnation = ""
        self.rotten = False
        """Its log was damaged, and it has not recovered yet."""
        self.healed = False
        """A process has found the damage, and truncated the log there."""
        self.emptied = False
        """Its log was removed, and it has not recovered yet."""
        self.alive = False
        """The process has started and not ended. It is `running` once it has opened its disk."""
        self.wall_ahead_ms = 0
        """How much its wall clock is ahead of the others'."""
        self.clock = SimClock(world.loop, 1_000_000 * node_id, self)
        self._world = world
        self._count = 0
        self.is_stopping = False
        self._life: asyncio.Task[None]

    @property
    def endpoint(self) -> Endpoint:
        return Endpoint(name="CONTROLLER", host=f"host{self.host}", port=PORT)

    @property
    def address(self) -> str:
        return format_address(self.endpoint.host, PORT)

    @property
    def is_retired(self) -> bool:
        """Whether it was stopped for good."""
        return self not in self._world.nodes

    @property
    def files(self) -> SimFiles:
        return self.disk.files

    @property
    def running(self) -> bool:
        return self.quorum is not None

    @property
    def claims(self) -> bool:
        return self.running and self.recorder.epoch is not None

    def holds(self, data: bytes, directory_id: DirectoryId | None) -> bool:
        """Whether the durable log on the disk with this id contains these bytes. Without an id, any
        disk of the node counts.

        A damaged node counts as if it did: it must fetch the lost records before it may vote, and a
        leader may learn late what the node acknowledged before.
        """
        return self.rotten or self.disk.holds(data, directory_id)

    def knows(self) -> tuple[VoterSet, ...]:
        """The voter sets that may be in force according to its log; empty if the log contains
        none."""
        if self.quorum is None:
            found = latest_voters(self.files, DIRECTORY / METADATA_LOG)
            return () if found is None else (found,)
        state = self.quorum._driver.state
        said = state.voter_history[1:]
        return tuple(voters for _, voters in said[-1 if state.voters_committed else -2 :])

    def start(self) -> None:
        world = self._world
        assert not self.alive
        assert not self.is_retired
        self.alive = True
        self._count += 1
        self.is_stopping = False
        self.incarnation = f"{self.id}.{self._count}"
        self.recorder = world.make_machine(self.incarnation)
        world.tell("start", self.incarnation)
        self._life = world.loop.spawn(self.incarnation, self._live(self.incarnation))

    async def _live(self, incarnation: str) -> None:
        world = self._world
        try:
            self.quorum = quorum = self._open(incarnation)
            world.model_check.started(quorum)
            self.healed = self.healed or bool(quorum.recovering)
            assert self.rotten or self.emptied or quorum.recovering in ("", NEW_DISK), (
                f"a crash alone has cost {incarnation} its vote: {quorum.recovering}"
            )
            server = Server(incarnation)
            quorum.register(cast("grpc.aio.Server", server))
            world.network.listen(self.host, server)
            world.opened(self, quorum, self.clock)
            try:
                await quorum.run(self.recorder)
            except asyncio.CancelledError:
                world.network.stop_listening(self.host)
                await quorum.close()
                self._end("stopped", silently=False)
                self.files.kill()
        except Exception as error:
            if isinstance(error, StartError) and "is not a voter" in str(error):
                self._end("refused", silently=False)
                self.lose_disk()  # As an administrator would.
                self.start()
                return
            if not _is_of_the_disk(error, rotten=self.rotten):
                world.found(error)
                return
            world.disk_failed(self, error)

    def _open(self, incarnation: str) -> Quorum:
        world = self._world
        return Quorum.open(
            self._config(self.disk.open(is_configured_voter=self.id in self.configured.ids)),
            files=self.files,
            clock=self.clock,
            rng=random.Random(f"{world.seed} {incarnation}"),
            transport=SimulatedTransport(world.network, self.host, incarnation),
        )

    def _config(self, directory_id: DirectoryId) -> QuorumConfig:
        return QuorumConfig(
            raft=RaftConfig(
                me=NodeId(self.id),
                directory_id=directory_id,
                voters=self.configured,
                endpoint=self.endpoint,
                bootstrap=tuple(
                    NodeId(FIRST_BOOTSTRAP - index) for index in range(len(self.bootstrap))
                ),
                election_timeout_ms=ELECTION_TIMEOUT_MS,
                fetch_timeout_ms=self._world.fetch_timeout_ms,
                fetch_wait_max_ms=self._world.fetch_wait_max_ms,
                election_backoff_max_ms=200,
            ),
            cluster_id=CLUSTER,
            metadata_log_dir=DIRECTORY,
            segment_bytes=SEGMENT_BYTES,
            request_timeout_ms=500,
            bootstrap=self.bootstrap,
        )

    @property
    def whole(self) -> bool:
        """Whether it runs and has recovered all that it had lost."""
        if self.quorum is None or self.quorum.recovering:
            return False
        if (self.rotten or self.emptied) and self._durable_bounds().recovery_reason:
            return False  # After a crash, it would recover again.
        self.rotten = self.rotten and not self.healed
        self.emptied = False
        return not self.rotten

    @property
    def is_voter(self) -> bool:
        """Whether it is a voter according to its own log."""
        known = self.knows() or (self.configured,)
        directory_id = self.disk.directory_id
        return known[-1].has_voter(ReplicaKey(node_id=NodeId(self.id), directory_id=directory_id))

    @property
    def is_sound(self) -> bool:
        """Whether its disk has everything that it ever acknowledged, as far as the node can
        know."""
        if self.quorum is not None:
            return self.whole
        return not self.rotten and not self.emptied and not self.disk.recovery_reason

    def lose_disk(self) -> None:
        """Replace the disk by an empty one with another directory id. The node must be down."""
        assert not self.alive, "not while it runs"
        self._world.tell("disk lost", self.id)
        self._world.disks_lost += 1
        self.disk.lose()
        self.rotten = self.healed = self.emptied = False
        if self._world.has_past:
            # An empty disk knows no voters, and the configured ones may all be gone.
            self.bootstrap = tuple(node.address for node in self._world.nodes)
            if len(self.configured.voters) == 1:  # It would begin a second cluster.
                self.configured = NO_VOTERS

    def rot(self) -> bool:
        """Damage a byte or a sector of the log, below the end that is known to be durable. Damage
        above that could not be told from a torn write. Returns False if there is nothing below."""
        known = self._durable_bounds().end_offset
        places = [
            (path, position + at)
            for path, content in self.files.durable().items()
            if path.suffix == ".log" and self.files.exists(path)
            for position, header in _batches(content)
            if header.next_offset <= known
            for at in (self._world.rng.randrange(header.size_bytes),)
        ]
        if places:
            path, position = self._world.rng.choice(places)
            if self._world.rng.random() < 0.3:
                self.files.lose_sector(path, position)
            else:
                self.files.damage(path, position, 1 << self._world.rng.randrange(8))
            self.rotten = True
            self.healed = False
        return bool(places)

    def _durable_bounds(self) -> Bounds:
        content = self.files.durable().get(DIRECTORY / QUORUM_BOUNDS)
        return Bounds() if content is None else Bounds.decode(content)

    def forget(self) -> bool:
        """Truncate the vote file. Returns False if the node could not notice that."""
        if DIRECTORY / QUORUM_BOUNDS not in self.files.durable():
            return False
        path = DIRECTORY / METADATA_LOG / QUORUM_STATE
        content = self.files.durable().get(path, b"")
        at = self._world.rng.randint(0, len(content))
        self.files.replace_content(path, content[:at])
        return True

    def kill(self) -> None:
        """End the process, but not the machine, whose kernel closes its connections."""
        self._end("kill", silently=False)
        self.files.kill()

    async def stop(self) -> None:
        """Stop in order: cancel `run`, leave the quorum, and close the log."""
        if self.running and not self.is_stopping:
            self.is_stopping = True
            self._world.tell("stop", self.incarnation)
            self._life.cancel()

    def cut_power(self, *, silently: bool = True) -> None:
        """Cut the power: the disk loses what was not synced."""
        self._end("power", silently=silently)
        self.files.crash(self._world.rng)

    def _end(self, how: str, *, silently: bool) -> None:
        world = self._world
        world.tell(how, self.incarnation)
        self.quorum = None
        self.alive = False
        world.network.stop_listening(self.host)
        world.loop.resume(self.incarnation)
        world.loop.kill(self.incarnation)
        world.network.died(self.incarnation, silently=silently)


class DriverWorld:
    """All nodes, their network and their history. It must be created within the loop."""

    def __init__(self, seed: int, loop: WorldLoop, size: int) -> None:
        self.seed = seed
        self.loop = loop
        self.rng = random.Random(f"world {seed}")
        self.history = History(self._on_majority)
        self.network = Network(loop, random.Random(f"network {seed}"), self.found)
        self.network.trace = self.history.trace
        self.nodes = [Node(self, number, host=number) for number in range(1, size + 1)]
        """The nodes that are not retired."""
        self.nodes_by_id = {node.id: node for node in self.nodes}
        """All nodes, including the retired ones."""
        self.configured = VoterSet(
            tuple(Voter(node_id=NodeId(node.id), endpoint=node.endpoint) for node in self.nodes)
        )
        """The first voters."""
        for node in self.nodes:
            node.configured = self.configured
        self.turnover = Counter[str]()
        """How many changes of each kind have begun; see `turnover`."""
        self.is_in_turnover = False
        """Whether one of them is in progress."""
        self.fetch_timeout_ms = FETCH_TIMEOUT_MS
        self.fetch_wait_max_ms = RaftConfig.fetch_wait_max_ms
        self.model_check = ModelCheck()
        self.finding: BaseException | None = None
        self.disk_failures = 0
        self.failovers_inherited = 0
        self.conditional_outcomes = Counter[str]()
        self.disks_lost = self.disks_replaced = 0
        self.make_machine: Callable[[str], Recorder] = self._recorder
        """Creates the state machine of an incarnation."""
        self.opened: Callable[[Node, Quorum, SimClock], None] = lambda *_: None
        """Called when a process has opened its disk, before it runs."""
        loop.set_exception_handler(self._unhandled)

    @property
    def size(self) -> int:
        return len(self.nodes)

    @property
    def has_past(self) -> bool:
        """Whether the nodes or their addresses may differ from the first voters."""
        return bool(self.turnover)

    def start_all(self) -> None:
        """Start the nodes that are down. One may still have been stopping when the faults ended."""
        for node in self.nodes:
            if not node.alive:
                node.start()

    def add_node(self, host: int) -> Node:
        """Create a node with a new id and an empty disk, but do not start it."""
        node = Node(self, max(self.nodes_by_id) + 1, host)
        self.nodes.append(node)
        self.nodes_by_id[node.id] = node
        return node

    def retire(self, node: Node) -> None:
        """Stop a node for good, which frees its host."""
        if node.alive:
            node.kill()
        self.tell("retire", node.id)
        self.nodes.remove(node)

    def tell(self, *words: object) -> None:
        self.history.tell(f"{self.loop.time():.6f}", *words)

    def found(self, error: BaseException) -> None:
        """Record an error. The first one fails the run."""
        if self.finding is None:
            self.finding = error

    def _recorder(self, incarnation: str) -> Recorder:
        return Recorder(incarnation, self.history, self.loop.time)

    def check(self) -> None:
        if self.finding is not None:
            raise self.finding

    def disk_failed(self, node: Node, error: Exception) -> None:
        """End the process after a disk error, sometimes with a power cut, and repair the disk.

        Without a power cut, the next process reads pages from the cache that a failed fsync has
        dropped.
        """
        self.tell("disk failed", node.incarnation, type(error).__name__)
        self.disk_failures += 1
        if self.rng.random() < 0.5:
            node.cut_power(silently=False)
        else:
            node.kill()
        node.files.heal()
        self.loop.disk_s.pop(str(node.id), None)

    async def until(self, condition: Callable[[], bool], limit_s: float, what: str) -> float:
        """Wait until a condition holds. Returns the simulated seconds that it took. Raises an
        AssertionError after `limit_s`."""
        began_s = self.loop.time()
        while not condition():
            self.check()
            took_s = self.loop.time() - began_s
            assert took_s < limit_s, f"no {what} within {limit_s} s"
            await asyncio.sleep(0.005)
        self.check()
        return self.loop.time() - began_s

    async def watch(self, work: Sequence[asyncio.Task[None]], for_s: float) -> None:
        """Wait for some simulated seconds. Raises the first error that is found meanwhile, or with
        which one of `work` ended."""
        until_s = self.loop.time() + for_s
        while self.loop.time() < until_s:
            await asyncio.sleep(0.1)
            self.check()
            for task in work:
                if task.done():
                    task.result()

    def _on_majority(self, data: bytes) -> bool:
        return voting.is_on_majority(self, data)

    def _unhandled(self, loop: object, context: dict[str, object]) -> None:
        error = context.get("exception")
        self.found(error if isinstance(error, Exception) else AssertionError(str(context)))


def _is_of_the_disk(error: Exception, *, rotten: bool) -> bool:
    """Whether the error was reported by the disk, or was caused by damage that was simulated."""
    cause = error.__cause__ if isinstance(error, StartError) else error
    if isinstance(cause, CorruptLogError):
        return rotten and cause is error
    return isinstance(cause, StorageError | OSError)


def _batches(content: bytes) -> Iterator[tuple[int, BatchHeader]]:
    """The positions and headers of the batches up to the first damaged one."""
    position = 0
    try:
        for header, _ in iter_batches(content):
            yield position, header
            position += header.size_bytes
    except CorruptBatchError:
        return


def run(
    seed: int,
    main: Callable[[DriverWorld], Awaitable[None]],
    *,
    size: int = 3,
) -> DriverWorld:
    """Run `main` with a new world. Returns the world."""
    loop = WorldLoop(random.Random(f"loop {seed}"))
    worlds: list[DriverWorld] = []

    async def begin() -> None:
        world = DriverWorld(seed, loop, size)
        worlds.append(world)
        await main(world)
        world.check()

    # Names are looked up in real threads, and none of the simulated ones ever moves.
    no_lookups = patch.object(dns_watch, "is_host_name", lambda _: False)
    with no_lookups, with_model_check(lambda: worlds[0].model_check):
        loop.run_world(begin())
    return worlds[0]
