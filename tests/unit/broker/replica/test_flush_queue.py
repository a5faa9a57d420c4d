"""How the logs of followers are flushed before they join the ISR."""

import asyncio
import threading
from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch

import pytest

from broker.replica import flushing
from broker.replica.flushing import FlushQueue
from klamm import node
from tests.deadline import DEADLINE_S, wait_until


async def test_who_asks_during_a_flush_gets_another_one() -> None:
    """A follower goes on fetching during its flush, and may then be elected."""
    queue = FlushQueue()
    may_end = threading.Event()
    data: Any = Mock(flush=Mock(side_effect=partial(may_end.wait, DEADLINE_S)))
    flushes_at_end: list[int] = []
    queue.add(data, Mock(), Mock())
    running = asyncio.create_task(queue.run())
    await wait_until(lambda: data.flush.called)
    queue.add(data, Mock(), lambda: flushes_at_end.append(data.flush.call_count))
    may_end.set()
    await wait_until(lambda: flushes_at_end)
    await node.cancel_and_wait([running])
    assert flushes_at_end == [2]


async def test_all_who_wait_for_a_failed_flush_are_told_after_one_attempt() -> None:
    queue = FlushQueue()
    data: Any = Mock(flush=Mock(side_effect=OSError("too many open files")))
    on_failure = Mock()
    on_ended = Mock()
    for _ in range(2):
        queue.add(data, on_failure, on_ended)
    running = asyncio.create_task(queue.run())
    await wait_until(lambda: on_ended.call_count == 2)
    await node.cancel_and_wait([running])
    assert (data.flush.call_count, on_failure.call_count) == (1, 2)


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
        await node.cancel_and_wait([running])
    assert sorted(ended) == list(range(len(logs)))
    assert {data.flush.call_count for data in logs} == {1}
    assert failures == [(1, error)]
    assert trips.call_count < len(logs) / 4


async def test_on_a_slow_disk_no_log_waits_for_a_whole_trip_and_none_is_left_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(flushing, "PARALLEL_FLUSHES", 1)
    times_s = count(step=2 * flushing.JOB_S)
    monkeypatch.setattr(flushing, "time", SimpleNamespace(monotonic=partial(next, times_s)))
    queue = FlushQueue()
    events: list[str] = []
    for name in "ab":
        data = Mock(flush=partial(events.append, f"flush {name}"))
        queue.add(data, Mock(), partial(events.append, f"tell {name}"))
    running = asyncio.create_task(queue.run())
    await wait_until(lambda: len(events) == 4)
    await node.cancel_and_wait([running])
    assert events == ["flush a", "tell a", "flush b", "tell b"]
