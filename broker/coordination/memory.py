"""Limits the memory that a coordinator spends on groups, offsets or transactional ids.

Each request that adds state increases an estimate of the memory in use. When the estimate reaches
the limit, the coordinator recounts, because state may have been deleted since. If there is still no
room, the request fails with COORDINATOR_NOT_AVAILABLE, which clients retry.

Only requests that add state are rejected, so existing members stay in their groups and keep
committing offsets. Large requests may fill only half of the memory, so that a few huge requests
cannot crowd out thousands of ordinary ones.
"""

from collections.abc import Callable

from klamm.common.clock import Clock
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.telemetry.logs import RateLimitedLogger, logger

BYTES_MAX = 256 * 1024 * 1024

LARGE_BYTES = 16 * 1024
"""A request that adds more than this may use only half of the memory."""

ENTRY_BYTES = 1_000
"""The estimated size of a group, member or transactional id, excluding what its client sent."""

PARTITION_BYTES = 250
"""The estimated size of one of their partitions, such as one with a committed offset."""

COUNT_AGAIN_MS = 5_000
"""The minimum time between two recounts, which take time proportional to the state."""


class CoordinatorMemory:
    """An estimate of the memory that the state of one coordinator takes."""

    def __init__(
        self, what: str, count: Callable[[], int], clock: Clock, bytes_max: int = BYTES_MAX
    ) -> None:
        """
        Args:
            what: The state, for log messages.
            count: Returns how many bytes it takes now.
        """
        self._what = what
        self._count = count
        self._clock = clock
        self._bytes_max = bytes_max
        self._used_bytes = bytes_max  # Unknown, so the first request triggers a count.
        """Removed state and loaded state are accounted for only at the next count."""
        self._counted_ms: int | None = None
        self._refusals = RateLimitedLogger(logger(__name__))

    def take(self, size_bytes: int) -> None:
        """Account for new state of this size.

        Raises:
            ApiError: COORDINATOR_NOT_AVAILABLE: There is no room.
        """
        if not size_bytes:
            return
        limit_bytes = self._bytes_max // (2 if size_bytes > LARGE_BYTES else 1)
        if self._used_bytes + size_bytes > limit_bytes:
            now_ms = self._clock.monotonic_ms()
            if self._counted_ms is None or now_ms - self._counted_ms >= COUNT_AGAIN_MS:
                self._used_bytes = self._count()
                self._counted_ms = now_ms
            if self._used_bytes + size_bytes > limit_bytes:
                why = f"{self._what} use {self._used_bytes} bytes, and the limit is {limit_bytes}"
                self._refusals.warning("a coordinator has reached its memory limit", reason=why)
                raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, why)
        self._used_bytes += size_bytes
