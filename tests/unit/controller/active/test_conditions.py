"""Compare-and-set: which changes refuse a request with `if_unchanged_since`, and which do not."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from controller.plan.configs import Alteration, AlterResource, Operation
from controller.plan.create_partitions import MorePartitions
from controller.plan.elect_leaders import ElectionType
from controller.plan.isr import IsrChange, IsrMember
from controller.plan.reassignment import Reassignment
from controller.plan.topics import NewTopic
from klamm.common.errors import CommitUnknownError, ErrorCode, UnreachableError
from klamm.common.ids import Offset
from klamm.metadata.records import PartitionImage, ResourceType
from klamm.rpc.liveness import LEASE_MS
from tests.deadline import DEADLINE_MS
from tests.unit.controller.active.world import CAUSE, ActiveWorld, refused, run_ready_tasks
from tests.unit.controller.plan.views import nodes

DONE = [ErrorCode.NONE]
CONFLICT = [ErrorCode.INVALID_UPDATE_VERSION]


def retention(value: str, topic: str = "orders") -> AlterResource:
    return AlterResource(
        ResourceType.TOPIC, topic, (Alteration("retention.ms", Operation.SET, value),)
    )


class Orders(ActiveWorld):
    """Changes the topic `orders`. The methods commit, and return the error codes of the items."""

    @property
    def offset(self) -> Offset:
        return self.active.metadata.image.provenance.offset

    @property
    def partition(self) -> PartitionImage:
        topic = self.active.metadata.image.topics.named("orders")
        assert topic is not None
        return topic.partitions[0]

    async def send(
        self, call: Callable[..., Any], *items: object, **options: object
    ) -> list[ErrorCode]:
        results, _ = await self.committed(call(items, CAUSE, DEADLINE_MS, **options))
        return [result.error for result in results]

    async def create_anew(self) -> list[ErrorCode]:
        await self.delete()
        topic = NewTopic(name="orders", assignments=((0, nodes(1, 2)),))
        return await self.send(self.active.create_topics, topic)

    async def configure(self, value: str = "1000", **options: object) -> list[ErrorCode]:
        return await self.send(self.active.incremental_alter_configs, retention(value), **options)

    async def grow(self, **options: object) -> list[ErrorCode]:
        more = MorePartitions(name="orders", num_partitions=2)
        return await self.send(self.active.create_partitions, more, **options)

    async def move(self, to: tuple[int, ...] = (2, 3), **options: object) -> list[ErrorCode]:
        move = Reassignment("orders", 0, nodes(*to) or None)
        return await self.send(self.active.alter_partition_reassignments, move, **options)

    async def delete(self, **options: object) -> list[ErrorCode]:
        return await self.send(self.active.delete_topics, "orders", **options)


Change = Callable[..., Awaitable[list[ErrorCode]]]
CONDITIONAL = Orders.configure, Orders.grow, Orders.move, Orders.delete


@pytest.fixture
async def orders() -> Orders:
    world = Orders()
    world.lead()
    for broker in (1, 2, 3):
        await world.serving(broker)
    await world.create_anew()
    return world


@pytest.mark.parametrize("change", CONDITIONAL)
@pytest.mark.parametrize("other", [Orders.configure, Orders.grow, Orders.move, Orders.create_anew])
async def test_each_change_refuses_each_stale_one(
    orders: Orders, other: Change, change: Change
) -> None:
    read_at = orders.offset
    assert await other(orders) == DONE
    changed_at = orders.offset
    assert await change(orders, if_unchanged_since=read_at) == CONFLICT
    assert orders.offset == changed_at
    assert await change(orders, if_unchanged_since=changed_at) != CONFLICT


async def test_the_offset_of_a_change_excludes_those_committed_with_it(orders: Orders) -> None:
    """Otherwise `committed_offset` would not be safe as the next condition."""
    alter = orders.active.incremental_alter_configs
    first = asyncio.create_task(alter((retention("5"),), CAUSE, DEADLINE_MS))
    await run_ready_tasks()
    assert not first.done()
    _, second_offset = await orders.committed(alter((retention("6"),), CAUSE, DEADLINE_MS))
    _, first_offset = await first
    assert await orders.delete(if_unchanged_since=first_offset) == CONFLICT
    assert await orders.delete(if_unchanged_since=second_offset) == DONE


async def test_a_cancellation_counts(orders: Orders) -> None:
    await orders.move()
    read_at = orders.offset
    assert await orders.move(to=()) == DONE
    assert await orders.delete(if_unchanged_since=read_at) == CONFLICT


async def test_elections_isrs_and_the_completion_of_a_move_do_not_count(orders: Orders) -> None:
    await orders.move()
    read_at = orders.offset
    active = orders.active
    orders.clock.now_ms += 2 * LEASE_MS  # An election waits until no former lease can be left.
    await orders.committed(active.elect_leaders(ElectionType.PREFERRED, None, CAUSE, DEADLINE_MS))
    leader = active.metadata.image.brokers[orders.partition.leader]
    assert leader.broker_id == 2
    change = IsrChange(
        topic_id=active.metadata.image.topics.by_name["orders"],
        partition=0,
        leader_epoch=orders.partition.leader_epoch,
        partition_epoch=orders.partition.partition_epoch,
        new_isr=tuple(IsrMember(broker_id=broker) for broker in nodes(1, 2, 3)),
    )
    await orders.committed(
        active.alter_partition(leader.broker_id, leader.broker_epoch, (change,), DEADLINE_MS)
    )
    assert orders.partition.replicas == (2, 3)
    assert await orders.delete(if_unchanged_since=read_at) == DONE


@pytest.mark.parametrize("change", [Orders.configure, Orders.grow])
async def test_validation_checks_the_condition_and_does_not_count(
    orders: Orders, change: Change
) -> None:
    read_at = orders.offset
    assert await change(orders, if_unchanged_since=0, validate_only=True) == CONFLICT
    assert await change(orders, if_unchanged_since=read_at, validate_only=True) == DONE
    assert await change(orders, if_unchanged_since=read_at) == DONE


async def test_a_refused_item_does_not_count(orders: Orders) -> None:
    read_at = orders.offset
    assert await orders.configure("soon", if_unchanged_since=read_at) == [ErrorCode.INVALID_CONFIG]
    assert await orders.delete(if_unchanged_since=read_at) == DONE


@pytest.mark.parametrize("change", [Orders.configure, Orders.move])
async def test_the_present_values_count_only_with_a_condition(
    orders: Orders, change: Change
) -> None:
    await change(orders)
    read_at = orders.offset
    assert await change(orders) == DONE
    assert await change(orders, if_unchanged_since=read_at) == DONE
    assert await orders.delete(if_unchanged_since=read_at) == CONFLICT


async def test_items_of_one_request_do_not_conflict_with_each_other(orders: Orders) -> None:
    await orders.grow()
    read_at = orders.offset
    call = orders.active.alter_partition_reassignments
    moves = [Reassignment("orders", number, nodes(3, 2, 1)) for number in (0, 1)]
    assert await orders.send(call, *moves, if_unchanged_since=read_at) == 2 * DONE
    assert await orders.send(call, *moves, if_unchanged_since=read_at) == 2 * CONFLICT


async def test_a_conflict_concerns_only_its_topic_also_by_id(orders: Orders) -> None:
    read_at = orders.offset
    (created,), _ = await orders.committed(orders.create("new"))
    topics = created.topic_id, "orders"
    codes = await orders.send(orders.active.delete_topics, *topics, if_unchanged_since=read_at)
    assert codes == CONFLICT + DONE


@pytest.mark.parametrize("change", CONDITIONAL)
async def test_nothing_is_kept_of_a_deleted_topic(orders: Orders, change: Change) -> None:
    read_at = orders.offset
    await orders.delete()
    assert not orders.active.metadata.image.unchanged_since
    assert await change(orders, if_unchanged_since=read_at) == [
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    ]


@pytest.mark.parametrize("is_lost", [False, True])
async def test_an_uncommitted_change_counts_unless_it_is_lost(
    orders: Orders, is_lost: bool
) -> None:
    read_at = orders.offset
    first = asyncio.create_task(
        orders.active.incremental_alter_configs((retention("5"),), CAUSE, DEADLINE_MS)
    )
    await run_ready_tasks()
    assert orders.offset == read_at < orders.quorum.log_end.offset
    if is_lost:
        orders.lead()
        with pytest.raises(CommitUnknownError):
            await first
        assert await orders.delete(if_unchanged_since=read_at) == DONE
    else:
        assert await orders.delete(if_unchanged_since=read_at) == CONFLICT
        await first


@pytest.mark.parametrize("change", CONDITIONAL)
async def test_only_a_confirmed_leader_refuses_an_offset_beyond_its_log(
    orders: Orders, change: Change
) -> None:
    beyond = orders.offset + 1
    assert await refused(change(orders, if_unchanged_since=beyond)) is ErrorCode.OFFSET_OUT_OF_RANGE
    orders.quorum.is_cut_off = True
    with pytest.raises(UnreachableError):
        await change(orders, if_unchanged_since=beyond)


async def test_an_offset_after_a_record_of_the_quorum_is_in_the_log(orders: Orders) -> None:
    orders.quorum.append_control_record()
    orders.quorum.commit()
    assert await orders.configure(if_unchanged_since=orders.offset) == DONE
