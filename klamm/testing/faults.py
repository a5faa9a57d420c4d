"""An injected fault of requests, for synchronous code."""

from typing import Self

from klamm.local_cluster.faults import AsyncRequestFault
from klamm.local_cluster.harness import OPERATION_TIMEOUT_S, TIMEOUT_S, Harness


class RequestFault:
    """An injected fault. In a `with` statement, the fault ends with the block."""

    def __init__(self, harness: Harness, injected: AsyncRequestFault) -> None:
        self.fault = injected.fault
        """Which requests match, and what happens to them."""
        self._harness = harness
        self._injected = injected

    @property
    def hits(self) -> int:
        """The number of requests that the fault has affected, in the whole cluster."""
        return self._injected.hits

    def wait(self, hits: int = 1, timeout: float = TIMEOUT_S) -> None:
        """Wait until the fault has affected a number of requests.

        Args:
            hits: The number of requests.
            timeout: How long to wait, in seconds.

        Raises:
            TimeoutError: The fault has affected fewer requests.
        """
        self._harness.run(self._injected.wait(hits, timeout), timeout + OPERATION_TIMEOUT_S)

    def release(self) -> None:
        """Release the requests and responses that the fault is holding, and stop holding new
        ones."""
        self._harness.run(self._injected.release())

    def end(self) -> None:
        """End the fault, and release the requests and responses that it holds."""
        self._harness.run(self._injected.end())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()
