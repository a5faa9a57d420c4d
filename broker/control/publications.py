"""Applies metadata changes to a broker's components in order, without blocking the event loop.

    MetadataLoader ──▶ add(steps) ──▶ the first IMMEDIATE_STEPS_MAX now ──▶ the others in `run`

A *publication* applies one change. It is an iterator that yields before each small step, such as
assigning one partition its role. Each publication finishes before the next one starts. The broker
reports an offset as applied only after the whole change is done. Otherwise, it could use a lease
(see `lease`) to acknowledge writes to a partition that it no longer leads.

The remaining steps run in a dedicated task. They cannot run in the task that fetches the metadata,
because that task is cancelled whenever the active controller changes.
"""

import asyncio
from collections import deque
from collections.abc import Iterator
from itertools import islice

from klamm.common.ids import Offset
from klamm.common.time_slices import TimeSlices
from klamm.metadata.image import MetadataImage
from klamm.metadata.loader import MetadataLoader

IMMEDIATE_STEPS_MAX = 250
"""A change with fewer steps than this is complete when `add` returns."""


class Publications:
    """The publications of one broker that are not complete yet."""

    def __init__(self) -> None:
        self.step_count = 0
        """The number of steps that `run` has taken. Heartbeats report it as a sign of progress."""
        self._queue: deque[Iterator[None]] = deque()
        self._has_work = asyncio.Event()
        self._is_complete = asyncio.Event()
        self._is_complete.set()

    def add(self, steps: Iterator[None]) -> None:
        """Start a publication, or queue it behind earlier ones. Errors in its first steps
        propagate."""
        if not self._queue:
            step_count = sum(1 for _ in islice(steps, IMMEDIATE_STEPS_MAX))
            if step_count < IMMEDIATE_STEPS_MAX:
                return
        self._queue.append(steps)
        self._is_complete.clear()
        self._has_work.set()

    async def wait_complete(self) -> None:
        """Wait until all publications are complete. The metadata follower calls this before each
        fetch, which keeps the queue short."""
        await self._is_complete.wait()

    async def run(self) -> None:
        """Run the steps that `add` left over, until cancelled. Their errors propagate."""
        time_slices = TimeSlices()
        while True:
            await self._has_work.wait()
            while self._queue:
                await time_slices.wait()
                for _ in self._queue[0]:
                    self.step_count += 1
                    await time_slices.wait()
                self._queue.popleft()
            self._has_work.clear()
            self._is_complete.set()


class AppliedMetadata:
    """The metadata as request handlers see it. A client that has made a change must find it in
    every part of the broker, not just in the image."""

    def __init__(self, loader: MetadataLoader, publications: Publications) -> None:
        self._loader = loader
        self._publications = publications

    @property
    def image(self) -> MetadataImage:
        return self._loader.image

    async def wait_for(self, offset: Offset, timeout_ms: int) -> None:
        """Wait until all records before `offset` are in the image, and their publications are
        complete.

        Raises:
            TimeoutError: They were not complete within `timeout_ms`.
        """
        async with asyncio.timeout(timeout_ms / 1_000):
            await self._loader.wait_for(offset, timeout_ms)
            await self._publications.wait_complete()
