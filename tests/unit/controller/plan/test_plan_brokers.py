"""Registration, fencing and shutdown of brokers, and the effect on their partitions."""

from dataclasses import replace
from uuid import UUID

import pytest

from controller.plan import brokers, failover, losses
from controller.plan.brokers import ProcessState, Registration
from controller.plan.decision import Decision
from controller.plan.topics import usable_brokers
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_BROKER_EPOCH, NO_NODE, DirectoryId, NodeId, Offset
from klamm.metadata.features import supported
from klamm.metadata.records import (
    BrokerRegistrationChangeRecord,
    ConfigRecord,
    RegisterBrokerRecord,
    ResourceType,
)
from tests.unit.controller.plan.views import (
    TOPIC,
    cluster,
    nodes,
    partition,
    replayed,
    standing,
    with_topic,
)

TWO = NodeId(2)
LOST = ProcessState.LOST
UNCONFIRMED = ProcessState.UNCONFIRMED
RESPONDING = ProcessState.RESPONDING


def asked(incarnation: int = 2, directory: int = 92, broker: int = 2) -> Registration:
    return Registration(
        broker_id=NodeId(broker),
        incarnation_id=UUID(int=1_000 * broker + incarnation),
        endpoints=(),
        log_dirs=(DirectoryId(UUID(int=directory)),),
        features=supported(),
    )


def register(
    view: View, registration: Registration, previous: ProcessState
) -> Decision[Offset | None]:
    return brokers.register(view, registration, view.image.provenance.offset, previous)


def refused(view: View, registration: Registration, previous: ProcessState) -> ErrorCode:
    with pytest.raises(ApiError) as raised:
        register(view, registration, previous)
    return raised.value.code


def test_a_first_registration_is_fenced_and_its_epoch_is_its_offset() -> None:
    view = cluster((1, 3))
    decision = register(view, asked(), LOST)
    after = replayed(view, decision.records)
    assert after.image.brokers[TWO].fenced
    assert after.image.brokers[TWO].broker_epoch == decision.results == Offset(5)


def test_a_retry_of_the_same_incarnation_changes_nothing() -> None:
    view = cluster()
    again = register(view, asked(incarnation=1), UNCONFIRMED)
    assert not again.records
    assert again.results == view.image.brokers[TWO].broker_epoch


def test_a_second_process_with_another_disk_is_a_duplicate_while_the_first_lives() -> None:
    view = cluster()
    assert (
        refused(view, asked(directory=55), UNCONFIRMED) is ErrorCode.DUPLICATE_BROKER_REGISTRATION
    )
    assert register(view, asked(directory=55), LOST).records


def test_the_same_disk_need_not_wait_for_the_session_of_a_silent_process() -> None:
    assert register(cluster(), asked(), UNCONFIRMED).records


@pytest.mark.parametrize("is_fenced", [False, True])
def test_a_copied_disk_is_a_duplicate_while_the_original_responds(is_fenced: bool) -> None:
    view = cluster()
    if is_fenced:
        view = replayed(view, brokers.fence(view, [TWO]).records)
    with pytest.raises(ApiError, match="copied data directory") as raised:
        register(view, asked(), RESPONDING)
    assert raised.value.code is ErrorCode.DUPLICATE_BROKER_REGISTRATION


def test_a_duplicate_with_another_disk_is_not_called_a_copy() -> None:
    with pytest.raises(ApiError, match=r"alive[^;]*; stop it, or give this broker a unique"):
        register(cluster(), asked(directory=55), RESPONDING)


def test_nothing_is_decided_while_the_former_process_is_awaited() -> None:
    assert register(cluster(), asked(), ProcessState.AWAITED) == Decision((), None)


@pytest.mark.parametrize("change", [{"fenced": True}, {"in_controlled_shutdown": True}])
def test_a_fenced_or_stopping_broker_can_be_replaced_at_once(change: dict[str, bool]) -> None:
    view = cluster()
    epoch = view.image.brokers[TWO].broker_epoch
    record = BrokerRegistrationChangeRecord(broker_id=TWO, broker_epoch=epoch, **change)
    assert register(replayed(view, [record]), asked(directory=55), RESPONDING).records


def test_a_new_incarnation_is_removed_from_the_isrs() -> None:
    view = with_topic(cluster(), ((2, 1, 3), (2, 1, 3), 2))
    decision = register(view, asked(), LOST)
    after = replayed(view, decision.records)
    assert standing(after) == (nodes(1, 3), 1)
    assert after.image.brokers[TWO].broker_epoch == decision.results
    assert isinstance(decision.records[-1], RegisterBrokerRecord)


def test_a_directory_of_another_broker_is_refused() -> None:
    assert refused(cluster(), asked(directory=91), LOST) is ErrorCode.INVALID_REGISTRATION
    twice = replace(asked(), log_dirs=asked().log_dirs * 2)
    assert refused(cluster(), twice, LOST) is ErrorCode.INVALID_REGISTRATION


