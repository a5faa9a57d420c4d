"""Long work leaves the event loop to others, and short work is not delayed."""

import asyncio
from itertools import pairwise

import pytest

from klamm.common import event_loop, time_slices
from klamm.common.time_slices import TIME_SLICE_MS, TimeSlices
from tests.clock import use_up_a_turn
from tests.deadline import DEADLINE_S


async def test_short_work_does_not_yield(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time_slices, "TIME_SLICE_MS", 1_000 * DEADLINE_S)
    happened: list[str] = []
    asyncio.get_running_loop().call_soon(happened.append, "other work")
    shared = TimeSlices()
    for _ in range(100):
        await shared.wait()
    assert not happened


@pytest.mark.parametrize("task_count", [1, 10])
async def test_one_long_piece_runs_in_an_iteration(task_count: int) -> None:
    """Otherwise a hundred long requests would delay others a hundred times as long."""
    shared = TimeSlices()
    happened: list[str] = []

    async def work() -> None:
        for _ in range(3):
            await shared.wait()
            use_up_a_turn()
            happened.append("piece")
            asyncio.get_running_loop().call_soon(happened.append, "other work")

    await asyncio.gather(*(work() for _ in range(task_count)))
    assert happened == ["piece", "other work"] * 3 * task_count


async def test_tasks_take_turns_in_order_although_one_is_cancelled() -> None:
    shared = TimeSlices()
    order: list[int] = []

    async def work(number: int) -> None:
        for _ in range(3):
            await shared.wait()
            use_up_a_turn()
            order.append(number)

    async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as group:
        tasks = [group.create_task(work(number)) for number in range(4)]
        await asyncio.sleep(0)
        tasks[1].cancel()
    assert sorted(order) == [0, 0, 0, 2, 2, 2, 3, 3, 3]
    assert all(one != other for one, other in pairwise(order[1:]))


def test_the_longest_step_is_measured_in_cpu_time() -> None:
    async def work() -> None:
        await asyncio.sleep(0)
        event_loop.reset_longest_step()
        for _ in range(4):
            use_up_a_turn()
        await asyncio.sleep(0)
        await asyncio.sleep(0)

    with asyncio.Runner(loop_factory=event_loop.new_event_loop) as runner:
        runner.run(work())
    assert event_loop.longest_step_s() >= 4 * TIME_SLICE_MS / 1_000
    event_loop.reset_longest_step()
    assert event_loop.longest_step_s() == 0
