"""Measures what a request costs a node in this process, in units that are the same anywhere."""

import gc
import sys
import time
import tracemalloc
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from typing import NamedTuple


class Cost(NamedTuple):
    request_bytes: int
    response_bytes: int
    calls: int
    """Of functions, on the event loop."""
    kept_bytes: int
    """What Python has allocated, and still has after the request."""
    elapsed_s: float
    """Only to allow for the node's timers, whose calls are counted, too."""


async def measured(request_bytes: int, exchange: Awaitable[int]) -> Cost:
    """The cost of `exchange`, which sends a request and returns the size of its response."""
    calls = 0

    def count(_frame: object, event: str, _argument: object) -> None:
        nonlocal calls
        calls += event in ("call", "c_call")

    began_s = time.monotonic()
    tracemalloc.start()
    sys.setprofile(count)
    try:
        response_bytes = await exchange
        gc.collect()
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        sys.setprofile(None)
        tracemalloc.stop()
    return Cost(request_bytes, response_bytes, calls, kept_bytes, time.monotonic() - began_s)


@contextmanager
def quick_collections() -> Iterator[None]:
    """Within the block, collections of garbage skip the objects that exist now."""
    gc.freeze()
    try:
        yield
    finally:
        gc.unfreeze()
