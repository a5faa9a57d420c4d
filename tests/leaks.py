"""Measures how much memory an operation leaves behind in this process.

    garbage  objects in reference cycles, which only the garbage collector frees
    kept     objects that survive a collection

Both matter. The collector counts objects, not bytes, and a node rarely examines its old objects, so
a few large buffers in a cycle can add up to gigabytes. Only Python's own allocations are measured,
but the memory of OpenSSL and gRPC usually belongs to a Python object that would show up here.
"""

import asyncio
import gc
import logging
import os
import tracemalloc
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from tests.costs import quick_collections
from tests.deadline import wait_until

ROUNDS_MAX = 4
"""A leak shows in every round, whereas a cache that fills or a table that doubles does not."""

QUIET_ITERATIONS = 10
"""Of the event loop. asyncio needs a few of them to accept a connection, or to close one."""

TIMERS_TO_PURGE = 300
"""asyncio forgets cancelled timers once it has more than 100 timers, and most are cancelled."""

Operations = Callable[[int], Awaitable[None]]
"""Performs an operation the given number of times."""


class Limits(NamedTuple):
    """The bytes that one operation may leave behind."""

    garbage_bytes: int
    kept_bytes: int


async def check_leaks(operations: Operations, count: int, limits: Limits) -> None:
    """Perform rounds of `count` operations, until a round keeps no more than the limit.

    Raises:
        AssertionError: Any round left too much garbage, or every round kept too much.
    """
    with _tracing():
        await _perform(operations, 2)  # Imports modules, and starts threads.
        gc.collect()
        kept_bytes = []
        for _ in range(ROUNDS_MAX):
            before_bytes = _traced_bytes()
            await _perform(operations, count)
            _check_garbage(count, limits.garbage_bytes)
            kept_bytes.append((_traced_bytes() - before_bytes) // count)
            if kept_bytes[-1] <= limits.kept_bytes:
                return
    raise AssertionError(
        f"an operation may keep {limits.kept_bytes} bytes, but the rounds kept {kept_bytes}"
    )


@contextmanager
def _tracing() -> Iterator[None]:
    """Trace allocations, without automatic collections. Logging is off, because pytest keeps each
    log record, and with it the exceptions that the record refers to."""
    gc.disable()
    logging.disable()
    tracemalloc.start()
    try:
        with quick_collections():
            yield
    finally:
        tracemalloc.stop()
        logging.disable(logging.NOTSET)
        gc.enable()


async def _perform(operations: Operations, count: int) -> None:
    """Perform the operations, and wait until the sockets and tasks that they opened are gone."""
    descriptors = _descriptor_count()
    tasks = len(asyncio.all_tasks())
    await operations(count)
    quiet_iterations = 0

    def has_settled() -> bool:
        nonlocal quiet_iterations
        is_quiet = _descriptor_count() <= descriptors and len(asyncio.all_tasks()) <= tasks
        quiet_iterations = quiet_iterations + 1 if is_quiet else 0
        return quiet_iterations >= QUIET_ITERATIONS

    await wait_until(has_settled)
    loop = asyncio.get_running_loop()
    for _ in range(TIMERS_TO_PURGE):
        loop.call_later(1, print).cancel()
    await asyncio.sleep(0)


def _check_garbage(count: int, bytes_max: int) -> None:
    """Collect the garbage of `count` operations, and check its size."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    kinds = Counter(type(found).__qualname__ for found in gc.garbage).most_common(20)
    gc.collect()  # Empties the interpreter's free lists, which are not garbage.
    before_bytes = _traced_bytes()
    gc.garbage.clear()
    gc.collect()
    garbage_bytes = (before_bytes - _traced_bytes()) // count
    assert garbage_bytes <= bytes_max, (
        f"an operation may leave {bytes_max} bytes of garbage, but left {garbage_bytes}: {kinds}"
    )


def _traced_bytes() -> int:
    current_bytes, _ = tracemalloc.get_traced_memory()
    return current_bytes


def _descriptor_count() -> int:
    return len(os.listdir("/dev/fd"))
