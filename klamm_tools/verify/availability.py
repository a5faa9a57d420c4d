"""Detects when a partition or the quorum was unavailable, from the times of successful requests.

Requests are sent continuously, so a *pause* is the time between two successful ones. A pause is
reported as an *interruption* if it reaches a threshold, or if the leader changed. The threshold
alone would miss a fast failover, which can be shorter than a hiccup of a busy machine.

A producer's acknowledgements do not name the broker, so the leader is confirmed separately and less
often. A leader change is attributed to the longest pause since the old leader was last confirmed.

All times are milliseconds since the start of the check.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple


class State(StrEnum):
    ONGOING = "ongoing"
    ENDED = "ended"


class LeaderChange(NamedTuple):
    old_id: int
    new_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Interruption:
    state: State
    start_ms: int
    """The time of the last success before it."""
    duration_ms: int
    """For an ongoing interruption, the duration so far."""
    leader_change: LeaderChange | None = None


class Availability:
    """Tracks one partition or the quorum. The time before the first success is not a pause."""

    def __init__(self, threshold_ms: int) -> None:
        self._longest_ended_ms = 0
        self._threshold_ms = threshold_ms
        self._last_success_ms: int | None = None
        self._leader_id: int | None = None
        self._change: LeaderChange | None = None
        """A leader change that will be reported with the next success."""
        self._longest_unreported_pause = range(0)
        """The longest pause since the leader was last confirmed."""
        self._ended: list[Interruption] = []

    def on_success(self, now_ms: int, leader_id: int | None = None) -> None:
        """Record that a request has succeeded. Pass `leader_id` if its response named one."""
        if leader_id is not None:
            self.on_leader(leader_id)
        if self._last_success_ms is not None:
            pause = range(self._last_success_ms, now_ms)
            if min(len(pause), len(self._longest_unreported_pause)) >= self._threshold_ms:
                self.flush()  # Otherwise the longer pause would hide the shorter one.
            self._longest_unreported_pause = max(pause, self._longest_unreported_pause, key=len)
            self._longest_ended_ms = max(self._longest_ended_ms, len(pause))
        self._last_success_ms = now_ms
        if self._change is not None:
            if (
                self._longest_unreported_pause
            ):  # Before the first success, there was nothing to interrupt.
                self._report(self._change)
            self._change = None
        elif leader_id is not None:
            self.flush()

    def on_leader(self, leader_id: int) -> None:
        """Record that this node has just acted as the leader."""
        if self._leader_id is not None and leader_id != self._leader_id:
            old_id = self._leader_id if self._change is None else self._change.old_id
            self._change = None if leader_id == old_id else LeaderChange(old_id, leader_id)
        elif self._change is None:
            self.flush()
        self._leader_id = leader_id

    def on_finished(self) -> None:
        """Record that no request is waiting and none will follow, so silence is not a pause."""
        self._last_success_ms = None

    def take_ended(self) -> list[Interruption]:
        """Return the interruptions that have ended since the previous call."""
        ended = self._ended
        self._ended = []
        return ended

    def ongoing(self, now_ms: int) -> Interruption | None:
        """The current pause, if it has reached the threshold."""
        start_ms = self._last_success_ms
        if start_ms is None or now_ms - start_ms < self._threshold_ms:
            return None
        return Interruption(state=State.ONGOING, start_ms=start_ms, duration_ms=now_ms - start_ms)

    def longest_pause_ms(self, now_ms: int) -> int:
        """The longest pause so far, including an ongoing interruption."""
        ongoing = self.ongoing(now_ms)
        return max(self._longest_ended_ms, 0 if ongoing is None else ongoing.duration_ms)

    def flush(self) -> None:
        """Report the last pause if it was long, without waiting for a leader change."""
        if len(self._longest_unreported_pause) >= self._threshold_ms:
            self._report(None)
        self._longest_unreported_pause = range(0)

    def _report(self, change: LeaderChange | None) -> None:
        interruption = Interruption(
            state=State.ENDED,
            start_ms=self._longest_unreported_pause.start,
            duration_ms=len(self._longest_unreported_pause),
            leader_change=change,
        )
        self._ended.append(interruption)
        self._longest_unreported_pause = range(0)
