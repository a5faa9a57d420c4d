"""The active controller, with a fake quorum."""

import asyncio
from typing import Any

import pytest

from controller.plan.brokers import Registration
from controller.plan.isr import IsrChange, IsrMember
from controller.plan.topics import NewTopic
from controller.quorum.state_machine import LogMovedError
from klamm.common.data_format import FORMAT, FORMAT_KEY
from klamm.common.errors import (
    CommitUnknownError,
    ErrorCode,
    NotControllerError,
    OverloadedError,
)
from klamm.common.ids import NodeId, Offset
from klamm.metadata.features import METADATA_VERSION_MAX, supported
from klamm.metadata.image import PartitionImage, TopicImage
from klamm.metadata.records import ResourceType
from tests.deadline import DEADLINE_MS, wait_until
from tests.unit.controller.active.world import CAUSE, ActiveWorld, refused, run_ready_tasks
from tests.unit.controller.fake_quorum import incarnation


@pytest.fixture
async def world() -> ActiveWorld:
    made = ActiveWorld()
    made.lead()
    made.clock.now_ms += 1_000  # The leases from a former leader have ended.
    return made


async def test_calls_return_after_the_commit(world: ActiveWorld) -> None:
    await world.serving(1)
    task = asyncio.ensure_future(world.create("a"))
    await run_ready_tasks()
    assert not task.done()
    assert world.active.metadata.image.topics.named("a") is None
    world.quorum.commit()
    results, end = await task
    assert results[0].error is ErrorCode.NONE
    assert world.active.metadata.image.topics.named("a") is not None
    assert world.active.metadata.image.provenance.offset == end


async def test_a_refusal_waits_until_the_state_that_it_is_based_on_is_committed(
    world: ActiveWorld,
) -> None:
    await world.serving(1)
    first = asyncio.ensure_future(world.create("a"))
    await run_ready_tasks()
    second = asyncio.ensure_future(world.create("a"))
    await run_ready_tasks()
    assert not second.done(), "the response depends on an uncommitted topic"
    world.quorum.commit()
    assert (await second)[0][0].error is ErrorCode.TOPIC_ALREADY_EXISTS
    assert (await first)[0][0].error is ErrorCode.NONE


async def test_records_have_the_cause_of_the_change(world: ActiveWorld) -> None:
    await world.serving(1)
    await world.committed(world.create("a"))
    _, records = world.quorum.proposals[-1]
    assert dict(records[0].headers) == {"principal": b"User:a", "request": b"CreateTopics"}


async def test_a_standby_refuses_changes_and_names_the_leader() -> None:
    world = ActiveWorld()
    world.quorum.leader = NodeId(2)
    with pytest.raises(NotControllerError) as raised:
        await world.create("a")
    assert raised.value.leader == 2
    assert not world.quorum.proposals


async def test_calls_wait_until_an_elected_leader_has_claimed_leadership(
    world: ActiveWorld,
) -> None:
    """Clients learn of a leader when it is elected, so they may call it before it has claimed
    leadership."""
    await world.serving(1)
    world.quorum.elect(2)
    world.quorum.leader = world.quorum.node_id
    early = asyncio.ensure_future(world.create("a"))
    await run_ready_tasks()
    assert not early.done()
    world.quorum.elect()
    await run_ready_tasks()
    world.quorum.commit()
    assert (await early)[0][0].error is ErrorCode.NONE


async def test_calls_fail_if_an_elected_leader_does_not_claim_leadership(
    world: ActiveWorld,
) -> None:
    await world.serving(1)
    world.quorum.elect(2)
    world.quorum.leader = world.quorum.node_id
    with pytest.raises(NotControllerError):
        await world.create("a")


async def test_the_outcome_of_appended_changes_is_unknown_if_the_leadership_ends(
    world: ActiveWorld,
) -> None:
    await world.serving(1)
    task = asyncio.ensure_future(world.create("a"))
    await run_ready_tasks()
    world.quorum.elect(2)
    with pytest.raises(CommitUnknownError):
        await task
    with pytest.raises(NotControllerError):
        await world.create("b")
    world.quorum.elect()
    assert (await world.committed(world.create("a")))[0][0].error is ErrorCode.NONE, (
        "the topic from the lost epoch is still in the state"
    )


