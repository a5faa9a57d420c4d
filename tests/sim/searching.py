"""Runs a simulator with one seed after the other."""

import itertools
import random
import time
from collections import Counter
from collections.abc import Callable, Mapping

PROGRESS_S = 10.0
"""Interval at which `search` prints its progress."""


def search(run: Callable[[int], Mapping[str, int]], first: int | None, seconds: float) -> int:
    """Run seeds from `first` on, or from a random one, until one fails or the time is over. `run`
    returns counts of what has happened, which are summed up. Returns the exit code."""
    first = random.randrange(1 << 40) if first is None else first
    began = told = time.monotonic()
    counts: Counter[str] = Counter()
    for seed in itertools.count(first):
        now = time.monotonic()
        if now - told > PROGRESS_S or now - began > seconds:
            told = now
            sums = "".join(f"{count} {what}, " for what, count in counts.items())
            seeds = f"{seed - first} seeds from {first}"
            print(f"{now - began:6.0f} s  {seeds}, {sums}nothing found", flush=True)
        if now - began > seconds:
            break
        try:
            counts.update(run(seed))
        except AssertionError as error:
            print(error)
            return 1
    return 0
