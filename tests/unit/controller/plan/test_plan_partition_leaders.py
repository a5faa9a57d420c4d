"""Which replica may lead (KIP-966): one in the ISR, an eligible one, the last known leader, or any
if this is allowed."""

import pytest

from controller.plan import brokers, configs, elect_leaders, isr, losses, partition_leaders
from controller.plan.configs import Alteration, AlterResource, Operation
from controller.plan.elect_leaders import ElectionType
from controller.plan.isr import IsrChange, IsrMember
from controller.plan.losses import LostReplica
from controller.plan.view import View
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_EPOCH, NO_NODE, Epoch, NodeId
from klamm.metadata.records import (
    ConfigRecord,
    MetadataRecord,
    ResourceType,
    TopicsAlteredRecord,
)
from tests.unit.controller.plan.views import TOPIC, cluster, nodes, partition, replayed, with_topic

ORDERS = (ResourceType.TOPIC, "orders")


def orders(
    replicas: tuple[int, ...] = (1, 2, 3),
    in_sync: tuple[int, ...] | None = None,
    /,
    **config: str,
) -> View:
    """A topic of one partition with min.insync.replicas=2, led by the first replica."""
    isr_now = replicas if in_sync is None else in_sync
    view = with_topic(cluster(), (replicas, isr_now, replicas[0]))
    own = {"min.insync.replicas": "2", **{key.replace("_", "."): config[key] for key in config}}
    return replayed(view, [ConfigRecord(*ORDERS, key, value) for key, value in own.items()])


def fenced(view: View, *ids: int) -> View:
    """Fence these brokers one after the other."""
    for node_id in ids:
        view = replayed(view, brokers.fence(view, nodes(node_id)).records)
    return view


def back(view: View, *ids: int) -> View:
    for node_id in ids:
        view = replayed(view, brokers.unfence(view, view.image.brokers[NodeId(node_id)]).records)
    return view


def reported(view: View, broker: int, *, perhaps: bool = False, leads: int | None = None) -> View:
    epoch = view.image.brokers[NodeId(broker)].broker_epoch
    of_leader = None if leads is None else Epoch(leads)
    row = LostReplica(TOPIC, 0, of_leader, perhaps)
    return replayed(view, losses.report(view, NodeId(broker), epoch, (row,)).records)


def state(view: View) -> tuple[int, tuple[int, ...], tuple[int, ...]]:
    """Leader, ISR, eligible replicas."""
    found = partition(view)
    return found.leader, found.isr, found.elr


@pytest.mark.parametrize(
    ("gone", "expected"),
    [
        ((3,), (1, (1, 2), ())),
        ((3, 2), (1, (1,), (2,))),
        ((3, 1), (2, (2,), (1,))),
        ((3, 2, 1), (NO_NODE, (), (2, 1))),
    ],
)
def test_replicas_that_leave_a_too_small_isr_become_eligible(
    gone: tuple[int, ...], expected: tuple[int, tuple[int, ...], tuple[int, ...]]
) -> None:
    assert state(fenced(orders(), *gone)) == expected


def test_the_first_eligible_replica_that_returns_leads() -> None:
    """Replica 3 left while the others still committed records. 2 and 1 have all of them."""
    view = fenced(orders(), 3, 2, 1)
    assert state(back(view, 3))[0] == NO_NODE
    assert state(back(view, 3, 2)) == (2, (2,), (1,))
    assert state(back(view, 1)) == (1, (1,), (2,))


def test_the_only_replica_leads_again() -> None:
    view = orders((1,))
    assert state(fenced(view, 1)) == (NO_NODE, (), (1,))
    assert state(back(fenced(view, 1), 1)) == (1, (1,), ())


def test_replicas_are_not_eligible_any_more_when_enough_are_in_sync() -> None:
    view = back(fenced(orders(), 3, 2), 3)
    assert state(view) == (1, (1,), (2,))
    found = partition(view)
    me = NodeId(1)
    asked = IsrChange(
        topic_id=TOPIC,
        partition=0,
        leader_epoch=found.leader_epoch,
        partition_epoch=found.partition_epoch,
        new_isr=tuple(IsrMember(broker_id=node) for node in nodes(1, 3)),
    )
    decision = isr.alter(view, me, view.image.brokers[me].broker_epoch, (asked,))
    assert state(replayed(view, decision.records)) == (1, (1, 3), ())


