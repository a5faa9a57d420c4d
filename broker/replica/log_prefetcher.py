"""Prefetches a log's uncached data from disk, and lets callers wait for it.

    read            loads any missing data in a thread, and then performs the read
    prefetch        loads the data, so that the caller can then read or append
    begin_prefetch  starts loading without waiting, so that a fetch can serve other partitions

The loading threads are shared by all logs, and live in `prefetch_pool`.
"""

import asyncio
from collections.abc import Callable, Hashable
from contextlib import suppress
from typing import TypeVar

from broker.replica.prefetch_pool import Lane, PrefetchPool, TrialRead, cache_miss_of
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicPartition
from klamm.storage.log import Log
from klamm.storage.page_cache import NotCachedError, cached_only

DISK_WAIT_S_MAX = 30.0
"""How long a lookup or an append waits for old data. Clients have given up by then."""

Result = TypeVar("Result")


class LogPrefetcher:
    """Prefetches one log's data. Requests have a `timeout_s`, and background work has none."""

    def __init__(self, name: TopicPartition, log: Log, pool: PrefetchPool) -> None:
        self._name = name
        self._log = log
        self._pool = pool
        self.deferred_key: Hashable | None = None
        """The key of the last read that missed the page cache, if no load has followed it."""
        self._wake: Callable[[], None] | None = None
        """Set only by a load, so that other partitions are not part of a reference cycle."""
        self._is_offline = False
        self._has_load_failed = False
        """Whether loading in a thread failed. The next read that misses the page cache then blocks
        on the disk, and gets the disk's error, if there is one."""
        self._deadlines: dict[asyncio.Timeout, None] = {}
        """The deadlines of the requests that wait."""

    async def read(
        self, read: Callable[[], Result], lane: Lane = Lane.REPLAYS, timeout_s: float | None = None
    ) -> Result:
        """Call `read`, which must only read this log. If it needs the disk, first wait for a thread
        to load the data.

        Meanwhile, records may be appended, expire or be compacted, and the role may change.

        Raises:
            ApiError: NOT_LEADER_OR_FOLLOWER if the log is closed, or was truncated or went offline
                during the wait. Also as `prefetch`.
            Also what `read` raises.
        """
        token = self._log.validity_token
        if token.is_current:
            with suppress(NotCachedError), cached_only():
                return read()
            await self._load(read, lane, timeout_s)
            if token.is_current and self._is_readable:
                return read()
        raise self._log_changed_error()

    async def prefetch(
        self, trial_read: TrialRead, lane: Lane = Lane.REPLAYS, timeout_s: float | None = None
    ) -> None:
        """Load what `trial_read` reads. The caller has to check its partition again afterwards.

        Raises:
            ApiError: Only with `timeout_s`: KAFKA_STORAGE_ERROR if the disk hangs, and
                NOT_LEADER_OR_FOLLOWER after `fail_requests`.
        """
        if self.needs_disk(trial_read):
            await self._load(trial_read, lane, timeout_s)

    def needs_disk(self, trial_read: TrialRead) -> bool:
        """Whether a read would now wait for data that is not in the page cache."""
        return self._is_readable and cache_miss_of(trial_read) is not None

    def begin_prefetch(
        self, key: Hashable, trial_read: TrialRead, lane: Lane, wake: Callable[[], None]
    ) -> bool:
        """Load what `trial_read` reads in the background, unless that is already running for this
        key, and then call `wake`, which wakes all the log's readers. Returns False if the caller
        has to block on the disk instead."""
        if key == self.deferred_key:
            self.deferred_key = None
        if self._has_load_failed:
            self._has_load_failed = False
            return False
        self._wake = wake
        self._pool.begin((self, key), self._while_readable(trial_read), lane, self._on_loaded)
        return True

    def _on_loaded(self, is_cached: bool) -> None:
        assert self._wake is not None, "`begin_prefetch` has set it"
        self._has_load_failed |= not is_cached
        self._wake()

    def is_loading(self, key: Hashable) -> bool:
        """Whether `begin_prefetch` is running a load for this key in the replay lane."""
        return self._pool.is_loading((self, key), Lane.REPLAYS)

    def fail_requests(self) -> None:
        """Fail all waiting requests, because their clients should switch to another broker."""
        for deadline in self._deadlines:
            if not deadline.expired():
                deadline.reschedule(asyncio.get_running_loop().time())
        self._deadlines.clear()

    def on_offline(self) -> None:
        """Load nothing from now on, because the log's files and its state may disagree."""
        self._is_offline = True

    async def _load(self, trial_read: TrialRead, lane: Lane, timeout_s: float | None) -> None:
        deadline = asyncio.timeout(timeout_s)
        try:
            async with deadline:
                if timeout_s is not None:
                    self._deadlines[deadline] = None
                await self._pool.load(self._while_readable(trial_read), lane)
        except TimeoutError:
            if deadline not in self._deadlines:
                raise self._log_changed_error() from None
            why = f"{self._name}: the disk has not returned old data within {timeout_s:g} s"
            raise ApiError(ErrorCode.KAFKA_STORAGE_ERROR, why) from None
        finally:
            self._deadlines.pop(deadline, None)

    @property
    def _is_readable(self) -> bool:
        return not (self._is_offline or self._log.has_failed or self._log.is_closed)

    def _while_readable(self, trial_read: TrialRead) -> TrialRead:
        """The log may be closed or fail between two trial reads."""
        return lambda: trial_read() if self._is_readable else None

    def _log_changed_error(self) -> ApiError:
        return ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{self._name} changed during a read")
