"""`Cluster` for coroutines, with the same methods.

    async with AsyncCluster(brokers=3) as kafka:
        await kafka.create_topic("orders")
        async with kafka.killed(await kafka.leader("orders")):
            await kafka.produce("orders", "three apples")

Each call runs in a thread. See `Cluster` for descriptions and errors.
"""

import asyncio
import inspect
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
)
from functools import update_wrapper
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from klamm.common.errors import KlammError
from klamm.common.faults.fault import Fault
from klamm.testing.cluster import POLL_S, TIMEOUT_S, Cluster, timed_out
from klamm.testing.faults import RequestFault

Given = ParamSpec("Given")
Answer = TypeVar("Answer")


def _awaited(
    call: Callable[Concatenate[Cluster, Given], Answer],
) -> Callable[Concatenate["AsyncCluster", Given], Awaitable[Answer]]:
    async def awaited(self: "AsyncCluster", /, *given: Given.args, **named: Given.kwargs) -> Answer:
        return await asyncio.to_thread(call, self.blocking, *given, **named)

    update_wrapper(awaited, call)
    return awaited


def _entered(
    call: Callable[Concatenate[Cluster, Given], AbstractContextManager[None]],
) -> Callable[Concatenate["AsyncCluster", Given], AbstractAsyncContextManager[None]]:
    @asynccontextmanager
    async def entered(
        self: "AsyncCluster", /, *given: Given.args, **named: Given.kwargs
    ) -> AsyncIterator[None]:
        block = call(self.blocking, *given, **named)
        await asyncio.to_thread(block.__enter__)
        try:
            yield
        finally:
            await asyncio.to_thread(block.__exit__, None, None, None)

    update_wrapper(entered, call)
    return entered


class AsyncRequestFault:
    """`RequestFault` for coroutines."""

    def __init__(self, blocking: RequestFault) -> None:
        self.blocking = blocking

    @property
    def fault(self) -> Fault:
        return self.blocking.fault

    @property
    def hits(self) -> int:
        return self.blocking.hits

    async def wait(self, hits: int = 1, timeout: float = TIMEOUT_S) -> None:
        await asyncio.to_thread(self.blocking.wait, hits, timeout)

    async def release(self) -> None:
        await asyncio.to_thread(self.blocking.release)

    async def end(self) -> None:
        await asyncio.to_thread(self.blocking.end)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.end()


def _faulty(
    call: Callable[Concatenate[Cluster, Given], RequestFault],
) -> Callable[Concatenate["AsyncCluster", Given], Awaitable[AsyncRequestFault]]:
    async def faulty(
        self: "AsyncCluster", /, *given: Given.args, **named: Given.kwargs
    ) -> AsyncRequestFault:
        fault = await asyncio.to_thread(call, self.blocking, *given, **named)
        return AsyncRequestFault(fault)

    update_wrapper(faulty, call)
    return faulty


class AsyncCluster:
    """`Cluster` for coroutines. Its methods have the same arguments, results and errors."""

    def __init__(self, cluster: Cluster | None = None, **asked: Any) -> None:
        """
        Args:
            cluster: A running cluster; None to create a new one.
            asked: The arguments of `Cluster` for a new one.
        """
        self.blocking = Cluster(**asked) if cluster is None else cluster

    async def __aenter__(self) -> Self:
        await asyncio.to_thread(self.blocking.start)
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self.blocking.close)

    @property
    def bootstrap_servers(self) -> str:
        return self.blocking.bootstrap_servers

    @property
    def client_settings(self) -> dict[str, str]:
        return self.blocking.client_settings

    @property
    def controllers(self) -> list[str]:
        return self.blocking.controllers

    @property
    def nodes(self) -> dict[str, str]:
        return self.blocking.nodes

    @property
    def brokers(self) -> list[str]:
        return self.blocking.brokers

    kill = _awaited(Cluster.kill)
    stop = _awaited(Cluster.stop)
    start_node = _awaited(Cluster.start_node)
    restart = _awaited(Cluster.restart)
    pause = _awaited(Cluster.pause)
    resume = _awaited(Cluster.resume)
    killed = _entered(Cluster.killed)
    stopped = _entered(Cluster.stopped)
    paused = _entered(Cluster.paused)
    advance = _awaited(Cluster.advance)
    fault = _faulty(Cluster.fault)
    refuse = _faulty(Cluster.refuse)
    slow = _entered(Cluster.slow)
    cut = _entered(Cluster.cut)
    heal = _awaited(Cluster.heal)
    reset = _awaited(Cluster.reset)
    create_topic = _awaited(Cluster.create_topic)
    delete_topics = _awaited(Cluster.delete_topics)
    topics = _awaited(Cluster.topics)
    leader = _awaited(Cluster.leader)
    active_controller = _awaited(Cluster.active_controller)
    in_sync = _awaited(Cluster.in_sync)
    group = _awaited(Cluster.group)
    configure_group = _awaited(Cluster.configure_group)
    share_group = _awaited(Cluster.share_group)
    coordinator = _awaited(Cluster.coordinator)
    produce = _awaited(Cluster.produce)
    records = _awaited(Cluster.records)
    state = _awaited(Cluster.state)
    timeline = _awaited(Cluster.timeline)
    log = _awaited(Cluster.log)

    async def until(
        self,
        condition: Callable[[], object | Awaitable[object]],
        what: str = "it",
        timeout: float = TIMEOUT_S,
    ) -> None:
        """As `Cluster.until`; the condition may be a coroutine function."""
        deadline_s = time.monotonic() + timeout
        while True:
            why = ""
            try:
                found = condition()
                if await found if inspect.isawaitable(found) else found:
                    return
            except KlammError as error:
                why = f" {error}"
            if time.monotonic() > deadline_s:
                raise timed_out(what, timeout, f"{why}\n{await self.state()}")
            await asyncio.sleep(POLL_S)
