"""The clock of the coordinators, which a test can advance: see `klamm.common.faults.added_time`."""

from klamm.common.clock import Clock
from klamm.common.faults.added_time import AddedTime


class AdvancedClock:
    """A clock for timeouts of clients, and the ages of what is stored.

    Sessions of members and rebalances have deadlines by `monotonic_ms`, so they are over earlier
    when a test adds time for clients.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.stored = AddedTime()
        """Added to the age of committed offsets and transactional ids."""
        self.clients = AddedTime()
        """Added to the time that clients have taken."""

    def monotonic_ms(self) -> int:
        return self._clock.monotonic_ms() + self.clients.total_ms

    def wall_ms(self) -> int:
        return self._clock.wall_ms()
