"""Lets long-running work yield regularly to the rest of a node's event loop.

    for partition in partitions:        ──slice── others ──slice── others ──slice──▶
        await time_slices.wait()          5 ms    ≤ 5 ms   5 ms
        ...a small piece of the work

A node has a single event loop. While one step runs, the node cannot send a heartbeat, cast a vote
or serve a client. No step may therefore take more than 100 ms of CPU time, and any work that grows
with the number of partitions, records or callers must be split up.

All tasks doing the same kind of work share one `TimeSlices`, so a hundred long requests delay other
work no more than one does. Different kinds use separate `TimeSlices`, so that a controller's
decisions, for example, never queue behind queries.

Anything may have changed when `wait` returns. The rule and its exceptions are in
docs/decisions/053-one-rule-for-the-event-loop.md.
"""

import asyncio

TIME_SLICE_MS = 5
"""How long pieces of one kind of work may run back to back. A piece that has started is always
finished."""

ITERATIONS_OF_OTHERS = 10
"""How many iterations of the event loop run between two slices, unless they take longer than
TIME_SLICE_MS. A new gRPC call or connection needs several."""


class TimeSlices:
    """The share of the event loop for one kind of work."""

    def __init__(self) -> None:
        self._end_s: float | None = None
        """When the present slice is used up, by the loop's clock; None if there is no slice."""
        self._queue = asyncio.Lock()

    async def wait(self) -> None:
        """Wait until the next piece of work may run. Call it before each piece.

        Returns without yielding while the slice has time left, so short work is not delayed.
        Otherwise callers resume in the order in which they arrived, after other work has run.
        """
        loop = asyncio.get_running_loop()
        if not self._queue.locked() and self._has_time_left(loop):
            return
        async with self._queue:
            if not self._has_time_left(loop):
                await _let_others_run(loop)
                self._begin(loop)

    def _has_time_left(self, loop: asyncio.AbstractEventLoop) -> bool:
        end_s = self._begin(loop) if self._end_s is None else self._end_s
        return loop.time() < end_s

    def _begin(self, loop: asyncio.AbstractEventLoop) -> float:
        """Begin a slice, and return its end."""
        self._end_s = loop.time() + TIME_SLICE_MS / 1_000
        loop.call_soon(self._on_next_iteration, loop)
        return self._end_s

    def _on_next_iteration(self, loop: asyncio.AbstractEventLoop) -> None:
        """End a slice that was not used up, so that the next one can start without a pause."""
        if self._end_s is not None and loop.time() < self._end_s:
            self._end_s = None


async def _let_others_run(loop: asyncio.AbstractEventLoop) -> None:
    end_s = loop.time() + TIME_SLICE_MS / 1_000
    for _ in range(ITERATIONS_OF_OTHERS):
        await asyncio.sleep(0)
        if loop.time() >= end_s:
            return
