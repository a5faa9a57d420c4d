"""Divides the work of a command into parts, and keeps track of how far it has got."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import TypeVar

T = TypeVar("T")

PART_ITEMS_MAX = 1_000
"""The topics, groups or other items in one request. Klamm's controllers accept no more at once."""

CONCURRENT_MAX = 16
"""How many requests are sent at once if each has room for only one item."""


class Job:
    """The work that one `KafkaClient` does."""

    def __init__(
        self, *, restarts_timeout: bool = False, show: Callable[[str], None] = lambda _: None
    ) -> None:
        """
        Args:
            restarts_timeout: Whether the timeout is for each part, and not for the whole job.
            show: Shows the progress in place of the previous text. "" removes it.
        """
        self._restarts_timeout = restarts_timeout
        self._show = show
        self._timeout: asyncio.Timeout | None = None
        self._timeout_s = 0.0
        self.unfinished = ""
        """What was done, if the job has stopped in the middle of some work."""

    def timeout(self, timeout_s: float) -> asyncio.Timeout:
        """The context in which the job runs."""
        self._timeout = asyncio.timeout(timeout_s)
        self._timeout_s = timeout_s
        return self._timeout

    def parts(
        self, items: Iterable[T], activity: str, size: int = PART_ITEMS_MAX
    ) -> Iterator[list[T]]:
        """Yield the items in parts. A part is finished when the caller asks for the next one.

        Do not call this in a loop that retries, which would then never time out.

        Args:
            activity: Such as "deleting topics".
        """
        all_items = list(items)
        self.unfinished = ""
        for start in range(0, len(all_items), size):
            part = all_items[start : start + size]
            if len(all_items) > size:
                self._show(f"{activity.capitalize()}: {start:,} of {len(all_items):,}")
                self.unfinished = _stopped(activity, all_items, start, start + len(part))
            try:
                yield part
            finally:
                self._show("")
            self.unfinished = ""
            self._restart_timeout()

    async def for_each(
        self, items: Iterable[T], activity: str, work: Callable[[T], Awaitable[object]]
    ) -> None:
        """Do `work` for each item, for several at once. After an error, this waits for the work
        that has begun, and raises the error."""
        for part in self.parts(items, activity, CONCURRENT_MAX):
            for outcome in await asyncio.gather(*map(work, part), return_exceptions=True):
                if isinstance(outcome, BaseException):
                    raise outcome

    def _restart_timeout(self) -> None:
        if self._restarts_timeout and self._timeout is not None and not self._timeout.expired():
            self._timeout.reschedule(asyncio.get_running_loop().time() + self._timeout_s)


def _stopped(activity: str, items: list[T], start: int, end: int) -> str:
    """What to say if the work stops between the items at `start` and `end`."""
    done = f"{start:,} of {len(items):,} are done"
    if start:
        done += f", from {items[0]} to {items[start - 1]}"
    return (
        f"Stopped {activity}: {done}. The next {end - start:,}, up to {items[end - 1]}, were in "
        f"progress, and {len(items) - end:,} were not tried."
    )
