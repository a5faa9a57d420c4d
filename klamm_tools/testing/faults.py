"""The sync and async handles for an injected request fault."""

from functools import partial
from typing import Self

from klamm.faults.fault import Fault
from klamm_tools.local_cluster.faults import ActiveFault
from klamm_tools.local_cluster.harness import TIMEOUT_S, Harness
from klamm_tools.local_cluster.host.remote import Remote
from klamm_tools.testing import arguments, unentered, waiting

__tracebackhide__ = True  # pytest omits this module from the traceback of a failed test.


class _FaultProperties:
    """What `RequestFault` and `AsyncRequestFault` have in common."""

    def __init__(self, harness: Remote[Harness], active: Remote[ActiveFault]) -> None:
        self._harness = harness
        self._active = active

    @property
    def fault(self) -> Fault:
        """Which requests match, and what happens to them."""
        fault: Fault = self._active.read("fault")
        return fault

    @property
    def hits(self) -> int:
        """The number of requests that the fault has affected, in the whole cluster."""
        return int(self._active.read("hits"))

    def _wait_description(self, hits: int) -> str:
        return f"this fault to affect {hits} {'request' if hits == 1 else 'requests'}: {self.fault}"


class RequestFault(_FaultProperties):
    """An injected fault. In a `with` statement, the fault ends with the block."""

    @arguments.checked
    def wait(self, hits: int = 1, timeout: float = TIMEOUT_S) -> None:
        """Wait until the fault has affected a number of requests.

        Args:
            hits: The number of requests.
            timeout: How long to wait, in seconds.

        Raises:
            TimeoutError: The fault has affected fewer requests.
        """
        has_affected = partial(self._active.run, ActiveFault.has_affected, hits)
        waiting.until(self._harness, has_affected, self._wait_description(hits), timeout)

    def release(self) -> None:
        """Release the requests and responses that the fault is holding, and stop holding new
        ones."""
        self._active.run(ActiveFault.release)

    def end(self) -> None:
        """End the fault, and release the requests and responses that it holds."""
        self._active.run(ActiveFault.end)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()


class AsyncRequestFault(_FaultProperties):
    """`RequestFault` for coroutines, with the same methods."""

    @unentered.must_be_awaited
    async def wait(self, hits: int = 1, timeout: float = TIMEOUT_S) -> None:
        arguments.check(RequestFault.wait, hits, timeout)
        has_affected = partial(self._active.run_async, ActiveFault.has_affected, hits)
        await waiting.until_async(
            self._harness, has_affected, self._wait_description(hits), timeout
        )

    async def release(self) -> None:
        await self._active.run_async(ActiveFault.release)

    async def end(self) -> None:
        await self._active.run_async(ActiveFault.end)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.end()
