"""The leader determines what is committed, and who is in sync.

broker        1 (leader)   2            3            replicas [1, 2, 3]
broker epoch  11           12           13           ACTIVE
"""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.replica import leader
from broker.replica.isr import IsrChange, IsrResponse
from broker.replica.leader import (
    AdvanceHighWatermark,
    Effect,
    FollowerFetch,
    LeaderState,
    ProposeIsr,
)
from klamm.common.errors import ErrorCode
from klamm.common.ids import END_UNKNOWN, Epoch, NodeId, Offset
from tests.unit.broker.api.worlds import ME, THREE, TWO
from tests.unit.broker.replica.brokers import ACTIVE, LAG_MS, NOW_MS, epoch_state, led_image


def append(state: LeaderState, end: int, now_ms: int = NOW_MS) -> LeaderState:
    """Append records, and flush them."""
    state, _ = leader.on_appended(state, Offset(end), now_ms, ACTIVE)
    return leader.on_flushed(state, Offset(end), now_ms, ACTIVE)[0]


def fetch(
    state: LeaderState,
    broker: NodeId,
    offset: int,
    now_ms: int = NOW_MS,
    active: dict[NodeId, int] = ACTIVE,
    broker_epoch: int | None = None,
) -> tuple[LeaderState, tuple[Effect, ...]]:
    epoch = ACTIVE[broker] if broker_epoch is None else broker_epoch
    event = FollowerFetch(broker_id=broker, broker_epoch=epoch, fetch_offset=Offset(offset))
    return leader.on_follower_fetched(state, event, now_ms, active)


def answer(
    state: LeaderState, change: IsrChange, given: IsrResponse
) -> tuple[LeaderState, tuple[Effect, ...]]:
    return leader.on_isr_response(state, change, given, NOW_MS, ACTIVE)


def proposal(effects: tuple[Effect, ...]) -> IsrChange:
    (change,) = (effect.change for effect in effects if isinstance(effect, ProposeIsr))
    return change


def proposing(state: LeaderState, broker: NodeId) -> tuple[LeaderState, IsrChange]:
    state, effects = fetch(state, broker, state.end_offset)
    return state, proposal(effects)


@pytest.mark.parametrize(
    ("isr", "min_insync", "two", "three", "expected"),
    [
        # The lowest end offset in the ISR.
        ((1, 2, 3), 2, 20, 20, 20),
        ((1, 2, 3), 2, 20, 15, 15),
        ((1, 2, 3), 2, 12, 15, 12),
        # A replica that has not fetched in this epoch has no new records.
        ((1, 2, 3), 2, 20, None, 10),
        ((1, 2, 3), 2, None, None, 10),
        # A replica that is not in the ISR does not count.
        ((1, 2), 2, 20, None, 20),
        # With fewer than min.insync.replicas, it does not change (KIP-966).
        ((1,), 2, None, None, 10),
        ((1,), 1, None, None, 20),
        # The minimum is at most the number of replicas.
        ((1, 2, 3), 9, 20, 20, 20),
    ],
)
def test_the_high_watermark_depends_on_the_isr(
    isr: tuple[int, ...], min_insync: int, two: int | None, three: int | None, expected: int
) -> None:
    state = append(epoch_state(isr, min_insync=min_insync), 20)
    for broker, end in ((TWO, two), (THREE, three)):
        if end is not None:
            state, _ = fetch(state, broker, end)
    assert state.high_watermark == expected


def test_a_leader_without_followers_commits_what_it_has_flushed() -> None:
    state = epoch_state((1,), end=0, high_watermark=0, min_insync=1)
    state, effects = leader.on_appended(state, Offset(5), NOW_MS, ACTIVE)
    assert effects == ()
    state, effects = leader.on_flushed(state, Offset(3), NOW_MS, ACTIVE)
    assert effects == (AdvanceHighWatermark(Offset(3)),)


@pytest.mark.parametrize(
    ("flushed", "two", "three", "expected"),
    [(10, 20, 20, 10), (15, 20, 20, 15), (20, 20, 12, 12), (20, 20, 20, 20)],
)
def test_records_are_committed_once_the_slowest_disk_has_them(
    flushed: int, two: int, three: int, expected: int
) -> None:
    state, _ = leader.on_appended(epoch_state(), Offset(20), NOW_MS, ACTIVE)
    state, _ = fetch(state, TWO, two)
    state, _ = fetch(state, THREE, three)
    state, _ = leader.on_flushed(state, Offset(flushed), NOW_MS, ACTIVE)
    assert state.high_watermark == leader.copied_offset(state) == expected


