"""Keeps out of a simulation what differs between machines, runs and versions of Python.

| what the code uses             | what it gets                                             |
|--------------------------------|----------------------------------------------------------|
| a `ThreadPoolExecutor`         | its work is done at once, in the order of submission     |
| `random`, `secrets` and `uuid` | numbers from the seed                                    |
| `asyncio.shield` and `gather`  | the same callbacks in all versions of Python             |
| a monotonic clock, CPU time    | the simulated time                                       |
| a thread, socket or wall clock | `NotSimulatedError`                                      |

`time.perf_counter` stays real, because the simulated code uses it only for metrics.
"""

import asyncio
import os
import random
import socket
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import Any, TypeVar
from unittest import mock

T = TypeVar("T")

OWN_PACKAGES = "broker", "controller", "klamm", "klamm_tools", "tests"
"""Libraries keep the real clocks, for example to stamp a line of a log."""


class NotSimulatedError(RuntimeError):
    """The code has used something real, so that its seed would not give the same run again."""


@contextmanager
def isolated(seed: int, now_s: Callable[[], float]) -> Iterator[None]:
    """Replace or forbid what is real, for the calling thread.

    Raises:
        NotSimulatedError: Something forbidden was used, even if the code has caught that error.
    """
    errors: list[NotSimulatedError] = []

    def forbid(what: str) -> Callable[..., Any]:
        def refuse(*_: object, **__: object) -> None:
            errors.append(NotSimulatedError(f"{what} must not be used in a simulation"))
            raise errors[-1]

        return refuse

    def now_ns(*_: object) -> int:
        return round(now_s() * 1e9)

    draw_bytes = random.Random(f"bytes {seed}").randbytes
    replacements = [
        _in_this_thread(ThreadPoolExecutor, "submit", _submit),
        _in_this_thread(os, "urandom", draw_bytes),
        _in_this_thread(random, "_urandom", draw_bytes),
        _in_this_thread(asyncio, "shield", _shield),
        _in_this_thread(asyncio, "gather", _gather),
        _in_this_thread(time, "monotonic", now_s, OWN_PACKAGES),
        _in_this_thread(time, "thread_time", now_s, OWN_PACKAGES),
        _in_this_thread(time, "monotonic_ns", now_ns, OWN_PACKAGES),
        _in_this_thread(time, "clock_gettime_ns", now_ns, OWN_PACKAGES),
        _in_this_thread(threading.Thread, "start", forbid("a thread")),
        _in_this_thread(socket.socket, "__init__", forbid("a socket")),
        _in_this_thread(time, "time", forbid("the wall clock"), OWN_PACKAGES),
        _in_this_thread(time, "time_ns", forbid("the wall clock"), OWN_PACKAGES),
        _in_this_thread(time, "sleep", forbid("a blocking sleep"), OWN_PACKAGES),
    ]
    with ExitStack() as stack:
        stack.callback(random.setstate, random.getstate())
        random.seed(seed)
        for replacement in replacements:
            stack.enter_context(replacement)
        try:
            yield
        finally:
            if errors:
                raise errors[0]


def _in_this_thread(
    owner: object, name: str, substitute: Callable[..., Any], callers: tuple[str, ...] = ()
) -> Any:
    """A patch that leaves other threads alone, such as those of pytest. With `callers`, it applies
    only to calls from these packages."""
    real = getattr(owner, name)
    thread = threading.get_ident()

    def call(*args: Any, **options: Any) -> Any:
        package = sys._getframe(1).f_globals.get("__name__", "").partition(".")[0]
        applies = threading.get_ident() == thread and (not callers or package in callers)
        return (substitute if applies else real)(*args, **options)

    return mock.patch.object(owner, name, call)


def _submit(_: ThreadPoolExecutor, work: Callable[..., T], /, *args: Any, **more: Any) -> Future[T]:
    future: Future[T] = Future()
    try:
        future.set_result(work(*args, **more))
    except Exception as error:
        future.set_exception(error)
    return future


def _shield(awaitable: Awaitable[T]) -> asyncio.Future[T]:
    """Newer versions of asyncio's schedule more callbacks, and each takes simulated time."""
    inner = asyncio.ensure_future(awaitable)
    if inner.done():
        return inner
    outer: asyncio.Future[T] = inner.get_loop().create_future()

    def pass_on(_: object) -> None:
        if inner.cancelled():
            outer.cancel()
            return
        error = inner.exception()
        if outer.cancelled():
            return
        if error is None:
            outer.set_result(inner.result())
        else:
            outer.set_exception(error)

    inner.add_done_callback(pass_on)
    return outer


def _gather(*awaitables: Awaitable[Any], return_exceptions: bool = False) -> asyncio.Future[Any]:
    """From Python 3.12 on, asyncio's takes a short cut for futures that are done. From 3.14 on, it
    adds a callback, which only tells debuggers who waits for whom."""

    async def result_of(future: Awaitable[T]) -> T:
        return await future

    children = [
        result_of(child) if asyncio.isfuture(child) and child.done() else child
        for child in awaitables
    ]
    outer = asyncio.tasks.gather(*children, return_exceptions=return_exceptions)
    for callback, _ in outer._callbacks or ():
        outer.remove_done_callback(callback)
    return outer