class TestLosses:
    def test_a_replica_that_lost_its_data_does_not_lead(self) -> None:
        """The last replica of the ISR gets a new disk. Replica 2 has all records."""
        view = reported(fenced(orders(), 3, 2, 1), 1)
        assert state(view) == (NO_NODE, (), (2,))
        assert partition(view).lost == (1,)
        assert state(back(view, 1)) == (NO_NODE, (), (2,))
        assert state(back(view, 1, 2)) == (2, (2,), ())

    def test_a_leader_that_lost_records_is_replaced(self) -> None:
        assert state(reported(orders(), 1)) == (2, (2, 3), ())

    @pytest.mark.parametrize("view", [orders(), fenced(orders(), 3), fenced(orders(), 2, 3)])
    def test_a_follower_that_lost_records_causes_a_new_leader_epoch(self, view: View) -> None:
        """Whether it is in the ISR, eligible or neither: its last fetch must not count any more."""
        before = partition(view)
        after = partition(reported(view, 3))
        assert (after.leader, after.leader_epoch) == (1, before.leader_epoch + 1)
        assert 3 not in (*after.isr, *after.elr)

    def test_a_leader_that_lost_records_stays_if_all_others_are_fenced(self) -> None:
        view = fenced(orders(), 3, 2)
        assert reported(view, 1) == view

    @pytest.mark.parametrize(("of_epoch", "leader"), [(0, 2), (7, 1)])
    def test_a_follower_can_report_its_leaders_loss(self, of_epoch: int, leader: int) -> None:
        """If that broker is still the leader."""
        assert state(reported(orders(), 3, leads=of_epoch))[0] == leader

    def test_a_follower_that_lost_records_cannot_accuse_its_leader(self) -> None:
        view = reported(orders(), 3)
        assert reported(view, 3, leads=0) == view

    def test_there_is_no_leader_if_no_replica_has_all_records(self) -> None:
        view = reported(reported(fenced(orders(), 3, 2, 1), 1), 2)
        assert state(back(view, 1, 2, 3)) == (NO_NODE, (), ())
        assert partition(view).lost == (1, 2)

    def test_an_unclean_election_avoids_all_replicas_that_lost_records(self) -> None:
        """Also those that had left the ISR before."""
        view = fenced(orders((1, 3, 2), min_insync_replicas="1"), 3, 2, 1)
        view = back(reported(reported(view, 1), 3), 1, 2, 3)
        assert state(view) == (NO_NODE, (), ())
        assert partition(view).lost == (1, 3)
        decision = elect_leaders.elect(view, ElectionType.UNCLEAN, (("orders", 0),))
        assert state(replayed(view, decision.records)) == (2, (2,), ())

    def test_the_last_known_leader_leads_after_a_power_cut(self) -> None:
        """It may lack some records. If another replica has them, somebody has to decide."""
        view = fenced(orders(), 3, 2, 1)
        view = reported(reported(view, 1, perhaps=True), 2, perhaps=True)
        view = back(view, 3, 2)
        assert state(view) == (NO_NODE, (), ())
        assert partition(view).unclean_epoch == NO_EPOCH
        view = back(view, 1)
        assert state(view) == (1, (1,), ())
        assert partition(view).unclean_epoch == NO_EPOCH, "the others must not delete records"
        view = reported(view, 2, leads=partition(view).leader_epoch)
        assert state(view) == (NO_NODE, (), ())
        decision = elect_leaders.elect(view, ElectionType.UNCLEAN, (("orders", 0),))
        assert state(replayed(view, decision.records)) == (2, (2,), ())

    def test_a_loss_is_forgotten_when_the_replica_is_in_sync_again(self) -> None:
        view = reported(orders(), 1)
        change = partition_leaders.change_to(
            partition(view),
            partition_leaders.Update(nodes(2, 3, 1)),
            nodes(2).__contains__,
            partition_leaders.ElectionRules(2),
            view.image.brokers,
        )
        assert change is not None
        assert change.lost == ()