@pytest.mark.parametrize("moved", [False, True])
async def test_decisions_are_repeated_after_a_refused_append(
    world: ActiveWorld, moved: bool, caplog: pytest.LogCaptureFixture
) -> None:
    await world.serving(1)
    if moved:
        world.quorum.append_control_record()
        world.quorum.refuse_next = LogMovedError(world.quorum.log_end.offset)
    else:
        world.quorum.refuse_next = OverloadedError("too many events wait")
    first = asyncio.ensure_future(world.create("a"))
    await run_ready_tasks()
    behind = asyncio.ensure_future(world.create("b"))  # It is based on the first decision.
    await run_ready_tasks()
    assert not behind.done()
    world.quorum.commit()
    await run_ready_tasks()
    world.quorum.commit()
    assert ("failed to append" in caplog.text) == (not moved), (
        "a warning is logged only for unexpected refusals"
    )
    if moved:
        results, _ = await first
    else:
        with pytest.raises(OverloadedError):
            await first
        results, _ = await world.committed(world.create("a"))
    assert (await behind)[0][0].error is ErrorCode.NONE
    assert results[0].error is ErrorCode.NONE, "the topic was never appended"


async def test_registration(world: ActiveWorld) -> None:
    epoch = await world.register(1)
    assert world.active.metadata.image.brokers[NodeId(1)].broker_epoch == epoch
    assert world.fenced(1)
    asked = Registration(broker_id=NodeId(1), incarnation_id=incarnation(1), endpoints=())
    code = await refused(world.active.register_broker("other", asked, DEADLINE_MS))
    assert code is ErrorCode.INCONSISTENT_CLUSTER_ID


async def test_a_second_process_with_the_same_id_is_refused_until_the_first_is_lost(
    world: ActiveWorld,
) -> None:
    await world.serving(1)
    asked = Registration(broker_id=NodeId(1), incarnation_id=incarnation(99), endpoints=())
    code = await refused(world.active.register_broker("abc", asked, DEADLINE_MS))
    assert code is ErrorCode.DUPLICATE_BROKER_REGISTRATION
    world.clock.now_ms += 9_001
    assert await world.committed(world.active.register_broker("abc", asked, DEADLINE_MS))


async def test_a_broker_is_unfenced_when_it_has_applied_its_registration(
    world: ActiveWorld,
) -> None:
    epoch = await world.register(1)
    early = await world.beat(1, epoch, epoch)
    assert (early.is_caught_up, early.is_fenced) == (False, True)
    then = await world.beat(1, epoch, epoch + 1)
    assert (then.is_caught_up, then.is_fenced) == (True, False)


async def test_heartbeats_with_an_old_broker_epoch_are_refused(world: ActiveWorld) -> None:
    epoch = await world.register(1)
    assert await refused(world.beat(1, Offset(epoch + 1), 99)) is ErrorCode.STALE_BROKER_EPOCH
    assert await refused(world.beat(9, epoch, 99)) is ErrorCode.BROKER_ID_NOT_REGISTERED


async def test_controlled_shutdown_waits_until_other_brokers_have_applied_the_new_leaders(
    world: ActiveWorld,
) -> None:
    one = await world.serving(1)
    two = await world.serving(2)
    await world.committed(
        world.active.create_topics((NewTopic(name="a", replication_factor=2),), CAUSE, DEADLINE_MS)
    )

    def leader_now() -> NodeId:
        topic = world.active.metadata.image.topics.named("a")
        assert topic is not None
        return topic.partitions[0].leader

    leader = leader_now()
    epochs = {1: one, 2: two}
    other = 3 - leader
    going = await world.beat(leader, epochs[leader], 99, stop=True)
    assert not going.should_shut_down, "the other broker has not applied the new leader yet"
    assert leader_now() == other
    end = world.active.metadata.image.provenance.offset
    await world.beat(other, epochs[other], end)
    assert (await world.beat(leader, epochs[leader], 99, stop=True)).should_shut_down


async def test_a_heartbeat_that_comes_late_does_not_undo_a_controlled_shutdown(
    world: ActiveWorld,
) -> None:
    await world.serving(2)
    epoch = await world.serving(1)
    await world.beat(1, epoch, 99, stop=True)
    world.clock.now_ms += 9_001
    await run_until(world, lambda: world.fenced(1))
    assert (await world.beat(1, epoch, 99)).is_fenced
    assert world.fenced(1)


