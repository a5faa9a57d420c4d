"""Broker-wide limits on requests that have arrived but are not yet handled.

    queued.max.requests        the number of requests that wait to be handled
    queued.max.request.bytes   memory for large requests while they arrive

If a connection would exceed a limit, the broker stops reading from it until there is room, and
keeps serving the others. As in Kafka's memory pool, a request's memory is reserved up front, so a
partly received request can always be completed. Connections that wait for memory are served in
arrival order.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress

_RECEIVE_S_MAX = 5
_RECEIVE_BYTES_PER_S_MIN = 1024 * 1024
"""Minimum rate at which a large request must arrive while others wait for memory."""


class Lease:
    """Memory reserved for one request. It is released when this object is deleted."""

    __slots__ = ("_queued", "size_bytes")

    def __init__(self, queued: "QueuedRequests", size_bytes: int) -> None:
        self._queued = queued
        self.size_bytes = size_bytes

    def __del__(self) -> None:
        self._queued.release(self.size_bytes)


class QueuedRequests:
    """The limits of one broker. Only `release` may be called by other threads."""

    def __init__(self, requests_max: int, bytes_max: int, loop: asyncio.AbstractEventLoop) -> None:
        """`bytes_max`: -1 means no limit."""
        self._requests_max = requests_max
        self._bytes_max = bytes_max
        self._loop = loop
        self._request_count = 0
        self._resume_callbacks: list[Callable[[], None]] = []
        self._leased_bytes = 0
        self._waiting: deque[tuple[int, Callable[[Lease], None]]] = deque()
        """Requests that wait for memory: size, callback."""

    @property
    def is_short_of_memory(self) -> bool:
        """Whether a request waits for memory."""
        return bool(self._waiting)

    def add(self, delta: int) -> None:
        """Add `delta`, which may be negative, to the number of requests that wait to be handled."""
        self._request_count += delta
        if delta < 0 and self._request_count < self._requests_max:
            callbacks = self._resume_callbacks
            self._resume_callbacks = []
            for resume in callbacks:
                self._loop.call_soon(resume)

    def pause_if_full(self, resume: Callable[[], None]) -> bool:
        """Returns whether too many requests are waiting. If so, `resume` is called once there are
        fewer."""
        if self._request_count < self._requests_max:
            return False
        self._resume_callbacks.append(resume)
        return True

    def lease(self, size_bytes: int, on_granted: Callable[[Lease], None]) -> None:
        """Reserve memory for a request. `on_granted` is called once it is available, which may be
        during this call."""
        self._waiting.append((size_bytes, on_granted))
        self._grant()

    def cancel_lease(self, on_granted: Callable[[Lease], None]) -> None:
        """Cancel a call of `lease`: the request no longer waits for memory."""
        self._waiting = deque(waiter for waiter in self._waiting if waiter[1] != on_granted)
        self._grant()

    def release(self, size_bytes: int) -> None:
        """Release memory. May be called in any thread."""
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._on_released, size_bytes)

    def _on_released(self, size_bytes: int) -> None:
        self._leased_bytes -= size_bytes
        self._grant()

    def _grant(self) -> None:
        while self._waiting and self._has_capacity(self._waiting[0][0]):
            size_bytes, on_granted = self._waiting.popleft()
            self._leased_bytes += size_bytes
            on_granted(Lease(self, size_bytes))

    def _has_capacity(self, size_bytes: int) -> bool:
        """Whether there is enough memory for a request of this size. A single request is always
        accepted."""
        leased_bytes = self._leased_bytes
        return (
            self._bytes_max < 0 or not leased_bytes or leased_bytes + size_bytes <= self._bytes_max
        )


def receive_s_max(size_bytes: int) -> float:
    """The longest time that a request of this size may take to arrive while others wait for
    memory."""
    return _RECEIVE_S_MAX + size_bytes / _RECEIVE_BYTES_PER_S_MIN
