"""Ctrl-C may come between any two lines of the thread that waits for an operation."""

import asyncio
import sys
import threading
from itertools import count
from types import FrameType, SimpleNamespace
from typing import Any, cast

import pytest

from klamm.local_cluster.harness import Harness, loop_in_thread
from tests.deadline import DEADLINE_S


def is_interrupted(loop: asyncio.AbstractEventLoop, at_step: int) -> bool:
    """Run an operation, and interrupt it at this step of the caller, if it has that many."""
    steps = count()
    before = sys.gettrace()

    def trace(_frame: FrameType, _event: str, _argument: object) -> Any:
        if next(steps) == at_step:
            raise KeyboardInterrupt
        return trace

    harness = cast("Harness", SimpleNamespace(loop=loop))
    work = asyncio.sleep(0)
    sys.settrace(trace)
    try:
        Harness.run(harness, work)
    except KeyboardInterrupt:
        return True
    finally:
        sys.settrace(before)
    return False


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # In a `__del__`.
@pytest.mark.filterwarnings("ignore:coroutine 'sleep' was never awaited")
def test_the_event_loop_goes_on_wherever_an_operation_is_interrupted() -> None:
    interrupted = []
    with loop_in_thread() as loop:
        for step in range(200):
            interrupted.append(is_interrupted(loop, step))
            goes_on = threading.Event()
            loop.call_soon_threadsafe(loop.call_later, 0.001, goes_on.set)
            assert goes_on.wait(DEADLINE_S), f"the event loop is blocked after step {step}"
    assert set(interrupted) == {True, False}
