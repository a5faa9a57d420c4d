"""The state that the operations on a cluster share, and how other threads run an operation."""

import asyncio
import signal
import threading
import time
from collections import deque
from collections.abc import AsyncIterator, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any, TypeVar

from klamm.local_cluster.processes import credentials
from klamm.local_cluster.processes.application import ApplicationProcess
from klamm.local_cluster.processes.cluster import LocalCluster
from klamm.local_cluster.processes.fault_service import InjectedFault

if TYPE_CHECKING:
    from klamm.common.controller_client.client import ControllerClient

Result = TypeVar("Result")

TIMEOUT_S = 30.0
"""The timeout of each request and each wait, unless an operation has an argument for it."""

CANCEL_TIMEOUT_S = 5.0
"""How long the event loop waits for cancelled operations before it is closed."""

OPERATION_TIMEOUT_S = 4 * TIMEOUT_S
"""The timeout of a whole operation. Its steps time out earlier, with a better error message."""

ACTIONS_MAX = 10_000
"""The timeline has this many of the latest actions."""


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
        self.applications: list[ApplicationProcess] = []
        """The applications that were started since the last reset."""
        self.extra_wait_s = 0.0
        """Added to the timeouts of a test's waits. A sweep sets it, because a test has not allowed
        for the time that a restart or a rebalance takes."""
        self.groups: dict[str, str] = {}
        """The last known state of each group that a test has asked about, for error messages."""
        self._queries: ControllerClient | None = None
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

    def run(
        self, work: Coroutine[Any, Any, Result], timeout_s: float = OPERATION_TIMEOUT_S
    ) -> Result:
        """Run an operation from another thread, and block until it returns.

        Raises:
            TimeoutError: The operation took longer than `timeout_s`, and was cancelled.
        """
        # Not a future of `concurrent`: Ctrl-C can leave its lock held, which blocks the event loop.
        ended: SimpleQueue[asyncio.Task[Result]] = SimpleQueue()
        tasks: list[asyncio.Task[Result]] = []

        def start() -> None:
            tasks.append(self.loop.create_task(work))
            tasks[0].add_done_callback(ended.put)

        try:
            self.loop.call_soon_threadsafe(start)
            done = ended.get(timeout=timeout_s)
        except BaseException as error:
            # An interrupted reset would delete the topics of the next test.
            self.loop.call_soon_threadsafe(lambda: tasks and tasks[0].cancel())
            if isinstance(error, Empty):
                raise TimeoutError from None
            raise
        return done.result()

    async def call(self, work: Coroutine[Any, Any, Result]) -> Result:
        """Run an operation from any event loop, and await its result.

        Raises:
            TimeoutError: The operation took longer than `OPERATION_TIMEOUT_S`, and was cancelled.
        """
        async with asyncio.timeout(OPERATION_TIMEOUT_S):
            return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self.loop))

    def new_client(self) -> "ControllerClient":
        """A gRPC client of the controllers. It must be used in one event loop, and closed."""
        from klamm.common.controller_client.client import ControllerClient
        from klamm.common.rpc.transport import Transport

        transport = Transport(self.security.tls)
        return ControllerClient(self.local.controller_addresses, transport=transport)

    @asynccontextmanager
    async def client(self) -> AsyncIterator["ControllerClient"]:
        """A new gRPC client for the block. Changes need one, because `queries` may still take a
        dead controller for the leader."""
        client = self.new_client()
        try:
            yield client
        finally:
            await client.close()

    @property
    def queries(self) -> "ControllerClient":
        """A gRPC client that stays connected, for frequent queries in the cluster's event loop."""
        self._queries = self._queries or self.new_client()
        return self._queries

    async def close(self) -> None:
        """End all applications, stop all nodes, and unlock the cluster's directory."""
        await asyncio.gather(*(application.close() for application in self.applications))
        if self._queries is not None:
            await self._queries.close()
        await self.local.close()


@contextmanager
def loop_in_thread() -> Iterator[asyncio.AbstractEventLoop]:
    """Run a new event loop in another thread for the block."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, name="klamm", daemon=True)
    thread.start()
    try:
        yield loop
    finally:
        try:
            waiting = asyncio.run_coroutine_threadsafe(_wait_for_cancelled_tasks(), loop)
            with suppress(TimeoutError):
                waiting.result(TIMEOUT_S)
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join(TIMEOUT_S)
            if not thread.is_alive():
                loop.close()


async def _wait_for_cancelled_tasks() -> None:
    """An operation that Ctrl-C has interrupted may still be ending a process that it started."""
    if cancelled := [task for task in asyncio.all_tasks() if task.cancelling()]:
        await asyncio.wait(cancelled, timeout=CANCEL_TIMEOUT_S)
