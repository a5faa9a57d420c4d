"""ChangeReplicationFactor: the brokers that it chooses, and each way in which it is refused."""

from typing import Any

import pytest

from controller.plan import reassignment, replication_factor
from controller.plan.reassignment import Reassignment
from controller.plan.replication_factor import PLAN_PARTITIONS_MAX, PLAN_STEPS_MAX
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId, Offset
from klamm.metadata.records import TopicsAlteredRecord
from tests.unit.controller.plan.views import cluster, nodes, partition, replayed, with_topic

ON_ONE = ((1,), (1,), 1)


def changed(view: View, factor: int, loads: dict[NodeId, int] | None = None) -> View:
    return replayed(view, replication_factor.change(view, "orders", factor, loads or {}).records)


def refusal(view: View, factor: int, name: str = "orders", **options: Any) -> ApiError:
    with pytest.raises(ApiError) as caught:
        replication_factor.change(view, name, factor, {}, **options)
    return caught.value


def test_a_new_replica_goes_to_an_available_broker_in_another_rack_with_the_least_load() -> None:
    view = with_topic(cluster(range(1, 7), fenced=[2], rack=True), ON_ONE)
    after = partition(changed(view, 2, {NodeId(3): 9, NodeId(5): 8, NodeId(6): 7}))
    assert (after.replicas, after.adding, after.leader) == ((1, 6), (6,), 1)


def test_new_replicas_are_spread_over_the_brokers() -> None:
    after = changed(with_topic(cluster(), ON_ONE, ON_ONE), 2)
    assert [partition(after, number).replicas for number in (0, 1)] == [(1, 2), (1, 3)]


def test_a_lower_factor_drops_the_replica_that_is_out_of_sync() -> None:
    after = partition(changed(with_topic(cluster(), ((1, 2, 3), (1, 3), 1)), 2))
    assert (after.replicas, after.isr, after.is_reassigning) == ((1, 3), (1, 3), False)


def test_repeating_the_request_changes_nothing_while_the_replicas_are_copied() -> None:
    view = changed(with_topic(cluster(), ON_ONE), 3)
    assert partition(view).is_reassigning
    assert replication_factor.change(view, "orders", 3, {}) == ((), ())


def test_a_reassignment_in_progress_keeps_its_target() -> None:
    view = with_topic(cluster((1, 2, 3, 4), fenced=[2]), ON_ONE)
    view = replayed(view, reassignment.alter(view, [Reassignment("orders", 0, nodes(4))]).records)
    after = partition(changed(view, 2, {NodeId(1): 1}))
    assert (set(after.adding), after.removing) == ({3, 4}, (1,))


def test_validating_returns_the_plan_and_writes_nothing() -> None:
    view = with_topic(cluster(), ((1, 2), (1, 2), 1), ON_ONE)
    decision = replication_factor.change(view, "orders", 2, {}, validate_only=True)
    assert decision == ((), (Reassignment("orders", 1, nodes(1, 3)),))


def test_a_conditional_request_counts_as_a_change_even_if_nothing_moves() -> None:
    view = with_topic(cluster(), ON_ONE)
    offset = Offset(view.image.provenance.offset)
    records = replication_factor.change(view, "orders", 1, {}, if_unchanged_since=offset).records
    assert records == (TopicsAlteredRecord(("orders",)),)
    error = refusal(replayed(view, records), 2, if_unchanged_since=offset)
    assert error.code is ErrorCode.INVALID_UPDATE_VERSION


def test_an_unknown_topic_is_refused() -> None:
    assert refusal(cluster(), 2, "other").code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


@pytest.mark.parametrize(
    ("factor", "message"),
    [(3, "orders-0 needs 3 replicas, but only 2 brokers"), (4, "must be at most 3")],
)
def test_there_must_be_enough_brokers(factor: int, message: str) -> None:
    error = refusal(with_topic(cluster(fenced=[3]), ON_ONE), factor)
    assert error.code is ErrorCode.INVALID_REPLICATION_FACTOR
    assert message in error.message


@pytest.mark.parametrize(
    ("partitions", "factor", "limit"),
    [(PLAN_PARTITIONS_MAX + 1, 2, PLAN_PARTITIONS_MAX), (100, 20, PLAN_STEPS_MAX)],
)
def test_a_plan_that_would_block_the_controller_is_refused(
    partitions: int, factor: int, limit: int
) -> None:
    error = refusal(with_topic(cluster(range(1, 21)), *[ON_ONE] * partitions), factor)
    assert error.code is ErrorCode.POLICY_VIOLATION
    assert f"is {limit}: use `klamm reassign" in error.message
