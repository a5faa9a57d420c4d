"""Delayed responses: completed by an event or at their deadline, and then removed."""

import asyncio

import pytest

from broker.replica.purgatory import (
    EXPIRED_WAITS_MAX,
    PARKED_PARTITIONS_MAX,
    OffsetWait,
    OffsetWaits,
    ParkedFetch,
    ParkedProduce,
    Purgatory,
)
from klamm.common.errors import ErrorCode
from klamm.common.ids import Offset


def park(
    purgatory: Purgatory, waits: OffsetWaits, *offsets: int, timeout_ms: int = 60_000
) -> asyncio.Future[list[ErrorCode]]:
    settled: list[OffsetWait] = []
    loop = asyncio.get_running_loop()
    parked = ParkedProduce(purgatory, loop, timeout_ms, lambda: [wait.error for wait in settled])
    settled.extend(parked.wait_for(Offset(offset), waits) for offset in offsets)
    return parked.future


async def test_waits_are_completed_in_the_order_of_offsets() -> None:
    purgatory = Purgatory()
    waits = OffsetWaits()
    late = park(purgatory, waits, 9)
    early = park(purgatory, waits, 3)
    waits.complete_to(Offset(3), ErrorCode.NONE)
    assert await early == [ErrorCode.NONE]
    assert not late.done()
    waits.complete_all(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert await late == [ErrorCode.NOT_LEADER_OR_FOLLOWER]
    assert (purgatory.produce_count, len(waits)) == (0, 0)


async def test_each_partition_of_a_request_gets_its_own_result() -> None:
    purgatory = Purgatory()
    waits = OffsetWaits()
    both = park(purgatory, waits, 3, 9, timeout_ms=1)
    waits.complete_to(Offset(5), ErrorCode.NONE)
    assert await both == [ErrorCode.NONE, ErrorCode.REQUEST_TIMED_OUT]
    waits.complete_to(Offset(9), ErrorCode.NONE)
    assert (purgatory.produce_count, len(waits)) == (0, 0)


@pytest.mark.parametrize("clients", [50, 4 * EXPIRED_WAITS_MAX])
async def test_expired_waits_are_removed(clients: int) -> None:
    """The high watermark of a partition may not change for a long time while clients retry."""
    purgatory = Purgatory()
    waits = OffsetWaits()
    for _ in range(20):
        await asyncio.gather(*(park(purgatory, waits, 9, timeout_ms=0) for _ in range(clients)))
    assert len(waits) == 0
    assert len(waits._heap) <= 2 * EXPIRED_WAITS_MAX


async def test_many_events_cause_one_read() -> None:
    purgatory = Purgatory()
    readings: list[bool] = []

    def read(is_deadline: bool) -> str | None:
        readings.append(is_deadline)
        return "enough" if is_deadline else None

    parked = ParkedFetch(purgatory, asyncio.get_running_loop(), 20, read)
    for _ in range(3):
        parked.wake()
    await asyncio.sleep(0)
    assert readings == [False]
    assert await parked.future == "enough"
    await asyncio.sleep(0)
    assert (readings, purgatory.fetch_count) == ([False, True], 0)


async def test_woken_fetches_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """One client can have thousands of them wait for the same partition."""
    monkeypatch.setattr("broker.replica.purgatory.READ_S_MAX", 0.0)  # One in each iteration.
    purgatory = Purgatory()
    loop = asyncio.get_running_loop()
    readings = [0]

    def read(is_deadline: bool) -> bool:
        readings[0] += 1
        return True

    parked = [ParkedFetch(purgatory, loop, 60_000, read) for _ in range(9)]
    for fetch in parked:
        fetch.wake()
    while readings[0] < len(parked):
        before = readings[0]
        await asyncio.sleep(0)
        assert readings[0] <= before + 1, "others must be served in between"
    await asyncio.gather(*(fetch.future for fetch in parked))


async def test_an_error_of_a_delayed_read_is_returned_at_once() -> None:
    def broken(is_deadline: bool) -> None:
        raise RuntimeError("a bug")

    purgatory = Purgatory()
    loop = asyncio.get_running_loop()
    parked: ParkedFetch[None] = ParkedFetch(purgatory, loop, 60_000, broken)
    parked.wake()
    with pytest.raises(RuntimeError, match="a bug"):
        await parked.future
    assert purgatory.fetch_count == 0


def test_the_number_of_delayed_requests_is_limited() -> None:
    purgatory = Purgatory(produces_max=1, fetches_max=1)
    assert purgatory.can_park_produce()
    purgatory.produce_count = purgatory.fetch_count = 1
    assert not purgatory.can_park_produce()
    assert not purgatory.can_park_fetch()
    purgatory.fetch_count = 0
    assert purgatory.can_park_fetch(PARKED_PARTITIONS_MAX)
    purgatory.partition_count = 1
    assert not purgatory.can_park_fetch(PARKED_PARTITIONS_MAX)
