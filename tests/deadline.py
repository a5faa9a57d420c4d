"""How long a test waits for what should happen at once.

On a busy machine it may take a thousand times longer than usual. So tests wait for a condition, and
these only end a test that would hang. Where a test shows that something does not wait for a
time-out of the product, it sets that time-out to more.
"""

import asyncio
import threading
import time
from collections.abc import Callable

DEADLINE_S = 60.0
DEADLINE_MS = 60_000

PROCESSES_S = 300.0
"""The same for several processes that start, elect a leader and catch up."""


def pause_s(began_s: float) -> float:
    """Seconds until the next check of a condition, for which a test has waited since `began_s`
    (`time.monotonic`). They grow: a check that connects to all controllers is expensive."""
    return min(0.01 + (time.monotonic() - began_s) / 4, 0.25)


def until(condition: Callable[[], object], what: str, every_s: float | None = None) -> None:
    """Wait for a condition that depends on other processes, at most `PROCESSES_S`. It is checked
    every `every_s` seconds; by default less and less often.

    Raises:
        TimeoutError: The condition was not true in time.
    """
    began_s = time.monotonic()
    never = threading.Event()
    while not condition():
        if time.monotonic() >= began_s + PROCESSES_S:
            raise TimeoutError(f"timed out waiting for {what}")
        never.wait(every_s or pause_s(began_s))


async def wait_until(condition: Callable[[], object]) -> None:
    """Wait for a condition that depends on other tasks or threads, at most `DEADLINE_S`. At first
    it is checked in every iteration of the event loop, then every millisecond.

    Raises:
        TimeoutError: The condition was not true in time.
    """
    checks = 0
    async with asyncio.timeout(DEADLINE_S):
        while not condition():
            checks += 1
            await asyncio.sleep(0 if checks < 100 else 0.001)
