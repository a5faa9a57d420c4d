"""The event loop of a node, which measures its longest step so that long loops are noticed.

A step here is a whole iteration of the loop: all that runs between two looks at the sockets. It is
measured in CPU time, which does not depend on the load of the machine. `turns` has the rule.
"""

import asyncio
import selectors
import time

_longest_step_s = 0.0


def new_event_loop() -> asyncio.AbstractEventLoop:
    """An event loop that measures its steps. A process runs one node, and so one such loop."""
    return asyncio.SelectorEventLoop(_MeasuringSelector())


def longest_step_s() -> float:
    """The CPU time of the longest step since the last `forget_steps`, in seconds."""
    return _longest_step_s


def forget_steps() -> None:
    """Begin to measure anew. Steps before a node serves anybody may be long."""
    global _longest_step_s
    _longest_step_s = 0.0


class _MeasuringSelector(selectors.DefaultSelector):
    def __init__(self) -> None:
        super().__init__()
        self._selected_s = time.thread_time()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        global _longest_step_s
        now_s = time.thread_time()
        _longest_step_s = max(_longest_step_s, now_s - self._selected_s)
        self._selected_s = now_s
        return super().select(timeout)
