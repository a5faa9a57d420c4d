"""No producer id is allocated twice, also by controllers on an older copy of their disks."""

import asyncio
from itertools import pairwise

import pytest

from controller.plan.producer_ids import BLOCK_IDS
from klamm.common.ids import NodeId
from tests.deadline import DEADLINE_MS
from tests.unit.controller.active.world import ActiveWorld

BROKER = NodeId(1)
YEAR_MS = 365 * 86_400_000


async def allocate(world: ActiveWorld) -> list[int]:
    """The first ids of three blocks that are requested at the same time."""
    epoch = world.active.metadata.image.brokers[BROKER].broker_epoch

    async def request() -> list[int]:
        calls = (world.active.allocate_producer_ids(BROKER, epoch, DEADLINE_MS) for _ in range(3))
        return sorted(block.first_producer_id for block in await asyncio.gather(*calls))

    return await world.committed(request())


async def allocate_from_copy(*, later_ms: int, seed: int) -> list[int]:
    """What a new leadership allocates this long after a copy that is the same in every call."""
    world = ActiveWorld(seed)
    world.lead()
    await world.register(BROKER)
    await allocate(world)
    world.quorum.elect(2)
    world.clock.wall_ahead_ms = later_ms
    world.lead()
    return await allocate(world)


async def test_each_start_from_a_copy_allocates_higher_ids() -> None:
    first = await allocate_from_copy(later_ms=100, seed=1)
    second = await allocate_from_copy(later_ms=200, seed=1)
    assert first[-1] + BLOCK_IDS <= second[0]


@pytest.mark.parametrize("later_ms", [0, -YEAR_MS, -100 * YEAR_MS, 1_000 * YEAR_MS])
async def test_with_a_wrong_clock_each_start_allocates_other_ids(later_ms: int) -> None:
    first = await allocate_from_copy(later_ms=later_ms, seed=1)
    second = await allocate_from_copy(later_ms=later_ms, seed=2)
    assert all(lower + BLOCK_IDS <= higher for lower, higher in pairwise(sorted(first + second)))
    assert max(first + second) < 2**53, "JavaScript would round them"


@pytest.mark.parametrize("later_ms", [100, -100])
async def test_a_leadership_skips_only_once(later_ms: int) -> None:
    first_ids = await allocate_from_copy(later_ms=later_ms, seed=1)
    assert [higher - lower for lower, higher in pairwise(first_ids)] == [BLOCK_IDS, BLOCK_IDS]
