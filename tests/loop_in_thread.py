"""An event loop in another thread, for tests that block while it runs."""

import asyncio
import threading
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from tests.deadline import DEADLINE_S

Result = TypeVar("Result")


@contextmanager
def loop_in_thread() -> Iterator[asyncio.AbstractEventLoop]:
    """Run a new event loop in another thread for the block."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, name="loop", daemon=True)
    thread.start()
    try:
        yield loop
    finally:
        try:
            run_in(loop, _wait_for_cancelled_tasks(), DEADLINE_S)
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join(DEADLINE_S)
            if not thread.is_alive():
                loop.close()


def run_in(
    loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, Result], deadline_s: float
) -> Result:
    """Run a coroutine in the event loop of another thread, and return its result.

    Raises:
        TimeoutError: The coroutine took longer than `deadline_s`, and was cancelled.
    """
    running = asyncio.run_coroutine_threadsafe(work, loop)
    try:
        return running.result(deadline_s)
    finally:
        running.cancel()


async def _wait_for_cancelled_tasks() -> None:
    if cancelled := [task for task in asyncio.all_tasks() if task.cancelling()]:
        await asyncio.wait(cancelled, timeout=5)
