"""The timer that tells a broker that no follower can reach it (decision 75)."""

from klamm.common.clock import Clock


class FollowerSilence:
    """How long it has been since there was a reason to think that followers reach this broker.

    Each `on_…` method is such a reason, and restarts the timer. `resignation` acts on it.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._began_ms = 0

    def duration_ms(self) -> int:
        return self._clock.monotonic_ms() - self._began_ms

    def on_follower_fetch(self) -> None:
        """A fetch from any follower, for any partition, shows that this broker is reachable."""
        self._began_ms = self._clock.monotonic_ms()

    def on_became_leader(self) -> None:
        """Followers need time to start fetching. For a large new topic, they first create the logs
        that they lead, which takes them about as long as it takes this broker."""
        self._began_ms = self._clock.monotonic_ms()

    def on_broker_session_lost(self) -> None:
        """The whole network may be down, so the followers get the full time to return."""
        self._began_ms = self._clock.monotonic_ms()
