"""`klamm reassign --throttle` undoes only what it has done, and tells the time left.

Partition 0 of `orders` is on broker 1, and is copied to broker 2.
"""

from uuid import UUID

import pytest

from klamm.common.errors import CommandError
from klamm.common.ids import TopicPartition
from klamm.config.throttles import Side, ThrottledReplicas
from klamm_tools.admin_client.reassignments import Move, Replica
from klamm_tools.cli.copy_progress import WINDOW_S, CopyProgress, Sizes
from klamm_tools.cli.throttle import (
    NO_RATES,
    Changes,
    Cluster,
    Values,
    plan_release,
    plan_remove_all,
    plan_throttle,
)

ORDERS = {TopicPartition("orders", 0): Move(frozenset({1}), frozenset({2}))}
PAY = {TopicPartition("pay", 0): Move(frozenset({1}), frozenset({3}))}
PLAIN = Cluster(
    lists={(topic, side): ThrottledReplicas() for topic in ("orders", "pay") for side in Side},
    rates=dict.fromkeys((1, 2, 3), NO_RATES),
    copies={},
    topic_ids={"orders": UUID(int=1), "pay": UUID(int=2)},
)


def rates(rate: int) -> Values:
    return dict.fromkeys(NO_RATES, str(rate))


def lists(leaders: str, followers: str) -> Values:
    return {Side.LEADER.replicas_key: leaders, Side.FOLLOWER.replicas_key: followers}


def after(cluster: Cluster, changes: Changes) -> Cluster:
    changed = {
        (topic, side): ThrottledReplicas.parse(values[side.replicas_key] or "")
        for topic, values in changes.topics.items()
        for side in Side
        if side.replicas_key in values
    }
    return cluster._replace(
        lists={**cluster.lists, **changed}, rates={**cluster.rates, **changes.brokers}
    )


def test_sources_are_throttled_as_leaders_and_destinations_as_followers() -> None:
    _, changes = plan_throttle(PLAIN, ORDERS, 5)
    assert changes == Changes({"orders": lists("0:1", "0:2")}, {1: rates(5), 2: rates(5)})


def test_a_list_that_would_be_too_long_is_refused() -> None:
    move = Move(frozenset({1, 2, 3}), frozenset({4}))
    plan_throttle(PLAIN, {TopicPartition("orders", number): move for number in range(1_500)}, 5)
    with pytest.raises(CommandError, match=r"orders has too many moves.* 32767 characters"):
        plan_throttle(PLAIN, {TopicPartition("orders", number): move for number in range(2_000)}, 5)


def test_a_move_that_copies_nothing_is_not_throttled() -> None:
    shrunk = dict.fromkeys(ORDERS, Move(frozenset({1, 2}), frozenset()))
    assert plan_throttle(PLAIN, shrunk, 5)[1] == Changes({}, {})


@pytest.mark.parametrize(
    "before",
    [
        Changes({}, {}),
        Changes({"orders": lists("*", "*")}, {1: rates(7), 3: rates(7)}),
        Changes({"orders": lists("0:1,1:1", "1:3")}, {2: NO_RATES | {Side.LEADER.rate_key: "7"}}),
    ],
)
def test_the_throttle_of_an_operator_is_as_before_after_the_move(before: Changes) -> None:
    cluster = after(PLAIN, before)
    throttle, changes = plan_throttle(cluster, ORDERS, 5)
    moving = after(cluster, changes)._replace(copies=ORDERS)
    assert moving.rates[1] == moving.rates[2] == rates(5)
    assert plan_release(moving, throttle) == Changes({}, {}), "the move is in progress"
    moved = moving._replace(copies={})
    assert after(moved, plan_release(moved, throttle)) == cluster


def test_a_second_run_takes_the_throttle_over_also_for_another_destination() -> None:
    moving = after(PLAIN, plan_throttle(PLAIN, ORDERS, 5)[1])._replace(copies=ORDERS)
    elsewhere = dict.fromkeys(ORDERS, Move(frozenset({1}), frozenset({3})))
    for copies in ORDERS, elsewhere:
        throttle, changes = plan_throttle(moving, copies, 9)
        moved = after(moving, changes)._replace(copies={})
        assert moved.rates[1] == rates(9)
        assert after(moved, plan_release(moved, throttle)) == PLAIN


@pytest.mark.parametrize("is_in_order", [True, False])
def test_the_last_of_two_moves_removes_the_rate_that_they_share(is_in_order: bool) -> None:
    of_orders, changes = plan_throttle(PLAIN, ORDERS, 5)
    cluster = after(PLAIN, changes)._replace(copies=ORDERS)
    of_pay, changes = plan_throttle(cluster, PAY, 9)
    first, last = (of_orders, of_pay) if is_in_order else (of_pay, of_orders)
    cluster = after(cluster, changes)._replace(copies=PAY if is_in_order else ORDERS)
    cluster = after(cluster, plan_release(cluster, first))._replace(copies={})
    assert cluster.rates[1] == rates(9)
    assert after(cluster, plan_release(cluster, last)) == PLAIN


def test_a_deleted_topic_and_an_unavailable_broker_are_left_out() -> None:
    throttle, _ = plan_throttle(PLAIN, ORDERS, 5)
    assert plan_release(Cluster({}, {2: rates(5)}, {}, {}), throttle) == Changes({}, {2: NO_RATES})


@pytest.mark.parametrize(("of_pay", "kept"), [("", set()), ("0:3", {3}), ("*", {1, 2, 3})])
def test_off_keeps_the_rates_that_other_topics_need(of_pay: str, kept: set[int]) -> None:
    topics = {"orders": lists("*", "0:2"), "pay": lists("", of_pay)}
    cluster = after(PLAIN, Changes(topics, dict.fromkeys((1, 2, 3), rates(5))))
    changes = plan_remove_all(cluster, {"orders"})
    assert list(changes.topics) == ["orders"]
    assert {1, 2, 3} - changes.brokers.keys() == kept


MB = 10**6
ONE = Replica("orders", 0, 2)
TWO = Replica("orders", 1, 2)


@pytest.mark.parametrize(
    ("later", "sentence"),
    [
        (Sizes(100 * MB, 20 * MB), "Copied 20.0 MB of 100.0 MB at 2.0 MB/s; about 40 s left."),
        (Sizes(119 * MB, 20 * MB), "Copied 20.0 MB of 119.0 MB at 2.0 MB/s; about 16 min left."),
        (Sizes(130 * MB, 20 * MB), "at 2.0 MB/s, but the partitions grow faster."),
        (Sizes(100 * MB, 0), "Copied 0 B of 100.0 MB; nothing in the last 10 s."),
        (None, "Copied 0 B of 100.0 MB; nothing in the last 10 s."),
    ],
)
def test_the_time_left_allows_for_growth(later: Sizes | None, sentence: str) -> None:
    progress = CopyProgress()
    assert progress.observe({ONE: Sizes(100 * MB, 0)}, 0.0) is None
    assert sentence in str(progress.observe({ONE: later}, 10.0))


def test_complete_copies_count_and_old_rates_do_not() -> None:
    progress = CopyProgress()
    progress.observe({ONE: Sizes(900 * MB, 0), TWO: Sizes(100 * MB, 0)}, 0.0)
    progress.observe({TWO: Sizes(100 * MB, 0)}, 5.0)
    sentence = progress.observe({TWO: Sizes(100 * MB, 60 * MB)}, 5.0 + WINDOW_S)
    assert sentence == "Copied 960.0 MB of 1.0 GB at 1.0 MB/s; about 40 s left."