async def run_until(world: ActiveWorld, condition: Any) -> None:
    """Run the periodic tasks, and commit their records, until `condition` holds."""
    loop = asyncio.ensure_future(world.active.run())
    try:
        for _ in range(2_000):
            await asyncio.sleep(0.001)
            world.quorum.commit()
            if condition():
                return
        raise AssertionError("it never came to it")
    finally:
        loop.cancel()


async def test_brokers_that_fail_together_are_fenced_in_one_decision(
    world: ActiveWorld,
) -> None:
    epochs = {broker: await world.serving(broker) for broker in (1, 2, 3)}
    world.clock.now_ms += 9_001
    await world.beat(3, epochs[3], 99)
    before = len(world.quorum.proposals)
    await run_until(world, lambda: world.fenced(1) and world.fenced(2))
    assert not world.fenced(3)
    fences = [
        records
        for _, records in world.quorum.proposals[before:]
        if dict(records[0].headers)["request"] == b"FenceSilentBroker"
    ]
    assert len(fences) == 1


async def test_the_log_says_if_a_fenced_broker_was_only_silent(world: ActiveWorld) -> None:
    await world.serving(1)
    world.clock.now_ms += 9_001
    await run_until(world, lambda: world.fenced(1))
    requests = [dict(records[0].headers)["request"] for _, records in world.quorum.proposals]
    assert b"FenceSilentBroker" in requests
    assert b"FenceBroker" not in requests


async def test_a_broker_that_returns_and_is_lost_again_is_fenced_again(world: ActiveWorld) -> None:
    epoch = await world.serving(1)
    for _ in range(2):
        world.clock.now_ms += 9_001
        await run_until(world, lambda: world.fenced(1))
        assert not (await world.beat(1, epoch, 99)).is_fenced


async def test_a_new_leader_knows_from_pings_who_was_lost_with_the_former_one(
    world: ActiveWorld,
) -> None:
    for broker in (1, 2):
        await world.serving(broker)
    world.quorum.elect(2)
    with world.pinged(1):
        with world.pinged(2):
            world.clock.now_ms += 5_000
        world.lead()
        world.clock.now_ms += 500
        await run_until(world, lambda: world.fenced(2))
        assert not world.fenced(1)


async def test_a_broker_whose_port_has_closed_is_fenced_without_any_time_passing(
    world: ActiveWorld,
) -> None:
    has_accepted = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        writer.close()
        has_accepted.set()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        epoch = await world.serving(1, port=server.sockets[0].getsockname()[1])
        with world.active.session(NodeId(1), epoch):
            await has_accepted.wait()
            await run_ready_tasks()
            server.close()
    await run_until(world, lambda: world.fenced(1))


async def test_only_a_leader_that_a_majority_confirms_grants_leases(world: ActiveWorld) -> None:
    epoch = await world.serving(1)
    assert (await world.beat(1, epoch, 99, lease=True)).lease_offset is None
    world.quorum.index = end = world.quorum.high_watermark
    assert (await world.beat(1, epoch, 99)).lease_offset is None
    assert (await world.beat(1, epoch, 99, lease=True)).lease_offset == end


async def test_a_leader_keeps_its_partition_until_its_lease_has_ended(world: ActiveWorld) -> None:
    epoch = await world.serving(1)
    _ = await world.serving(2)
    topic = NewTopic(name="a", assignments=((0, (NodeId(1), NodeId(2))),))
    await world.committed(world.active.create_topics((topic,), CAUSE, DEADLINE_MS))
    world.quorum.index = world.quorum.high_watermark
    await world.beat(1, epoch, 99, lease=True)
    before = len(world.quorum.proposals)
    with pytest.raises(OverloadedError, match="lease does not expire for another 500 ms"):
        await world.active.unregister_broker(NodeId(1), CAUSE, 100)
    world.clock.now_ms += 490
    removal = asyncio.ensure_future(world.active.unregister_broker(NodeId(1), CAUSE, DEADLINE_MS))
    assert (await world.beat(1, epoch, 99, lease=True)).lease_offset is None
    assert len(world.quorum.proposals) == before
    world.clock.now_ms += 10
    await run_until(world, removal.done)
    assert list(world.active.metadata.image.brokers) == [2]


