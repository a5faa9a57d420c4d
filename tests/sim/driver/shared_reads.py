"""Many concurrent reads at the standbys, which share requests for the read index.

Writes continue meanwhile, so a read that uses an earlier request soon gets a stale index. Some
reads time out or are cancelled, which the others must not notice. Leaders freeze while requests are
on their way to them, and no read may wait for such a request once its standby knows the new leader.
"""

import asyncio
import random
from dataclasses import dataclass

from controller.quorum.quorum import Quorum
from controller.quorum.shared_reads import SharedReads
from klamm.common.errors import UnreachableError
from klamm.common.ids import Offset
from tests.sim.driver.clients import Clients
from tests.sim.driver.settling import PEACE_S, settle
from tests.sim.driver.world import DriverWorld, Node
from tests.sim.planting import Mutant, Patch

SHARED_READS = "shared-reads"
"""Name of the profile of `scenario.Run` that uses this module."""

READERS_PER_STANDBY = 4
PAUSE_S_MAX = 0.02
PATIENT_MS = 60_000
"""A timeout that outlasts every failover."""
IMPATIENT_MS = 10
"""The longest timeout of an impatient read. A read takes about that long."""
STEADY_S = 0.5
"""How long the clients read before each failover."""
RESUMED_S = 0.3
"""How soon reads must complete under a new leader: the longest backoff, and a few round trips."""


@dataclass
class _Reader:
    """A client that sends one read after the other to the same standby."""

    world: DriverWorld
    quorum: Quorum
    rng: random.Random
    completed: int = 0
    is_stopping: bool = False

    async def run(self) -> None:
        while not self.is_stopping:
            for read in (self._patient, self.rng.choice((self._timed, self._cancelled))):
                await asyncio.sleep(self.rng.uniform(0, PAUSE_S_MAX))
                await read()

    async def _read(self, timeout_ms: int) -> None:
        known_before = self.world.history.end
        index = await self.quorum.read_index(timeout_ms)
        self.world.history.read(index, known_before)
        self.completed += 1

    async def _patient(self) -> None:
        try:
            await self._read(PATIENT_MS)
        except asyncio.CancelledError:
            task = asyncio.current_task()
            assert task is not None
            assert task.cancelling(), "a read was cancelled together with another one"
            raise

    async def _timed(self) -> None:
        try:
            await self._read(self.rng.randint(1, IMPATIENT_MS))
        except UnreachableError:
            return

    async def _cancelled(self) -> None:
        try:
            async with asyncio.timeout(self.rng.uniform(0, IMPATIENT_MS / 1_000)):
                await self._read(PATIENT_MS)
        except TimeoutError:
            return


async def concurrent_reads_and_frozen_leaders(world: DriverWorld) -> None:
    clients = Clients(world)
    await settle(world, clients)
    if world.size < 3:
        return  # Nobody could replace the leader.
    writing = world.loop.create_task(clients.propose_for_ever(0.02))
    for _ in range(2):
        await _read_through_a_failover(world)
        await settle(world, clients)
    writing.cancel()


async def _read_through_a_failover(world: DriverWorld) -> None:
    await world.until(lambda: _agree_on_a_leader(world.nodes), PEACE_S, "leader")
    leader = next(node for node in world.nodes if node.claims)
    standbys = [node for node in world.nodes if node is not leader]
    readers = [_start_reader(world, node) for node in standbys * READERS_PER_STANDBY]
    await world.watch([], STEADY_S)

    world.loop.pause(leader.incarnation)
    await world.until(lambda: _agree_on_a_leader(standbys), PEACE_S, "new leader")
    counts = [(reader, reader.completed) for reader in readers]
    await world.until(
        lambda: all(reader.completed > count for reader, count in counts),
        RESUMED_S,
        "read by each client under the new leader",
    )

    world.loop.resume(leader.incarnation)
    for reader in readers:
        reader.is_stopping = True


def _start_reader(world: DriverWorld, node: Node) -> _Reader:
    assert node.quorum is not None
    reader = _Reader(world, node.quorum, random.Random(world.rng.random()))
    world.network.spawn(node.incarnation, reader.run)
    return reader


def _agree_on_a_leader(nodes: list[Node]) -> bool:
    """Whether one of these nodes is the active controller, and the others follow it."""
    followed = {node.quorum.leader for node in nodes if node.quorum is not None}
    return any(node.claims and followed == {node.id} for node in nodes)


def _reads_join_the_current_request() -> list[Patch]:
    real = SharedReads.read_index

    async def read_index(self: SharedReads) -> Offset | None:
        if self._current is not None:
            return await asyncio.shield(self._current)
        return await real(self)

    return [(SharedReads, "read_index", read_index)]


def _requests_end_with_any_read() -> list[Patch]:
    real = SharedReads.read_index

    async def read_index(self: SharedReads) -> Offset | None:
        try:
            return await real(self)
        except asyncio.CancelledError:
            if self._current is not None:
                self._current.cancel()
            raise

    return [(SharedReads, "read_index", read_index)]


def _requests_outlast_their_leader() -> list[Patch]:
    async def wait_leader(self: Quorum, after_epoch: int, timeout_ms: int) -> None:
        await asyncio.sleep(timeout_ms / 1_000)

    return [(Quorum, "wait_leader", wait_leader)]


MUTANTS = (
    Mutant(
        "read joins an earlier request",
        "a read at a standby uses a request for the read index that began before it arrived",
        _reads_join_the_current_request,
        SHARED_READS,
    ),
    Mutant(
        "cancelled read cancels the request",
        "a read that gives up cancels a request for the read index that other reads wait for",
        _requests_end_with_any_read,
        SHARED_READS,
    ),
    Mutant(
        "reads wait for the old leader",
        "a standby keeps waiting for the read index from a leader that has been replaced",
        _requests_outlast_their_leader,
        SHARED_READS,
    ),
)
