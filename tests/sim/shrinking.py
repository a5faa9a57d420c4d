"""Reduces a failing run to a smaller one that fails at the same check.

Any change to a run changes its whole history, so each attempt is made with several seeds. An
attempt is kept if it fails at the same check after no more steps.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from types import TracebackType
from typing import Generic, TypeVar

from tests.sim.model.monitor import NotAllowedError

SEEDS_PER_ATTEMPT = 6
RUNS_MAX = 400

R = TypeVar("R")

Place = tuple[str, str]
"""File and function of the check that failed."""


@dataclass(frozen=True, slots=True)
class Failure(Generic[R]):
    run: R
    """The run that failed, shortened to the time until the failure."""
    place: Place
    steps: int


def place_of(error: BaseException) -> Place:
    """The place where the error was first raised, or the check that a `NotAllowedError` names."""
    first = error.__cause__ or error
    if isinstance(first, NotAllowedError):
        return first.place
    traceback: TracebackType | None = first.__traceback__
    assert traceback is not None
    while traceback.tb_next is not None:
        traceback = traceback.tb_next
    code = traceback.tb_frame.f_code
    return code.co_filename, code.co_name


def shrink(
    run: R,
    fail: Callable[[R], Failure[R] | None],
    attempts: Callable[[R], Iterable[R]],
    with_seed: Callable[[R, int], R],
    *,
    runs_max: int = RUNS_MAX,
) -> R:
    """Find a smaller run that fails at the same check. Returns the smallest one found.

    Args:
        run: A run that fails.
        fail: Executes a run. Returns its failure, or None if it succeeds.
        attempts: Yields simplified variants of a run.
        with_seed: Returns a run with the seed of `run` plus a number.
        runs_max: Maximum number of runs to execute.
    """
    smallest = fail(run)
    assert smallest is not None, "it does not fail"
    is_smaller = True
    while is_smaller:
        is_smaller = False
        for attempt in attempts(smallest.run):
            for number in range(SEEDS_PER_ATTEMPT):
                if runs_max == 0:
                    return smallest.run
                runs_max -= 1
                found = fail(with_seed(attempt, number))
                if found and found.place == smallest.place and found.steps <= smallest.steps:
                    smallest = found
                    is_smaller = True
                    break
    return smallest.run