async def test_fencing_is_repeated_after_a_refused_append(world: ActiveWorld) -> None:
    await world.serving(1)
    world.clock.now_ms += 9_001
    world.quorum.refuse_next = OverloadedError("too many events wait")
    loop = asyncio.ensure_future(world.active.run())
    await run_ready_tasks()
    loop.cancel()
    assert not world.quorum.refuse_next, "the first attempt was not refused"
    assert not world.fenced(1)
    world.clock.now_ms += 100
    await run_until(world, lambda: world.fenced(1))


async def test_all_sessions_begin_again_with_a_new_leader(world: ActiveWorld) -> None:
    await world.serving(1)
    world.quorum.elect(2)
    world.clock.now_ms += 60_000
    world.lead()
    before = len(world.quorum.proposals)
    await run_until(world, lambda: len(world.quorum.proposals) > before)
    assert not world.fenced(1)


async def test_the_first_leader_writes_the_metadata_version_once(world: ActiveWorld) -> None:
    """Kafka's testInsertBootstrapRecordsToEmptyLog."""
    await run_until(world, lambda: "metadata.version" in world.active.metadata.image.features)
    image = world.active.metadata.image
    assert image.features["metadata.version"] == METADATA_VERSION_MAX
    assert image.features[FORMAT_KEY] == FORMAT
    assert not image.config(ResourceType.BROKER, ""), "min.insync.replicas is stored only if set"
    assert image.cluster_uid is not None
    proposals = len(world.quorum.proposals)
    world.quorum.elect(2)
    world.lead()
    await run_ready_tasks()
    assert len(world.quorum.proposals) == proposals


async def test_no_decision_follows_the_cluster_uid_until_it_is_committed(
    world: ActiveWorld,
) -> None:
    """A restarted controller takes a later decision in its log as proof of that commit."""
    periodic_tasks = asyncio.ensure_future(world.active.run())
    try:
        await wait_until(lambda: world.active.metadata.pending.image.cluster_uid is not None)
        proposals = len(world.quorum.proposals)
        registration = Registration(
            broker_id=NodeId(1), incarnation_id=incarnation(1), endpoints=(), features=supported()
        )
        call = asyncio.ensure_future(world.active.register_broker("abc", registration, DEADLINE_MS))
        await run_ready_tasks()
        assert len(world.quorum.proposals) == proposals
        world.quorum.commit()
        await wait_until(lambda: len(world.quorum.proposals) > proposals)
        world.quorum.commit()
        await call
    finally:
        periodic_tasks.cancel()


async def test_a_no_op_record_is_written_to_an_idle_log(world: ActiveWorld) -> None:
    """Kafka's testNoOpRecordWriteAfterTimeout."""
    await run_until(world, lambda: "metadata.version" in world.active.metadata.image.features)
    before = len(world.quorum.proposals)
    world.clock.now_ms += 501
    await run_until(world, lambda: len(world.quorum.proposals) > before)
    assert dict(world.quorum.proposals[-1][1][0].headers)["request"] == b"NoOp"


async def test_a_restarted_broker_becomes_the_preferred_leader_again(world: ActiveWorld) -> None:
    for broker in (1, 2):
        await world.serving(broker)
    topic = NewTopic(name="a", assignments=((0, (NodeId(1), NodeId(2))),))
    await world.committed(world.active.create_topics((topic,), CAUSE, DEADLINE_MS))
    epoch = world.active.metadata.image.brokers[NodeId(1)].broker_epoch

    def topic_a() -> TopicImage:
        found = world.active.metadata.image.topics.named("a")
        assert found is not None
        return found

    await world.beat(1, epoch, 99, stop=True)
    (partition,) = topic_a().partitions
    assert partition.leader == 2
    await world.register(1, life=2)
    epoch = world.active.metadata.image.brokers[NodeId(1)].broker_epoch
    await world.beat(1, epoch, epoch + 1)
    in_sync = IsrChange(
        topic_id=topic_a().topic_id,
        partition=0,
        leader_epoch=partition.leader_epoch,
        partition_epoch=partition.partition_epoch,
        new_isr=tuple(IsrMember(broker_id=NodeId(number)) for number in (2, 1)),
    )
    epoch = world.active.metadata.image.brokers[NodeId(2)].broker_epoch
    await world.committed(world.active.alter_partition(NodeId(2), epoch, (in_sync,), DEADLINE_MS))
    assert topic_a().partitions[0].isr == (2, 1)
    world.clock.now_ms += 300_000
    for number in (1, 2):
        epoch = world.active.metadata.image.brokers[NodeId(number)].broker_epoch
        await world.beat(number, epoch, epoch + 1)
    await run_until(world, lambda: topic_a().partitions[0].leader == 1)