def test_a_new_leader_epoch_forgets_the_followers_offsets() -> None:
    """Also if the same broker led before: its followers may have truncated their logs for another
    leader."""
    state = append(epoch_state(), 20)
    state, _ = fetch(state, TWO, 20)
    state, _ = fetch(state, THREE, 20)
    state, effects = leader.become_leader(
        led_image((1, 2, 3), leader_epoch=5),
        me=ME,
        end_offset=Offset(25),
        flushed_offset=Offset(25),
        high_watermark=state.high_watermark,
        min_insync=2,
        lag_time_max_ms=LAG_MS,
        now_ms=NOW_MS,
        active_brokers=ACTIVE,
    )
    assert effects == ()
    assert all(follower.end_offset == END_UNKNOWN for follower in state.followers)
    assert not leader.knows_high_watermark(state)


class TestExpand:
    def test_a_follower_with_all_committed_records_joins(self) -> None:
        state = epoch_state((1, 2))
        state, change = proposing(state, THREE)
        assert change.isr == (1, 2, 3)
        assert [member.broker_epoch for member in change.members] == [11, -1, 13]
        assert change.partition_epoch == 7

    @pytest.mark.parametrize(
        ("offset", "active", "broker_epoch", "reason"),
        [
            (11, ACTIVE, 13, "below the high watermark"),
            (12, {ME: 11, TWO: 12}, 13, "fenced"),
            (12, {ME: 11, TWO: 12, THREE: 99}, 13, "an earlier uptime"),
        ],
    )
    def test_which_followers_do_not_join(
        self, offset: int, active: dict[NodeId, int], broker_epoch: int, reason: str
    ) -> None:
        state, _ = fetch(append(epoch_state((1, 2)), 12), TWO, 12)
        assert state.high_watermark == 12
        state, effects = fetch(state, THREE, offset, active=active, broker_epoch=broker_epoch)
        assert effects == (), reason

    def test_a_follower_joins_only_with_the_records_before_the_epoch(self) -> None:
        """The high watermark of a new leader may be too low."""
        state = epoch_state((1, 2), end=10, high_watermark=5)
        _, effects = fetch(state, THREE, 9)
        assert effects == ()
        _, effects = fetch(state, THREE, 10)
        assert proposal(effects).isr == (1, 2, 3)

    def test_while_a_change_is_pending_the_larger_isr_counts(self) -> None:
        state, _ = proposing(epoch_state((1, 2)), THREE)
        state, _ = fetch(append(state, 20), TWO, 20)
        assert state.high_watermark == 10
        state, _ = fetch(state, THREE, 15)
        assert state.high_watermark == 15

    def test_one_proposal_at_a_time(self) -> None:
        state, _ = proposing(epoch_state((1,), min_insync=1), TWO)
        _, effects = fetch(state, THREE, 10)
        assert effects == ()


class TestShrink:
    def test_a_follower_that_has_not_caught_up_in_time_leaves(self) -> None:
        state = append(epoch_state(), 20)
        state, _ = fetch(state, TWO, 20)
        later = NOW_MS + LAG_MS + 1
        state, _ = fetch(state, TWO, 20, now_ms=later)
        state, effects = leader.on_time_passed(state, later, ACTIVE)
        assert proposal(effects).isr == (1, 2)
        state, _ = fetch(append(state, 30, later), TWO, 30, now_ms=later)
        assert state.high_watermark == 10, "the follower must have all committed records first"

    def test_no_follower_leaves_while_nothing_is_written(self) -> None:
        state, _ = fetch(epoch_state(), TWO, 10)
        state, _ = fetch(state, THREE, 10)
        assert leader.on_time_passed(state, NOW_MS + 100 * LAG_MS, ACTIVE)[1] == ()

    def test_a_follower_that_keeps_up_under_load_stays(self) -> None:
        """It never reaches the end of the log, but always the end at its last fetch."""
        state = epoch_state()
        now_ms = NOW_MS
        for end in range(20, 100, 10):
            now_ms += LAG_MS // 2
            state = append(state, end, now_ms)
            for broker in (TWO, THREE):
                state, _ = fetch(state, broker, end - 10, now_ms)
            state, effects = leader.on_time_passed(state, now_ms, ACTIVE)
            assert not [effect for effect in effects if isinstance(effect, ProposeIsr)]

    def test_a_smaller_isr_can_advance_the_high_watermark(self) -> None:
        state = append(epoch_state(), 20)
        later = NOW_MS + LAG_MS + 1
        state, _ = fetch(state, TWO, 20, now_ms=later)
        state, effects = leader.on_time_passed(state, later, ACTIVE)
        committed = IsrResponse(
            error=ErrorCode.NONE, leader_epoch=Epoch(3), partition_epoch=8, isr=(ME, TWO)
        )
        state, effects = leader.on_isr_response(state, proposal(effects), committed, later, ACTIVE)
        assert effects == (AdvanceHighWatermark(Offset(20)),)
        assert state.epoch_state.partition_epoch == 8


