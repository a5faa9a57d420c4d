"""The time of day on which a majority of the voters agree. This module does no I/O.

Each reading of a voter's clock is kept as its distance from the broker's monotonic clock, so the
agreed time keeps running while the voters are silent. It moves only if a majority says that it is
later, or that it is earlier:

    readings      A ─────────── B          (C is down)
    agreed time        stays anywhere in here, and is otherwise moved to the nearer end

A broker that first hears only A and B cannot tell which of them is right. It then expires data by
A's time, and stamps it with B's.

See docs/decisions/079-expiry-needs-two-clocks.md.
"""

from collections.abc import Mapping
from typing import NamedTuple

from klamm.common.ids import NodeId, OffsetAndEpoch
from klamm.quorum_status.status import majority_of

FRESH_MS = 10_000
"""An older reading no longer counts towards a majority."""


class Reading(NamedTuple):
    """One controller's response."""

    received_ms: int
    """By the broker's monotonic clock."""
    timestamp_ms: int
    voters: frozenset[NodeId]
    log_end: OffsetAndEpoch
    """The controller with the latest log knows the current voters."""

    @property
    def offset_ms(self) -> int:
        return self.timestamp_ms - self.received_ms


class Offsets(NamedTuple):
    """What to add to the broker's monotonic clock. Once all voters have responded, both are the
    same, unless their number is even."""

    earliest_ms: int
    latest_ms: int

    def nearest_to(self, own_ms: int) -> int:
        """Where the voters are split, the broker's own clock is the best guess at who is right."""
        return min(max(own_ms, self.earliest_ms), self.latest_ms)


class AgreedTime:
    """What one broker process knows of the voters' clocks."""

    def __init__(self) -> None:
        self.offsets: Offsets | None = None
        """None until a majority has responded."""
        self._readings: dict[NodeId, Reading] = {}

    def on_reading(self, controller: NodeId, reading: Reading) -> None:
        self._readings = {**self._fresh(reading.received_ms), controller: reading}
        offsets = sorted(self.voter_offsets(reading.received_ms).values())
        majority = majority_of(len(self._voters()))
        if len(offsets) < majority:
            return
        low = offsets[-majority]
        high = offsets[majority - 1]
        earliest, latest = self.offsets or (low, high)
        self.offsets = Offsets(min(max(earliest, low), high), min(max(latest, low), high))

    def voter_offsets(self, now_ms: int) -> Mapping[NodeId, int]:
        """The offsets of the voters that have responded recently."""
        voters = self._voters()
        fresh = self._fresh(now_ms)
        return {voter: reading.offset_ms for voter, reading in fresh.items() if voter in voters}

    def _voters(self) -> frozenset[NodeId]:
        latest = max(self._readings.values(), key=lambda reading: reading.log_end, default=None)
        return frozenset() if latest is None else latest.voters

    def _fresh(self, now_ms: int) -> dict[NodeId, Reading]:
        return {
            controller: reading
            for controller, reading in self._readings.items()
            if now_ms - reading.received_ms <= FRESH_MS
        }
