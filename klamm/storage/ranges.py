"""A set of byte ranges of a file. Adjacent ranges are merged."""

RANGES_MAX = 64
"""Limit for the number of ranges. Readers that continue where they stopped need one each."""


class Ranges:
    def __init__(self) -> None:
        self._ranges: list[tuple[int, int]] = []

    def add(self, start: int, end: int) -> None:
        """Add the bytes from `start` up to, but not including, `end`."""
        ranges = self._ranges
        if len(ranges) == 1 and ranges[0][1] == start:  # As with most appends.
            ranges[0] = (ranges[0][0], end)
            return
        disjoint = []
        for low, high in ranges:
            if high < start or low > end:
                disjoint.append((low, high))
            else:
                start = min(start, low)
                end = max(end, high)
        self._ranges = [*disjoint[-(RANGES_MAX - 1) :], (start, end)]

    def covers(self, start: int, end: int) -> bool:
        for low, high in self._ranges:  # noqa: SIM110 (`any` is slower, and each read calls this)
            if low <= start and end <= high:
                return True
        return False

    def clear(self) -> None:
        self._ranges = []

    def cut(self, end: int) -> None:
        """Remove everything after `end`."""
        self._ranges = [(low, min(high, end)) for low, high in self._ranges if low < end]
