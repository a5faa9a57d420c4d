"""An interface for clocks, which the simulator implements too. Pure functions take `now_ms` as an
argument instead."""

import time
from typing import Protocol


class Clock(Protocol):
    def monotonic_ms(self) -> int:
        """A monotonic clock in milliseconds, for timeouts."""
        ...

    def wall_ms(self) -> int:
        """Milliseconds since the Unix epoch. Use it only for timestamps in records and
        responses."""
        ...


class SystemClock:
    """The system's clocks."""

    def monotonic_ms(self) -> int:
        return time.monotonic_ns() // 1_000_000

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000