class TestFailedLogs:
    """A running broker reports that its log has failed, so that it has perhaps lost records."""

    @pytest.mark.parametrize("in_sync", [(1, 2, 3), (1, 2)], ids=["in sync", "about to join"])
    def test_the_leader_forgets_what_the_follower_has_acknowledged(
        self, in_sync: tuple[int, ...]
    ) -> None:
        view = orders((1, 2, 3), in_sync)
        after = reported(view, 3, perhaps=True)
        assert state(after) == (1, (1, 2), ())
        assert partition(after).leader_epoch == partition(view).leader_epoch + 1
        assert partition(after).lost == ()

    def test_the_report_of_a_starting_broker_disturbs_no_leader(self) -> None:
        view = fenced(orders(), 3)
        assert partition(reported(view, 3, perhaps=True)) == partition(view)

    def test_the_last_complete_replica_leads_again_after_a_restart(self) -> None:
        view = orders()
        for broker in (3, 2, 1):
            view = reported(view, broker, perhaps=True)
        assert state(back(fenced(view, 1), 1)) == (1, (1,), ())


def nobody_complete(**config: str) -> View:
    """Replicas 1 and 2 have lost all records, and 3 lacks those since it was fenced. None leads."""
    return reported(reported(fenced(orders(**config), 3, 2, 1), 1), 2)


class TestUnclean:
    def test_with_the_topics_config_any_replica_that_returns_leads(self) -> None:
        view = back(nobody_complete(unclean_leader_election_enable="true"), 3)
        assert state(view) == (3, (3,), ())
        assert partition(view).unclean_epoch == partition(view).leader_epoch

    def test_with_the_controllers_default_any_replica_leads(self) -> None:
        view = nobody_complete()._replace(unclean_default=True)
        assert state(back(view, 3))[0] == 3
        own = nobody_complete(unclean_leader_election_enable="false")
        assert state(back(own._replace(unclean_default=True), 3))[0] == NO_NODE

    def test_an_election_by_request_prefers_replicas_with_records(self) -> None:
        view = back(nobody_complete(), 1, 2, 3)
        decision = elect_leaders.elect(view, ElectionType.UNCLEAN, (("orders", 0),))
        assert [(result.error, result.leader) for result in decision.results] == [
            (ErrorCode.NONE, 3)
        ]
        assert state(replayed(view, decision.records)) == (3, (3,), ())

    def test_a_changed_config_causes_an_unclean_election_at_once(self) -> None:
        view = back(nobody_complete(), 3)
        key = "unclean.leader.election.enable"
        for resource in (ORDERS, ALL_BROKERS):
            altered = alter(view, key, "true", resource)
            assert state(replayed(view, altered))[0] == 3
        assert len(alter(view, key, "true", (ResourceType.BROKER, "1"))) == 1
        own = replayed(view, alter(view, key, "false"))
        assert len(alter(own, key, "true", ALL_BROKERS)) == 1, "that of the topic counts more"

    @pytest.mark.parametrize("order", [1, -1])
    def test_one_request_can_exempt_a_topic_from_a_new_default(self, order: int) -> None:
        key = "unclean.leader.election.enable"
        asked = (
            AlterResource(*ORDERS, (Alteration(key, Operation.SET, "false"),)),
            AlterResource(*ALL_BROKERS, (Alteration(key, Operation.SET, "true"),)),
        )
        view = back(nobody_complete(), 3)
        assert state(replayed(view, configs.alter(view, asked[::order]).records))[0] == NO_NODE


ALL_BROKERS = (ResourceType.BROKER, "")


def alter(
    view: View, key: str, value: str, resource: tuple[ResourceType, str] = ORDERS
) -> tuple[MetadataRecord, ...]:
    asked = AlterResource(*resource, (Alteration(key, Operation.SET, value),))
    return configs.alter(view, (asked,)).records


def test_no_replica_is_eligible_if_min_insync_replicas_decreases() -> None:
    """From then on, the leader can commit alone."""
    view = fenced(orders(), 3, 2)
    assert state(view) == (1, (1,), (2,))
    assert state(replayed(view, alter(view, "min.insync.replicas", "1"))) == (1, (1,), ())
    assert alter(view, "min.insync.replicas", "3")[1:] == (TopicsAlteredRecord(("orders",)),)


