"""Waits for a condition that is checked in the test's process.

The host process tracks the deadline and does the sleeping, because the test may have frozen its own
clock or patched `sleep`.
"""

import inspect
from collections.abc import Callable

from klamm.common.errors import KlammError
from klamm_tools.local_cluster import status
from klamm_tools.local_cluster.harness import Harness
from klamm_tools.local_cluster.host.remote import Remote

__tracebackhide__ = True  # pytest omits this module from the traceback of a failed test.


def until(
    harness: Remote[Harness], condition: Callable[[], object], what: str, timeout_s: float
) -> None:
    """See `Cluster.until`.

    Raises:
        TypeError: The condition returns a coroutine, which would count as true.
    """
    wait = harness.keep(status.begin_wait, str(what), timeout_s)
    while True:
        why = ""
        try:
            result = condition()
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError(
                    "until: condition returns a coroutine; use `await async_kafka.until(…)`"
                )
            if result:
                return
        except KlammError as error:
            why = str(error)
        wait.run(status.Wait.pause, why)


async def until_async(
    harness: Remote[Harness], condition: Callable[[], object], what: str, timeout_s: float
) -> None:
    """See `AsyncCluster.until`."""
    wait = await harness.keep_async(status.begin_wait, str(what), timeout_s)
    await status.poll(condition, lambda why: wait.run_async(status.Wait.pause, why))
