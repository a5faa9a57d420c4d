"""Settings of Python's garbage collector for nodes and commands."""

import atexit
import gc

YOUNG_OBJECTS_MAX = 50_000
"""The garbage collector runs after this number of allocations without deallocations. Python's
default of 700 is reached by twenty concurrent calls. With hundreds of them, the collector would
take a tenth of a busy controller's time, without finding garbage. A run over this number takes up
to 5 ms."""


def collect_rarely() -> None:
    """Collections during the imports and at the exit find next to no garbage, but take a fifth of
    a command's time."""
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    atexit.register(gc.freeze)
