"""Times single calls that wait for the disk, such as fsyncs. A flush may need several, so its own
duration cannot tell a slow disk from one that hangs."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from klamm.common.clock import Clock


class DiskTimer:
    """The running calls of one `Files`, in all threads."""

    def __init__(self) -> None:
        self._now_ms: Callable[[], int] = lambda: 0
        self._began_ms: dict[object, int] = {}

    def start(self, clock: Clock) -> None:
        """Time all further calls by this clock."""
        self._now_ms = lambda: clock.monotonic_ms()
        self._began_ms = {}

    @contextmanager
    def timing(self) -> Iterator[None]:
        """Enclose one call."""
        key = object()
        self._began_ms[key] = self._now_ms()
        try:
            yield
        finally:
            self._began_ms.pop(key, None)

    @property
    def stalled_ms(self) -> int:
        """How long the oldest running call has taken so far; 0 if there is none."""
        began_ms = tuple(self._began_ms.values())  # In one step, since other threads change it.
        return self._now_ms() - min(began_ms) if began_ms else 0
