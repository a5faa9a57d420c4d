"""Tells lasting conditions from brief ones, for a command that polls the cluster."""

from collections.abc import Hashable, Iterable
from typing import Generic, TypeVar

Condition = TypeVar("Condition", bound=Hashable)


class Debouncer(Generic[Condition]):
    """Reports each condition once, when it has held for `duration_s` without interruption."""

    def __init__(self, duration_s: float) -> None:
        self._duration_s = duration_s
        self._since_s: dict[Condition, float] = {}
        self._reported: set[Condition] = set()

    def observe(self, conditions: Iterable[Condition], now_s: float) -> list[Condition]:
        """Take all the conditions that hold at this monotonic time, and return those to report."""
        self._since_s = {condition: self._since_s.get(condition, now_s) for condition in conditions}
        lasting = [
            condition
            for condition, since_s in self._since_s.items()
            if now_s - since_s >= self._duration_s
        ]
        new = [condition for condition in lasting if condition not in self._reported]
        self._reported = set(lasting)
        return new
