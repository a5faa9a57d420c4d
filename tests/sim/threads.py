"""Work for threads that is interrupted between its file operations, without real threads.

    event loop ──run_in_executor──▶ begins, perhaps late ──▶ file operation ──▶ … ──▶ the result
                                         `may_pause`: the event loop goes on ──┘

Each piece of work is a greenlet, so only one of them or the event loop runs at a time, and the seed
decides which. Whoever needs a lock that paused work holds lets that work go on until it is free.
A broker's event loop must not wait for the lock of a log, which is held during flushes. Nor may it
call fsync itself; see MAY_SYNC.
"""

import asyncio
import contextvars
import sys
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import Executor
from contextlib import ExitStack, contextmanager, suppress
from traceback import walk_stack
from types import SimpleNamespace
from typing import Any
from unittest import mock

from greenlet import getcurrent, greenlet

from tests.sim.loop import NODE, SimulatedLoop

UNINTERRUPTED = 0.5
"""The share of work that takes effect at once. Only its result is late."""
PAUSES = 0.25
PAUSE_S_MAX = 0.002
"""The share of file operations before which other work pauses, and for how long."""
STALLS_OF_PAUSES = 0.3
STALL_S = 0.05, 3.0
"""Work that stalls does so once: in this share of its pauses, and for so long."""

WITH_LOCKS = "broker.", "klamm.storage."
"""The packages whose locks are simulated."""

MAY_SYNC = (
    *("FollowedHistory.adopt", "FollowedHistory.forget", "LogDirectory.keep_as_stray"),
    *("Log.undo_failed_append", "EpochCheckpoint.note_epochs"),
)
"""The functions in which a broker's event loop may call fsync. Decision 67 gives reasons."""


class Killed(BaseException):
    """Ends the code of a process that was killed in a file operation."""


class _Work(greenlet):
    """One call of a function in a thread."""

    def __init__(self, loop: SimulatedLoop, call: Callable[[], Any], *, stalls: bool) -> None:
        super().__init__()
        self.gr_context = contextvars.copy_context()
        self.future: asyncio.Future[Any] = loop.create_future()
        self._loop = loop
        self._call = call
        self._stalls = stalls
        self._pauses = stalls or loop.rng.random() >= UNINTERRUPTED
        self._pause_s = 0.0
        self.is_stuck = False
        """It is in `wait_while`."""
        self._result: Any = None
        self._error: Exception | None = None

    def submit(self) -> None:
        if self._pauses:
            self._loop.call_later(self._draw_pause_s(), self._begin)
        else:
            self.resume()
            self._loop.call_later(self._pause_s, self._go_on)

    def run(self) -> None:
        try:
            self._result = self._call()
        except Exception as error:
            self._error = error
        self._pause_s = self._loop.rng.random() * self._loop.executor_delay_max_s

    def may_pause(self) -> None:
        if self._pauses and self._loop.rng.random() < PAUSES:
            self.pause(self._draw_pause_s())

    def pause(self, duration_s: float) -> None:
        self._pause_s = duration_s
        assert self.parent is not None, "somebody has resumed it"
        self.parent.switch()

    def resume(self) -> None:
        """Run until the next pause, or the end.

        Raises:
            Killed.
        """
        self.parent = getcurrent()
        self.switch()

    def _draw_pause_s(self) -> float:
        rng = self._loop.rng
        if self._stalls and rng.random() < STALLS_OF_PAUSES:
            self._stalls = False
            return rng.uniform(*STALL_S)
        return rng.random() * PAUSE_S_MAX

    def _begin(self) -> None:
        """Work that is cancelled in the queue never begins. Later, nothing stops it."""
        if not self.future.cancelled():
            self._go_on()

    def _go_on(self) -> None:
        if not self.dead:
            with suppress(Killed):
                self.resume()
                self._loop.call_later(self._pause_s, self._go_on)
        elif self.future.cancelled():
            return
        elif self._error is not None:
            self.future.set_exception(self._error)
        else:
            self.future.set_result(self._result)