class TestAnswers:
    """The effect of each error code on a proposal of [1, 2, 3] instead of [1, 2]."""

    @pytest.mark.parametrize(
        ("error", "maximal", "still_proposed"),
        [
            # The change was refused.
            (ErrorCode.INELIGIBLE_REPLICA, {1, 2}, False),
            (ErrorCode.OPERATION_NOT_ATTEMPTED, {1, 2}, False),
            # The larger ISR counts until the metadata shows the outcome.
            (ErrorCode.INVALID_UPDATE_VERSION, {1, 2, 3}, True),
            (ErrorCode.FENCED_LEADER_EPOCH, {1, 2, 3}, True),
            (ErrorCode.NEW_LEADER_ELECTED, {1, 2, 3}, True),
            (ErrorCode.UNKNOWN_TOPIC_ID, {1, 2, 3}, True),
            (ErrorCode.INVALID_REQUEST, {1, 2, 3}, True),
            # The outcome is unknown.
            (ErrorCode.UNKNOWN_SERVER_ERROR, {1, 2, 3}, True),
        ],
    )
    def test_refusals(self, error: ErrorCode, maximal: set[int], still_proposed: bool) -> None:
        state, change = proposing(epoch_state((1, 2)), THREE)
        state, _ = answer(state, change, IsrResponse(error=error))
        assert state.epoch_state.maximal_isr == maximal
        assert (state.epoch_state.proposal is not None) is still_proposed

    def test_an_unknown_outcome_is_proposed_again(self) -> None:
        state, change = proposing(epoch_state((1, 2)), THREE)
        state, _ = answer(state, change, IsrResponse(error=ErrorCode.UNKNOWN_SERVER_ERROR))
        state, effects = leader.on_time_passed(state, NOW_MS, ACTIVE)
        assert effects == (ProposeIsr(change),)
        assert leader.on_time_passed(state, NOW_MS, ACTIVE)[1] == ()

    def test_newer_metadata_replaces_a_proposal(self) -> None:
        state, change = proposing(epoch_state((1, 2)), THREE)
        state, _ = leader.on_metadata(state, led_image((1, 2, 3), 8), 2, NOW_MS, ACTIVE)
        assert (state.epoch_state.isr, state.epoch_state.proposal) == ((1, 2, 3), None)
        late = IsrResponse(error=ErrorCode.INELIGIBLE_REPLICA)
        assert answer(state, change, late) == (state, ())

    def test_older_metadata_is_ignored(self) -> None:
        state, change = proposing(epoch_state((1, 2)), THREE)
        committed = IsrResponse(
            error=ErrorCode.NONE, leader_epoch=Epoch(3), partition_epoch=9, isr=(ME, TWO, THREE)
        )
        state, _ = answer(state, change, committed)
        state, _ = leader.on_metadata(state, led_image((1, 2), 8), 2, NOW_MS, ACTIVE)
        assert state.epoch_state.isr == (1, 2, 3)


def test_a_fetch_with_an_old_broker_epoch_acknowledges_nothing() -> None:
    """The follower may have lost its records since then (KIP-903)."""
    state = append(epoch_state(), 20)
    state, _ = fetch(state, TWO, 20)
    newer = ACTIVE | {THREE: 99}
    state, effects = fetch(state, THREE, 20, active=newer, broker_epoch=13)
    assert (state.high_watermark, effects) == (10, ())


def test_a_fetch_of_a_broker_without_a_replica_acknowledges_nothing() -> None:
    state = append(epoch_state(), 20)
    event = FollowerFetch(broker_id=NodeId(9), broker_epoch=1, fetch_offset=Offset(20))
    assert leader.on_follower_fetched(state, event, NOW_MS, ACTIVE) == (state, ())