@pytest.mark.parametrize(
    ("broker", "epoch_off", "code"),
    [(9, 0, ErrorCode.BROKER_ID_NOT_REGISTERED), (2, 1, ErrorCode.STALE_BROKER_EPOCH)],
)
def test_epochs_are_checked(broker: int, epoch_off: int, code: ErrorCode) -> None:
    view = cluster()
    epoch = Offset(view.image.brokers[TWO].broker_epoch + epoch_off)
    with pytest.raises(ApiError) as raised:
        brokers.check_epoch(view, NodeId(broker), epoch)
    assert raised.value.code is code


@pytest.mark.parametrize(
    ("before", "gone", "after"),
    [
        # The leader is fenced, and the first replica in sync leads.
        (((1, 2, 3), (1, 2, 3), 1), (1,), ((2, 3), 2)),
        (((1, 2, 3), (1, 3), 1), (1,), ((3,), 3)),
        # A follower is fenced, and only the ISR shrinks.
        (((1, 2, 3), (1, 2, 3), 1), (2,), ((1, 3), 1)),
        # The broker neither leads nor is in sync, so nothing changes.
        (((1, 2, 3), (1, 2), 1), (3,), ((1, 2), 1)),
        # The last replica in sync.
        (((1, 2, 3), (1,), 1), (1,), ((), NO_NODE)),
        # Two brokers together.
        (((1, 2, 3), (1, 2, 3), 1), (1, 2), ((3,), 3)),
        # All brokers together.
        (((1, 2, 3), (1, 2, 3), 2), (1, 2, 3), ((), NO_NODE)),
    ],
)
def test_fencing_removes_a_broker_from_isrs_and_leadership(
    before: tuple[tuple[int, ...], tuple[int, ...], int],
    gone: tuple[int, ...],
    after: tuple[tuple[int, ...], int],
) -> None:
    """See test_plan_election.py for eligible leader replicas."""
    view = with_topic(cluster(), before)
    fenced = replayed(view, brokers.fence(view, nodes(*gone)).records)
    assert standing(fenced) == after
    assert all(fenced.image.brokers[node].fenced for node in nodes(*gone))


def test_the_leader_epoch_changes_only_with_the_leader() -> None:
    """An ISR that shrinks keeps the leader epoch since metadata.version 3.6-IV0."""
    view = with_topic(cluster(), ((1, 2, 3), (1, 2, 3), 1))
    follower_gone = partition(replayed(view, brokers.fence(view, nodes(2)).records))
    leader_gone = partition(replayed(view, brokers.fence(view, nodes(1)).records))
    assert (follower_gone.leader_epoch, follower_gone.partition_epoch) == (0, 1)
    assert (leader_gone.leader_epoch, leader_gone.partition_epoch) == (1, 1)


def test_fencing_a_fenced_broker_writes_nothing() -> None:
    assert not brokers.fence(cluster(fenced=(2,)), nodes(2)).records


@pytest.mark.parametrize("fenced", [(), (1,)])
def test_an_unregistered_broker_stays_a_replica(fenced: tuple[int, ...]) -> None:
    """But neither leads nor is in any ISR. Kafka's testUnregisterBroker and testUnregister."""
    view = cluster(fenced=fenced)
    view = with_topic(view, ((1, 2, 3), (1, 2, 3), 1), ((1, 2), (1,), 1), ((2, 1), (2, 1), 2))
    decision = brokers.unregister(view, NodeId(1))
    gone = replayed(view, decision.records)
    assert sorted(gone.image.brokers) == [2, 3]
    assert [standing(gone, number) for number in range(3)] == [
        ((2, 3), 2),
        ((), NO_NODE),
        ((2,), 2),
    ]
    assert partition(gone, 1).elr == (1,)
    assert [partition(gone, number).replicas for number in range(3)] == [(1, 2, 3), (1, 2), (2, 1)]


def test_an_unregistered_broker_can_register_again_and_lead_partitions_that_only_it_has() -> None:
    view = with_topic(cluster(), ((1, 2), (1,), 1))
    view = replayed(view, brokers.unregister(view, NodeId(1)).records)
    with pytest.raises(ApiError) as raised:
        brokers.unregister(view, NodeId(1))
    assert raised.value.code is ErrorCode.BROKER_ID_NOT_REGISTERED
    with_its_disk = replace(asked(broker=1, directory=91), previous_broker_epoch=Offset(1))
    view = replayed(view, register(view, with_its_disk, UNCONFIRMED).records)
    back = view.image.brokers[NodeId(1)]
    view = replayed(view, brokers.unfence(view, back).records)
    assert standing(view) == ((1,), 1)