class _Lock:
    """Replaces `threading.Lock`."""

    def __init__(self) -> None:
        self._holder: greenlet | None = None

    def __enter__(self) -> None:
        while self._holder is not None:
            is_paused = isinstance(self._holder, _Work) and self._holder is not getcurrent()
            assert is_paused, "deadlock"
            assert isinstance(self._holder, _Work)
            holder = self._holder
            wait_while(lambda: holder.is_stuck)  # noqa: B023 - it is called at once
            if self._holder is holder:
                holder.is_stuck = False
                holder.resume()
        self._holder = getcurrent()

    def __exit__(self, *_: object) -> None:
        self._holder = None


class _LogLock(_Lock):
    """Replaces `threading.RLock`, which only logs have. A call that could make the event loop wait
    fails even while the lock is free, so that no seed has to hit a flush."""

    def __init__(self) -> None:
        super().__init__()
        self._depth = 0

    def acquire(self, blocking: bool = True) -> bool:
        if self._holder is not getcurrent():
            if not blocking and self._holder is not None:
                return False
            if blocking and is_on_event_loop():
                _check_callers("wait for a flush", allowed=())
            super().__enter__()
        self._depth += 1
        return True

    def release(self) -> None:
        self._depth -= 1
        if not self._depth:
            self._holder = None

    def __enter__(self) -> None:
        self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()


def check_may_sync() -> None:
    """To be called before each fsync. A scenario may flush a broker's log itself."""
    if is_on_event_loop() and NODE.get().startswith("broker-"):
        _check_callers("call fsync", allowed=MAY_SYNC)


def _check_callers(action: str, allowed: Collection[str]) -> None:
    """Check that the caller is within an allowed function, or is no part of a broker."""
    frames = [frame for frame, _ in walk_stack(sys._getframe())]
    names = [frame.f_code.co_qualname for frame in frames]
    is_broker = any(frame.f_globals.get("__name__", "").startswith("broker.") for frame in frames)
    assert not is_broker or any(name in allowed for name in names), (
        f"the event loop would {action} in {names[3:10]}"
    )


def may_pause() -> None:
    """To be called before each file operation. On the event loop, it does nothing."""
    work = getcurrent()
    if isinstance(work, _Work):
        work.may_pause()


def pause(duration_s: float) -> None:
    """Let the work that calls this, in a thread, wait for a while."""
    work = getcurrent()
    assert isinstance(work, _Work), "the event loop must not wait"
    work.pause(duration_s)


def wait_while(condition: Callable[[], bool]) -> None:
    """Let the calling thread wait. Simulated time cannot pass while the event loop waits, so the
    loop returns at once, and so does a thread whose lock the loop needs."""
    work = getcurrent()
    if isinstance(work, _Work):
        work.is_stuck = True
        while work.is_stuck and condition():
            work.pause(0.1)
        work.is_stuck = False


def is_on_event_loop() -> bool:
    return not isinstance(getcurrent(), _Work)


class Threads:
    """The threads of all nodes of one loop."""

    def __init__(self, loop: SimulatedLoop) -> None:
        self.stalls: dict[str, float] = {}
        """The share of work that stalls, by the name of a node: that of its processes, up to the
        dot."""
        self._loop = loop
        self._begun: list[_Work] = []

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Take over the loop's work for threads. Locks that are created meanwhile are simulated."""
        with ExitStack() as stack:
            stack.callback(self._end_all)
            stack.enter_context(mock.patch.object(self._loop, "run_in_executor", self._submit))
            for name, module in list(sys.modules.items()):
                if name.startswith(WITH_LOCKS) and hasattr(module, "threading"):
                    locks = SimpleNamespace(Lock=_Lock, RLock=_LogLock)
                    stack.enter_context(mock.patch.object(module, "threading", locks))
            yield

    def _submit(
        self, _executor: Executor | None, function: Callable[..., Any], *args: Any
    ) -> "asyncio.Future[Any]":
        stalls = self._loop.rng.random() < self.stalls.get(NODE.get().partition(".")[0], 0.0)
        work = _Work(self._loop, lambda: function(*args), stalls=stalls)
        self._begun = [*(other for other in self._begun if not other.dead), work]
        work.submit()
        return work.future

    def _end_all(self) -> None:
        """Unwind paused work now. The garbage collector would do it within a later world."""
        for work in self._begun:
            while not work.dead:
                work.parent = getcurrent()
                with suppress(Killed):
                    work.throw(Killed)
