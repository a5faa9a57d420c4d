"""Who leads after a power failure has left no complete replica (KIP-966's unclean recovery)."""

from uuid import UUID

import pytest

from controller.plan import brokers, elect_leaders, failover, losses, reassignment, unclean_recovery
from controller.plan.brokers import Registration
from controller.plan.elect_leaders import ElectionType
from controller.plan.losses import LostReplica, ReportedEnd
from controller.plan.offline_reasons import offline_reason
from controller.plan.reassignment import Reassignment
from controller.plan.view import View
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_EPOCH, NO_NODE, DirectoryId, Epoch, NodeId, Offset
from klamm.metadata import codec, features, snapshot
from klamm.metadata.image import PartitionImage
from klamm.metadata.records import (
    NO_RECOVERY,
    ConfigRecord,
    LogEnd,
    MetadataRecord,
    PartitionChange,
    PartitionChangeRecord,
    ResourceType,
    UncleanRecovery,
)
from tests.unit.controller.plan.views import TOPIC, cluster, nodes, partition, replayed, with_topic

End = tuple[int, int]
"""The leader epoch of a log's last batch, and its end offset."""


class Cluster:
    """Three brokers, and a partition that has a replica on each. `min.insync.replicas` is 1."""

    def __init__(self, replicas: tuple[int, ...] = (1, 2, 3)) -> None:
        minimum = ConfigRecord(ResourceType.BROKER, "", "min.insync.replicas", "1")
        self.view = replayed(cluster(), [minimum])
        for broker in (1, 2, 3):
            self.register(broker)
            self.unfence(broker)
        self.view = with_topic(self.view, (replicas, replicas, replicas[0]))

    @property
    def leader(self) -> int:
        return partition(self.view).leader

    @property
    def is_unclean(self) -> bool:
        return partition(self.view).unclean_epoch == partition(self.view).leader_epoch

    @property
    def reason(self) -> str:
        return offline_reason("orders", partition(self.view), self.view.image.brokers)

    def write(self, records: tuple[MetadataRecord, ...]) -> None:
        """Apply records, and go on from a snapshot, as a new active controller might."""
        image = replayed(self.view, _through_codec(records)).image
        restored = _through_codec(tuple(snapshot.records(image)))
        self.view = View().replay(restored, image.provenance)

    def register(self, broker: int, *, disk: int = 90, previous_epoch: int = 0) -> None:
        end = self.view.image.provenance.offset
        asked = Registration(
            broker_id=NodeId(broker),
            incarnation_id=UUID(int=end),
            endpoints=self.view.image.brokers[NodeId(broker)].endpoints,
            rack=None,
            log_dirs=(DirectoryId(UUID(int=disk + broker)),),
            features=features.supported(),
            previous_broker_epoch=Offset(previous_epoch) or self.epoch_of(broker),
        )
        self.write(brokers.register(self.view, asked, end, brokers.ProcessState.LOST).records)
        self.write(failover.next_part(self.view, failover.Progress()).records)

    def epoch_of(self, broker: int) -> Offset:
        return self.view.image.brokers[NodeId(broker)].broker_epoch

    def fence(self, *ids: int) -> None:
        for broker in ids:
            self.write(brokers.fence(self.view, nodes(broker)).records)

    def unfence(self, broker: int) -> None:
        self.write(brokers.unfence(self.view, self.view.image.brokers[NodeId(broker)]).records)

    def report(self, broker: int, *rows: LostReplica, ends: tuple[ReportedEnd, ...] = ()) -> None:
        epoch = self.epoch_of(broker)
        self.write(losses.report(self.view, NodeId(broker), epoch, rows, ends).records)

    def end(self, broker: int, end: End, committed: int = 0, damaged: bool = False) -> ReportedEnd:
        last_epoch = Epoch(end[0])
        offset = Offset(end[1])
        epoch = self.epoch_of(broker)
        log_end = LogEnd(NodeId(broker), epoch, last_epoch, offset, Offset(committed), damaged)
        return ReportedEnd(TOPIC, 0, partition(self.view).leader_epoch, log_end)

    def boot(
        self,
        broker: int,
        end: End,
        *,
        committed: int = 0,
        damaged: bool = False,
        ran: tuple[int, ...] = (1, 2, 3),
    ) -> None:
        """A broker starts after a power failure, at which the brokers `ran` were active."""
        self.register(broker)
        loss = LostReplica(TOPIC, 0, perhaps=committed <= end[1], power_failure=nodes(*ran))
        self.report(broker, loss, ends=(self.end(broker, end, committed, damaged),))
        self.unfence(broker)

    def accuse(self, witness: int, last_epoch: int) -> None:
        leader_epoch = partition(self.view).leader_epoch
        self.report(witness, LostReplica(TOPIC, 0, leader_epoch, last_epoch=Epoch(last_epoch)))

    def elect(self) -> None:
        self.write(elect_leaders.elect(self.view, ElectionType.UNCLEAN, (("orders", 0),)).records)


