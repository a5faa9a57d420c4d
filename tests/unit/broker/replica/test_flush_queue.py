"""The order in which the logs of followers are flushed before they join the ISR."""

import asyncio
from functools import partial
from typing import Any
from unittest.mock import Mock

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
