"""A seed gives the same run on every machine, and with every supported version of Python."""

import asyncio
import os
import random
import secrets
import socket
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from zlib import crc32

import pytest

from klamm.common.clock import SystemClock
from tests.sim.brokers.replay import PROFILES as BROKERS_PROFILES
from tests.sim.driver.lasting import LASTING
from tests.sim.driver.scenario import PROFILES as DRIVER_PROFILES
from tests.sim.driver.states import STATES
from tests.sim.isolation import NotSimulatedError
from tests.sim.loop import SimulatedLoop, run

OTHER_PYTHON = os.environ.get("KLAMM_OTHER_PYTHON", sys.executable)
"""An interpreter that has Klamm's dependencies, to compare this one with."""

RUN_TIMEOUT_S = 300


@pytest.mark.parametrize(
    "use",
    [
        lambda: threading.Thread().start(),
        socket.socket,
        SystemClock().wall_ms,
    ],
    ids=["thread", "socket", "wall clock"],
)
def test_something_real_fails_the_run_even_if_the_error_is_caught(use: Callable[[], None]) -> None:
    async def world(_: SimulatedLoop) -> None:
        with suppress(Exception):
            use()

    with pytest.raises(NotSimulatedError):
        run(1, world)


def test_the_monotonic_clock_has_the_simulated_time() -> None:
    async def world(_: SimulatedLoop) -> tuple[float, int]:
        await asyncio.sleep(5)
        return time.monotonic(), SystemClock().monotonic_ms()

    assert run(1, world) == (5, 5_000)


def test_a_pool_of_threads_works_in_the_simulating_thread() -> None:
    async def world(_: SimulatedLoop) -> set[int]:
        with ThreadPoolExecutor(4) as threads:
            return set(threads.map(lambda _: threading.get_ident(), range(8)))

    assert run(1, world) == {threading.get_ident()}


@pytest.mark.parametrize("draw", [random.random, uuid.uuid4, secrets.token_hex])
def test_chance_comes_from_the_seed(draw: Callable[[], object]) -> None:
    async def world(_: SimulatedLoop) -> object:
        return draw()

    assert run(1, world) == run(1, world) != run(2, world)
    assert draw() != draw()


class Library:
    """Uses what the simulated code uses of `asyncio` and `random`, and none of Klamm's code. Its
    workers end, fail, time out or are cancelled, as the seed decides."""

    def __init__(self, loop: SimulatedLoop) -> None:
        loop.is_busy = True
        self.loop = loop
        self.events: list[object] = []
        self._lock = asyncio.Lock()
        self._semaphore = asyncio.Semaphore(2)
        self._queue: asyncio.Queue[int] = asyncio.Queue(1)
        self._event = asyncio.Event()

    async def run_node(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        rng = self.loop.rng
        ways = self._group, self._gather, self._wait, self._shield, self._first, self._share
        for way in ways * 20:
            try:
                async with asyncio.timeout(rng.uniform(0, 0.02)):
                    await way()
            except (TimeoutError, ValueError, ExceptionGroup):
                self.events.append("failed")
                # A failed TaskGroup can leave its task marked as cancelled, and before Python
                # 3.11.3, the next timeout then raises CancelledError. A node ends such a task.
                task.uncancel()
            self.events.append((self.loop.steps, self.loop.time()))

    async def _work(self, number: int) -> None:
        rng = self.loop.rng
        numbers = rng.sample(range(100), 3) + rng.choices(range(3), (0.1, 0.2, 0.7), k=2)
        rng.shuffle(numbers)
        try:
            await asyncio.sleep(rng.randint(0, 10) / 1_000)
            await asyncio.to_thread(rng.randbytes, 3)
            if rng.random() < 0.2:
                raise ValueError(number)
        finally:
            self.events.append((number, numbers, self.loop.steps))

    def _tasks(self) -> list[asyncio.Task[None]]:
        tasks = [asyncio.create_task(self._work(number)) for number in range(4)]
        for task in tasks:
            task.add_done_callback(lambda task: task.cancelled() or task.exception())
        return tasks

    async def _group(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            for number in range(4):
                tasks.create_task(self._work(number))
            await self._work(4)

    async def _gather(self) -> None:
        tasks = self._tasks()
        await asyncio.gather(*tasks, return_exceptions=self.loop.rng.random() < 0.5)
        await asyncio.gather(*tasks)  # They are done.

    async def _wait(self) -> None:
        tasks = self._tasks()
        _, pending = await asyncio.wait(tasks, timeout=0.005, return_when=asyncio.FIRST_COMPLETED)
        for task in pending:
            task.cancel()

    async def _shield(self) -> None:
        await asyncio.shield(self._tasks()[0])

    async def _first(self) -> None:
        for first in asyncio.as_completed(self._tasks()):
            await first

    async def _share(self) -> None:
        async with self._semaphore, self._lock:
            self._event.set()
            self._event.clear()
            await self._work(0)
        await (self._queue.put(0) if self.loop.rng.random() < 0.5 else self._queue.get())
        await self._event.wait()


def test_this_version_of_python_takes_the_same_steps_as_the_others() -> None:
    """If only a new version fails here, `isolation.py` has to replace what that has changed. After
    a change to the simulated loop, update the checksum."""

    async def world(loop: SimulatedLoop) -> list[object]:
        library = Library(loop)
        await asyncio.gather(*(loop.spawn(node, library.run_node()) for node in "abc"))
        return library.events.copy()

    assert crc32(repr(run(1, world)).encode()) == 687123470


def _histories(python: str, runs: list[str], **environment: str) -> list[str]:
    command = [python, "-m", "tests.sim.histories", *runs]
    output = subprocess.check_output(
        command, env={**os.environ, **environment}, text=True, timeout=RUN_TIMEOUT_S * len(runs)
    )
    return sorted(output.splitlines())


@pytest.mark.slow
@pytest.mark.parametrize(
    "runs",
    [
        pytest.param(["quorum::1", "quorum::3"], id="quorum"),
        pytest.param([f"driver:{LASTING}:2", f"driver:{STATES}:1"], id="driver"),
        pytest.param(["brokers::3", "brokers:groups:2"], id="brokers"),
        pytest.param(
            [f"driver:{profile}:2" for profile in DRIVER_PROFILES],
            id="all profiles of driver",
            marks=pytest.mark.long,
        ),
        pytest.param(
            [f"brokers:{profile}:1" for profile in BROKERS_PROFILES],
            id="all profiles of brokers",
            marks=[pytest.mark.long, pytest.mark.timeout(3_600)],
        ),
    ],
)
def test_a_seed_gives_the_same_history_in_each_process(runs: list[str]) -> None:
    """Also with other hashes of strings, other addresses, and other runs before it."""
    first = _histories(sys.executable, runs, PYTHONHASHSEED="0")
    second = _histories(OTHER_PYTHON, runs[::-1], PYTHONHASHSEED="1", PYTHONMALLOC="malloc")
    assert first == second
    assert len(first) == len(runs)
