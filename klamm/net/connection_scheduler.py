"""Shares the event loop fairly between client connections when the broker is overloaded.

    a request arrives ─▶ this iteration of the loop has time left ─▶ handled immediately
                     └─▶ otherwise, its connection is queued ─▶ queued connections take turns

The broker can accept connections, advance TLS and SASL handshakes, and send heartbeats only once
per event loop iteration. Without a limit, an iteration would last as long as all pending requests
combined. A login takes about six iterations, which came to ten seconds with 300 busy clients.

Requests are handled in callbacks, because creating a task would cost more than most requests do.
Callbacks cannot await `klamm.common.time_slices.TimeSlices`, so this module provides an equivalent
with the same TIME_SLICE_MS.
"""

import asyncio
from collections import deque
from collections.abc import Callable

from klamm.common.time_slices import TIME_SLICE_MS

TIME_SLICE_S = TIME_SLICE_MS / 1_000
"""How many seconds all connections' requests may take in one iteration of the loop. A request that
has started is always finished."""

REQUESTS_MAX = 32
"""Requests of one connection that are handled in one iteration."""

CONTENDED_REQUESTS_MAX = 8
"""Replaces REQUESTS_MAX while other connections are waiting. Apache Kafka takes one request at a
time, but taking more lets responses be sent together, which is cheaper."""


class ConnectionScheduler:
    """The queue of connections that wait for the event loop. A broker has one for its
    clients, and each listener has another for TLS handshakes and logins. So does the health
    port."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: deque[Callable[[], None]] = deque()
        self._spent_s = 0.0
        """Time spent on requests in this iteration of the loop. It may include less than half of
        TIME_SLICE_S from earlier ones."""
        self._is_serving = False
        """Whether `_serve` is calling the connections that waited."""

    def allowance(self) -> int:
        """Return how many requests the calling connection may handle now, within TIME_SLICE_S. If
        the result is 0, it must call `wait`."""
        if self._is_serving:
            return CONTENDED_REQUESTS_MAX if self._waiting else REQUESTS_MAX
        return 0 if self._waiting or self._spent_s >= TIME_SLICE_S else REQUESTS_MAX

    def add_time_spent(self, seconds: float) -> None:
        """Add the time that handling requests has taken."""
        before_s = self._spent_s
        self._spent_s = self._spent_s + seconds
        # Only when needed, because `call_soon` is expensive.
        if before_s < TIME_SLICE_S / 2 <= self._spent_s:
            self._loop.call_soon(self._on_next_iteration)

    def _on_next_iteration(self) -> None:
        """The next iteration has begun."""
        self._spent_s = 0.0

    def wait(self, work: Callable[[], None]) -> None:
        """Queue a connection: `work` is called in a later iteration of the loop."""
        if not (self._waiting or self._is_serving):
            self._loop.call_soon(self._serve)
        self._waiting.append(work)

    def run(self, work: Callable[[], None]) -> None:
        """Call `work` now if this iteration has time left, and otherwise queue it. Its time
        counts."""

        def timed_work() -> None:
            began_s = self._loop.time()
            work()
            self.add_time_spent(self._loop.time() - began_s)

        if self.allowance():
            timed_work()
        else:
            self.wait(timed_work)

    def _serve(self) -> None:
        self._spent_s = 0.0
        self._is_serving = True
        try:
            for _ in range(len(self._waiting)):
                self._waiting.popleft()()
                if self._spent_s >= TIME_SLICE_S:
                    break
        finally:
            self._is_serving = False
            if self._waiting:
                self._loop.call_soon(self._serve)
