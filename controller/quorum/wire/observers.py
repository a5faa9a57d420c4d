"""Tracks observers (brokers and other non-voting readers of the log) for DescribeQuorum."""

from dataclasses import dataclass

from controller.raft.voters import ReplicaKey
from klamm.common.clock import Clock
from klamm.common.ids import NO_NODE, Offset

OBSERVERS_MAX = 4_096
OBSERVER_EXPIRY_MS = 300_000
"""How long an observer stays listed after its last fetch. Kafka uses the same value."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Observer:
    key: ReplicaKey
    end_offset: Offset
    fetched_ms: int
    """The monotonic time of the observer's last fetch, used to expire it."""
    fetched_wall_ms: int
    fetched_high_watermark: Offset
    """The leader's high watermark at the time of the observer's last fetch."""
    caught_up_wall_ms: int


class Observers:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._observers: dict[ReplicaKey, Observer] = {}

    def update(self, key: ReplicaKey, end_offset: Offset, high_watermark: Offset) -> None:
        """Record an observer's fetch at `end_offset`.

        Under constant writes, an observer may never quite reach the high watermark. So, as in
        Kafka, if it now has everything that was committed at its previous fetch, it counts as
        having been caught up at that time.
        """
        if key.node_id == NO_NODE:
            return
        if key not in self._observers and len(self._observers) >= OBSERVERS_MAX:
            self._expire()
            if len(self._observers) >= OBSERVERS_MAX:
                return
        now_ms = self._clock.wall_ms()
        before = self._observers.get(key)
        caught_up_ms = -1
        if before is not None:
            caught_up_ms = before.caught_up_wall_ms
            if end_offset >= before.fetched_high_watermark:
                caught_up_ms = before.fetched_wall_ms
        if end_offset >= high_watermark:
            caught_up_ms = now_ms
        self._observers[key] = Observer(
            key=key,
            end_offset=end_offset,
            fetched_ms=self._clock.monotonic_ms(),
            fetched_wall_ms=now_ms,
            fetched_high_watermark=high_watermark,
            caught_up_wall_ms=caught_up_ms,
        )

    def list(self) -> tuple[Observer, ...]:
        """Return the observers that fetched recently, ordered by id."""
        self._expire()
        return tuple(sorted(self._observers.values(), key=lambda observer: observer.key.node_id))

    def _expire(self) -> None:
        oldest_ms = self._clock.monotonic_ms() - OBSERVER_EXPIRY_MS
        self._observers = {
            key: observer
            for key, observer in self._observers.items()
            if observer.fetched_ms >= oldest_ms
        }
