"""Flushes logs in threads, because a record counts as stored only once it is on the disk.

    append ──▶ add ──▶ one fsync for each log, in parallel ──▶ on_flushed ──▶ add, if more arrived

A log has one flush at a time, and all records that arrive meanwhile share the next one. So there is
no timer: the batches grow with the load, and with the time that the disk needs. Flushes start after
the current iteration of the event loop, so that followers are sent the records first.

See docs/decisions/015-acknowledged-means-on-disk.md.
"""

import asyncio
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import islice
from typing import Protocol

from klamm.common.errors import StorageError
from klamm.common.ids import Offset
from klamm.storage.log import Log

PARALLEL_FLUSHES = 32
"""Logs that are flushed at a time. A journaling file system commits concurrent fsyncs together,
even those of different files."""

_THREADS = ThreadPoolExecutor(PARALLEL_FLUSHES, thread_name_prefix="flush")

RETRY_S = 0.2
"""The pause after a failed flush. One that only lacked a file descriptor can be repeated."""


class FlushedReplica(Protocol):
    """What `Flusher` needs of a `Partition`."""

    @property
    def log(self) -> Log: ...

    def on_flush_failed(self, error: OSError | StorageError) -> None: ...

    def on_flush_ended(self) -> None:
        """Called after each flush, or RETRY_S later if it failed."""
        ...


class Flusher:
    """Flushes the logs of one broker."""

    def __init__(self) -> None:
        self._queued: dict[FlushedReplica, None] = {}
        self._running: set[FlushedReplica] = set()
        self._holds = Counter[FlushedReplica]()
        self._is_scheduled = False

    def add(self, replica: FlushedReplica) -> None:
        """Flush a log soon, unless it is being flushed: `on_flush_ended` then has to ask again."""
        if replica not in self._running:
            self._queued[replica] = None
            self._start_soon()

    @contextmanager
    def holding(self, replica: FlushedReplica) -> Iterator[None]:
        """Start no flush of this log during a block. Under steady writes, one flush would
        otherwise follow the other, and leave no gap for retention and compaction."""
        self._holds[replica] += 1
        try:
            yield
        finally:
            self._holds[replica] -= 1
            if not self._holds[replica]:
                del self._holds[replica]
            if replica in self._queued:
                self._start_soon()

    def _start_soon(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._start)

    def _start(self) -> None:
        self._is_scheduled = False
        loop = asyncio.get_running_loop()
        due = (replica for replica in self._queued if replica not in self._holds)
        for replica in list(islice(due, PARALLEL_FLUSHES - len(self._running))):
            del self._queued[replica]
            self._running.add(replica)
            flush = loop.run_in_executor(_THREADS, replica.log.flush)
            flush.add_done_callback(partial(self._on_ended, replica))

    def _on_ended(self, replica: FlushedReplica, flush: "asyncio.Future[Offset]") -> None:
        self._running.remove(replica)
        if self._queued:
            self._start_soon()
        try:
            flush.result()
        except (OSError, StorageError) as error:
            replica.on_flush_failed(error)
            asyncio.get_running_loop().call_later(RETRY_S, replica.on_flush_ended)
        else:
            replica.on_flush_ended()