def test_the_default_of_min_insync_replicas_counts_for_topics_without_their_own() -> None:
    def change(value: str) -> AlterResource:
        setting = Alteration("min.insync.replicas", Operation.SET, value)
        return AlterResource(ResourceType.BROKER, "", (setting,))

    for own, eligible in ((None, ()), ("2", (2,))):
        view = replayed(orders(), [ConfigRecord(*ORDERS, "min.insync.replicas", own)])
        view = replayed(view, configs.alter(view, (change("2"),)).records)
        view = fenced(view, 3, 2)
        assert state(view) == (1, (1,), (2,))
        view = replayed(view, configs.alter(view, (change("1"),)).records)
        assert state(view) == (1, (1,), eligible)


@pytest.mark.parametrize("order", [1, -1])
def test_one_request_can_lower_the_default_and_make_a_topic_use_it(order: int) -> None:
    key = "min.insync.replicas"
    view = fenced(replayed(orders(), [ConfigRecord(*ALL_BROKERS, key, "2")]), 3, 2)
    assert state(view) == (1, (1,), (2,))
    asked = (
        AlterResource(*ORDERS, (Alteration(key, Operation.DELETE),)),
        AlterResource(*ALL_BROKERS, (Alteration(key, Operation.SET, "1"),)),
    )
    assert state(replayed(view, configs.alter(view, asked[::order]).records)) == (1, (1,), ())


@pytest.mark.parametrize(
    ("kind", "view", "partition_number", "error"),
    [
        (ElectionType.PREFERRED, orders(), 0, ErrorCode.ELECTION_NOT_NEEDED),
        (ElectionType.PREFERRED, orders(), 1, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (
            ElectionType.PREFERRED,
            fenced(orders(), 1),
            0,
            ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE,
        ),
        (ElectionType.UNCLEAN, orders(), 0, ErrorCode.ELECTION_NOT_NEEDED),
        (
            ElectionType.UNCLEAN,
            fenced(orders(), 1, 2, 3),
            0,
            ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE,
        ),
    ],
)
def test_which_elections_are_refused(
    kind: ElectionType, view: View, partition_number: int, error: ErrorCode
) -> None:
    decision = elect_leaders.elect(view, kind, (("orders", partition_number),))
    assert [result.error for result in decision.results] == [error]
    assert not decision.records


@pytest.mark.parametrize(
    ("percentage", "moved"),
    # Broker 1 should lead three partitions, of which others lead two. Broker 2 should lead one,
    # which another leads. Broker 3 should lead two, but is out of sync with one; broker 4 is down.
    [(0, 3), (66, 3), (67, 1), (100, 0)],
)
def test_preferred_leaders_are_elected_if_the_imbalance_is_too_large(
    percentage: int, moved: int
) -> None:
    view = with_topic(
        cluster(brokers=(1, 2, 3, 4), fenced=(4,)),
        ((1, 2, 3), (1, 2, 3), 2),
        ((1, 2, 3), (1, 2, 3), 3),
        ((1, 2, 3), (1, 2, 3), 1),
        ((2, 1, 3), (1, 2, 3), 1),
        ((3, 1, 2), (1, 2), 1),
        ((4, 1, 2), (1, 2), 1),
    )
    decision = elect_leaders.balance(view, percentage)
    assert decision.results == moved
    after = replayed(view, decision.records).image.topics.by_id[TOPIC].partitions
    own = sum(partition.leader == partition.replicas[0] for partition in after)
    assert own == 1 + moved
    assert elect_leaders.balance(replayed(view, decision.records), percentage).results == 0


def test_the_preferred_leader_leads_again() -> None:
    view = orders((2, 1, 3))
    moved = fenced(view, 2)
    assert state(moved)[0] == 1
    found = partition(moved)
    joined = back(moved, 2)
    asked = IsrChange(
        topic_id=TOPIC,
        partition=0,
        leader_epoch=found.leader_epoch,
        partition_epoch=found.partition_epoch,
        new_isr=tuple(IsrMember(broker_id=node) for node in nodes(1, 3, 2)),
    )
    epoch = joined.image.brokers[NodeId(1)].broker_epoch
    joined = replayed(joined, isr.alter(joined, NodeId(1), epoch, (asked,)).records)
    for rows in ((("orders", 0),), None):
        decision = elect_leaders.elect(joined, ElectionType.PREFERRED, rows)
        assert [result.leader for result in decision.results] == [2]
        assert state(replayed(joined, decision.records)) == (2, (1, 3, 2), ())
    assert elect_leaders.elect(view, ElectionType.PREFERRED, None).results == ()
