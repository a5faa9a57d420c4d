"""Times single fsyncs. A flush may need several, so its own duration cannot tell a slow disk from
one that hangs."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from klamm.common.clock import Clock


class SyncTimer:
    """The fsyncs of one `Files`, in all threads."""

    def __init__(self) -> None:
        self._now_ms: Callable[[], int] = lambda: 0
        self._began_ms: dict[object, int] = {}
        self._last_ended_ms = 0

    def start(self, clock: Clock) -> None:
        """Time all further fsyncs by this clock."""
        self._now_ms = lambda: clock.monotonic_ms()
        self._began_ms = {}
        self._last_ended_ms = clock.monotonic_ms()

    @contextmanager
    def timing(self) -> Iterator[None]:
        """Enclose one fsync."""
        key = object()
        self._began_ms[key] = self._now_ms()
        try:
            yield
        finally:
            self._last_ended_ms = self._now_ms()
            self._began_ms.pop(key, None)

    @property
    def stalled_ms(self) -> int:
        """How long the oldest running fsync has taken; if there is none, the time since the last
        one ended."""
        began_ms = tuple(self._began_ms.values())  # In one step, since other threads change it.
        return self._now_ms() - min(began_ms, default=self._last_ended_ms)
