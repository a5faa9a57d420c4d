"""Decides when to flush a partition's log, according to `flush.messages` and `flush.ms`.

By default, neither setting triggers a flush, and the broker flushes its logs once per minute
(`log.flush.offset.checkpoint.interval.ms`). A follower also flushes before it joins the ISR, which
`FlushQueue` does in background threads.

A flush that fails with a ResourceShortageError, such as too many open files, does not take the
partition offline (see `klamm/storage/disk_errors.py`). It is retried with the next record or at the
next periodic check.
"""

import asyncio
import time
from collections.abc import Callable, Iterable
from typing import NamedTuple

from klamm.common.errors import StorageError, UnflushedError
from klamm.config.keys import LONG_MAX
from klamm.config.topic import TopicConfig
from klamm.storage.files import FSYNC_THREADS
from klamm.storage.log import Log

PARALLEL_FLUSHES = 6
"""Logs that `FlushQueue` flushes in parallel. That leaves two of FSYNC_THREADS for other work."""

JOB_LOGS_MAX = 64
JOB_S = 0.05
"""Several logs share one job in a thread, which starts no further flush after this time. With one
job per log, thousands of replicas would join their ISRs a few at a time, and each group would cost
a fetch, a controller commit, and a new image on every broker."""

RETRY_S = 0.2
"""The pause after a failed flush of `FlushQueue`, so that its caller can simply ask again."""

FlushError = OSError | StorageError
OnFailure = Callable[[FlushError], None]


class FlushTracker:
    """Counts the records of one partition that were appended since its last flush."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._unflushed_records = 0 if log.is_flushed else log.rewritten_records
        self._unflushed_since_ms = 0

    def on_appended(self, records: int, now_ms: int, config: TopicConfig) -> UnflushedError | None:
        """Count appended records. Returns and raises like `flush_if_due`."""
        if not self._unflushed_records:
            self._unflushed_since_ms = now_ms
        self._unflushed_records += records
        return self.flush_if_due(config)

    def flush_if_due(self, config: TopicConfig) -> UnflushedError | None:
        """Flush if `flush.messages` is reached, before records are acknowledged.

        Returns the error if the flush has to be repeated.

        Raises:
            StorageError: The disk failed.
        """
        if self._unflushed_records >= config.flush_messages:
            try:
                self._log.flush()
            except UnflushedError as error:
                return error
            self._unflushed_records = 0
        return None

    def has_pending(self, config: TopicConfig) -> bool:
        """Whether there are records that are to be flushed when `flush.ms` has passed."""
        return self._unflushed_records > 0 and config.flush_ms < LONG_MAX

    def begin_if_due(self, now_ms: int, config: TopicConfig) -> bool:
        """Whether `flush.ms` has passed. The caller then flushes the log in a thread; if that
        fails, it calls `retry`."""
        is_due = (
            self._unflushed_records > 0 and now_ms - self._unflushed_since_ms >= config.flush_ms
        )
        if is_due:
            self._unflushed_records = 0
        return is_due

    def retry(self) -> None:
        """Retry a failed flush at the next check."""
        self._unflushed_records = max(1, self._unflushed_records)


async def flush_in_thread(log: Log, on_failure: OnFailure) -> None:
    """Flush a log without blocking the event loop. An error is passed to `on_failure`."""
    try:
        await asyncio.get_running_loop().run_in_executor(FSYNC_THREADS, log.flush)
    except (OSError, StorageError) as error:
        on_failure(error)


class _Callbacks(NamedTuple):
    on_failure: OnFailure
    on_ended: Callable[[], None]


class FlushQueue:
    """Flushes logs in threads. It holds each log at most once."""

    def __init__(self) -> None:
        self._queue: asyncio.Queue[Log] = asyncio.Queue()
        self._callbacks: dict[Log, list[_Callbacks]] = {}
        """The logs that are queued or being flushed, with the callbacks of everyone who asked."""

    def add(self, log: Log, on_failure: OnFailure, on_ended: Callable[[], None]) -> None:
        """Queue a flush of all the records that a log has now.

        Args:
            on_failure: Called with the error if the flush fails.
            on_ended: Called after the flush, or RETRY_S later if it failed.
        """
        if log not in self._callbacks:
            self._queue.put_nowait(log)
        self._callbacks.setdefault(log, []).append(_Callbacks(on_failure, on_ended))

    async def run(self) -> None:
        """Flush the logs that are added, until cancelled."""
        async with asyncio.TaskGroup() as workers:
            for _ in range(PARALLEL_FLUSHES):
                workers.create_task(self._work())

    async def _work(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            job = [await self._queue.get()]
            # Only this worker's share, so that a few logs are still flushed in parallel.
            extra_count = min(self._queue.qsize() // PARALLEL_FLUSHES, JOB_LOGS_MAX - 1)
            job += [self._queue.get_nowait() for _ in range(extra_count)]
            waiter_counts = [len(self._callbacks[log]) for log in job]
            errors = await loop.run_in_executor(FSYNC_THREADS, _flush_some, job)
            for log in job[len(errors) :]:
                self._queue.put_nowait(log)
            for log, count, error in zip(job, waiter_counts, errors, strict=False):
                self._on_flushed(log, count, error)

    def _on_flushed(self, log: Log, count: int, error: FlushError | None) -> None:
        """Notify the first `count` callers. The others asked during the flush, which may have
        missed their records."""
        callbacks = self._callbacks.pop(log)
        for on_failure, on_ended in callbacks[count:]:
            self.add(log, on_failure, on_ended)
        for on_failure, on_ended in callbacks[:count]:
            if error is None:
                on_ended()
            else:
                on_failure(error)
                asyncio.get_running_loop().call_later(RETRY_S, on_ended)


def _flush_some(logs: Iterable[Log]) -> list[FlushError | None]:
    """Flush logs in order for JOB_S, but at least one. Returns the error, or None, for each log
    that was tried."""
    deadline_s = time.monotonic() + JOB_S
    errors: list[FlushError | None] = []
    for log in logs:
        try:
            log.flush()
        except (OSError, StorageError) as error:
            errors.append(error)
        else:
            errors.append(None)
        if time.monotonic() >= deadline_s:
            break
    return errors
