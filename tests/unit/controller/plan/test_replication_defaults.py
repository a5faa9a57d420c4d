"""The replication factor and the minimum ISR, when no key sets them."""

import random
from uuid import UUID

import pytest

from controller.plan import brokers, configs, features, isr, reassignment, topics
from controller.plan.configs import Alteration, AlterResource, Operation
from controller.plan.isr import IsrChange, IsrMember
from controller.plan.reassignment import Reassignment
from controller.plan.topics import Defaults, NewTopic
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_NODE, NodeId
from klamm.metadata import replication
from klamm.metadata.features import supported
from klamm.metadata.image import PartitionImage
from klamm.metadata.records import ConfigRecord, ResourceType
from tests.unit.controller.plan.views import TOPIC, cluster, nodes, partition, replayed, with_topic

KEY = "min.insync.replicas"
BROKERS = (1, 2, 3, 4, 5)


def orders(*replicas: int, level: int = 25) -> View:
    return with_topic(cluster(BROKERS, level=level), (replicas, replicas, replicas[0]))


def minimum(view: View) -> int:
    configured = replication.configured_min_insync(view.image, "orders")
    return replication.min_insync(configured, partition(view))


def fence(view: View, *ids: int) -> View:
    for broker_id in ids:
        view = replayed(view, brokers.fence(view, nodes(broker_id)).records)
    return view


def move(view: View, *target: int) -> View:
    """Start a reassignment, or cancel it if there is no target."""
    request = Reassignment("orders", 0, nodes(*target) or None)
    return replayed(view, reassignment.alter(view, [request]).records)


def propose(view: View, *in_sync: int) -> View:
    now = partition(view)
    change = IsrChange(
        topic_id=TOPIC,
        partition=0,
        leader_epoch=now.leader_epoch,
        partition_epoch=now.partition_epoch,
        new_isr=tuple(IsrMember(broker_id=member) for member in nodes(*in_sync)),
    )
    epoch = view.image.brokers[now.leader].broker_epoch
    return replayed(view, isr.alter(view, now.leader, epoch, (change,)).records)


def create(view: View, factor: int | None = None) -> tuple[PartitionImage, ...]:
    """Create a topic without a replication factor. `factor` is `default.replication.factor`."""
    defaults = Defaults(num_partitions=6, replication_factor=factor)
    randrange = random.Random(1).randrange
    decision = topics.create(view, (NewTopic(name="a"),), defaults, randrange, lambda: UUID(int=9))
    topic = replayed(view, decision.records).image.topics.named("a")
    assert topic is not None, decision.results
    return tuple(topic.partitions)


@pytest.mark.parametrize(
    ("registered", "configured", "factor"),
    [(1, None, 1), (2, None, 2), (3, None, 3), (5, None, 3), (5, 1, 1), (5, 4, 4)],
)
def test_default_replication_factor(registered: int, configured: int | None, factor: int) -> None:
    partitions = create(cluster(BROKERS[:registered]), configured)
    assert {len(created.replicas) for created in partitions} == {factor}


@pytest.mark.parametrize("configured", [None, 3])
@pytest.mark.parametrize(
    ("fenced", "stopping"), [((3,), ()), ((), (3,)), ((2,), (3,)), ((), (2, 3)), ((2, 3), ())]
)
def test_inactive_brokers_get_replicas_but_are_not_in_sync(
    fenced: tuple[int, ...], stopping: tuple[int, ...], configured: int | None
) -> None:
    view = cluster(fenced=fenced)
    for broker_id in nodes(*stopping):
        view = replayed(view, brokers.begin_shutdown(view, view.image.brokers[broker_id]).records)
    for created in create(view, configured):
        assert set(created.replicas) == {1, 2, 3}
        assert set(created.isr) == {1, 2, 3} - {*fenced, *stopping}
        assert created.leader == created.replicas[0]


def test_a_stopping_broker_gets_no_replica_if_others_suffice() -> None:
    view = cluster((1, 2, 3, 4), rack=True)
    view = replayed(view, brokers.begin_shutdown(view, view.image.brokers[NodeId(2)]).records)
    assert {frozenset(created.replicas) for created in create(view)} == {frozenset({1, 3, 4})}


def test_a_cluster_without_brokers_rejects_a_topic() -> None:
    request = (NewTopic(name="a"),)
    (result,) = topics.create(cluster(()), request, Defaults(), lambda _: 0, lambda: TOPIC).results
    assert result.error is ErrorCode.INVALID_REPLICATION_FACTOR
    assert "only 0 broker(s) are registered" in result.message


@pytest.mark.parametrize(
    ("old", "new", "before", "during"),
    [
        ((1,), (1, 2, 3), 1, 1),
        ((1,), (2, 3), 1, 1),
        ((1, 2), (3, 4), 1, 1),
        ((1, 2), (1, 2, 3), 1, 1),
        ((1, 2, 3), (1, 4), 2, 1),
        ((1, 2, 3), (3, 4, 5), 2, 2),
        ((1, 2, 3, 4), (1, 2, 5), 2, 2),
    ],
)
def test_the_smaller_replica_count_decides_during_a_move(
    old: tuple[int, ...], new: tuple[int, ...], before: int, during: int
) -> None:
    view = orders(*old)
    moving = move(view, *new)
    assert partition(moving).is_reassigning
    assert (minimum(view), minimum(moving), minimum(move(moving))) == (before, during, before)


