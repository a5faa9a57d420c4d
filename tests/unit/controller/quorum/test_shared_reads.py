"""Concurrent reads of a standby share requests for the read index."""

import asyncio
import gc

import pytest

from controller.quorum.shared_reads import SharedReads
from klamm.common.ids import Offset
from tests.deadline import wait_until


class Standby:
    """Reads, and the requests that they cause. The test responds in the leader's place."""

    def __init__(self) -> None:
        self.responses: list[asyncio.Future[Offset | None]] = []
        self._shared = SharedReads(self._request)

    def _request(self) -> asyncio.Future[Offset | None]:
        self.responses.append(asyncio.get_running_loop().create_future())
        return self.responses[-1]

    async def start_read(self) -> asyncio.Task[Offset | None]:
        """Return a read that has already joined a request."""
        started = asyncio.Event()

        async def read() -> Offset | None:
            started.set()
            return await self._shared.read_index()

        task = asyncio.create_task(read())
        await started.wait()
        return task

    async def request(self, number: int) -> asyncio.Future[Offset | None]:
        """Wait until this request has begun, and return the future of its response."""
        await wait_until(lambda: len(self.responses) > number)
        return self.responses[number]


async def test_reads_that_arrive_during_a_request_share_the_next_one() -> None:
    standby = Standby()
    first = await standby.start_read()
    response = await standby.request(0)
    later = [await standby.start_read() for _ in range(10)]
    assert len(standby.responses) == 1
    response.set_result(Offset(10))
    (await standby.request(1)).set_result(Offset(11))
    assert await asyncio.gather(first, *later) == [10] + [11] * 10
    assert len(standby.responses) == 2


async def test_cancelled_reads_do_not_affect_the_others() -> None:
    standby = Standby()
    first = await standby.start_read()
    response = await standby.request(0)
    before_request, during_request, patient = [await standby.start_read() for _ in range(3)]
    first.cancel()
    before_request.cancel()
    await asyncio.wait([first, before_request])
    response.set_result(Offset(10))
    response = await standby.request(1)
    during_request.cancel()
    await asyncio.wait([during_request])
    response.set_result(Offset(11))
    assert await patient == 11


async def test_an_error_reaches_only_the_reads_of_its_request() -> None:
    standby = Standby()
    first = await standby.start_read()
    response = await standby.request(0)
    second = await standby.start_read()
    response.set_exception(RuntimeError("a bug"))
    with pytest.raises(RuntimeError, match="a bug"):
        await first
    (await standby.request(1)).set_result(Offset(11))
    assert await second == 11


async def test_abandoned_reads_do_not_accumulate_behind_a_request_that_hangs() -> None:
    standby = Standby()
    first = await standby.start_read()
    response = await standby.request(0)
    before = count_futures()
    for _ in range(100):
        read = await standby.start_read()
        read.cancel()
        await asyncio.wait([read])
    assert count_futures() < before + 10
    response.set_result(None)
    (await standby.request(1)).set_result(None)
    await first


def count_futures() -> int:
    gc.collect()
    return sum(issubclass(type(value), asyncio.Future) for value in gc.get_objects())
