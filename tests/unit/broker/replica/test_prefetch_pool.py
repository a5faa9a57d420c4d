"""The order and the limits of loads. tests/unit/broker/api/test_prefetching.py has the requests."""

import asyncio
import threading
from collections.abc import Iterator

import pytest

from broker.replica import prefetch_pool
from broker.replica.prefetch_pool import THREADS, Lane, PrefetchPool, TrialRead
from klamm.storage.page_cache import NotCachedError
from tests.clock import FakeClock
from tests.deadline import DEADLINE_S, wait_until


def missing(times: int, rehearsed: list[int], number: int = 0) -> TrialRead:
    """A read that misses the cache so many times. Each trial read adds `number` to `rehearsed`."""

    def rehearse() -> None:
        rehearsed.append(number)
        if rehearsed.count(number) <= times:
            raise NotCachedError(iter([None]))

    return rehearse


async def test_a_read_keeps_its_thread_until_it_has_all_that_it_needs() -> None:
    """Otherwise none of a thousand reads would end before each had had nearly all its loads."""
    loads = PrefetchPool(FakeClock())
    rehearsed: list[int] = []
    reads = [missing(3, rehearsed, number) for number in range(3 * THREADS)]
    assert all(await asyncio.gather(*(loads.load(read, Lane.REPLAYS) for read in reads)))
    before_next = rehearsed[: rehearsed.index(THREADS)]
    assert max(map(before_next.count, range(THREADS))) == 4


async def test_a_cancelled_read_frees_its_thread_when_the_disk_has_responded() -> None:
    loads = PrefetchPool(FakeClock())
    is_working = threading.Event()
    began: list[None] = []

    def load() -> Iterator[None]:
        began.append(None)
        is_working.wait(DEADLINE_S)
        yield

    def rehearse() -> None:
        raise NotCachedError(load())

    cancelled = [asyncio.create_task(loads.load(rehearse, Lane.REPLAYS)) for _ in range(THREADS)]
    await wait_until(lambda: len(began) == THREADS)
    for task in cancelled:
        task.cancel()
    rehearsed: list[int] = []
    later = asyncio.create_task(loads.load(missing(1, rehearsed), Lane.REPLAYS))
    await asyncio.wait(cancelled)
    was_rehearsed = bool(rehearsed)
    is_working.set()
    assert not was_rehearsed
    assert await asyncio.wait_for(later, DEADLINE_S)


@pytest.mark.slow
async def test_a_reader_that_is_turned_away_repeatedly_is_woken_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A fetch that is woken asks again for all its partitions, so the wake-ups would multiply."""
    monkeypatch.setattr(prefetch_pool, "BACKGROUND_MAX", 0)
    loads = PrefetchPool(FakeClock())
    for _ in range(2):
        woken: list[bool] = []
        last: list[bool] = []
        for key in range(5):
            loads.begin(key, missing(1, []), Lane.REPLAYS, woken.append)
        loads.begin("last", missing(1, []), Lane.REPLAYS, last.append)
        await wait_until(last.__len__)
        assert woken == [True]
