"""The order in which the logs of followers are flushed before they join the ISR."""

import asyncio
from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch

import pytest

from broker.replica import flushing
from broker.replica.flushing import FlushQueue
from klamm.common import node
from tests.deadline import wait_until


async def test_a_log_for_which_writes_may_wait_is_flushed_before_the_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(flushing, "FLUSHES_AT_ONCE", 1)
    queue = FlushQueue()
    ended: list[str] = []
    for name, priority in (("first", 0), ("second", 0), ("awaited", 1)):
        queue.add(Mock(), Mock(), partial(ended.append, name), priority)
    running = asyncio.create_task(queue.run())
    await wait_until(lambda: len(ended) == 3)
    await node.end([running])
    assert ended == ["awaited", "first", "second"]


async def test_all_who_wait_for_a_failed_flush_are_told_after_one_attempt() -> None:
    queue = FlushQueue()
    data: Any = Mock(flush=Mock(side_effect=OSError("too many open files")))
    on_failure = Mock()
    on_ended = Mock()
    for _ in range(2):
        queue.add(data, on_failure, on_ended)
    running = asyncio.create_task(queue.run())
    await wait_until(lambda: on_ended.call_count == 2)
    await node.end([running])
    assert (data.flush.call_count, on_failure.call_count) == (1, 1)


async def test_many_logs_share_a_trip_and_only_the_one_that_fails_is_told_so() -> None:
    queue = FlushQueue()
    error = OSError("too many open files")
    logs: list[Any] = [Mock() for _ in range(600)]
    logs[1].flush.side_effect = error
    failures: list[tuple[int, object]] = []
    ended: list[int] = []
    for number, data in enumerate(logs):
        on_failure = partial(lambda *failure: failures.append(failure), number)
        queue.add(data, on_failure, partial(ended.append, number))
    loop = asyncio.get_running_loop()
    with patch.object(loop, "run_in_executor", wraps=loop.run_in_executor) as trips:
        running = asyncio.create_task(queue.run())
        await wait_until(lambda: len(ended) >= len(logs))
        await node.end([running])
    assert sorted(ended) == list(range(len(logs)))
    assert {data.flush.call_count for data in logs} == {1}
    assert failures == [(1, error)]
    assert trips.call_count < len(logs) / 4


async def test_on_a_slow_disk_an_awaited_log_does_not_wait_for_a_whole_trip(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(flushing, "FLUSHES_AT_ONCE", 1)
    times_s = count(step=2 * flushing.TRIP_S)
    monkeypatch.setattr(flushing, "time", SimpleNamespace(monotonic=partial(next, times_s)))
    queue = FlushQueue()
    ended: list[str] = []

    def on_first_ended() -> None:
        ended.append("first")
        queue.add(Mock(), Mock(), partial(ended.append, "awaited"), priority=1)

    queue.add(Mock(), Mock(), on_first_ended)
    for name in ("second", "third"):
        queue.add(Mock(), Mock(), partial(ended.append, name))
    running = asyncio.create_task(queue.run())
    await wait_until(lambda: len(ended) == 4)
    await node.end([running])
    assert ended == ["first", "awaited", "second", "third"]


async def test_an_awaited_log_does_not_wait_for_a_large_one_behind_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(flushing, "FLUSHES_AT_ONCE", 1)
    queue = FlushQueue()
    events: list[str] = []
    queue.add(Mock(), Mock(), partial(events.append, "the awaited flush has ended"), priority=1)
    queue.add(Mock(flush=partial(events.append, "the large flush begins")), Mock())
    running = asyncio.create_task(queue.run())
    await wait_until(lambda: len(events) == 2)
    await node.end([running])
    assert events == ["the awaited flush has ended", "the large flush begins"]
