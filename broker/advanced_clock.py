"""The coordinators' clock, which a test can advance (see `klamm.faults.added_time`)."""

from broker.data_clock import DataClock
from klamm.common.clock import Clock
from klamm.faults.added_time import AddedTime


class AdvancedClock:
    """A clock that a test can move forward, to trigger timeouts without waiting for them.

    Session and rebalance deadlines are based on `monotonic_ms`, so they expire sooner when a test
    increases `added_to_timers`. The times of day are not affected. They are those of `DataClock`.
    """

    def __init__(self, clock: Clock, data_clock: DataClock | None = None) -> None:
        """Without `data_clock`, the time of day of `clock` is trusted."""
        self._clock = clock
        self._data_clock = data_clock or DataClock(clock)
        self.added_to_data = AddedTime()
        """The time added to the age of committed offsets and transactional ids."""
        self.added_to_timers = AddedTime()
        """The time added to clients' timers, such as the time since a member's last heartbeat."""

    def monotonic_ms(self) -> int:
        return self._clock.monotonic_ms() + self.added_to_timers.total_ms

    def wall_ms(self) -> int:
        """The time with which coordinators stamp their records."""
        return self._data_clock.stamp_ms()

    def expiry_ms(self) -> int:
        return self._data_clock.expiry_ms()
