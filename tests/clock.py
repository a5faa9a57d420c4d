"""A clock for tests."""

import time

from klamm.common.time_slices import TIME_SLICE_MS


class FakeClock:
    """Advances only when a test changes `now_ms`."""

    def __init__(self) -> None:
        self.now_ms = 1_000_000
        self.wall_ahead_ms = 0

    def monotonic_ms(self) -> int:
        return self.now_ms

    def wall_ms(self) -> int:
        return 1_700_000_000_000 + self.now_ms + self.wall_ahead_ms


def use_up_a_turn() -> None:
    """Compute for longer than a turn on the event loop lasts."""
    end_s = time.thread_time() + 1.1 * TIME_SLICE_MS / 1_000
    while time.thread_time() < end_s:
        pass
