"""An asyncio event loop with simulated time.

Each step runs one ready callback. If none is ready, the clock jumps to the next timer; if there is
no timer either, the loop raises `Deadlock`.

asyncio runs callbacks in first-in, first-out order. Here each node keeps that order, and the seed
chooses which node runs next. The context variable `NODE` names the node's incarnation, which is its
current process. `kill` drops all callbacks of an incarnation and cancels no tasks, because a power
cut runs no `finally` blocks.

To keep runs deterministic, the garbage collector is off and all tasks are kept until the end, since
it would otherwise finalise tasks at arbitrary times; and work for threads runs in this thread,
with a random delay. Computing takes no simulated time, so long work would never use up a turn:
here it yields wherever it may. Sets of tasks and futures have an order that does not depend on
their addresses, and `isolation.py` keeps real threads, clocks and chance out.
"""

import asyncio
import contextvars
import copy
import gc
import heapq
import itertools
import math
import random
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Executor
from contextvars import Context
from typing import Any, TypeVar, TypeVarTuple
from unittest import mock

from klamm.common import time_slices
from tests.sim.isolation import isolated

T = TypeVar("T")
Args = TypeVarTuple("Args")

NODE: contextvars.ContextVar[str] = contextvars.ContextVar("node", default="world")
"""The incarnation that is running. Tasks and timers that it creates inherit it."""

EXECUTOR_DELAY_MAX_S = 0.004
"""Maximum simulated duration of work in a thread, which is mostly an fsync."""

SKIP_S_MAX = 0.5
"""At a cancelled timer, a busy loop stalls until the next timer, unless that is further away."""

STEP_S = 0.000_02
STALL_S = 0.003
STALLS = 0.005
"""Duration of a normal callback and of a long one in seconds, and the share of long ones; see
`SimulatedLoop.is_busy`."""


class Deadlock(AssertionError):
    """No callback is ready and no timer is set, but the main coroutine has not finished."""


class _Future(asyncio.Future[T]):
    """Hashed by its number, since asyncio iterates over sets: a `TaskGroup` would otherwise cancel
    its tasks in the order of their addresses."""

    def __init__(self, number: int, loop: asyncio.AbstractEventLoop) -> None:
        self._number = number
        super().__init__(loop=loop)

    def __hash__(self) -> int:
        return self._number


class _Task(asyncio.Task[T]):
    """Hashed like a `_Future`."""

    def __init__(self, number: int, coro: Any, **options: Any) -> None:
        self._number = number
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        return self._number


