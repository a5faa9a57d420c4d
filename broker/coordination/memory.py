"""Limits the memory that a coordinator spends on groups, offsets or transactional ids.

Most of this state is left over from clients that have gone, and stays for a week. Leftovers must
not stop the clients that are still running, so there are two thresholds:

    the configured limit    no new groups or transactional ids
    three times as much     nothing is added to existing ones either

Leftovers stop growing at the first. If a broker then takes over the partitions of another that was
just as full, its existing groups and producers still have the size of the limit to work with. The
second threshold is the hard bound against clients that keep adding members, offsets or partitions.

A request that finds no room fails with COORDINATOR_NOT_AVAILABLE, which clients retry. Requests
that add nothing are never rejected, so members can always leave, and transactions can always end.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum
from itertools import islice
from typing import Literal

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.time_slices import TimeSlices
from klamm.config.dynamic_keys import DynamicConfig
from klamm.telemetry import metrics
from klamm.telemetry.logs import RateLimitedLogger, logger

LARGE_BYTES = 16 * 1024
"""A request that adds more than this must leave an eighth of the limit free, so that a few huge
requests cannot crowd out thousands of ordinary ones. The alert fires before that matters."""

ENTRY_BYTES = 1_000
"""The estimated size of a group, member or transactional id, excluding what its client sent."""

PARTITION_BYTES = 250
"""The estimated size of one of their partitions, such as one with a committed offset."""

COUNT_PAUSE_S = 5.0
"""The time between two counts while requests add state. A count looks at all of the state."""
IDLE_COUNT_PAUSE_S = 60.0
"""The time between two counts while no request adds state."""
ENTRIES_PER_STEP = 50
"""How many groups or transactional ids are counted without a chance for other work to run."""


class Owner(Enum):
    """The group or transactional id that a request adds state to. Each value is the multiple of the
    limit up to which such requests are accepted."""

    NEW = 1
    EXISTING = 3


class CoordinatorMemory:
    """An estimate of the memory that the state of one coordinator takes.

    Requests increase the estimate. Deleted state, loaded state and the assignments that the
    coordinator computes are noticed at the next count.
    """

    def __init__(
        self,
        coordinator: Literal["group", "transaction"],
        sizes: Callable[[], Iterator[int]],
        config: DynamicConfig,
    ) -> None:
        """
        Args:
            coordinator: The coordinator's name in metrics and messages.
            sizes: Yields the size in bytes of each group or transactional id. The state may change
                between two of them.
            config: Has the limit.
        """
        self._coordinator = coordinator
        self._sizes = sizes
        self._config = config
        self._used_bytes = 0
        self._reservation_requested = asyncio.Event()
        self._rejection_log = RateLimitedLogger(logger(__name__))

    def reserve(self, size_bytes: int, owner: Owner) -> None:
        """Account for new state of this size.

        Raises:
            ApiError: COORDINATOR_NOT_AVAILABLE: There is no room.
        """
        if not size_bytes:
            return
        self._reservation_requested.set()
        limit_bytes = self._config.coordinator_memory_bytes
        spare_bytes = limit_bytes // 8 if size_bytes > LARGE_BYTES else 0
        if self._used_bytes + size_bytes + spare_bytes > owner.value * limit_bytes:
            why = (
                f"the {self._coordinator} coordinator uses {self._used_bytes} bytes and has no "
                f"room for {size_bytes} more, with klamm.coordinator.memory.bytes={limit_bytes}"
            )
            self._rejection_log.warning(
                "a coordinator has reached its memory limit; raise the limit, or remove unused "
                "groups or transactional ids",
                reason=why,
            )
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, why)
        self._used_bytes += size_bytes

    async def run(self) -> None:
        """Keep the estimate and its gauges up to date, until cancelled."""
        while True:
            self._reservation_requested.clear()
            await self.count()
            await asyncio.sleep(COUNT_PAUSE_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(IDLE_COUNT_PAUSE_S - COUNT_PAUSE_S):
                    await self._reservation_requested.wait()

    async def count(self) -> None:
        """Replace the estimate with the size of the current state."""
        time_slices = TimeSlices()
        before_bytes = self._used_bytes
        counted_bytes = 0
        sizes = self._sizes()
        while chunk := list(islice(sizes, ENTRIES_PER_STEP)):
            counted_bytes += sum(chunk)
            await time_slices.wait()
        # The count may have missed what requests have added in the meantime.
        self._used_bytes += counted_bytes - before_bytes
        metrics.BROKER_COORDINATOR_MEMORY.labels(self._coordinator).set(counted_bytes)
        metrics.BROKER_COORDINATOR_MEMORY_LIMIT.set(self._config.coordinator_memory_bytes)
