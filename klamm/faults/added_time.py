"""Tracks the time that `kafka.advance` adds to the age of existing data.

    stored            advance(days=4)      stored      advance(days=4)      now
      ├──── 1 s ────────────┼─────── 1 s ────┼──────── 1 s ────┼────── 1 s ───┤
      └ 8 days and 4 s old                   └ 4 days and 2 s old

No clock is changed, so data that is stored later is new, and clients see unchanged timestamps.
"""

from dataclasses import dataclass

ADDED_MS_MAX = 36_500 * 24 * 3_600_000
"""The limit for one call: a hundred years."""

CALLS_MAX = 100
"""The limit for remembered calls. Beyond it, the two oldest calls are merged, so data that was
stored between them counts as older than it should."""


@dataclass(frozen=True, slots=True)
class AddedTime:
    """All calls of `advance` so far."""

    calls: tuple[tuple[int, int], ...] = ()
    """The Unix time of each call and the time that it added, in milliseconds, oldest first."""

    def plus(self, now_ms: int, by_ms: int) -> "AddedTime":
        """Returns a copy with one more call, which adds `by_ms` at the time `now_ms`."""
        calls = (*self.calls, (now_ms, by_ms))
        if len(calls) > CALLS_MAX:
            (_, first_ms), (second_at_ms, second_ms), *later = calls
            calls = ((second_at_ms, first_ms + second_ms), *later)
        return AddedTime(calls)

    def since(self, moment_ms: int) -> int:
        """The milliseconds that were added to the age of data that was stored at `moment_ms`."""
        return sum(by_ms for at_ms, by_ms in self.calls if at_ms >= moment_ms)

    @property
    def total_ms(self) -> int:
        """The milliseconds that all calls have added. The sum never decreases."""
        return sum(by_ms for _, by_ms in self.calls)
