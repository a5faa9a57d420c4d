"""Divides the work of a command into parts, and keeps track of how far it has got."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, TypeVar

from klamm.common.errors import ApiError

T = TypeVar("T")

PART_ITEMS_MAX = 1_000
"""The topics, groups or other items in one request. Klamm's controllers accept no more at once."""

CONCURRENT_MAX = 16
"""How many requests are sent at once if each has room for only one item."""


@dataclass(slots=True)
class _Activity:
    """The same work for many items."""

    title: str
    items: list[Any]
    name_of: Callable[[Any], str]
    finished: int = 0
    """How many items were in the parts that are finished."""
    begun: int = 0
    outcomes: dict[Any, ApiError | None] = field(default_factory=dict)

    def report(self) -> str:
        """What to say if the work stops now. Empty if the error says all that is known."""
        total = len(self.items)
        if total == 1 or not (self.outcomes or self.begun < total or self.finished):
            return ""
        if not self.outcomes:
            return f"Stopped {self.title} after {self.finished:,} of {total:,}."
        done = [self.name_of(item) for item, error in self.outcomes.items() if error is None]
        refused = [
            f"{self.name_of(item)} ({error.code.name})"
            for item, error in self.outcomes.items()
            if error
        ]
        unknown = [
            self.name_of(item) for item in self.items[: self.begun] if item not in self.outcomes
        ]
        sentences = [f"Stopped {self.title}: {len(done):,} of {total:,} are done."]
        for label, names in (("Done", done), ("Refused", refused), ("Outcome unknown", unknown)):
            if names:
                sentences.append(f"{label}: {', '.join(sorted(names))}.")
        if self.begun < total:
            sentences.append(f"The other {total - self.begun:,} were not tried.")
        return " ".join(sentences)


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
        self._activity: _Activity | None = None

    @property
    def unfinished(self) -> str:
        """What was done, if the job has stopped in the middle of some work."""
        return "" if self._activity is None else self._activity.report()

    def timeout(self, timeout_s: float) -> asyncio.Timeout:
        """The context in which the job runs."""
        self._timeout = asyncio.timeout(timeout_s)
        self._timeout_s = timeout_s
        return self._timeout

    def parts(
        self,
        items: Iterable[T],
        activity: str,
        size: int = PART_ITEMS_MAX,
        name_of: Callable[[T], str] = str,
    ) -> Iterator[list[T]]:
        """Yield the items in parts. A part is finished when the caller asks for the next one.

        Do not call this in a loop that retries, which would then never time out.

        Args:
            activity: Such as "deleting topics".
            name_of: Names an item in `unfinished`.
        """
        current = self._activity = _Activity(activity, list(items), name_of)
        total = len(current.items)
        while current.finished < total:
            current.begun = min(current.finished + size, total)
            if total > size:
                self._show(
                    f"{activity[0].upper()}{activity[1:]}: {current.finished:,} of {total:,}"
                )
            try:
                yield current.items[current.finished : current.begun]
            finally:
                self._show("")
            current.finished = current.begun
            self._restart_timeout()
        self._activity = None

    def record(self, item: object, error: ApiError | None) -> None:
        """Note that a change to an item of the current part was made, or refused."""
        if self._activity is not None:
            self._activity.outcomes[item] = error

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
