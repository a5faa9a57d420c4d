"""Sends random requests to a coordinator, and compares its state with what its successors load."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from random import Random
from typing import Any, ClassVar
from unittest import mock

from broker.coordination.late_requests import LateRequestError
from klamm.common.errors import ApiError
from klamm.common.ids import Offset
from klamm.storage.log import Log
from klamm.storage.record_batch import iter_batches
from tests.clock import FakeClock
from tests.coordinator_errors import count_coordinator_errors
from tests.sim.offsets.broker import SETTINGS, Broker
from tests.sim.offsets.model import Topic
from tests.sim.partition.node import SteppedLoop

ROUNDS = 6
STEPS = 30
"""Steps in each round."""

PIECE_BATCHES_MAX = 4
SETTLE_S = 0.001
"""Simulated seconds within which the broker has done what a request needs."""

State = Mapping[tuple[str, str], object]
"""Values by the id of a group or transaction, and the name of a part of its state."""

Step = Callable[[], Coroutine[Any, Any, None]]

_read_verified = Log.read_verified


class World(ABC):
    """A broker that leads the only partition of a coordinator's topic."""

    topic: ClassVar[str]

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.loop = SteppedLoop()
        self.clock = FakeClock()
        # Segments are rolled only for compaction.
        settings = {**SETTINGS, "segment.ms": str(2**62)}
        self.broker = Broker(self.loop, self.clock, self.topic, settings)
        self.topics = [Topic(name, version) for version, name in enumerate("tu", 1)]
        self.metadata_version = len(self.topics)
        self._is_replicating = True
        self._requests: list[asyncio.Task[None]] = []
        self._errors: list[BaseException] = []
        self.loop.set_exception_handler(self._on_loop_error)

    @abstractmethod
    def steps(self) -> Mapping[Step, int]:
        """Return the steps for the next round, with their weights."""

    @abstractmethod
    def state(self) -> State:
        """Return the state that the coordinator has stored, according to its memory."""

    @abstractmethod
    async def load(self) -> None:
        """Start a coordinator in the new leader epoch, and wait until it has loaded the log."""

    @abstractmethod
    async def end_round(self) -> None:
        """Let the coordinator finish any work that its successor would otherwise do."""

    def differences(self, live: State, loaded: State) -> list[str]:
        return [
            f"{key}:\n  live   {live.get(key)}\n  loaded {loaded.get(key)}"
            for key in sorted({*live, *loaded})
            if live.get(key) != loaded.get(key)
        ]

    def run(self) -> None:
        """Run all rounds.

        Raises:
            AssertionError: A loaded state differs from the live one, or the coordinator has a bug.
        """
        errors_before = count_coordinator_errors()
        try:
            self.loop.run(self._run())
        finally:
            self.loop.discard()
        assert count_coordinator_errors() == errors_before, "the coordinator has logged a bug"

    async def _run(self) -> None:
        await self._replace_coordinator(self._read_at_once)
        for _ in range(ROUNDS):
            weights = {**self.steps(), self._disturb_follower: 2}
            for step in self.random.choices([*weights], [*weights.values()], k=STEPS):
                await step()
            await self._restore_follower()
            await self.end_round()
            await self._compare_loads()

    async def _compare_loads(self) -> None:
        live = self.state()
        await self._check_load(live, self._read_at_once, "at once")
        await self._check_load(live, self._read_a_piece, "in pieces")
        # The first pass keeps tombstones and markers, and the second purges them.
        for _ in range(self.random.choice((0, 0, 1, 2))):
            self.clock.now_ms += 10
            self.broker.partition.storage.roll_if_open_for(0)
            await self.broker.replicas._compaction.compact(self.broker.partition)
            await self._check_load(live, self._read_a_piece, "after compaction")

    async def _check_load(self, live: State, read: Callable[..., bytes], how: str) -> None:
        await self._replace_coordinator(read)
        differences = self.differences(live, self.state())
        assert not differences, f"loading {how} has changed " + "\n".join(differences)

    async def _replace_coordinator(self, read: Callable[..., bytes]) -> None:
        self.broker.begin_leader_epoch(self.metadata_version, self.topics)
        self.broker.follow_to(self.broker.partition.log.end_offset)
        with mock.patch.object(self.broker.partition.log, "read_verified", read):
            await self.load()

    def _read_at_once(self, start: Offset, _: int, end: Offset) -> bytes:
        return self._read_batches(start, end, count=end - start)

    def _read_a_piece(self, start: Offset, _: int, end: Offset) -> bytes:
        return self._read_batches(start, end, count=self.random.randint(1, PIECE_BATCHES_MAX))

    def _read_batches(self, start: Offset, end: Offset, count: int) -> bytes:
        """Unlike the log's own reads, this continues in the next segment."""
        batches: list[bytes] = []
        while start < end and len(batches) < count:
            data = _read_verified(self.broker.partition.log, start, 1, end)
            ((header, _),) = iter_batches(data)
            batches.append(data)
            start = header.next_offset
        return b"".join(batches)

    # Requests and replication.

    async def send(self, request: Coroutine[Any, Any, object]) -> None:
        """Start a request. It may have to wait, and it may be rejected."""

        async def run() -> None:
            with suppress(ApiError, LateRequestError):
                await request

        self._requests.append(asyncio.create_task(run()))
        await self.settle()

    async def settle(self) -> None:
        """Let the broker and its follower work, and raise any unexpected error."""
        await asyncio.sleep(SETTLE_S)
        partition = self.broker.partition
        while self._is_replicating and partition.high_watermark < partition.log.end_offset:
            self.broker.follow_to(partition.log.end_offset)
            await asyncio.sleep(SETTLE_S)
        for request in [request for request in self._requests if request.done()]:
            self._requests.remove(request)
            request.result()
        if self._errors:
            raise self._errors[0]

    def _on_loop_error(self, _: object, context: Mapping[str, Any]) -> None:
        if "handle" in context:  # A timer or a callback has failed.
            self._errors.append(context["exception"])

    async def _disturb_follower(self) -> None:
        """Make the follower stall, so that requests find uncommitted records, or leave the ISR, so
        that writes are rejected. If it is already disturbed, restore it."""
        if not self._is_replicating:
            await self._restore_follower()
            return
        self._is_replicating = False
        self.broker.has_follower = self.random.random() < 0.7
        self.broker.publish(self.metadata_version, self.topics)

    async def _restore_follower(self) -> None:
        self._is_replicating = True
        self.broker.has_follower = True
        self.broker.publish(self.metadata_version, self.topics)
        await self.settle()
