"""A fault of requests, as a test uses it."""

from collections.abc import Callable, Coroutine
from typing import Any, Protocol, Self

from klamm.cluster.fault_service import FaultService, InjectedFault

TIMEOUT_S = 30.0


class Until(Protocol):
    """See `Cluster.until`."""

    def __call__(self, condition: Callable[[], object], what: str, timeout: float) -> None: ...


class RequestFault:
    """A fault in force. In a `with` statement, it ends with the block."""

    def __init__(
        self,
        injected: InjectedFault,
        service: FaultService,
        run: Callable[[Coroutine[Any, Any, None]], None],
        until: Until,
    ) -> None:
        self.fault = injected.fault
        """Which requests, and what happens to them."""
        self._injected, self._service, self._run, self._until = injected, service, run, until

    @property
    def hits(self) -> int:
        """The number of requests that were affected, in the whole cluster."""
        return self._injected.hits

    def wait(self, hits: int = 1, timeout: float = TIMEOUT_S) -> None:
        """Wait until so many requests were affected.

        Args:
            hits: The number of requests.
            timeout: In seconds.

        Raises:
            TimeoutError: There were fewer.
        """
        what = f"{hits} of this fault: {self.fault}"
        self._until(lambda: self.hits >= hits, what, timeout)

    def release(self) -> None:
        """Let the requests and responses that it holds go on. It holds no others after that."""
        self._run(self._service.release(self._injected))

    def end(self) -> None:
        """End the fault. What it holds goes on."""
        self._run(self._service.remove(self._injected))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()