@given(st.lists(st.tuples(st.sampled_from("aft"), st.integers(0, 2), st.integers(0, 30))))
def test_the_high_watermark_never_falls_and_the_isr_has_all_records_before_it(
    steps: list[tuple[str, int, int]],
) -> None:
    state = epoch_state()
    has = {TWO: 0, THREE: 0}
    for kind, who, amount in steps:
        before = state
        if kind == "a":
            state = append(state, state.end_offset + amount)
        elif kind == "f" and who:
            broker = (TWO, THREE)[who - 1]
            has[broker] = min(max(has[broker], 0) + amount, state.end_offset)
            state, _ = fetch(state, broker, has[broker])
        else:
            state, _ = leader.on_time_passed(state, NOW_MS + amount, ACTIVE)
        assert state.high_watermark >= before.high_watermark
        if state.high_watermark > 10:
            assert all(has[node_id] >= state.high_watermark for node_id in (TWO, THREE))


def test_states_can_be_compared() -> None:
    state = epoch_state()
    assert append(state, 20) == append(state, 20)
    assert state == replace(state)


def test_the_lag_time_of_an_idle_follower_begins_with_the_next_append() -> None:
    """Followers do not fetch partitions without changes again (KIP-227)."""
    state, _ = fetch(epoch_state((1, 2)), TWO, 10)
    later_ms = NOW_MS + 10 * LAG_MS
    state = append(state, 11, later_ms)
    assert not leader.on_time_passed(state, later_ms + LAG_MS, ACTIVE)[1]
    _, effects = leader.on_time_passed(state, later_ms + LAG_MS + 1, ACTIVE)
    assert proposal(effects).isr == (ME,)


@pytest.mark.parametrize(
    ("isr", "offset_of_three", "is_idle"),
    [
        pytest.param((1, 2, 3), 10, True, id="all are in sync"),
        pytest.param((1, 2), None, True, id="a broker is down"),
        pytest.param((1, 2), 5, True, id="a follower catches up"),
        pytest.param((1, 2, 3), 5, False, id="a member may have to leave"),
        pytest.param((1, 2), 10, False, id="a follower may have to join"),
    ],
)
def test_a_partition_is_idle_if_time_changes_nothing(
    isr: tuple[int, ...], offset_of_three: int | None, is_idle: bool
) -> None:
    """The broker examines all other partitions every second."""
    state, _ = fetch(epoch_state(isr), TWO, 10)
    if offset_of_three is not None:
        state, _ = fetch(state, THREE, offset_of_three, active={ME: 11, TWO: 12})
    assert leader.is_idle(state) == is_idle
    _, effects = leader.on_time_passed(state, NOW_MS + 2 * LAG_MS, ACTIVE)
    assert bool(effects) != is_idle


def test_a_follower_with_all_records_joins_without_another_fetch() -> None:
    """It was fenced at its last fetch, and has no reason to fetch again."""
    state, effects = fetch(epoch_state((1, 2)), THREE, 10, active={ME: 11, TWO: 12})
    assert not effects
    _, effects = leader.on_time_passed(state, NOW_MS, ACTIVE)
    assert proposal(effects).isr == (ME, TWO, THREE)


def test_a_follower_that_caught_up_during_a_pending_change_joins_next() -> None:
    """It may have no reason to fetch again. So reassignments end soon."""
    state, change = proposing(epoch_state((1,), min_insync=1), TWO)
    state, effects = fetch(state, THREE, 10)
    assert not effects
    granted = IsrResponse(
        error=ErrorCode.NONE, leader_epoch=Epoch(3), partition_epoch=8, isr=(ME, TWO)
    )
    assert proposal(answer(state, change, granted)[1]).isr == (ME, TWO, THREE)
    _, effects = leader.on_metadata(state, led_image((1, 2), partition_epoch=8), 1, NOW_MS, ACTIVE)
    assert proposal(effects).isr == (ME, TWO, THREE)


@pytest.mark.parametrize(
    ("broker_epoch", "is_throttled", "is_awaited"),
    [(13, False, True), (13, True, False), (14, False, False)],
)
def test_writes_wait_for_a_follower_that_was_caught_up_unless_it_is_throttled_or_restarted(
    broker_epoch: int, is_throttled: bool, is_awaited: bool
) -> None:
    state, _ = fetch(epoch_state(), THREE, 10)
    state, _ = leader.on_metadata(state, led_image((1, 2), partition_epoch=8), 2, NOW_MS, {ME: 11})
    active = ACTIVE | {THREE: broker_epoch}
    state, _ = leader.on_appended(state, Offset(20), NOW_MS, active)
    state, _ = leader.on_flushed(state, Offset(20), NOW_MS, active)
    state, _ = fetch(state, TWO, 20, active={ME: 11, TWO: 12})
    event = FollowerFetch(
        broker_id=THREE,
        broker_epoch=broker_epoch,
        fetch_offset=Offset(10),
        is_throttled=is_throttled,
    )
    state, _ = leader.on_follower_fetched(state, event, NOW_MS, active)
    assert leader.waits_for(state, THREE, NOW_MS, active) is is_awaited
    state, _ = leader.on_appended(state, Offset(30), NOW_MS, active)
    state, _ = leader.on_flushed(state, Offset(30), NOW_MS, active)
    state, _ = fetch(state, TWO, 30, active=active)
    assert state.high_watermark == (20 if is_awaited else 30)


