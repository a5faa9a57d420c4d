"""Requests that concern many partitions: their limits, and the pauses between their decisions."""

import asyncio
from functools import partial
from uuid import UUID

import pytest

from controller.plan import configs, create_partitions, elect_leaders, failover, topics
from controller.plan.create_partitions import CreatePartitionsResult, MorePartitions
from controller.plan.decision import Decision
from controller.plan.elect_leaders import ElectionType
from controller.plan.topics import CreateResult, Defaults, NewTopic
from controller.quorum.control_records import encode_snapshot
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_NODE, NodeId, TopicId
from klamm.common.request_limits import PARTITIONS_MAX
from klamm.metadata.delta import replay
from klamm.metadata.records import PartitionChange, PartitionChangeRecord, ResourceType
from tests.clock import use_up_a_turn
from tests.deadline import DEADLINE_MS
from tests.sim.driver.failovers import small_parts
from tests.unit.controller.active.world import CAUSE, ActiveWorld, run_ready_tasks
from tests.unit.controller.plan.views import TOPIC, cluster, with_topic


def test_a_request_that_would_change_too_many_partitions_names_the_limit() -> None:
    view = with_topic(cluster(), *[((1, 2), (), -1)] * (PARTITIONS_MAX + 1))
    setting = (configs.Alteration("min.insync.replicas", configs.Operation.SET, "2"),)
    for decide in (
        lambda: elect_leaders.elect(view, ElectionType.PREFERRED, None),
        lambda: elect_leaders.elect(view, ElectionType.UNCLEAN, None),
        lambda: configs.alter(view, (configs.AlterResource(ResourceType.BROKER, "", setting),)),
        lambda: configs.alter(
            view, (configs.AlterResource(ResourceType.TOPIC, "orders", setting),)
        ),
    ):
        with pytest.raises(ApiError, match=str(PARTITIONS_MAX)) as raised:
            decide()
        assert raised.value.code is ErrorCode.POLICY_VIOLATION


@pytest.mark.parametrize(
    ("partitions", "factor", "limit"),
    [(5_001, 1, "10000 partitions"), (501, 100, "100000 replicas")],
)
def test_the_limits_of_a_request_count_also_what_a_quota_refuses(
    partitions: int, factor: int, limit: str
) -> None:
    """Its replicas have been placed by then, and that takes the time."""

    def refuse(_: int) -> None:
        raise ApiError(ErrorCode.THROTTLING_QUOTA_EXCEEDED, "wait")

    view = cluster(range(1, 101))
    replicas = tuple(range(1, factor + 1))
    for number, name in enumerate("ab"):
        view = with_topic(view, (replicas, (1,), 1), name=name, topic_id=TopicId(UUID(int=number)))
    new = tuple(
        NewTopic(name=it, num_partitions=partitions, replication_factor=factor) for it in "cd"
    )
    more = tuple(MorePartitions(name=it, num_partitions=partitions + 1) for it in "ab")
    both: tuple[tuple[CreateResult | CreatePartitionsResult, ...], ...] = (
        topics.create(view, new, Defaults(), lambda _: 0, lambda: TOPIC, refuse).results,
        create_partitions.create(view, more, lambda _: 0, refuse).results,
    )
    for first, second in both:
        assert first.error is ErrorCode.THROTTLING_QUOTA_EXCEEDED
        assert second.error is ErrorCode.POLICY_VIOLATION
        assert limit in second.message


async def test_the_event_loop_runs_between_long_decisions() -> None:
    world = ActiveWorld()
    happened = list[str]()
    world.lead()

    def long(*_: object) -> Decision[None]:
        use_up_a_turn()
        happened.append("decision")
        asyncio.get_running_loop().call_soon(happened.append, "other work")
        return Decision((), None)

    await asyncio.gather(
        *(world.active.metadata.decide(long, CAUSE, DEADLINE_MS) for _ in range(3))
    )
    assert happened == ["decision", "other work"] * 3


async def test_the_event_loop_runs_between_brokers_that_ask_whether_they_may_stop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each answer may have to examine all partitions."""
    world = ActiveWorld()
    happened = list[str]()
    world.lead()
    epochs = {NodeId(broker): await world.register(broker) for broker in (1, 2, 3)}

    def examine(*_: object) -> bool:
        use_up_a_turn()
        happened.append("examined")
        asyncio.get_running_loop().call_soon(happened.append, "other work")
        return False

    monkeypatch.setattr(failover, "is_in_an_isr", examine)
    beat = partial(
        world.active.heartbeat, want_fence=True, want_shut_down=True, timeout_ms=DEADLINE_MS
    )
    await asyncio.gather(*(beat(broker, epoch, epoch) for broker, epoch in epochs.items()))
    assert happened == ["examined", "other work"] * 3


async def test_a_broker_may_stop_only_after_the_last_part_of_its_shutdown() -> None:
    world = ActiveWorld()
    world.lead()
    world.clock.now_ms += 1_000
    one = await world.serving(1)
    two = await world.serving(2)
    topic = NewTopic(name="a", num_partitions=20, replication_factor=2)
    await world.committed(world.active.create_topics((topic,), CAUSE, DEADLINE_MS))
    await world.beat(2, two, 1_000)
    with small_parts():
        assert not (await world.beat(1, one, 1_000, stop=True)).should_shut_down
        tasks = asyncio.create_task(world.active.run())
        async with asyncio.timeout(DEADLINE_MS / 1_000):
            while not (await world.beat(1, one, 1_000, stop=True)).should_shut_down:
                world.quorum.commit()
        tasks.cancel()
    (after,) = world.active.metadata.pending.image.topics
    assert {partition.isr for partition in after.partitions} == {(2,)}


async def test_a_controller_that_is_elected_again_examines_all_partitions_again() -> None:
    """By a snapshot, it may have skipped that a broker was fenced and unfenced meanwhile."""
    world = ActiveWorld()
    world.lead()
    await world.serving(1)
    await world.committed(world.create("a"))
    log = world.active.metadata
    tasks = asyncio.create_task(world.active.run())

    async def settle() -> None:
        world.clock.now_ms += 1_000
        for _ in range(5):
            await run_ready_tasks()
            world.quorum.commit()

    await settle()
    world.quorum.elect(2)
    (topic,) = log.image.topics
    offline = PartitionChange(0, isr=(), leader=NO_NODE, elr=(NodeId(1),))
    record = PartitionChangeRecord(topic_id=topic.topic_id, changes=(offline,))
    image = replay(log.image, (record,), log.image.provenance)
    pieces = encode_snapshot(image, world.quorum.voters, last_timestamp_ms=1, timestamp_ms=1)
    await log.on_snapshot(image.provenance, ((memoryview(it),) for it, _ in pieces if it))
    world.lead()
    await settle()
    tasks.cancel()
    assert log.image.topics.by_id[topic.topic_id].partitions[0].leader == 1
