"""Warms up clusters before they are measured.

A JVM compiles the code that runs often, and needs about half a minute of load for that. Until then
Kafka takes several times as long for a request. Klamm gets the same load, so that both are treated
alike.
"""

import sys
import time
from collections.abc import Callable

WARM_UP_S = 30


def warm_up(name: str, work: Callable[..., object], *arguments: object) -> None:
    """Repeat `work(*arguments)` for WARM_UP_S. `name` is shown on stderr."""
    print(f"warming up {name} for {WARM_UP_S} s", file=sys.stderr)
    end_s = time.monotonic() + WARM_UP_S
    while time.monotonic() < end_s:
        work(*arguments)
