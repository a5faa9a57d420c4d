"""Tests of simulated threads: they pause between file operations, and respect locks."""

import asyncio
from collections.abc import Awaitable, Callable

from klamm.storage import log
from tests.sim.loop import SimulatedLoop, run
from tests.sim.threads import Threads, may_pause

OPERATIONS = 50


def _run(main: Callable[[SimulatedLoop], Awaitable[None]]) -> None:
    """Run `main` with threads whose work always pauses."""

    async def world(loop: SimulatedLoop) -> None:
        threads = Threads(loop)
        threads.stalls = {"world": 1.0, "node": 1.0}
        with threads.installed():
            await main(loop)

    run(1, world)


def _operate(done: list[int]) -> None:
    for number in range(OPERATIONS):
        may_pause()
        done.append(number)


async def _until_begun(done: list[int]) -> None:
    while not done:
        await asyncio.sleep(0.0001)
    assert len(done) < OPERATIONS, "the event loop did not run in between"


def test_work_that_has_begun_goes_on_when_it_is_cancelled() -> None:
    async def main(loop: SimulatedLoop) -> None:
        done: list[int] = []
        future = loop.run_in_executor(None, _operate, done)
        await _until_begun(done)
        future.cancel()
        await asyncio.sleep(10)
        assert len(done) == OPERATIONS

    _run(main)


def test_work_ends_with_its_process() -> None:
    async def main(loop: SimulatedLoop) -> None:
        done: list[int] = []
        loop.spawn("node.1", asyncio.to_thread(_operate, done))
        await _until_begun(done)
        loop.kill("node.1")
        before = len(done)
        await asyncio.sleep(10)
        assert len(done) == before

    _run(main)


def test_the_event_loop_gets_a_lock_only_when_paused_work_has_released_it() -> None:
    async def main(loop: SimulatedLoop) -> None:
        done: list[int] = []
        lock = vars(log)["threading"].Lock()

        def work() -> str:
            with lock:
                _operate(done)
            return "result"

        future = loop.run_in_executor(None, work)
        await _until_begun(done)
        with lock:
            assert len(done) == OPERATIONS
        assert await future == "result"

    _run(main)
