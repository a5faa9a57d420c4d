"""The clock that stands still while its process is paused."""

import asyncio

from klamm.common.clock import PAUSE_MS_MIN, TICK_MS, RunningClock
from tests.sim.brokers.broker import SimClock
from tests.sim.loop import SimulatedLoop, run


def test_a_pause_counts_as_one_tick_at_most_and_other_time_counts_in_full() -> None:
    async def main(loop: SimulatedLoop) -> None:
        clock = RunningClock(SimClock(loop))
        loop.spawn("node", clock.run())
        await asyncio.sleep(10)
        assert clock.monotonic_ms() == 10_000
        resumed_before_ms = clock.resumed_ms
        loop.pause("node")
        await asyncio.sleep(60)
        paused_ms = clock.monotonic_ms()
        assert 10_000 <= paused_ms <= 10_000 + TICK_MS + PAUSE_MS_MIN
        loop.resume("node")
        await asyncio.sleep(10)
        assert clock.monotonic_ms() == paused_ms + 10_000
        assert (resumed_before_ms, clock.resumed_ms) == (None, paused_ms)

    run(0, main)