def test_a_broker_that_was_unregistered_is_not_eligible_when_it_registers_again() -> None:
    """Its last epoch was forgotten, so it might have come with an old copy of its disk."""
    view = with_topic(cluster(), ((1, 2), (1,), 1))
    view = replayed(view, brokers.unregister(view, NodeId(1)).records)
    view = replayed(view, register(view, asked(broker=1, directory=91), LOST).records)
    assert partition(view, 0).elr == ()


def test_an_unfenced_broker_leads_partitions_without_leader() -> None:
    view = with_topic(cluster(), ((1, 2), (1,), 1), ((2, 1), (2, 1), 2))
    view = replayed(view, brokers.fence(view, nodes(1)).records)
    assert standing(view, 0) == ((), NO_NODE)
    view = replayed(view, brokers.unfence(view, view.image.brokers[NodeId(1)]).records)
    assert standing(view, 0) == (nodes(1), 1)
    assert standing(view, 1) == (nodes(2), 2)
    assert view.image.brokers[NodeId(1)].active


def test_a_controlled_shutdown_moves_leaders_and_keeps_the_last_replica_eligible() -> None:
    view = with_topic(cluster(), ((1, 2), (1, 2), 1), ((1, 3), (1,), 1))
    view = replayed(view, brokers.begin_shutdown(view, view.image.brokers[NodeId(1)]).records)
    assert standing(view, 0) == (nodes(2), 2)
    assert standing(view, 1) == ((), NO_NODE)
    assert partition(view, 1).elr == nodes(1)
    assert not failover.is_in_an_isr(view, NodeId(1))
    assert not view.image.brokers[NodeId(1)].active


def test_a_broker_gets_new_replicas_again_once_it_has_stopped() -> None:
    one = NodeId(1)
    view = cluster()
    view = replayed(view, brokers.begin_shutdown(view, view.image.brokers[one]).records)
    assert [broker.broker_id for broker in usable_brokers(view) if broker.is_stopping] == [one]
    view = replayed(view, brokers.fence(view, (one,)).records)
    assert [broker.broker_id for broker in usable_brokers(view) if broker.fenced] == [one]
    assert not any(broker.is_stopping for broker in usable_brokers(view))


def test_a_stopping_broker_is_not_unfenced_again() -> None:
    """A late heartbeat may arrive from before the shutdown. The broker would lead partitions, and
    then stop."""
    one = NodeId(1)
    view = with_topic(cluster(), ((1, 3), (1,), 1))
    view = replayed(view, brokers.begin_shutdown(view, view.image.brokers[one]).records)
    view = replayed(view, brokers.fence(view, (one,)).records)
    assert not brokers.unfence(view, view.image.brokers[one]).records
    assert standing(view) == ((), NO_NODE)
    again = register(view, asked(broker=1, directory=91), UNCONFIRMED)
    view = replayed(view, again.records)
    view = replayed(view, brokers.unfence(view, view.image.brokers[one]).records)
    assert standing(view) == (nodes(1), 1), "the broker's next process must lead"


@pytest.mark.parametrize(
    ("previous", "eligible"),
    [
        (0, nodes(2)),  # The broker epoch that the controllers know.
        (-1, ()),  # An earlier epoch: records that were committed since then are missing.
        (None, nodes(2)),  # Unknown, because the file with the broker epoch was lost.
    ],
)
def test_a_broker_with_an_old_copy_of_its_disk_is_not_eligible(
    previous: int | None, eligible: tuple[NodeId, ...]
) -> None:
    view = with_topic(cluster(), ((2, 1), (2, 1), 2))
    config = ConfigRecord(ResourceType.TOPIC, "orders", "min.insync.replicas", "2")
    view = replayed(view, [config])
    epoch = NO_BROKER_EPOCH
    if previous is not None:
        epoch = Offset(view.image.brokers[TWO].broker_epoch + previous)
    for _ in range(2):  # The second time, it is eligible and not in sync.
        decision = register(view, replace(asked(), previous_broker_epoch=epoch), LOST)
        after = replayed(view, decision.records)
        assert (partition(after).isr, partition(after).elr) == (nodes(1), eligible)
        view = replayed(view, brokers.fence(view, (TWO,)).records)


@pytest.mark.parametrize(("is_own", "eligible"), [(True, nodes(2)), (False, nodes())])
def test_a_disk_is_not_mistaken_for_an_old_copy_after_a_failed_start(
    is_own: bool, eligible: tuple[NodeId, ...]
) -> None:
    """The broker failed after it had registered, and before it wrote its new broker epoch. It had
    written its incarnation id before it registered."""
    view = with_topic(cluster(), ((2, 1), (2, 1), 2))
    config = ConfigRecord(ResourceType.TOPIC, "orders", "min.insync.replicas", "2")
    view = replayed(view, [config])
    failed = replace(asked(), previous_broker_epoch=view.image.brokers[TWO].broker_epoch)
    view = replayed(view, register(view, failed, LOST).records)
    previous_ids = (failed.incarnation_id if is_own else UUID(int=998),)
    following = replace(failed, incarnation_id=UUID(int=999), previous_incarnation_ids=previous_ids)
    view = replayed(view, register(view, following, LOST).records)
    assert partition(view).elr == eligible


