"""Settings of Python's garbage collector for commands, which mostly import code and end soon."""

import atexit
import gc

YOUNG_OBJECTS_MAX = 50_000
"""The collector runs after this number of allocations without deallocations; Python's default is
700."""


def collect_rarely() -> None:
    """Collections during the imports and at the exit find next to no garbage, but take a fifth of
    a command's time."""
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    atexit.register(gc.freeze)
