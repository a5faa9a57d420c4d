"""Remembers which bytes of a log were written or verified so recently that they need no check.

Older bytes may have left the page cache, and the disk may return them altered. Time is divided into
periods of half of TRUST_MS, and bytes are trusted in their own period and in the next. So a reader
at the end of a log, who is less than a period behind, never causes a check.
"""

from collections.abc import Callable

from klamm.storage.ranges import Ranges

TRUST_MS = 10_000
"""Bytes are sent without a check for at most this long after they were written or verified."""

PERIOD_MS = TRUST_MS // 2


class Trust:
    """What the logs of one `Files` share."""

    def __init__(self, monotonic_ms: Callable[[], int]) -> None:
        """That clock has to keep running while the process is paused."""
        self._monotonic_ms = monotonic_ms
        self.verified_batches = 0
        """A running total, by which a reader can limit its share of the event loop."""

    def period(self) -> int:
        return self._monotonic_ms() // PERIOD_MS


class TrustedRanges:
    """The trusted bytes of one file. The methods are those of `Ranges`."""

    __slots__ = ("_period", "_recent", "_trust", "_trusted")

    def __init__(self, trust: Trust) -> None:
        self._trust = trust
        self._period = trust.period()
        self._recent = Ranges()
        """What was added in `_period`."""
        self._trusted = Ranges()
        """The same, and what was added in the period before."""

    def add(self, start: int, end: int) -> None:
        self._forget_old()
        self._recent.add(start, end)
        self._trusted.add(start, end)

    def covers(self, start: int, end: int) -> bool:
        self._forget_old()
        return self._trusted.covers(start, end)

    def clear(self) -> None:
        self._recent.clear()
        self._trusted.clear()

    def cut(self, end: int) -> None:
        self._recent.cut(end)
        self._trusted.cut(end)

    def _forget_old(self) -> None:
        period = self._trust.period()
        if period != self._period:
            self._trusted = self._recent if period == self._period + 1 else Ranges()
            self._recent = Ranges()
            self._period = period
