"""The clocks by which a broker stamps and expires stored data, so that one wrong clock loses none.

    expiry   the earlier of the broker's own clock and the voters' (see `agreed_time`)
    stamps   the later of the two, so that nothing looks old once a slow clock is corrected

Clients' timestamps are checked against the broker's own clock alone. Otherwise, controllers that
are behind would make it reject writes.
"""

from broker.agreed_time import AgreedTime
from klamm.common.clock import Clock

TOLERANCE_MS = 1_000
"""The broker's own clock applies unchanged while it is this close to the voters'."""


class DataClock:
    def __init__(self, clock: Clock, agreed: AgreedTime | None = None) -> None:
        """
        Args:
            clock: The machine's clocks, which keep running while the process is paused.
            agreed: None if `clock` is to be trusted.
        """
        self._clock = clock
        self._agreed = agreed

    def expiry_ms(self) -> int:
        """The time by which data expires; the Unix epoch until a majority has confirmed one."""
        own_ms = self._clock.wall_ms()
        if self._agreed is None:
            return own_ms
        if (offsets := self._agreed.offsets) is None:
            return 0
        return min(own_ms, self._clock.monotonic_ms() + offsets.earliest_ms + TOLERANCE_MS)

    def stamp_ms(self) -> int:
        """The time to store with new data."""
        return self._clock.wall_ms() + self.behind_ms()

    def behind_ms(self) -> int:
        """How much later `stamp_ms` is than the broker's own clock."""
        if self._agreed is None or (offsets := self._agreed.offsets) is None:
            return 0
        agreed_ms = self._clock.monotonic_ms() + offsets.latest_ms
        return max(0, agreed_ms - TOLERANCE_MS - self._clock.wall_ms())
