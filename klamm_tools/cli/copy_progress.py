"""Computes the progress and remaining time of the copies that `klamm reassign` started."""

from collections import deque
from collections.abc import Mapping
from typing import TYPE_CHECKING, NamedTuple

from klamm_tools.cli.output import duration, size

if TYPE_CHECKING:
    from klamm_tools.admin_client.reassignments import Replica

WINDOW_S = 60.0
"""Rates are averages over this time."""


class Sizes(NamedTuple):
    """The sizes of a partition and of its new replica, in bytes."""

    total: int
    copied: int


class _Sample(NamedTuple):
    time_s: float
    left_bytes: int
    fetched_bytes: int
    """Everything that the replicas have copied so far, even if retention has since deleted it."""


class CopyProgress:
    def __init__(self) -> None:
        self._sizes: dict[Replica, Sizes] = {}
        self._fetched_bytes = 0
        self._samples = deque[_Sample]()

    def observe(self, copying: Mapping["Replica", Sizes | None], now_s: float) -> str | None:
        """Take a sample, and describe the progress. None until a rate is known.

        Args:
            copying: The replicas that are not in sync yet. None if a broker did not tell a size.
            now_s: A monotonic time.
        """
        for replica, before in self._sizes.items():
            after = copying.get(replica, Sizes(before.total, before.total)) or before
            self._fetched_bytes += max(0, after.copied - before.copied)
            self._sizes[replica] = after
        for replica, sizes in copying.items():
            if sizes is not None and replica not in self._sizes:
                self._sizes[replica] = sizes
                self._samples.clear()  # It would look like growth.
        total_bytes = sum(sizes.total for sizes in self._sizes.values())
        left_bytes = sum(max(0, sizes.total - sizes.copied) for sizes in self._sizes.values())
        last = _Sample(now_s, left_bytes, self._fetched_bytes)
        self._samples.append(last)
        while len(self._samples) > 2 and self._samples[1].time_s <= now_s - WINDOW_S:
            self._samples.popleft()
        if len(self._samples) < 2 or not left_bytes:
            return None
        copied = f"Copied {size(total_bytes - left_bytes)} of {size(total_bytes)}"
        return copied + _estimate_text(self._samples[0], last)


def _estimate_text(first: _Sample, last: _Sample) -> str:
    span_s = last.time_s - first.time_s
    if last.fetched_bytes == first.fetched_bytes:
        return (
            f"; nothing in the last {duration(round(1_000 * span_s))}. If that lasts, check the "
            "new brokers' logs and free disk space, and raise any --throttle."
        )
    rate = f" at {size((last.fetched_bytes - first.fetched_bytes) / span_s)}/s"
    if last.left_bytes >= first.left_bytes:
        return (
            f"{rate}, but the partitions grow faster. At this rate the moves will not complete: "
            "if they are throttled, run the command again with a higher --throttle."
        )
    left_s = last.left_bytes * span_s / (first.left_bytes - last.left_bytes)
    return f"{rate}; about {duration(max(1_000, round(1_000 * left_s)))} left."
