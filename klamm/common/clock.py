"""The clock interface, which the simulator also implements.

Pure functions do not use a clock. They take `now_ms` as an argument instead.
"""

import asyncio
import time
from typing import Protocol

TICK_MS = 200
PAUSE_MS_MIN = 50
"""A `RunningClock` ticks every TICK_MS, and stands still whenever a tick is more than this late."""

LONG_PAUSE_MS = 1_000
"""A shorter pause is usually only a busy machine."""

_WITH_SUSPEND = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""A monotonic clock that keeps running while the machine sleeps, on Linux and on macOS."""


class Clock(Protocol):
    def monotonic_ms(self) -> int:
        """A monotonic clock in milliseconds, for timeouts."""
        ...

    def wall_ms(self) -> int:
        """Milliseconds since the Unix epoch. Use it only for timestamps in records and
        responses, and to skip numbers that lost metadata may have used."""
        ...


class SystemClock:
    """The system's clocks."""

    def monotonic_ms(self) -> int:
        return time.clock_gettime_ns(_WITH_SUSPEND) // 1_000_000

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000


class RunningClock:
    """A monotonic clock that stands still while the process is paused or its event loop is blocked.

    A node uses it to measure other nodes' silence, because whatever they sent during a pause has
    not been read yet.
    """

    def __init__(self, system_clock: Clock) -> None:
        self.system_clock = system_clock
        self._last_tick = system_clock.monotonic_ms(), 0
        """The machine's time at the last tick, and the total of the pauses before it. Threads read
        both atomically."""
        self.resumed_ms: int | None = None
        """This clock's time at the end of the latest pause of more than LONG_PAUSE_MS, if any."""

    def monotonic_ms(self) -> int:
        tick_ms, paused_ms = self._last_tick
        return min(self.system_clock.monotonic_ms(), tick_ms + TICK_MS + PAUSE_MS_MIN) - paused_ms

    def wall_ms(self) -> int:
        return self.system_clock.wall_ms()

    async def run(self) -> None:
        """Keep the clock going, until cancelled."""
        while True:
            now_ms = self.system_clock.monotonic_ms()
            (tick_ms, paused_ms) = self._last_tick
            pause_ms = max(0, now_ms - tick_ms - TICK_MS - PAUSE_MS_MIN)
            self._last_tick = now_ms, paused_ms + pause_ms
            if pause_ms > LONG_PAUSE_MS:
                self.resumed_ms = self.monotonic_ms()
            await asyncio.sleep(TICK_MS / 1_000)