def _through_codec(records: tuple[MetadataRecord, ...]) -> tuple[MetadataRecord, ...]:
    return tuple(codec.from_proto(codec.to_proto(record)) for record in records)


def blackout(replicas: tuple[int, ...] = (1, 2, 3)) -> Cluster:
    """The brokers are fenced one after the other, so only broker 3 is still eligible."""
    world = Cluster(replicas)
    world.fence(1, 2, 3)
    return world


@pytest.mark.slow
@pytest.mark.parametrize("order", [(1, 2, 3), (3, 2, 1), (2, 3, 1)])
@pytest.mark.parametrize(
    ("ends", "leader"),
    [
        ([(0, 129), (-1, 0), (-1, 0)], 1),
        ([(-1, 0), (0, 109), (-1, 0)], 2),
        ([(0, 30), (0, 30), (0, 31)], 3),
        ([(0, 90), (1, 40), (0, 50)], 2),
        ([(0, 5), (-1, 70), (0, 60)], 2),  # All its records have expired.
    ],
)
def test_the_longest_log_leads_when_all_are_back(
    ends: list[End], leader: int, order: tuple[int, ...]
) -> None:
    world = blackout()
    for broker in order:
        assert world.leader == NO_NODE
        world.boot(broker, ends[broker - 1])
    assert (world.leader, world.is_unclean) == (leader, False)
    assert partition(world.view).recovery == NO_RECOVERY


@pytest.mark.parametrize(("committed", "is_unclean"), [(20, False), (21, True)])
def test_the_election_is_unclean_if_records_are_known_to_be_lost(
    committed: int, is_unclean: bool
) -> None:
    world = blackout()
    world.boot(1, (0, 10), committed=committed)
    world.boot(2, (0, 20))
    world.boot(3, (0, 5), committed=10)
    assert (world.leader, world.is_unclean) == (2, is_unclean)


def test_an_only_replica_leads_with_what_is_left() -> None:
    world = blackout((1,))
    world.boot(1, (0, 10), committed=20)
    assert (world.leader, world.is_unclean) == (1, True)


def test_a_broker_that_was_down_is_not_awaited_but_heard_if_it_runs() -> None:
    world = blackout()
    world.boot(3, (0, 5), ran=(3,))
    assert world.leader == 3

    world = blackout()
    world.register(1)
    world.unfence(1)
    world.boot(3, (0, 5), ran=(3,))
    assert world.leader == NO_NODE
    world.report(1, ends=(world.end(1, (0, 9)),))
    assert world.leader == 1


def test_an_end_counts_only_for_its_broker_epoch_but_its_high_watermark_stays() -> None:
    world = blackout()
    world.boot(3, (0, 5))
    world.boot(1, (0, 30), committed=30)
    world.register(1)  # After a second power failure.
    world.boot(2, (0, 20))
    world.unfence(1)
    assert world.leader == NO_NODE
    world.report(1, ends=(world.end(1, (0, 10)),))
    assert (world.leader, world.is_unclean) == (2, True)


def with_longest_log_down() -> Cluster:
    """Broker 1 was down at the power failure. It has reported 100 records, and is down again."""
    world = blackout()
    world.boot(1, (0, 100), ran=(1,))
    world.fence(1)
    return world