def test_a_broker_that_registers_during_its_failover_stays_eligible(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Broker 3 was lost with it, and cannot have got any record that broker 2 lacks."""
    monkeypatch.setattr(failover, "CHANGES_MAX", 1)
    view = with_topic(cluster(), *[((2, 3), (2, 3), 2)] * 2)
    view = replayed(view, brokers.fence(view, nodes(2, 3)).records)
    view = replayed(view, register(view, asked(), LOST).records)
    assert partition(view, 1).elr == partition(view, 0).elr == (2, 3)


# Log directories: which history they follow, and what happens if they are replaced.


def returned(view: View, registration: Registration) -> View:
    """The view after broker 2 has failed, and has registered in as many parts as it takes."""
    if TWO in view.image.brokers:
        view = replayed(view, brokers.fence(view, [TWO]).records)
    while True:
        decision = register(view, registration, LOST)
        view = replayed(view, decision.records)
        if decision.results is not None:
            return view


def unfenced(view: View) -> View:
    return replayed(view, brokers.unfence(view, view.image.brokers[TWO]).records)


def reported_lost(view: View) -> View:
    epoch = view.image.brokers[TWO].broker_epoch
    return replayed(view, losses.report(view, TWO, epoch, (losses.LostReplica(TOPIC, 0),)).records)


@pytest.mark.parametrize(
    ("registration", "is_continued"),
    [
        pytest.param(asked(), True, id="same directory"),
        pytest.param(replace(asked(), previous_broker_epoch=Offset(1)), True, id="its older copy"),
        pytest.param(asked(directory=7), False, id="another directory"),
        pytest.param(replace(asked(), previous_broker_epoch=Offset(99)), False, id="older log"),
    ],
)
def test_a_registration_continues_the_history_only_for_a_directory_that_it_knows(
    registration: Registration, is_continued: bool
) -> None:
    view = cluster()
    history_id = returned(view, registration).image.brokers[TWO].history_id
    assert (history_id == view.image.brokers[TWO].history_id) is is_continued


def test_an_unregistered_broker_begins_another_history() -> None:
    view = cluster()
    after = returned(replayed(view, brokers.unregister(view, TWO).records), asked())
    assert after.image.brokers[TWO].history_id != view.image.brokers[TWO].history_id


def test_the_only_replica_leads_uncleanly_with_each_other_directory() -> None:
    view = with_topic(cluster(), ((2,), (2,), 2))
    for incarnation, directory in ((2, 7), (3, 92)):
        view = returned(view, asked(incarnation, directory))
        view = unfenced(returned(view, asked(10 + incarnation, directory)))  # A crash in between.
        assert standing(view) == ((2,), 2)
        assert partition(view).unclean_epoch == partition(view).leader_epoch
    view = unfenced(returned(view, asked(4, 92)))
    assert partition(view).unclean_epoch < partition(view).leader_epoch


@pytest.mark.parametrize("directory", [92, 7])
def test_the_only_replica_with_a_damaged_log_waits_until_it_gets_a_new_disk(directory: int) -> None:
    view = with_topic(cluster(), ((2,), (2,), 2))
    view = unfenced(reported_lost(returned(view, asked(2, directory))))
    assert standing(view) == ((), NO_NODE)
    assert standing(unfenced(returned(view, asked(3, directory=8)))) == ((2,), 2)


def test_the_last_in_sync_of_several_replicas_does_not_lead_with_a_new_disk() -> None:
    view = returned(with_topic(cluster(), ((2, 3), (2,), 2)), asked(directory=7))
    assert not partition(view).awaits_unclean_election
    assert standing(unfenced(reported_lost(view))) == ((), NO_NODE)


def test_a_new_disk_is_accepted_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failover, "CHANGES_MAX", 2)
    view = with_topic(cluster(), *[((2,), (2,), 2), ((2, 3), (2, 3), 2)] * 3)
    view = returned(view, asked(directory=7))
    awaited = [partition(view, number).awaits_unclean_election for number in range(6)]
    assert awaited == [True, False] * 3
    assert not failover.is_in_an_isr(view, TWO)


def test_a_former_disk_is_not_eligible_even_if_its_last_epoch_is_unknown() -> None:
    view = returned(with_topic(cluster(), ((2, 3), (2,), 2)), asked(directory=7))
    assert partition(view).elr == ()
