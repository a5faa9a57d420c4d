"""One broker's replicas on a simulated disk, and the event loop on which their work runs."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any, TypeVar
from unittest import mock

from broker.replica import compaction, expiry, recovery_points
from broker.replica.manager import ReplicaManager
from broker.replica.partition import Partition
from klamm.common.ids import NodeId, Offset
from klamm.common.time_slices import TimeSlices
from klamm.config.broker import BrokerConfig
from klamm.storage.cleaner import KEY_BYTES
from klamm.storage.log import Log
from tests.clock import FakeClock
from tests.sim.disk import SimFiles
from tests.sim.loop import SimulatedLoop
from tests.sim.partition.model import Settings
from tests.sim.threads import Killed
from tests.unit.broker.api.worlds import TOPIC, FakeSession, InstantFlusher, Losses, Proposals

T = TypeVar("T")

DATA = Path("/data")
BROKER_WITH_STALE_SNAPSHOTS = 1
PRODUCER_EXPIRATION_MS = 86_400_000
PASS_STEPS_MAX = 20_000
"""Steps of the event loop within which a pass of compaction must end."""


class SteppedLoop(SimulatedLoop):
    """Runs only while a step waits for it."""

    def __init__(self) -> None:
        super().__init__(Random(0))
        self.set_exception_handler(lambda *_: None)  # Steps ask for the results of their tasks.

    def executor_plan(self) -> tuple[bool, float]:
        return True, 0.0  # So that other steps can come between a decision and its effect.

    def run_while(self, condition: Callable[[], bool]) -> None:
        asyncio.events._set_running_loop(self)
        try:
            while condition():
                self._step()
        finally:
            asyncio.events._set_running_loop(None)

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        task = self.create_task(work)
        self.run_while(lambda: not task.done())
        return task.result()

    def discard(self) -> None:
        self._forget()


def file_times(clock: FakeClock) -> Iterator[int]:
    """Modification times that follow the clock, in nanoseconds. Each is used once."""
    last_ns = 0
    while True:
        last_ns = max(last_ns + 1, clock.wall_ms() * 1_000_000)
        yield last_ns


class Node:
    """A machine, and the process that runs on it."""

    def __init__(self, node_id: NodeId, loop: SteppedLoop, clock: FakeClock, keys_max: int) -> None:
        """`keys_max`: How many keys fit into the buffer of compaction."""
        self.id = node_id
        self.files = SimFiles()
        self.files.make_directory(DATA)
        self.settings = Settings({})
        """Those of the last metadata that it got."""
        self.is_away = False
        """It gets no metadata, and does not fetch. But it goes on with its upkeep."""
        self.broker_epoch = 0
        self._loop = loop
        self._clock = clock
        self._config = BrokerConfig.for_tests(
            node_id=str(node_id),
            controller_quorum_voters="9@127.0.0.1:9093",
            log_cleaner_dedupe_buffer_size=str(keys_max * KEY_BYTES),
        )
        self._boots = 0
        self._is_dead = False
        self._compacting: asyncio.Task[None] | None = None
        self.start()

    @property
    def replica(self) -> Partition | None:
        return self.manager.partition(TOPIC, 0)

    @property
    def partition(self) -> Partition:
        assert self.replica is not None, f"broker {self.id} has no replica"
        return self.replica

    @property
    def _process(self) -> str:
        return f"{self.id}.{self.broker_epoch}"

    def start(self) -> None:
        self.broker_epoch += 1
        self.proposals = Proposals()
        self.losses = Losses()
        self.manager = ReplicaManager(
            config=self._config,
            files=self.files,
            directory=DATA,
            clock=self._clock,
            alter_partition=self.proposals,
            losses=self.losses,
            session=FakeSession(Offset(self.broker_epoch)),
            boot_id=f"boot {self._boots}",
        )
        self.manager._context.flusher = InstantFlusher()
        self._loop.run(self.manager.load())

    def stop(self) -> None:
        self._loop.kill(self._process)
        self._loop.run(self.manager.stop())
        self.kill()

    def kill(self) -> None:
        self._loop.kill(self._process)
        self._compacting = None
        self._is_dead = False
        self.files.before_operation = lambda: None
        self.files.kill()

    def cut_power(self, seed: int) -> None:
        self.kill()
        self._boots += 1
        self.files.scatters = seed % 2 == 1
        self.files.crash(Random(seed))

    def die_after(self, operations: int) -> None:
        """Let the process do no more than this many operations on its disk."""
        last = self.files.operations + operations

        def before_operation() -> None:
            if self.files.operations >= last:
                self._is_dead = True
                raise Killed

        self.files.before_operation = before_operation

    # Upkeep.

    def compact(self, steps: int = PASS_STEPS_MAX) -> None:
        """Go on with the present pass, or begin one, for some steps of the event loop."""
        if self.replica is None or not self.replica.is_usable:
            return
        if self._compacting is None:
            if not self.settings.has_policy("compact"):
                return
            work = self.manager._compaction.compact(self.partition)
            self._compacting = self._loop.spawn(self._process, work)
        task = self._compacting
        last = self._loop.steps + steps
        self._loop.resume(self._process)
        with self._snapshots():
            self._loop.run_while(lambda: self._goes_on(task) and self._loop.steps < last)
        self._loop.pause(self._process)
        assert steps < PASS_STEPS_MAX or not self._goes_on(task), (
            f"broker {self.id} compacts for ever"
        )
        if task.done():
            self._compacting = None
            with suppress(Killed):
                task.result()

    def expire(self) -> None:
        if self.replica is not None:
            self._run(expiry._expire(self.partition))
            now_ms = self._clock.monotonic_ms()
            start = self.partition.log_start_offset
            self.partition.producers.expire(now_ms, PRODUCER_EXPIRATION_MS, start)

    def checkpoint(self) -> None:
        self._run(self._checkpoint())

    def save_offsets_if_due(self) -> None:
        is_due = self.manager._context.checkpoint_due
        if is_due.is_set():
            is_due.clear()
            self._run(self.manager.save_log_starts())

    async def _checkpoint(self) -> None:
        storage = self.manager._log_directory
        await self.manager.save_log_starts()
        await recovery_points._checkpoint_each(iter(self.manager), TimeSlices(), storage)
        storage.checkpoint_files.write_recovery_points()
        storage.write_flushed_logs()

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        if self._is_dead:
            work.close()
            return
        task = self._loop.create_task(work)
        with self._snapshots():
            self._loop.run_while(lambda: self._goes_on(task))
        if task.done():
            with suppress(Killed):
                task.result()

    @contextmanager
    def _snapshots(self) -> Iterator[None]:
        """One broker writes a snapshot with each checkpoint, but none before a removal, as on a
        full disk."""
        with ExitStack() as stack:
            if self.id == BROKER_WITH_STALE_SNAPSHOTS:
                stack.enter_context(mock.patch.object(Log, "are_derived_files_recent", False))
                for module in (expiry, compaction):
                    stack.enter_context(
                        mock.patch.object(module, "save_producers_up_to", _save_nothing)
                    )
            yield

    def _goes_on(self, task: asyncio.Task[None]) -> bool:
        return not task.done() and not self._is_dead


async def _save_nothing(*_: object) -> None:
    pass
