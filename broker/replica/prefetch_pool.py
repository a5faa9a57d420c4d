"""Uses threads to prefetch log data into the page cache, to keep disk reads off the event loop.

    a read misses the cache ──▶ wait for a thread ──▶ do a trial read ────▶ done: the reader checks
                                                        │ misses    ▲       everything again, and
                                                        └─▶ load ───┘       reads as usual

A *trial read* performs the read and discards the result (`klamm/storage/page_cache.py`). Each
trial read finds the next uncached range: first in the indexes, then the batch headers, then the
records. Trial reads run on the event loop, so they always see the log's current state.

Separate threads serve offset lookups, and any reads that a write is waiting for, so neither queues
behind consumers that replay old data.

docs/decisions/067-old-data-is-loaded-in-threads.md lists the reads that can still block the event
loop.
"""

import asyncio
from collections.abc import Callable, Hashable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from enum import Enum
from functools import partial

from klamm import node
from klamm.common.clock import Clock
from klamm.common.errors import ApiError, StorageError
from klamm.storage.page_cache import NotCachedError, cached_only
from klamm.storage.records import CorruptBatchError
from klamm.telemetry.logs import logger

_log = logger(__name__)

THREADS = 4
"""Loads that run at a time in each lane."""

MISSES_MAX = 200
"""The most loads for one read, after which the event loop blocks on the disk instead. A timestamp
lookup in a 1 GB segment needs about forty."""

BACKGROUND_MAX = 10_000
"""How many reads `begin` queues. Any further readers are told to retry after RETRY_S."""
RETRY_S = 0.1

TrialRead = Callable[[], object]


class Lane(Enum):
    """Which threads load the data."""

    WRITES = "cold-writes"
    """Reads that writes are waiting for: those of appends, in-sync followers and coordinators."""
    LOOKUPS = "cold-lookups"
    """Timestamp lookups, which read little, and whose clients give up quickly."""
    REPLAYS = "cold-replays"
    """Consumers, followers that are catching up, and background work."""


_EXECUTORS = {lane: ThreadPoolExecutor(THREADS, thread_name_prefix=lane.value) for lane in Lane}


def cache_miss_of(trial_read: TrialRead) -> NotCachedError | None:
    """Return the cache miss that a read would hit now, or None if it would not wait for the disk. A
    failing read also returns None, because the real read will hit the same error and handle it."""
    try:
        with suppress(OSError, StorageError, ApiError, CorruptBatchError), cached_only():
            trial_read()
    except NotCachedError as miss:
        return miss.with_traceback(None)
    return None


class PrefetchPool:
    """The loads of one broker. Belongs to the event loop."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._free_threads = {lane: asyncio.Semaphore(THREADS) for lane in Lane}
        self._background_loads: dict[Hashable, asyncio.Task[bool]] = {}
        self._rejected_readers: dict[Callable[[bool], None], None] = {}
        """The readers that have been told to retry; see BACKGROUND_MAX."""
        self._running_count = 0
        self._progress_ms = 0
        """When a load last made progress, or started while no other was running."""

    @property
    def stalled_ms(self) -> int:
        """How long the running loads have made no progress; 0 if there are none."""
        return self._clock.monotonic_ms() - self._progress_ms if self._running_count else 0

    async def load(self, trial_read: TrialRead, lane: Lane) -> bool:
        """Load everything that a read needs. There is no deadline, because a disk read cannot be
        interrupted, but the caller may cancel the wait.

        Returns:
            Whether the read will not wait for the disk now. If the disk has returned an error, or
            after MISSES_MAX loads, the caller has to read anyway.
        """
        free_threads = self._free_threads[lane]
        # Acquire the thread first, because a miss holds a file descriptor, and thousands of reads
        # may be waiting. The read then keeps the thread, or it would queue behind all of them again
        # after each miss.
        await free_threads.acquire()
        load_future = None
        try:
            for _ in range(MISSES_MAX):
                miss = cache_miss_of(trial_read)
                if miss is None:
                    return True
                load_future = self._start(miss.load, lane)
                if not await asyncio.shield(load_future):
                    return False
            return False
        finally:
            if load_future is None or load_future.done():
                free_threads.release()
            else:
                load_future.add_done_callback(lambda _: free_threads.release())

    def _start(self, load: Iterator[None], lane: Lane) -> "asyncio.Future[bool]":
        """Run a load in the thread that the caller has acquired."""

        def run() -> bool:
            try:
                for _ in load:
                    self._progress_ms = self._clock.monotonic_ms()
            except OSError:
                return False
            return True

        def on_done(_: object) -> None:
            self._running_count -= 1

        load_future = asyncio.get_running_loop().run_in_executor(_EXECUTORS[lane], run)
        if not self._running_count:
            self._progress_ms = self._clock.monotonic_ms()
        self._running_count += 1
        load_future.add_done_callback(on_done)
        return load_future

    def begin(
        self, key: Hashable, trial_read: TrialRead, lane: Lane, on_ended: Callable[[bool], None]
    ) -> None:
        """Run `load` in the background, unless it is already running for this key. `on_ended`
        receives its result."""
        if (key, lane) in self._background_loads:
            return
        if lane is Lane.REPLAYS and len(self._background_loads) >= BACKGROUND_MAX:
            if not self._rejected_readers:
                asyncio.get_running_loop().call_later(RETRY_S, self._wake_rejected_readers)
            self._rejected_readers[on_ended] = None
            return
        task = self._background_loads[key, lane] = asyncio.create_task(self.load(trial_read, lane))
        task.add_done_callback(partial(self._on_ended, (key, lane), on_ended))

    @property
    def has_background_loads(self) -> bool:
        return bool(self._background_loads)

    def is_loading(self, key: Hashable, lane: Lane) -> bool:
        """Whether `begin` has queued a load for this key that has not ended."""
        return bool(self._background_loads) and (key, lane) in self._background_loads

    def _wake_rejected_readers(self) -> None:
        readers = self._rejected_readers
        self._rejected_readers = {}
        for on_ended in readers:
            on_ended(True)

    def _on_ended(
        self, key: Hashable, on_ended: Callable[[bool], None], task: "asyncio.Task[bool]"
    ) -> None:
        del self._background_loads[key]
        if not task.cancelled():
            # If the trial read hit a bug, the real read hits it too, and reports it.
            on_ended(task.exception() is None and task.result())

    async def close(self) -> None:
        """Cancel the loads in the background."""
        await node.cancel_and_wait(list(self._background_loads.values()))
