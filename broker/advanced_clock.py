"""The coordinators' clock, which a test can advance (see `klamm.faults.added_time`)."""

from klamm.common.clock import Clock
from klamm.faults.added_time import AddedTime


class AdvancedClock:
    """A clock that a test can move forward, to trigger timeouts without waiting for them.

    Session and rebalance deadlines are based on `monotonic_ms`, so they expire sooner when a test
    increases `added_to_timers`. `wall_ms` is not affected.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.added_to_data = AddedTime()
        """The time added to the age of committed offsets and transactional ids."""
        self.added_to_timers = AddedTime()
        """The time added to clients' timers, such as the time since a member's last heartbeat."""

    def monotonic_ms(self) -> int:
        return self._clock.monotonic_ms() + self.added_to_timers.total_ms

    def wall_ms(self) -> int:
        return self._clock.wall_ms()
