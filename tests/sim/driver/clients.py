"""Clients that propose records and read. Each request runs in the process of a random node."""

import asyncio
import random

from controller.quorum.quorum import Quorum
from klamm.common.errors import CommitUnknownError, DefiniteError, UnreachableError
from klamm.common.ids import Offset
from klamm.storage.records import NewRecord
from tests.sim.chance import exponential
from tests.sim.driver.world import DriverWorld, Node
from tests.sim.linearizability import Operation

COMMIT_WAIT_MS = 1_500
READ_WAIT_MS = 1_000


class Clients:
    def __init__(self, world: DriverWorld) -> None:
        self.proposals = 0
        self.operations: list[Operation] = []
        """Acknowledged writes and completed reads, with simulated times."""
        self._world = world
        self._rng = random.Random(f"clients {world.seed}")

    async def propose_for_ever(self, every_s: float, value_bytes: int = 40) -> None:
        """Propose records, mostly to nodes that have claimed leadership, and sometimes to
        others."""
        world = self._world
        rng = self._rng
        while True:
            await asyncio.sleep(exponential(rng, every_s))
            claimants = [node for node in world.nodes if node.claims]
            running = [node for node in world.nodes if node.running]
            some = claimants if claimants and rng.random() < 0.95 else running
            if not some:
                continue
            node = rng.choice(some)
            ahead = 0
            for _ in range(rng.choice((1, 1, 1, 6))):
                count = rng.choice((1, 1, 3))
                self.propose(node, count, ahead, value_bytes)
                ahead += rng.choice((count, count, count, 0))

    async def read_for_ever(self, every_s: float) -> None:
        world = self._world
        rng = self._rng
        while True:
            await asyncio.sleep(exponential(rng, every_s))
            running = [node for node in world.nodes if node.running]
            if running:
                node = rng.choice(running)
                assert node.quorum is not None
                world.network.spawn(node.incarnation, self._read, node.quorum)

    def propose(self, node: Node, count: int = 1, ahead: int = 0, value_bytes: int = 40) -> None:
        """Propose records at this node. `ahead` is the number of records that are on their way
        already, so that the base offset lies behind them."""
        assert node.quorum is not None
        self.proposals += 1
        values = [
            f"{self.proposals}.{number}".encode().ljust(value_bytes, b" ")
            for number in range(count)
        ]
        base = Offset(node.quorum.log_end.offset + ahead)
        self._world.network.spawn(node.incarnation, self._propose, node, base, values)

    async def _propose(self, node: Node, base: Offset, values: list[bytes]) -> None:
        history = self._world.history
        quorum = node.quorum
        recorder = node.recorder
        called = self._world.loop.time()
        assert quorum is not None
        epoch = quorum.epoch if recorder.epoch is None else recorder.epoch
        records = [NewRecord(value=value) for value in values]
        # Half of them are written and awaited in one call, as the active controller does.
        at_once = self.proposals % 2 == 0
        try:
            if at_once:
                end = await quorum.propose(epoch, base, records, COMMIT_WAIT_MS)
            else:
                end = await quorum.propose(epoch, base, records)
        except DefiniteError as error:
            for value in values:
                history.refuse(value)
            self._world.tell("refused", values[0], type(error).__name__)
            return
        except CommitUnknownError:
            history.unknown += 1
            self._world.tell("unknown", values[0])
            return
        assert end == base + len(values), "not where it was proposed"
        try:
            if not at_once:
                await quorum.wait_committed(epoch, end, COMMIT_WAIT_MS)
        except CommitUnknownError:
            history.unknown += 1
            self._world.tell("unknown", values[0])
            return
        assert recorder.end >= end, "acknowledged before on_commit"
        for behind, value in enumerate(values, base + 1):
            history.acknowledge(value, behind)
        self._did(values[-1], called, end - 1)
        self._world.tell("acknowledged", values[0], end)

    async def _read(self, quorum: Quorum) -> None:
        history = self._world.history
        known_before = history.end
        called = self._world.loop.time()
        try:
            index = await quorum.read_index(READ_WAIT_MS)
        except UnreachableError:
            return
        history.read(index, known_before)
        self._did(None, called, index)
        self._world.tell("read", quorum.node_id, index)

    def _did(self, value: bytes | None, called: float, position: int) -> None:
        """Record a write of this value, or with None a read that saw everything below
        `position`."""
        self.operations.append(
            Operation(
                is_write=value is not None,
                value=value,
                called=called,
                returned=self._world.loop.time(),
                position=position,
            )
        )
