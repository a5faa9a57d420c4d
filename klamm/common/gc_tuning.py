"""Settings of Python's garbage collector for nodes and commands, and a timer for small nodes."""

import atexit
import gc
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:  # Commands import this module too, and should not wait for asyncio.
    import asyncio

YOUNG_OBJECTS_MAX = 50_000
"""The garbage collector runs after this many net allocations. Twenty concurrent calls are enough to
reach Python's default of 700. With hundreds, the collector would take a tenth of a busy
controller's time without finding any garbage."""

YOUNG_OBJECTS_OF_NODES_MAX = 10_000
"""The same threshold for nodes, where a collection blocks the event loop for up to 2 µs per
object."""

YOUNG_RUNS_MAX = 1
"""Survivors are examined again after more than this many collections. A collection cannot be split
up, and with Python's default of 10, one blocked a broker's event loop for 0.35 s."""

MIDDLE_RUNS_MAX = 100
"""The minimum number of survivor collections before all objects are examined."""

TIMED_INTERVAL_S = 60.0
"""How often a small node examines all its objects."""

TIMED_BLOCKS_MAX = 600_000
"""The largest heap that is collected on a timer, in allocated blocks. An empty broker has about
280,000, and each partition adds about 130. See docs/decisions/053-one-rule-for-the-event-loop.md
for the measurements."""


def collect_rarely(young_objects_max: int = YOUNG_OBJECTS_MAX) -> None:
    """Make garbage collections rare. Those during imports and at exit find almost no garbage, but
    take a fifth of a command's time."""
    gc.set_threshold(young_objects_max, YOUNG_RUNS_MAX, MIDDLE_RUNS_MAX)
    atexit.register(gc.freeze)


def fits_in_one_step(heap_blocks: int) -> bool:
    """Whether a full collection is expected to hold the event loop for less than 100 ms.

    Args:
        heap_blocks: The result of `sys.getallocatedblocks`, which is 0 if Python cannot tell.
    """
    return 0 < heap_blocks <= TIMED_BLOCKS_MAX


def collect_on_timer(loop: "asyncio.AbstractEventLoop") -> None:
    """Run a full collection every TIMED_INTERVAL_S, but skip it whenever the heap is too large.

    Python schedules its own collections by the number of new objects, regardless of their size or
    age. On a quiet node, the reference cycles that asyncio and grpcio leave behind would otherwise
    pile up for hours.
    """

    def collect() -> None:
        loop.call_later(TIMED_INTERVAL_S, collect)
        # This counts frozen objects too, although the collector skips them. Subtracting them would
        # be unsafe, because the node may have replaced them since it started.
        if fits_in_one_step(sys.getallocatedblocks()):
            gc.collect()

    loop.call_later(TIMED_INTERVAL_S, collect)
