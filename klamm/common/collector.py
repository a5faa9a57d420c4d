"""Settings of Python's garbage collector for nodes and commands."""

import atexit
import gc

YOUNG_OBJECTS_MAX = 50_000
"""The garbage collector runs after this number of allocations without deallocations. Python's
default of 700 is reached by twenty concurrent calls. With hundreds of them, the collector would
take a tenth of a busy controller's time, without finding garbage."""

YOUNG_OBJECTS_OF_NODES_MAX = 10_000
"""The same for nodes, where a run holds the event loop: it takes up to 2 µs for each object."""

YOUNG_RUNS_MAX = 1
"""Survivors are examined once more when this number of runs is exceeded. A run cannot be divided:
with Python's default of 10, it held a broker's event loop for 0.35 s."""

MIDDLE_RUNS_MAX = 100
"""All objects are examined after this number of runs over the survivors, at the earliest."""


def collect_rarely(young_objects_max: int = YOUNG_OBJECTS_MAX) -> None:
    """Collections during the imports and at the exit find next to no garbage, but take a fifth of
    a command's time."""
    gc.set_threshold(young_objects_max, YOUNG_RUNS_MAX, MIDDLE_RUNS_MAX)
    atexit.register(gc.freeze)
