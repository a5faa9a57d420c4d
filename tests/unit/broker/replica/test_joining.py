"""A leader adds a follower to the ISR only when the follower has flushed its backlog."""

import pytest

from broker.replica import leader
from broker.replica.leader import FollowerFetch
from klamm.common.ids import LOG_START, Offset
from tests.unit.broker.api.worlds import ME, TWO, partition_image
from tests.unit.broker.replica.brokers import ACTIVE, LAG_MS, NOW_MS


class Leading:
    """A leader with 100 records, and one follower outside the ISR."""

    def __init__(self, min_insync: int = 1) -> None:
        self.active = dict(ACTIVE)
        self.state, _ = leader.become_leader(
            partition_image(replicas=(ME, TWO), isr=(ME,)),
            me=ME,
            end_offset=LOG_START,
            high_watermark=LOG_START,
            min_insync=min_insync,
            lag_time_max_ms=LAG_MS,
            now_ms=NOW_MS,
            active_brokers=self.active,
        )
        self.append(100)

    @property
    def adds_follower(self) -> bool:
        state, _ = leader.on_time_passed(self.state, NOW_MS, self.active)
        return TWO in state.epoch_state.maximal_isr

    def append(self, end_offset: int) -> None:
        self.state, _ = leader.on_appended(self.state, Offset(end_offset), NOW_MS, self.active)

    def fetch(self, offset: int, *, flushed: int) -> None:
        fetch = FollowerFetch(
            broker_id=TWO,
            broker_epoch=ACTIVE[TWO],
            fetch_offset=Offset(offset),
            unflushed_records=offset - flushed,
        )
        self.state, _ = leader.on_follower_fetched(self.state, fetch, NOW_MS, self.active)


@pytest.mark.parametrize(("flushed", "joins"), [(0, False), (99, False), (100, True)])
def test_the_whole_backlog_has_to_be_flushed(flushed: int, joins: bool) -> None:
    leading = Leading()
    leading.fetch(50, flushed=min(50, flushed))
    leading.fetch(100, flushed=flushed)
    assert leading.adds_follower == joins


def test_writes_go_on_during_the_flush_and_need_no_further_one() -> None:
    leading = Leading()
    leading.fetch(100, flushed=0)
    for end_offset in (110, 120):
        leading.append(end_offset)
        leading.fetch(end_offset, flushed=0)
        assert leading.state.high_watermark == end_offset
    assert not leading.adds_follower
    leading.append(130)
    leading.fetch(120, flushed=100)
    assert leading.adds_follower


def test_the_backlog_includes_what_a_follower_copies_above_a_stalled_high_watermark() -> None:
    leading = Leading(min_insync=2)
    del leading.active[TWO]
    for offset in (0, 50, 100):
        leading.fetch(offset, flushed=0)
    leading.active = dict(ACTIVE)
    assert not leading.adds_follower
    leading.fetch(100, flushed=100)
    assert leading.adds_follower


def test_a_follower_that_falls_behind_during_its_flush_has_a_new_backlog() -> None:
    leading = Leading()
    leading.fetch(100, flushed=0)
    del leading.active[TWO]
    leading.append(101)
    leading.active = dict(ACTIVE)
    leading.fetch(101, flushed=100)
    assert not leading.adds_follower
    leading.fetch(101, flushed=101)
    assert leading.adds_follower