class SimulatedLoop(asyncio.BaseEventLoop):
    """One event loop for all nodes of a simulated world."""

    def __init__(self, rng: random.Random, executor_delay_max_s: float = EXECUTOR_DELAY_MAX_S):
        super().__init__()
        self.rng = rng
        self.executor_delay_max_s = executor_delay_max_s
        self.steps = 0
        self.is_busy = False
        """Whether callbacks take simulated time. Otherwise no message can arrive between two
        callbacks that are ready at the same time."""
        self._now_s = 0.0
        self._queues: dict[str, deque[asyncio.Handle]] = {}
        self._dead: set[str] = set()
        self._paused: set[str] = set()  # Both only for membership tests.
        self._kept: list[asyncio.Task[Any]] = []
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._timer_count = 0
        self._future_numbers = itertools.count()

    def time(self) -> float:
        return self._now_s

    def run_world(self, main: Coroutine[Any, Any, T]) -> T:
        """Run `main` to its end with the garbage collector off, and close the loop.

        Raises:
            NotSimulatedError: It has used something real.
        """
        seed = copy.copy(self.rng).getrandbits(64)
        gc.collect(1)  # The last world. To look at all older objects, too, takes long.
        gc.disable()
        previous = asyncio.events._get_running_loop()
        asyncio.events._set_running_loop(self)
        try:
            task = self.create_task(main)
            with mock.patch.object(time_slices, "TIME_SLICE_MS", 0), isolated(seed, self.time):
                while not task.done():
                    self._step()
            return task.result()
        finally:
            asyncio.events._set_running_loop(previous)
            self._forget()
            gc.enable()

    def spawn(self, node: str, main: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Start `main` as the incarnation `node`. `kill` also ends everything that it starts."""
        context = contextvars.copy_context()
        context.run(NODE.set, node)
        return self.create_task(main, context=context)

    def kill(self, node: str) -> None:
        """Simulate a power cut: no callback of this incarnation runs again."""
        self._dead.add(node)
        self._queues.pop(node, None)

    def pause(self, node: str) -> None:
        """Run no callbacks of this incarnation until `resume`. Those that become ready are
        queued."""
        self._paused.add(node)

    def is_paused(self, node: str) -> bool:
        return node in self._paused

    def resume(self, node: str) -> None:
        self._paused.discard(node)

    def executor_plan(self) -> tuple[bool, float]:
        """Draw how work in a thread runs: whether it takes effect only at the end of its duration,
        and that duration in seconds."""
        return False, self.rng.random() * self.executor_delay_max_s

    # Overrides of asyncio's methods.

    def create_future(self) -> asyncio.Future[Any]:
        return _Future(next(self._future_numbers), self)

    def create_task(
        self, coro: Generator[Any, None, T] | Coroutine[Any, Any, T], **options: Any
    ) -> asyncio.Task[T]:
        task: asyncio.Task[T] = _Task(next(self._future_numbers), coro, loop=self, **options)
        self._kept.append(task)
        return task

    def call_soon(
        self, callback: Callable[[*Args], object], *args: *Args, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        self._enqueue(handle)
        return handle

    def call_soon_threadsafe(
        self, callback: Callable[[*Args], object], *args: *Args, context: Context | None = None
    ) -> asyncio.Handle:
        return self.call_soon(callback, *args, context=context)

    def call_at(
        self,
        when: float,
        callback: Callable[[*Args], object],
        *args: *Args,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        self._timer_count += 1
        heapq.heappush(self._timers, (when, self._timer_count, timer))
        return timer

    def call_later(
        self,
        delay: float,
        callback: Callable[[*Args], object],
        *args: *Args,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        return self.call_at(self._now_s + delay, callback, *args, context=context)

    def run_in_executor(
        self, executor: Executor | None, func: Callable[[*Args], T], *args: *Args
    ) -> asyncio.Future[T]:
        """Run the function in this thread; the future completes after a random delay. See
        `executor_plan` for when the function takes effect."""
        future: asyncio.Future[T] = self.create_future()
        late, delay_s = self.executor_plan()
        done = None if late else _attempt(func, args)

        def answer() -> None:
            result, error = done or _attempt(func, args)
            if future.done():
                return
            if error is not None:
                future.set_exception(error)
            else:
                future.set_result(result)

        self.call_later(delay_s, answer)
        return future

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return asyncio.events._get_running_loop() is self

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing: `_jump` skips cancelled timers."""

    # Scheduling.

    def _enqueue(self, handle: asyncio.Handle) -> None:
        node = _node_of(handle)
        if node not in self._dead:
            self._queues.setdefault(node, deque()).append(handle)

    def _step(self) -> None:
        ready = [node for node, queue in self._queues.items() if queue and node not in self._paused]
        if not ready:
            if not self._jump():
                raise Deadlock(f"nothing is ready and no timer is set at {self._now_s:.3f} s")
            return
        if self.is_busy:
            self._now_s += STALL_S if self.rng.random() < STALLS else STEP_S
            while self._timers and self._timers[0][0] <= self._now_s:
                self._jump(self._now_s + SKIP_S_MAX)
        node = ready[0] if len(ready) == 1 else self.rng.choice(ready)
        handle = self._queues[node].popleft()
        self.steps += 1
        if not handle._cancelled:
            handle._run()

    def _jump(self, limit_s: float = math.inf) -> bool:
        """Advance the clock to the next timer. Returns False if there is none up to the limit."""
        while self._timers and self._timers[0][0] <= limit_s:
            when, _, timer = heapq.heappop(self._timers)
            if timer._cancelled or _node_of(timer) in self._dead:
                continue
            self._now_s = max(self._now_s, when)
            self._enqueue(timer)
            return True
        return False

    def _forget(self) -> None:
        """Discard all remaining callbacks and tasks, so that none runs in the next world."""
        self._queues.clear()
        self._timers.clear()
        self._dead.update({"world"})
        self.set_exception_handler(lambda *_: None)
        # Coroutines are closed here, in order. When the garbage collector did it, the interpreter
        # crashed on those within `asyncio.timeout`, because their loop no longer existed.
        for task in self._kept:
            task._log_destroy_pending = False  # type: ignore[attr-defined]  # private to asyncio
            if not task.done():
                _unwind(task.get_coro())
        self._queues.clear()
        self._timers.clear()
        self._kept.clear()
        self.close()


def _node_of(handle: asyncio.Handle) -> str:
    context: Context = handle._context  # type: ignore[attr-defined]  # private to asyncio
    return context.get(NODE, "world")


CLOSES_MAX = 8
"""Maximum attempts to close a coroutine. Each `finally` that awaits needs one more."""


def _unwind(coroutine: Any) -> None:
    for _ in range(CLOSES_MAX):
        try:
            coroutine.close()
            return
        except BaseException:
            continue


def _attempt(function: Callable[..., Any], args: tuple[Any, ...]) -> tuple[Any, Exception | None]:
    try:
        return function(*args), None
    except Exception as error:
        return None, error


def run(seed: int, world: Callable[[SimulatedLoop], Coroutine[Any, Any, T]]) -> T:
    """Run a simulated world with this seed. Returns the result of its coroutine."""
    loop = SimulatedLoop(random.Random(seed))
    return loop.run_world(world(loop))
