"""A request that writes nothing is a read: a former leader must not respond to it."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any
from unittest.mock import AsyncMock

import pytest

from controller.plan.configs import Alteration, AlterResource, Operation
from controller.plan.topics import NewTopic
from klamm.common.errors import ApiError, NotControllerError, UnreachableError
from klamm.common.ids import Epoch, NodeId, Offset
from klamm.metadata.records import ResourceType
from tests.deadline import DEADLINE_MS
from tests.unit.controller.active.world import CAUSE, ActiveWorld, run_ready_tasks

Request = Callable[[ActiveWorld], Coroutine[Any, Any, object]]


def set_retention(world: ActiveWorld) -> Coroutine[Any, Any, object]:
    alteration = Alteration(key="retention.ms", operation=Operation.SET, value="1000")
    resource = AlterResource(
        resource_type=ResourceType.TOPIC, resource_name="a", alterations=(alteration,)
    )
    return world.active.incremental_alter_configs((resource,), CAUSE, DEADLINE_MS)


READS: dict[str, Request] = {
    "a value that is set already": set_retention,
    "an error of an item": lambda world: world.create("a"),
    "an error of the call": lambda world: world.active.unregister_broker(
        NodeId(9), CAUSE, DEADLINE_MS
    ),
    "a validation": lambda world: world.active.create_topics(
        (NewTopic(name="b"),), CAUSE, DEADLINE_MS, validate_only=True
    ),
    "a call of a broker": lambda world: world.active.alter_partition(
        NodeId(1), Offset(999), (), DEADLINE_MS
    ),
}


@pytest.fixture
async def world() -> ActiveWorld:
    made = ActiveWorld()
    made.lead()
    made.clock.now_ms += 1_000  # The leases from a former leader have ended.
    await made.serving(1)
    await made.committed(made.create("a"))
    await made.committed(set_retention(made))
    return made


@pytest.mark.parametrize("read", READS.values(), ids=READS)
async def test_a_request_that_writes_nothing_needs_a_majority(
    world: ActiveWorld, read: Request
) -> None:
    end = world.quorum.log_end
    with suppress(ApiError):
        await read(world)
    world.quorum.is_cut_off = True
    with pytest.raises(UnreachableError):
        await read(world)
    assert world.quorum.log_end == end


async def test_a_heartbeat_needs_no_majority(world: ActiveWorld) -> None:
    epoch = await world.register(2)
    world.quorum.is_cut_off = True
    assert (await world.beat(NodeId(2), epoch, epoch + 1, stop=True)).should_shut_down


async def test_an_error_is_not_based_on_records_that_are_then_lost(world: ActiveWorld) -> None:
    await world.register(2)
    first = asyncio.ensure_future(world.active.unregister_broker(NodeId(2), CAUSE, DEADLINE_MS))
    await run_ready_tasks()
    second = asyncio.ensure_future(world.active.unregister_broker(NodeId(2), CAUSE, DEADLINE_MS))
    await run_ready_tasks()
    world.quorum.elect(2)
    await asyncio.wait((first, second))
    assert first.exception() is not None
    assert isinstance(second.exception(), NotControllerError), "broker 2 is still registered"


async def test_a_report_of_lost_replicas_that_changes_nothing_needs_a_majority(
    world: ActiveWorld,
) -> None:
    epoch = await world.register(2)
    world.quorum.is_cut_off = True
    with pytest.raises(UnreachableError):
        await world.active.report_lost_replicas(NodeId(2), epoch, (), (), DEADLINE_MS)


@pytest.mark.parametrize("topic", ["a", "b"], ids=["a read", "a write"])
async def test_a_decision_counts_only_in_the_epoch_of_its_state(
    world: ActiveWorld, topic: str
) -> None:
    """The controller was deposed and elected again, but its state machine has not heard yet."""
    world.quorum.epoch = Epoch(world.quorum.epoch + 2)
    with pytest.raises(NotControllerError):
        await world.committed(world.create(topic))


async def test_a_voter_change_without_effect_does_not_move_the_offset_of_reads_back(
    world: ActiveWorld,
) -> None:
    await world.active.metadata.append_between_decisions(
        AsyncMock(return_value=Offset(1)), DEADLINE_MS
    )
    _, offset = await world.create("a")
    assert offset == world.quorum.high_watermark


@pytest.mark.parametrize("next_leader", [1, 2])
async def test_reads_do_not_wait_for_a_voter_change_that_was_lost_in_an_election(
    world: ActiveWorld, next_leader: int
) -> None:
    async def append() -> Offset:
        lost_end = Offset(world.quorum.log_end.offset + 10)
        world.quorum.elect(next_leader)
        return lost_end

    await world.active.metadata.append_between_decisions(append, DEADLINE_MS)
    if not world.active.metadata.active:
        world.lead()
    _, offset = await world.committed(world.create("a"))
    assert offset == world.quorum.high_watermark