def test_only_partitions_with_three_replicas_keep_an_eligible_follower() -> None:
    assert partition(fence(orders(1, 2, 3), 3, 2)).elr == (2,)
    assert partition(fence(orders(1, 2), 2)).elr == ()


def test_a_move_that_lowers_the_minimum_clears_the_eligible_replicas() -> None:
    view = fence(orders(1, 2, 3), 3, 2)
    assert partition(move(view, 1, 2, 4)).elr == (2,)
    assert partition(move(view, 2, 4)).elr == ()
    assert partition(move(move(view, 1, 2, 4), 2, 4)).elr == ()
    assert partition(move(move(view, 2, 4))).elr == (), "the leader may have committed alone"


def test_an_offline_partition_keeps_its_eligible_replicas_until_it_has_a_leader() -> None:
    """Nothing is committed without a leader, and they are the only ones known to be complete."""
    view = move(fence(orders(1, 2, 3), 3, 2, 1), 2, 4)
    assert set(partition(view).elr) == {1, 2}
    view = replayed(view, brokers.unfence(view, view.image.brokers[NodeId(2)]).records)
    assert (partition(view).leader, partition(view).elr) == (2, ())


def test_a_completed_move_that_raises_the_minimum_begins_a_leader_epoch() -> None:
    """The response to the leader's proposal does not tell it that the move is complete.

    In the same epoch, it could shrink the ISR to itself before it sees the metadata, and then
    commit alone while the controller keeps the followers eligible.
    """
    view = propose(move(orders(1, 2), 1, 2, 3), 1, 2, 3)
    assert (minimum(view), partition(view).leader, partition(view).leader_epoch) == (2, 1, 1)


@pytest.mark.parametrize(
    ("level", "error", "after"), [(24, ErrorCode.INVALID_CONFIG, 3), (25, ErrorCode.NONE, 2)]
)
def test_removing_the_stored_minimum_needs_the_feature_level(
    level: int, error: ErrorCode, after: int
) -> None:
    stored = ConfigRecord(ResourceType.BROKER, "", KEY, "3")
    view = fence(replayed(orders(1, 2, 3, level=level), [stored]), 3)
    assert partition(view).elr == (3,)
    request = AlterResource(ResourceType.BROKER, "", (Alteration(KEY, Operation.DELETE),))
    decision = configs.alter(view, (request,))
    view = replayed(view, decision.records)
    assert (decision.results[0].error, minimum(view)) == (error, after)
    assert partition(view).elr == ((3,) if error else ())


def test_a_new_cluster_rejects_a_broker_that_would_use_another_minimum() -> None:
    released = tuple(
        feature._replace(max_level=24) if feature.name == "metadata.version" else feature
        for feature in supported()
    )
    features.refuse_unsupported(cluster(level=24), NodeId(4), released)
    with pytest.raises(ApiError, match=r"metadata\.version 25 is finalized"):
        features.refuse_unsupported(cluster(), NodeId(4), released)


def random_step(view: View, rng: random.Random) -> tuple[View, bool]:
    """Return the next view, and whether the step was the leader's own proposal."""
    now = partition(view)
    broker = view.image.brokers[NodeId(rng.choice(BROKERS))]
    match rng.choice(("move", "cancel", "isr", "isr", "isr", "fence", "unfence", "unfence", "set")):
        case "move":
            return move(view, *rng.sample(BROKERS, rng.randint(1, 4))), False
        case "cancel":
            return move(view), False
        case "isr" if now.leader != NO_NODE:
            followers = [node for node in now.replicas if node != now.leader and rng.random() < 0.6]
            return propose(view, now.leader, *followers), True
        case "fence":
            return fence(view, broker.broker_id), False
        case "unfence" if broker.fenced:
            return replayed(view, brokers.unfence(view, broker).records), False
        case "set":
            value = rng.choice((None, None, None, "1", "3"))
            change = Alteration(KEY, Operation.SET if value else Operation.DELETE, value)
            kind, name = rng.choice(((ResourceType.TOPIC, "orders"), (ResourceType.BROKER, "")))
            decision = configs.alter(view, (AlterResource(kind, name, (change,)),))
            return replayed(view, decision.records), False
    return view, False


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_eligible_replicas_are_complete_in_random_histories(seed: int) -> None:
    """The leader commits whenever it may. It learns the results of its own proposals from the
    responses, which do not include the minimum."""
    rng = random.Random(seed)
    view = orders(*BROKERS[: rng.randint(1, 4)])
    complete = set(partition(view).isr)
    leaders_minimum = minimum(view)
    for _ in range(150):
        before = partition(view)
        view, is_proposal = random_step(view, rng)
        now = partition(view)
        if now.leader_epoch != before.leader_epoch or not is_proposal:
            leaders_minimum = minimum(view)
        if now.leader != NO_NODE and not is_proposal:
            assert now.leader in complete
        can_commit = len(now.isr) >= leaders_minimum
        complete = {*now.isr, *(() if can_commit else complete)} & set(now.replicas)
        assert set(now.elr) <= complete
        assert now.isr or now.elr, "a complete replica must be known"
