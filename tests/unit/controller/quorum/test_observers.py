"""The observers, as DescribeQuorum lists them."""

import pytest

from controller.quorum.wire import observers
from controller.quorum.wire.observers import OBSERVER_EXPIRY_MS, Observers
from controller.raft.voters import ReplicaKey
from klamm.common.ids import NO_NODE, NodeId, Offset
from tests.clock import FakeClock

HIGH_WATERMARK = Offset(9)


def key(node: int) -> ReplicaKey:
    return ReplicaKey(node_id=NodeId(node))


def test_the_times_are_those_of_the_last_fetch_and_of_the_last_complete_one() -> None:
    clock = FakeClock()
    seen = Observers(clock)
    seen.update(key(7), Offset(3), HIGH_WATERMARK)
    (behind,) = seen.list()
    assert (behind.end_offset, behind.caught_up_wall_ms) == (3, -1)
    assert behind.fetched_wall_ms == clock.wall_ms()
    clock.now_ms += 10
    seen.update(key(7), Offset(9), HIGH_WATERMARK)
    assert [observer.caught_up_wall_ms for observer in seen.list()] == [clock.wall_ms()]


@pytest.mark.parametrize("set_back_ms", [0, 3_600_000, -3_600_000])
def test_observers_that_do_not_fetch_are_forgotten(
    set_back_ms: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Independent of changes of the wall clock."""
    clock = FakeClock()
    seen = Observers(clock)
    seen.update(key(7), Offset(9), HIGH_WATERMARK)
    monkeypatch.setattr(clock, "wall_ms", lambda: clock.now_ms - set_back_ms)
    clock.now_ms += OBSERVER_EXPIRY_MS
    assert [observer.key for observer in seen.list()] == [key(7)]
    clock.now_ms += 1
    assert seen.list() == ()


def test_the_number_of_observers_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(observers, "OBSERVERS_MAX", 3)
    seen = Observers(FakeClock())
    for node in (NO_NODE, 4, 5, 6, 7):
        seen.update(key(node), Offset(9), HIGH_WATERMARK)
    assert [observer.key for observer in seen.list()] == [key(4), key(5), key(6)]
