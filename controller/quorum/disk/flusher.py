"""Runs the fsyncs of the metadata log. One fsync covers many appends (group commit).

An append starts an fsync immediately unless one is already running. Everything appended during an
fsync shares the next one. The fsync is started from the appending call itself, because waiting for
another event loop iteration would delay every commit.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial

from controller.quorum.driver_interfaces import Store
from controller.raft.events import LogFlushed
from klamm.common.errors import ResourceShortageError, StorageError
from klamm.common.ids import Offset
from klamm.telemetry import metrics
from klamm.telemetry.logs import logger

_log = logger("controller.quorum")

RETRY_S = 0.1
"""How long to wait before retrying an fsync that failed because too many files were open."""


class Flusher:
    """Runs one fsync at a time."""

    def __init__(
        self,
        store: Store,
        on_flushed: Callable[[LogFlushed], None],
        on_failed: Callable[[BaseException], None],
    ) -> None:
        self.truncations = 0
        """Number of truncations carried out, to be compared with `RaftState.truncations`."""
        self._store = store
        self._report_flushed = on_flushed
        self._report_failure = on_failed
        self._unflushed = False
        self._flushing = False
        self._idle: asyncio.Future[None] | None = None
        """Completes when the running fsync finishes. `paused` waits on it."""
        self._stopped = False
        self._paused = False
        self._out_of_files = False
        """Whether the last fsync failed because too many files are open."""

    def sync(self) -> None:
        """Start an fsync now or, if one is running or fsyncs are paused, as soon as possible."""
        if self._flushing or self._stopped or self._paused:
            self._unflushed = True
            return
        self._unflushed = False
        self._flushing = True
        self._store.flush(partial(self._on_flushed, time.perf_counter(), self.truncations))

    def _retry_later(self, error: ResourceShortageError) -> None:
        """Schedule another fsync, after one has failed because too many files are open."""
        if not self._out_of_files:
            _log.warning("the log is not durable yet", reason=str(error))
        self._out_of_files = self._unflushed = True
        asyncio.get_running_loop().call_later(RETRY_S, self._retry)

    def _retry(self) -> None:
        if not self._flushing and self._unflushed:
            self._start_next_flush()

    def _start_next_flush(self) -> None:
        """Start the next fsync from a callback, where no caller could catch an error."""
        try:
            self.sync()
        except StorageError as error:
            self._flushing = False
            self._fail(error)

    def _fail(self, error: BaseException) -> None:
        self.stop()
        self._report_failure(error)

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Wait for the running fsync and hold off new ones, so that the log can be truncated."""
        while self._flushing:
            self._idle = asyncio.get_running_loop().create_future()
            await self._idle
        self._paused = True
        try:
            yield
        finally:
            self._paused = False
        if self._unflushed:
            self.sync()

    def stop(self) -> None:
        """Start no more fsyncs."""
        self._stopped = True

    def _on_flushed(self, began_s: float, truncations: int, end: Offset | BaseException) -> None:
        """Report that an fsync has ended, and start the next one if there is something to sync."""
        self._flushing = False
        if self._idle is not None and not self._idle.done():
            self._idle.set_result(None)
        if isinstance(end, ResourceShortageError):
            self._retry_later(end)
            return
        if isinstance(end, BaseException):
            self._fail(end)
            return
        self._out_of_files = False
        metrics.RAFT_FSYNC.observe(time.perf_counter() - began_s)
        if self._unflushed:
            self._start_next_flush()
        self._report_flushed(LogFlushed(end, truncations))
