"""A set of record numbers that is stored as ranges."""

from bisect import bisect_right
from collections.abc import Iterable
from operator import attrgetter

_START = attrgetter("start")


class NumberSet:
    """A set of integers whose memory depends on the number of gaps, not on the number of members.

    Records are numbered consecutively, so only a fault creates a gap.
    """

    def __init__(self, ranges: Iterable[range] = ()) -> None:
        """Create the union of `ranges`, which may be empty, unsorted or overlapping."""
        self._ranges = _merged(ranges)

    @property
    def ranges(self) -> tuple[range, ...]:
        """The members in ascending order, in as few ranges as possible."""
        return tuple(self._ranges)

    def add(self, number: int) -> None:
        index = bisect_right(self._ranges, number, key=_START)
        neighbours = slice(max(index - 1, 0), index + 1)
        self._ranges[neighbours] = _merged([*self._ranges[neighbours], range(number, number + 1)])

    def __contains__(self, number: int) -> bool:
        index = bisect_right(self._ranges, number, key=_START)
        return index > 0 and number in self._ranges[index - 1]

    def __len__(self) -> int:
        return sum(map(len, self._ranges))

    def __or__(self, other: "NumberSet") -> "NumberSet":
        return NumberSet([*self._ranges, *other._ranges])

    def __sub__(self, other: "NumberSet") -> "NumberSet":
        remaining = []
        for span in self._ranges:
            start = span.start
            for removed in other._ranges:
                if removed.stop > start and removed.start < span.stop:
                    remaining.append(range(start, removed.start))
                    start = removed.stop
            remaining.append(range(start, span.stop))
        return NumberSet(remaining)


def _merged(ranges: Iterable[range]) -> list[range]:
    merged: list[range] = []
    for span in sorted(filter(None, ranges), key=_START):
        if merged and span.start <= merged[-1].stop:
            merged[-1] = range(merged[-1].start, max(merged[-1].stop, span.stop))
        else:
            merged.append(span)
    return merged
