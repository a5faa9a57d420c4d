"""The state shared by all operations on a cluster, and a way to run them from another loop."""

import asyncio
import signal
import time
from collections import deque
from collections.abc import AsyncIterator, Coroutine
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar

from klamm.common.errors import DefiniteError, IndefiniteError
from klamm.controller_client.current_client import CurrentClient
from klamm_tools.local_cluster.processes import credentials
from klamm_tools.local_cluster.processes.application import ApplicationProcess
from klamm_tools.local_cluster.processes.cluster import LocalCluster
from klamm_tools.local_cluster.processes.fault_service import InjectedFault
from klamm_tools.local_cluster.processes.time_limit import time_limit

if TYPE_CHECKING:
    from klamm.controller_client.client import ControllerClient

Result = TypeVar("Result")

TIMEOUT_S = 30.0
"""The timeout of each request and each wait, unless an operation has an argument for it."""

OPERATION_TIMEOUT_S = 4 * TIMEOUT_S
"""The timeout of a whole operation. Its steps time out earlier, with a better error message."""

ACTIONS_MAX = 10_000
"""The timeline keeps this many of the latest actions."""


@dataclass(frozen=True, slots=True, eq=False)
class Outage:
    """A `with` block or a pytest fixture keeps a node out of service."""

    node: str
    state: str
    """Either "down" or "paused"."""


class Harness:
    """A local cluster, and the record of what was done to it."""

    def __init__(
        self, local: LocalCluster, loop: asyncio.AbstractEventLoop, initial_topics: str = ""
    ) -> None:
        """
        Args:
            local: The cluster's processes.
            loop: The event loop that runs `local`.
            initial_topics: The topics that a reset creates again; see `parse_topics`.
        """
        self.local = local
        self.loop = loop
        self.initial_topics = initial_topics
        self.security = credentials.client_security_in(local.layout.directory)
        """How an administrator's client connects."""
        self.actions = deque[tuple[float, str]](maxlen=ACTIONS_MAX)
        """What was done to the cluster, with the time in seconds since the Unix epoch."""
        self.faults: list[InjectedFault] = []
        """The faults of requests that were injected since the last reset."""
        self.outages: set[Outage] = set()
        """A node can have several. It comes back when the last of them ends."""
        self.lasting_faults: dict[int, set[object]] = {}
        """The request faults, cuts and outages that outlive a test, by the id of their fixture."""
        self.applications: list[ApplicationProcess] = []
        """The applications that were started since the last reset."""
        self.extra_wait_s = 0.0
        """Added to the timeouts of a test's waits. A sweep sets it, because tests do not allow for
        the time that a restart or a rebalance takes."""
        self.groups: dict[str, str] = {}
        """The last known state of each group that a test has asked about, for error messages."""
        self.after_close = ExitStack()
        """What `close` cleans up after the nodes have stopped."""
        self._operations: set[asyncio.Task[Any]] = set()
        self._closing: asyncio.Task[None] | None = None
        self._queries = CurrentClient(self.new_client)
        local.faults.interrupt_applications = self._interrupt_applications

    def _interrupt_applications(self, number: signal.Signals) -> None:
        for application in self.applications:
            application.interrupt(number)

    @property
    def nodes(self) -> dict[str, str]:
        """The state of each node, keyed by name: "running", "paused" or "down"."""
        return {name: node.state for name, node in self.local.nodes.items()}

    @property
    def brokers(self) -> list[str]:
        return [broker.name for broker in self.local.layout.brokers]

    @property
    def controllers(self) -> list[str]:
        return [controller.name for controller in self.local.layout.controllers]

    def note(self, action: str) -> None:
        """Add a line to the timeline."""
        self.actions.append((time.time(), action))

    async def call(self, work: Coroutine[Any, Any, Result]) -> Result:
        """Run an operation from any event loop, and await its result.

        Raises:
            DefiniteError: `close` was called before, so the operation did not run.
            IndefiniteError: `close` has cancelled the operation.
            TimeoutError: The operation took longer than `OPERATION_TIMEOUT_S`, and was cancelled.
        """
        async with time_limit(OPERATION_TIMEOUT_S, "the cluster to finish an operation"):
            result = asyncio.run_coroutine_threadsafe(self._run_unless_closed(work), self.loop)
            return await asyncio.wrap_future(result)

    async def _run_unless_closed(self, work: Coroutine[Any, Any, Result]) -> Result:
        if self._closing is not None:
            work.close()
            raise DefiniteError("The cluster is shutting down.")
        operation = asyncio.create_task(work)
        self._operations.add(operation)
        operation.add_done_callback(self._operations.discard)
        try:
            return await operation
        except asyncio.CancelledError:
            if self._closing is None:
                raise
            raise IndefiniteError("The cluster was shut down during the operation.") from None

    def new_client(self) -> "ControllerClient":
        """A gRPC client of the controllers. It must be used in one event loop, and closed."""
        from klamm.controller_client.client import ControllerClient
        from klamm.rpc.transport import Transport

        transport = Transport(self.security.tls)
        return ControllerClient(self.local.controller_addresses, transport=transport)

    @asynccontextmanager
    async def client(self) -> AsyncIterator["ControllerClient"]:
        """Provide a new gRPC client for the block. Changes need one, because `queries` may still
        mistake a dead controller for the leader."""
        client = self.new_client()
        try:
            yield client
        finally:
            await client.close()

    @property
    def queries(self) -> "ControllerClient":
        """A gRPC client that stays connected, for frequent queries in the cluster's event loop."""
        return self._queries.get()

    async def close(self) -> None:
        """Cancel the operations of `call`, end all applications, stop all nodes, and unlock the
        cluster's directory. This continues even if the caller is cancelled, and a second call then
        waits for it."""
        self._closing = self._closing or asyncio.create_task(self._close(), name="close")
        await asyncio.shield(self._closing)

    async def _close(self) -> None:
        with self.after_close:
            for operation in self._operations:
                operation.cancel()
            if self._operations:
                await asyncio.wait(self._operations, timeout=TIMEOUT_S)
            await asyncio.gather(*(application.close() for application in self.applications))
            await self._queries.aclose()
            await self.local.close()