@pytest.mark.parametrize(("offset", "leader"), [(100, 1), (4, 3)])
@pytest.mark.parametrize("has_waited", [True, False])
def test_the_recovery_waits_for_the_longest_log_while_its_broker_starts(
    has_waited: bool, offset: int, leader: int
) -> None:
    world = with_longest_log_down()
    if not has_waited:
        world.register(1)
    world.boot(3, (0, 5), ran=(3,))
    assert "Start broker 1." in world.reason
    world.register(1)
    world.unfence(1)
    assert world.leader == NO_NODE
    world.report(1, ends=(world.end(1, (0, offset)),))
    assert world.leader == leader


def test_unregistering_a_broker_does_not_give_up_the_longest_log() -> None:
    world = with_longest_log_down()
    world.write(brokers.unregister(world.view, NodeId(1)).records)
    world.boot(3, (0, 5), ran=(3,))
    assert world.leader == NO_NODE


def test_cancelling_a_move_does_not_give_up_the_longest_log() -> None:
    world = with_longest_log_down()
    moving = PartitionChange(0, adding=nodes(1, 2), removing=nodes(3))
    world.write((PartitionChangeRecord(topic_id=TOPIC, changes=(moving,)),))
    world.boot(3, (0, 5), ran=(3,))
    decision = reassignment.alter(world.view, [Reassignment("orders", 0, None)])
    assert "the new replicas [1] may have the only copies" in decision.results[0].message
    assert not decision.records


def test_an_end_of_an_earlier_leader_epoch_is_ignored() -> None:
    world = Cluster()
    early = world.end(1, (0, 99))
    world.fence(1, 2, 3)
    before = partition(world.view)
    world.report(1, ends=(early,))
    assert partition(world.view) == before


@pytest.mark.parametrize("harm", ["damaged log", "another disk"])
def test_damage_needs_a_person_even_after_a_second_blackout(harm: str) -> None:
    world = blackout()
    world.boot(3, (0, 5), committed=30)
    if harm == "another disk":
        world.register(1, disk=70)
        world.register(1, disk=90)
    world.boot(1, (0, 10), damaged=harm == "damaged log")
    world.boot(1, (0, 10))
    world.boot(2, (0, 20))
    assert world.leader == NO_NODE
    assert "broker 1 lost some" in world.reason
    world.elect()
    assert (world.leader, world.is_unclean) == (2, True)


def test_a_person_need_not_wait_and_gets_the_longest_reported_log() -> None:
    world = blackout()
    world.boot(3, (0, 5))
    world.boot(2, (0, 20))
    assert "Start broker 1." in world.reason
    world.elect()
    assert (world.leader, world.is_unclean) == (2, True)


@pytest.mark.parametrize(
    ("has_written", "leader", "is_unclean"), [(False, 1, False), (True, 3, True)]
)
def test_the_recovery_runs_again_for_a_late_replica_with_more(
    has_written: bool, leader: int, is_unclean: bool
) -> None:
    world = blackout()
    world.boot(3, (0, 5), ran=(3,))
    leaders_end = (partition(world.view).leader_epoch, 6) if has_written else (0, 5)
    world.register(1)
    world.unfence(1)
    world.accuse(1, last_epoch=0)
    assert world.leader == NO_NODE
    world.report(3, ends=(world.end(3, leaders_end, committed=leaders_end[1]),))
    world.report(1, ends=(world.end(1, (0, 9), committed=9),))
    assert (world.leader, world.is_unclean) == (leader, is_unclean)


@pytest.mark.parametrize("why", ["no replica", "it has lost records"])
def test_a_broker_that_is_no_witness_cannot_depose_the_leader(why: str) -> None:
    world = Cluster((1, 2) if why == "no replica" else (1, 2, 3))
    if why == "it has lost records":
        world.report(3, LostReplica(TOPIC, 0))
    before = partition(world.view)
    world.accuse(3, last_epoch=before.leader_epoch)
    assert partition(world.view) == before
    world.accuse(2, last_epoch=before.leader_epoch)
    assert world.leader == 2


def test_the_end_of_a_log_that_is_no_replica_does_not_count() -> None:
    """A broker may still have the log of a partition that was moved away."""
    world = blackout((1, 2))
    before = partition(world.view)
    world.register(3)
    world.report(3, ends=(world.end(3, (0, 99), committed=99),))
    assert partition(world.view) == before


