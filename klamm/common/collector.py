"""Settings of Python's garbage collector for nodes and commands."""

import atexit
import gc

YOUNG_OBJECTS_MAX = 20_000
"""The garbage collector runs after this number of allocations without deallocations. Python's
default of 700 is reached by twenty concurrent calls. With hundreds of them, the collector would
take a tenth of a busy controller's time, without finding garbage."""

YOUNG_RUNS_MAX = 1
"""Survivors are examined once more after this number of runs has been exceeded. A run cannot be
divided, and takes up to a microsecond for each object: with Python's default of 10, it held a
broker's event loop for 0.35 s while partitions were created."""

MIDDLE_RUNS_MAX = 100
"""All objects are examined after this number of runs over the survivors, at the earliest."""


def collect_rarely() -> None:
    """Collections during the imports and at the exit find next to no garbage, but take a fifth of
    a command's time."""
    gc.set_threshold(YOUNG_OBJECTS_MAX, YOUNG_RUNS_MAX, MIDDLE_RUNS_MAX)
    atexit.register(gc.freeze)
