"""Time that a test adds to the age of what exists at that moment: `kafka.advance`. Pure.

    stored            advance(days=4)      stored      advance(days=4)      now
      ├──── 1 s ────────────┼─────── 1 s ────┼──────── 1 s ────┼────── 1 s ───┤
      └ 8 days and 4 s old                   └ 4 days and 2 s old

No clock is changed, so what is stored later is new, and clients see the same timestamps as before.
"""

from dataclasses import dataclass

ADDED_MS_MAX = 36_500 * 24 * 3_600_000
"""The limit for one call: a hundred years."""

CALLS_MAX = 100
"""So many calls are remembered. The two oldest ones become one: what was stored between them is
then a little older than it should be."""


@dataclass(frozen=True, slots=True)
class AddedTime:
    """All calls so far."""

    calls: tuple[tuple[int, int], ...] = ()
    """When each was made, and how much it has added, in milliseconds. The oldest first."""

    def plus(self, now_ms: int, by_ms: int) -> "AddedTime":
        """Add a call."""
        calls = (*self.calls, (now_ms, by_ms))
        if len(calls) > CALLS_MAX:
            (_, first_ms), (second_at_ms, second_ms), *later = calls
            calls = ((second_at_ms, first_ms + second_ms), *later)
        return AddedTime(calls)

    def since(self, moment_ms: int) -> int:
        """By how much something from this moment is older than its timestamp says."""
        return sum(by_ms for at_ms, by_ms in self.calls if at_ms >= moment_ms)

    @property
    def total_ms(self) -> int:
        """Never decreases."""
        return sum(by_ms for _, by_ms in self.calls)