def test_damage_of_an_eligible_replica_counts_although_its_broker_was_down() -> None:
    world = Cluster()
    world.write((ConfigRecord(ResourceType.TOPIC, "orders", "min.insync.replicas", "2"),))
    world.fence(1, 2, 3)
    world.report(2, LostReplica(TOPIC, 0))
    world.boot(3, (0, 5), committed=30, ran=(3,))
    assert world.leader == NO_NODE
    assert "broker 2 lost some" in world.reason


def test_damage_of_a_replica_that_was_neither_in_sync_nor_eligible_does_not_count() -> None:
    world = blackout()
    world.boot(1, (0, 99), damaged=True, ran=(1,))
    world.boot(3, (0, 5), committed=30, ran=(3,))
    assert (world.leader, world.is_unclean) == (3, True)


def test_a_loss_from_before_the_blackout_does_not_stop_the_recovery() -> None:
    world = Cluster()
    world.report(2, LostReplica(TOPIC, 0))
    world.fence(1, 2, 3)
    world.boot(2, (0, 7))
    world.boot(1, (0, 60))
    world.boot(3, (-1, 0))
    assert world.leader == 1


def test_beside_damage_the_last_known_leader_is_not_preferred_to_a_longer_log() -> None:
    world = blackout()
    world.boot(2, (0, 7), damaged=True)
    world.boot(1, (0, 60))
    world.boot(3, (-1, 0))
    assert world.leader == NO_NODE


@pytest.mark.parametrize("disk", ["older", "another"])
def test_the_last_known_leader_does_not_return_with_a_disk_that_lacks_records(disk: str) -> None:
    world = blackout()
    if disk == "older":
        world.register(3, previous_epoch=1)
    else:
        world.register(3, disk=70)
    for broker, offset in ((3, 50), (1, 100)):
        world.unfence(broker)
        world.report(broker, ends=(world.end(broker, (0, offset), committed=offset),))
    assert world.leader == NO_NODE
    assert "broker 3 lost some" in world.reason
    world.elect()
    assert world.leader == 1


def test_the_last_known_leader_waits_for_the_logs_that_may_be_longer() -> None:
    """The recovery does not apply, because one of the awaited brokers has another disk."""
    world = blackout()
    world.boot(3, (0, 5))
    world.register(2, disk=70)
    assert world.leader == NO_NODE
    assert "Start broker 1" in world.reason
    world.boot(1, (0, 5))
    assert world.leader == 3


def test_the_last_known_leader_also_waits_for_an_active_broker_that_was_down() -> None:
    world = blackout()
    world.register(2)
    world.unfence(2)
    world.boot(1, (-1, 0), damaged=True, ran=(1, 3))
    world.boot(3, (0, 5), ran=(1, 3))
    assert world.leader == NO_NODE
    world.report(2, ends=(world.end(2, (0, 5)),))
    assert world.leader == 3


def test_an_empty_log_is_not_taken_for_one_whose_records_have_expired() -> None:
    world = blackout()
    world.register(2)
    world.report(2, ends=(world.end(2, (1, 1)),))
    world.boot(3, (-1, 0), ran=(1, 3))
    world.boot(1, (0, 5), ran=(1, 3))
    assert world.leader == 1


def test_an_only_replica_returns_with_an_older_disk() -> None:
    world = blackout((3,))
    world.register(3, previous_epoch=1)
    world.unfence(3)
    assert world.leader == 3


@pytest.mark.parametrize(
    ("committed", "leader"), [(0, 3), (5, 3), (6, 2)], ids=["none", "all that it has", "more"]
)
def test_a_broker_that_was_down_wins_by_its_epoch_if_records_are_known_to_be_lost(
    committed: int, leader: int
) -> None:
    """Its later epoch may be that of records which were never committed."""
    world = blackout()
    world.boot(2, (1, 9), committed=committed, ran=(2,))
    world.boot(3, (0, 5), ran=(3,))
    assert world.leader == leader


@pytest.mark.parametrize(("committed", "leader"), [(4, 3), (5, 2)])
def test_a_broker_that_was_down_wins_by_its_epoch_if_its_last_record_is_committed(
    committed: int, leader: int
) -> None:
    """The awaited log is longer, but then its last records are those of a deposed leader."""
    world = blackout()
    world.boot(2, (1, 5), committed=committed, ran=(2,))
    world.boot(3, (0, 9), ran=(3,))
    assert world.leader == leader


