"""Time that a test adds counts for what existed at that moment."""

import pytest

from klamm.faults.added_time import CALLS_MAX, AddedTime


@pytest.mark.parametrize(("moment_ms", "added_ms"), [(0, 11), (10, 11), (11, 1), (21, 0)])
def test_calls_add_up_for_what_existed(moment_ms: int, added_ms: int) -> None:
    added = AddedTime().plus(10, 10).plus(20, 1)
    assert (added.since(moment_ms), added.total_ms) == (added_ms, 11)


def test_old_calls_become_one() -> None:
    added = AddedTime()
    for now_ms in range(2 * CALLS_MAX):
        added = added.plus(now_ms, 1)
    assert len(added.calls) == CALLS_MAX
    assert (added.since(0), added.total_ms) == (2 * CALLS_MAX, 2 * CALLS_MAX)
    assert added.since(2 * CALLS_MAX - 5) == 5
