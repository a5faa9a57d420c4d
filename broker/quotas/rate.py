"""Measures a rate over a sliding window, like Kafka's Rate and SampledStat.

    │ 1 s │ 1 s │ … │ 1 s │ now     eleven samples (quota.window.num)
    └── each sample stores its start time and the total recorded in it

After an idle period, the rate is still averaged over ten full samples. A client can therefore use
ten seconds' worth of its quota in one burst.
"""

from collections import deque
from typing import Generic, NamedTuple, TypeVar

from klamm.metadata.quotas import throttle_ms

RATES_MAX = 10_000
"""The maximum number of clients whose rates are kept."""


class Windows(NamedTuple):
    """The number and length of the samples."""

    samples: int = 11
    size_ms: int = 1_000


class Rate:
    """The samples of one client."""

    __slots__ = ("_samples", "_windows", "total")

    def __init__(self, windows: Windows) -> None:
        self.total = 0.0
        """The sum of all samples, as of the last call that passed a time."""
        self._windows = windows
        self._samples: deque[tuple[int, float]] = deque()
        """When each sample began, in ms, and its sum."""

    def record(self, amount: float, now_ms: int) -> None:
        self.drop_old_samples(now_ms)
        if self._samples and now_ms - self._samples[-1][0] < self._windows.size_ms:
            began_ms, previous_total = self._samples.pop()
            self._samples.append((began_ms, previous_total + amount))
        else:
            self._samples.append((now_ms, amount))
        self.total += amount

    def drop_old_samples(self, now_ms: int) -> None:
        """Drop samples that are too old."""
        since_ms = now_ms - self._windows.samples * self._windows.size_ms
        while self._samples and self._samples[0][0] <= since_ms:
            self.total -= self._samples.popleft()[1]
        if not self._samples:
            self.total = 0.0  # Removes rounding errors.

    def wait_ms(self, limit: float, now_ms: int, extra: float = 0.0) -> int:
        """Return how many ms it takes for the rate, including `extra`, to drop to `limit` per
        second, or 0 if it already has."""
        return throttle_ms(extra - self.remaining(limit, now_ms), limit)

    def remaining(self, limit: float, now_ms: int) -> float:
        """Returns how much more is allowed by `limit` per second; negative if the rate is over
        it."""
        self.drop_old_samples(now_ms)
        began_ms = self._samples[0][0] if self._samples else now_ms
        elapsed_ms = max(now_ms - began_ms, 0)
        full_windows = elapsed_ms // self._windows.size_ms
        elapsed_ms += max(0, self._windows.samples - 1 - full_windows) * self._windows.size_ms
        return limit * max(elapsed_ms, self._windows.size_ms) / 1_000 - self.total


Key = TypeVar("Key")


class Rates(Generic[Key]):
    """The rates of many clients. If there are too many, those with the lowest usage are dropped."""

    def __init__(self, windows: Windows) -> None:
        self._windows = windows
        self._by_key: dict[Key, Rate] = {}

    def get_or_create(self, key: Key, now_ms: int) -> Rate:
        rate = self._by_key.get(key)
        if rate is None:
            if len(self._by_key) >= RATES_MAX:
                self._evict(now_ms)
            rate = self._by_key[key] = Rate(self._windows)
        return rate

    def _evict(self, now_ms: int) -> None:
        for rate in self._by_key.values():
            rate.drop_old_samples(now_ms)
        by_usage = sorted(self._by_key.items(), key=lambda owner_and_rate: -owner_and_rate[1].total)
        self._by_key = {key: rate for key, rate in by_usage[: RATES_MAX // 2] if rate.total}