@pytest.mark.parametrize(
    ("first", "second", "leader"),
    [
        pytest.param((0, 50, 50), (0, 100, 0), 2, id="one contains the other"),
        pytest.param((0, 50, 50), (1, 100, 0), 2, id="one may contain the other"),
        pytest.param((0, 100, 40), (1, 51, 51), 2, id="the longer one is not committed"),
        pytest.param((0, 100, 100), (1, 51, 51), 1, id="a leader had lost records"),
        pytest.param((0, 50, 50), (1, 50, 49), 1, id="a later record was never committed"),
    ],
)
def test_a_persons_election_compares_logs_that_may_have_diverged(
    first: tuple[int, int, int], second: tuple[int, int, int], leader: int
) -> None:
    """Each log is given by its last epoch, its end offset and its high watermark."""
    world = blackout()
    for broker, (epoch, offset, committed) in enumerate((first, second), 1):
        world.boot(broker, (epoch, offset), committed=committed)
    world.elect()
    assert world.leader == leader


def test_a_move_cannot_be_cancelled_while_the_recovery_awaits_a_new_replica() -> None:
    """Broker 2 has led alone since broker 1 went down, and would delete all those records."""
    world = Cluster((1,))
    moving = PartitionChange(
        0, isr=nodes(1, 2), replicas=nodes(2, 3, 1), adding=nodes(2, 3), removing=nodes(1)
    )
    world.write((PartitionChangeRecord(topic_id=TOPIC, changes=(moving,)),))
    world.fence(1, 3, 2)
    world.boot(2, (1, 100), ran=(2, 3))
    decision = reassignment.alter(world.view, [Reassignment("orders", 0, None)])
    assert decision.results[0].error is ErrorCode.INVALID_REPLICA_ASSIGNMENT
    assert not decision.records
    world.boot(3, (0, 10), ran=(2, 3))
    assert world.leader == 2


def test_replicas_that_have_copied_a_short_leader_do_not_take_its_place() -> None:
    """Each would be deposed in turn, after the other one has copied it."""
    world = Cluster()
    world.fence(3)
    world.unfence(3)
    world.accuse(3, last_epoch=0)
    assert (world.leader, partition(world.view).lost) == (NO_NODE, (1, 2))


def test_a_log_that_ends_below_its_high_watermark_counts_as_lost() -> None:
    world = blackout()
    world.boot(3, (0, 5), committed=30)
    assert partition(world.view).lost == (3,)


def with_ends(*ends: tuple[int, int], awaited: tuple[int, ...]) -> PartitionImage:
    """A partition whose brokers have reported these last epochs and end offsets, all committed."""
    reported = tuple(
        LogEnd(NodeId(broker), Offset(1), Epoch(epoch), Offset(offset), Offset(offset), False)
        for broker, (epoch, offset) in enumerate(ends, start=1)
    )
    recovery = UncleanRecovery(awaited=nodes(*awaited), ends=reported)
    return partition(blackout().view)._replace(isr=(), elr=(), recovery=recovery)


def test_a_reset_log_does_not_get_the_epoch_of_a_log_that_was_given_up() -> None:
    """With that epoch, it would replace the committed records 20 to 24."""
    recovering = with_ends((1, 25), (NO_EPOCH, 20), (2, 4), awaited=(1, 2))
    assert unclean_recovery.longest_logs(recovering._replace(unclean_epoch=Epoch(3))) == (1,)


def test_a_reset_last_leader_is_not_outdone_by_an_emptied_log_with_the_same_end() -> None:
    recovering = with_ends((1, 3), (NO_EPOCH, 3), awaited=(1, 2))
    assert unclean_recovery.may_last_leader_return(recovering._replace(last_known_leader=NodeId(2)))


def test_a_reset_log_whose_end_is_committed_wins_against_shorter_logs() -> None:
    recovering = with_ends((0, 60), (NO_EPOCH, 100), (0, 60), awaited=(1, 2, 3))
    assert unclean_recovery.longest_logs(recovering) == (2,)
