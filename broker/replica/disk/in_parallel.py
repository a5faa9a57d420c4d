"""Runs the same blocking operation for many partitions in parallel threads."""

from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")

THREADS_MAX = 16
"""How many partitions are flushed in parallel. Disks handle concurrent syncs better than sequential
ones."""


def in_parallel(work: Callable[[Item], Result], items: Iterable[Item]) -> list[Result]:
    """Call `work` for each item, in threads. The first error is raised once all have finished."""
    with ThreadPoolExecutor(THREADS_MAX, thread_name_prefix="partitions") as threads:
        return list(threads.map(work, items))