async def test_a_leader_resigns_to_live_followers_and_is_passed_over_until_it_restarts(
    world: ActiveWorld,
) -> None:
    log = world.active.metadata
    one, two, three = map(NodeId, (1, 2, 3))
    for broker in (one, two, three):
        await world.serving(broker)
    new_topic = NewTopic(name="a", assignments=((0, (one, two, three)),))
    await world.committed(world.active.create_topics((new_topic,), CAUSE, DEADLINE_MS))
    (topic_id,) = log.image.topics.by_id

    def partition() -> PartitionImage:
        return log.image.topics.by_id[topic_id].partitions[0]

    async def propose(*isr: NodeId) -> ErrorCode:
        leader = log.image.brokers[partition().leader]
        change = IsrChange(
            topic_id=topic_id,
            partition=0,
            leader_epoch=partition().leader_epoch,
            partition_epoch=partition().partition_epoch,
            new_isr=tuple(IsrMember(broker_id=member) for member in isr),
        )
        call = world.active.alter_partition(
            leader.broker_id, leader.broker_epoch, (change,), DEADLINE_MS
        )
        (result,), _ = await world.committed(call)
        return ErrorCode(result.error)

    async def send_heartbeats_after(elapsed_ms: int, *brokers: NodeId) -> None:
        world.clock.now_ms += elapsed_ms
        for broker in brokers:
            epoch = log.image.brokers[broker].broker_epoch
            await world.beat(broker, epoch, epoch + 1)

    await send_heartbeats_after(6_000, one, two)
    assert await propose(two) is ErrorCode.INVALID_REQUEST
    assert await propose(two, three) is ErrorCode.INELIGIBLE_REPLICA
    await send_heartbeats_after(0, three)
    assert await propose(two, three) is ErrorCode.NEW_LEADER_ELECTED
    assert await propose(two, three, one) is ErrorCode.NONE

    await send_heartbeats_after(86_400_000, one, two, three)
    await world.committed(world.active._background_tasks._elect_preferred())
    assert partition().leader == two

    await world.beat(one, log.image.brokers[one].broker_epoch, 99, stop=True)
    await world.register(one, life=2)
    await send_heartbeats_after(0, one)
    assert await propose(two, three, one) is ErrorCode.NONE
    await world.committed(world.active._background_tasks._elect_preferred())
    assert partition().leader == one


# ── large decisions ──────────────────────────────────────────────────────────────────────────


async def test_a_request_with_too_many_records_is_refused_without_effect(
    world: ActiveWorld,
) -> None:
    """Kafka's testAppendRecordsAtomically: it fails before any record is written."""
    await world.serving(1)
    keys = ("retention.ms", "segment.ms", "retention.bytes", "max.message.bytes", "flush.ms")
    configs = dict.fromkeys((*keys, "segment.jitter.ms", "file.delete.delay.ms", "flush.messages"))
    asked = tuple(
        NewTopic(name=f"t{number}", configs=dict.fromkeys(configs, "100000"))
        for number in range(1_000 + 1)
    )
    proposals = len(world.quorum.proposals)
    code = await refused(world.active.create_topics(asked, CAUSE, DEADLINE_MS))
    assert code is ErrorCode.POLICY_VIOLATION
    assert len(world.quorum.proposals) == proposals
    assert (await world.committed(world.create("a")))[0][0].error is ErrorCode.NONE


async def test_a_refusal_is_definite_even_if_the_state_that_it_is_based_on_is_lost(
    world: ActiveWorld,
) -> None:
    """A decision without records has no effect, whatever happens to earlier records."""
    await world.serving(1)
    first = asyncio.ensure_future(world.create("a"))
    await run_ready_tasks()
    second = asyncio.ensure_future(world.create("a"))
    await run_ready_tasks()
    world.quorum.elect(2)
    with pytest.raises(CommitUnknownError):
        await first
    with pytest.raises(NotControllerError):
        await second
