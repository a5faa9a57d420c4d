"""Measures the longest step of the event loop that one gRPC call causes on a controller.

Each call runs in a forked copy of a `WholeController`, so all calls find the same stored state. A
step is one callback of the loop, and is measured in user CPU time, which depends little on other
load and leaves out the page faults that follow a fork. Work in threads does not count, but the
decisions that follow from the call do. So does the replay of its records, as on a standby.
"""

import asyncio
import os
import pickle
import resource
import signal
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any, NamedTuple, NoReturn
from unittest.mock import patch

from controller.active.decisions import MetadataStateMachine
from tests.fuzz import whole_controller
from tests.fuzz.controller_requests import cluster
from tests.fuzz.largest_calls import USERS, LargeCall, State
from tests.fuzz.whole_controller import WholeController
from tests.sim import loop as simulated_loop

GIVE_UP_S = 10.0
"""A step is interrupted after this much CPU time, because it might otherwise run for hours."""

AFTERMATH_S = 0.05
"""For how much simulated time the measurement continues after the call."""


class Measurement(NamedTuple):
    call: str
    """What was sent, in a few words."""
    user: str
    longest_step_s: float
    status: str
    """The name of the gRPC status code, or else what went wrong."""


def measure(state: State, is_wanted: Callable[[LargeCall], bool] = bool) -> list[Measurement]:
    """Build a state, and then measure each of its wanted calls as each user."""

    async def use(controller: WholeController) -> list[Measurement]:
        await state.build(controller)
        return [
            await _in_fork(controller, call, user)
            for call in filter(is_wanted, state.calls(controller.image))
            for user in USERS
        ]

    # The check would replay the whole log, and other tests cover it.
    with patch.object(WholeController, "check"):
        return whole_controller.run(cluster().files.clone(), use)


async def _in_fork(controller: WholeController, call: LargeCall, user: str) -> Measurement:
    loop = asyncio.get_running_loop()
    reading, writing = os.pipe()
    if child := os.fork():
        os.close(writing)
        return Measurement(call.label, user, *_result_of(child, reading))

    def finish(longest_step_s: float, status: str) -> NoReturn:
        os.write(writing, pickle.dumps((longest_step_s, status)))
        os._exit(0)

    def give_up(_signal: int, frame: FrameType | None) -> None:
        functions = [summary.name for summary in traceback.extract_stack(frame, limit=8)]
        finish(GIVE_UP_S, f"gave up in {' > '.join(functions)}")

    try:
        asyncio.events._set_running_loop(loop)  # asyncio forgets it in a child process.
        signal.signal(signal.SIGVTALRM, give_up)
        with (
            _timed_steps() as steps_s,
            patch.object(MetadataStateMachine, "_proposed_view", _no_view),
        ):
            await asyncio.sleep(0)  # The current step began before the timer was in place.
            made = await controller.call(call.method, call.request, host=USERS[user])
            await asyncio.sleep(AFTERMATH_S)
        finish(max(steps_s), made.code.name)
    except BaseException as error:
        finish(GIVE_UP_S, f"failed with {error!r:.200}")


def _result_of(child: int, pipe_descriptor: int) -> Any:
    """Wait for a child process. Blocking the loop meanwhile keeps the state unchanged."""
    with os.fdopen(pipe_descriptor, "rb") as pipe:
        result = pipe.read()
    os.waitpid(child, 0)
    return pickle.loads(result)


def _no_view(*_: object) -> None:
    """Make the leader replay its own records, as a standby has to."""


@contextmanager
def _timed_steps() -> Iterator[list[float]]:
    """Collect the CPU time of each step, without the work that a real loop would give a thread."""
    steps_s: list[float] = []
    in_threads_s = 0.0
    run_step = asyncio.Handle._run
    run_in_thread = simulated_loop._attempt

    def timed_step(handle: asyncio.Handle) -> None:
        signal.setitimer(signal.ITIMER_VIRTUAL, GIVE_UP_S)
        began_s = _cpu_s() - in_threads_s
        run_step(handle)
        steps_s.append(_cpu_s() - in_threads_s - began_s)

    def timed_thread(*arguments: Any) -> Any:
        nonlocal in_threads_s
        began_s = _cpu_s()
        result = run_in_thread(*arguments)
        in_threads_s += _cpu_s() - began_s
        return result

    with (
        patch.object(asyncio.Handle, "_run", timed_step),
        patch.object(simulated_loop, "_attempt", timed_thread),
    ):
        yield steps_s


def _cpu_s() -> float:
    return resource.getrusage(resource.RUSAGE_SELF).ru_utime