@pytest.mark.parametrize("misses_records", ["before it is fenced", "while it is fenced"])
def test_writes_do_not_wait_for_a_returning_follower_until_it_has_caught_up_again(
    misses_records: str,
) -> None:
    """It may take a while to reconnect, or reach only the controllers."""
    without_three = {ME: 11, TWO: 12}
    state, _ = fetch(epoch_state(), THREE, 10)
    image = led_image((1, 2), partition_epoch=8)
    if misses_records == "before it is fenced":
        state = append(state, 20)
    state, _ = leader.on_metadata(state, image, 2, NOW_MS, without_three)
    if misses_records == "while it is fenced":
        state, _ = leader.on_appended(state, Offset(20), NOW_MS, without_three)
    state, _ = fetch(state, TWO, 20, active=without_three)

    state, _ = fetch(append(state, 30), TWO, 30)
    assert state.high_watermark == 30, "it is unfenced, but has not fetched"
    state, _ = fetch(state, THREE, 10)
    state, _ = fetch(append(state, 40), TWO, 40)
    assert state.high_watermark == 40, "it is copying its backlog"
    state, _ = fetch(state, THREE, 30)
    state, _ = fetch(append(state, 50), TWO, 50)
    assert state.high_watermark == 40, "it has caught up, and could not join otherwise"


def test_replicas_added_by_a_reassignment_do_not_count_as_missing() -> None:
    """Otherwise, there would be alerts about under-replicated partitions."""
    moving = led_image((1, 2))._replace(adding=(TWO, THREE))
    state, change = proposing(
        leader.on_metadata(epoch_state((1, 2)), moving, 1, NOW_MS, ACTIVE)[0], THREE
    )
    assert (state.epoch_state.replication_factor, state.epoch_state.is_reassigning) == (1, True)
    there = IsrResponse(
        error=ErrorCode.NONE, leader_epoch=Epoch(3), partition_epoch=8, isr=change.isr
    )
    state, _ = answer(state, change, there)
    # The metadata shows the new ISR, and that the reassignment has ended.
    state, _ = leader.on_metadata(state, led_image((1, 2, 3), partition_epoch=8), 1, NOW_MS, ACTIVE)
    assert (state.epoch_state.replication_factor, state.epoch_state.is_reassigning) == (3, False)


def test_metadata_of_the_same_partition_epoch_does_not_end_a_proposal() -> None:
    """The controllers may have accepted it, so the new member must have all committed records."""
    state, _ = proposing(epoch_state((1, 2)), THREE)
    state, _ = fetch(append(state, 20), TWO, 20)
    state, _ = leader.on_metadata(state, led_image((1, 2)), 2, NOW_MS + 2 * LAG_MS, ACTIVE)
    assert state.high_watermark == 10


def test_no_follower_leaves_at_the_first_append_after_all_were_idle() -> None:
    state, _ = fetch(epoch_state(), TWO, 10)
    state, _ = fetch(state, THREE, 10)
    later_ms = NOW_MS + 10 * LAG_MS
    assert not leader.on_time_passed(append(state, 11, later_ms), later_ms, ACTIVE)[1]


def test_the_lag_time_begins_again_with_a_fetch_at_the_end_of_the_log() -> None:
    fetched_ms = NOW_MS + LAG_MS // 4
    state, _ = fetch(epoch_state((1, 2)), TWO, 10, fetched_ms)
    state = append(state, 11, fetched_ms)
    assert not leader.on_time_passed(state, fetched_ms + LAG_MS, ACTIVE)[1]


@pytest.mark.parametrize(("proposed", "next_one"), [(TWO, THREE), (THREE, TWO)])
def test_writes_wait_for_the_follower_that_joins_next(proposed: NodeId, next_one: NodeId) -> None:
    state, _ = proposing(epoch_state((1,), min_insync=1), proposed)
    state, _ = fetch(state, next_one, 10)
    assert leader.waits_for(state, next_one, NOW_MS, ACTIVE)
