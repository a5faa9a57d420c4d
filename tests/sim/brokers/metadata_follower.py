"""Stands in for `MetadataFollower`: passes the simulated controllers' log to a broker's loader."""

import asyncio
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from broker.control import publications
from klamm.common.ids import Epoch
from klamm.metadata import codec
from klamm.metadata.loader import MetadataLoader
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord

if TYPE_CHECKING:
    from tests.sim.brokers.broker import SimBroker
    from tests.sim.brokers.world import BrokersWorld

HEARS_S = 0.001, 0.03
"""The shortest and the longest time between two looks at the metadata log."""
FROZEN_S = 1.0
"""A look that takes longer was interrupted by a freeze, and has timed out."""

SNAPSHOTS = 0.05
"""The share of reads that get a snapshot, as if the log had been shortened."""
IN_PARTS = 0.7
"""The share of the others that may end before the log does."""

IN_TURNS = 0.3
"""The share of changes that `Publications` applies in turns, as if they were large."""
IMMEDIATE_STEPS_MAX = publications.IMMEDIATE_STEPS_MAX
BETWEEN_STEPS_S_MAX = 0.005


class SlowTimeSlices:
    """Those of `Publications`. The pauses are long enough for requests to arrive between steps."""

    def __init__(self, world: "BrokersWorld") -> None:
        self._rng = world.rng

    async def wait(self) -> None:
        await asyncio.sleep(self._rng.uniform(0, BETWEEN_STEPS_S_MAX))


class SimFollower:
    """Reads the metadata for one process of a broker: late, and often several changes at once."""

    snapshot_progress_bytes = 0
    divergence = ""
    lag = 0

    def __init__(
        self,
        world: "BrokersWorld",
        broker: "SimBroker",
        loader: MetadataLoader,
        *,
        wait_applied: Callable[[], Awaitable[None]],
    ) -> None:
        self._world = world
        self._broker = broker
        self._loader = loader
        self._wait_applied = wait_applied
        self._history = world.controllers.history
        self._seen = 0

    async def run(self) -> None:
        world = self._world
        broker = self._broker
        while True:
            await self._wait_applied()
            world.leases.check(broker)
            asked_s = world.loop.time()
            await asyncio.sleep(world.rng.uniform(*HEARS_S))
            if world.loop.time() - asked_s > FROZEN_S:
                continue  # It asks again, and meanwhile answers the requests that have waited.
            hears = broker.hears_metadata and world.loop.time() >= broker.hears_metadata_from_s
            if hears and world.connects(broker, world.quorum.active) and self._is_behind():
                await self._read()
                own = self._loader.image.brokers.get(broker.id)
                if own is not None and own.broker_epoch == broker.uptime:
                    broker.registration = own

    def _is_behind(self) -> bool:
        history = self._world.controllers.history
        return self._history is not history or self._seen < len(history)

    async def _read(self) -> None:
        rng = self._world.rng
        # The world restores the limit at the end of the run.
        is_in_turns = rng.random() < IN_TURNS
        publications.IMMEDIATE_STEPS_MAX = rng.randrange(3) if is_in_turns else IMMEDIATE_STEPS_MAX
        if not self._continues_image() or rng.random() < SNAPSHOTS:
            await self._read_snapshot()
        else:
            self._read_batches()

    def _continues_image(self) -> bool:
        """Whether the log has the record after the image. A restore replaces the log."""
        history = self._world.controllers.history
        return self._history is history and history[self._seen][0] == self._loader.end.offset

    async def _read_snapshot(self) -> None:
        controllers = self._world.controllers
        image = controllers.image
        self._history = controllers.history
        self._seen = len(self._history)
        reader: Any = SimpleNamespace(finish=lambda: image, last_timestamp_ms=0)
        await self._loader.adopt(reader)

    def _read_batches(self) -> None:
        rng = self._world.rng
        end = len(self._history)
        if rng.random() < IN_PARTS:
            end = rng.randint(self._seen + 1, end)
        batches = b"".join(
            build_batch(
                [NewRecord(codec.to_proto(record).SerializeToString()) for record in records],
                base_offset=first,
                leader_epoch=Epoch(1),
                timestamp_ms=0,
            )
            for first, records in self._history[self._seen : end]
        )
        self._seen = end
        self._loader.load(batches, self._world.controllers.end)
