"""One wrong clock neither makes data expire, nor makes new data look old."""

import pytest

from broker.agreed_time import FRESH_MS, AgreedTime, Offsets, Reading
from broker.data_clock import TOLERANCE_MS, DataClock
from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch
from tests.clock import FakeClock

DAY_MS = 86_400_000


class World:
    def __init__(self, voters: int = 3) -> None:
        self.truth = FakeClock()
        self.own = FakeClock()
        self.voters = frozenset(map(NodeId, range(voters)))
        self.agreed = AgreedTime()
        self.clock = DataClock(self.own, self.agreed)

    def hear(self, *days_ahead: int | None, log_end: int = 0) -> None:
        """Read the clock of each controller that is not None."""
        end = OffsetAndEpoch(Epoch(1), Offset(log_end))
        for node_id, days in enumerate(days_ahead):
            if days is not None:
                timestamp_ms = self.truth.wall_ms() + days * DAY_MS
                reading = Reading(self.own.now_ms, timestamp_ms, self.voters, end)
                self.agreed.on_reading(NodeId(node_id), reading)

    def wait(self, ms: int) -> None:
        self.truth.now_ms += ms
        self.own.now_ms += ms

    def days_ahead(self) -> tuple[int, int]:
        """How far the times for expiry and for stamps are from the truth."""
        expiry_ms = self.clock.expiry_ms() - self.truth.wall_ms()
        stamp_ms = self.clock.stamp_ms() - self.truth.wall_ms()
        return round(expiry_ms / DAY_MS), round(stamp_ms / DAY_MS)


@pytest.mark.parametrize(
    ("own", "voters", "expiry", "stamps"),
    [
        pytest.param(0, (0, 0, 0), 0, 0, id="all are right"),
        pytest.param(30, (30, 0, 0), 0, 30, id="one machine is ahead"),
        pytest.param(-30, (-30, 0, 0), -30, 0, id="one machine is behind"),
        pytest.param(0, (30, 0, -30), 0, 0, id="two controllers disagree"),
        pytest.param(30, (30, 30, 30), 30, 30, id="all share a clock"),
        pytest.param(30, (30, 0, None), 0, 30, id="one is ahead, and one is down"),
        pytest.param(-30, (-30, 0, None), -30, 0, id="one is behind, and one is down"),
        pytest.param(0, (30,), 0, 30, id="the only controller is ahead"),
        pytest.param(0, (-30,), -30, 0, id="the only controller is behind"),
    ],
)
def test_which_clock_applies(
    own: int, voters: tuple[int | None, ...], expiry: int, stamps: int
) -> None:
    world = World(len(voters))
    world.own.wall_ahead_ms = own * DAY_MS
    world.hear(*voters)
    assert world.days_ahead() == (expiry, stamps)


def test_nothing_expires_until_a_majority_has_responded() -> None:
    world = World()
    world.hear(0, None, None, 0)  # The last is no voter.
    world.hear(0)
    assert (world.clock.expiry_ms(), world.clock.stamp_ms()) == (0, world.own.wall_ms())
    world.wait(FRESH_MS + 1)
    world.hear(None, 0)
    assert world.clock.expiry_ms() == 0


@pytest.mark.parametrize("days", [30, -30])
@pytest.mark.parametrize("other", [0, None], ids=["one is down", "two are down"])
def test_a_minority_does_not_move_the_agreed_time(days: int, other: int | None) -> None:
    world = World()
    world.hear(0, 0, 0)
    world.wait(2 * DAY_MS)
    world.hear(days, other)
    assert world.days_ahead() == (0, 0)


def test_without_a_majority_the_time_continues_from_the_last_confirmed_one() -> None:
    world = World()
    world.hear(0, 0, 0)
    world.wait(5 * DAY_MS)
    world.own.wall_ahead_ms = 30 * DAY_MS
    assert world.clock.expiry_ms() == world.truth.wall_ms() + TOLERANCE_MS


def test_a_jump_of_all_clocks_is_followed_both_ways() -> None:
    world = World()
    for days in (0, 30, -30):
        world.own.wall_ahead_ms = days * DAY_MS
        world.hear(days, days, days)
        assert world.clock.expiry_ms() == world.clock.stamp_ms() == world.own.wall_ms()


def test_the_latest_log_says_who_the_voters_are() -> None:
    world = World()
    world.own.wall_ahead_ms = 30 * DAY_MS
    world.hear(None, 0, 0, log_end=9)
    world.voters = frozenset({NodeId(0)})
    world.hear(30, log_end=5)
    assert world.days_ahead()[0] == 0


@pytest.mark.parametrize(("own_ms", "likely_ms"), [(-9, 0), (0, 0), (5, 5), (9, 5)])
def test_between_split_voters_the_own_clock_decides_whom_to_blame(
    own_ms: int, likely_ms: int
) -> None:
    assert Offsets(0, 5).nearest_to(own_ms) == likely_ms
