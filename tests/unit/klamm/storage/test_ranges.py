"""Ranges of a file, compared with a set of its bytes."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from klamm.storage.ranges import RANGES_MAX, Ranges

places = st.integers(0, 30)


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from(["add", "cut"]), places, places), max_size=30))
@example([("add", 2, 3), ("add", 0, 1), ("add", 1, 2)])  # The last range fills a gap.
def test_ranges_cover_exactly_what_was_added(steps: list[tuple[str, int, int]]) -> None:
    ranges = Ranges()
    expected = set[int]()
    for verb, one, other in steps:
        start, end = sorted((one, other))
        if verb == "add" and start < end:
            ranges.add(start, end)
            expected |= set(range(start, end))
        elif verb == "cut":
            ranges.cut(end)
            expected = {number for number in expected if number < end}
    for start in range(31):
        for end in range(start + 1, 32):
            assert ranges.covers(start, end) == (set(range(start, end)) <= expected)


def test_the_number_of_ranges_is_limited() -> None:
    ranges = Ranges()
    for number in range(2 * RANGES_MAX):
        ranges.add(10 * number, 10 * number + 1)
    assert not ranges.covers(0, 1)
    assert ranges.covers(10 * RANGES_MAX, 10 * RANGES_MAX + 1)
