"""`Cluster` for coroutines, with the same methods.

    async with AsyncCluster(brokers=3) as kafka:
        await kafka.create_topic("orders")
        async with kafka.killed(await kafka.leader("orders")):
            await kafka.produce("orders", "three apples")

The cluster has an event loop of its own, because it outlives the event loops of tests.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import update_wrapper
from typing import Any, Concatenate, Self

from klamm.local_cluster import (
    applications,
    faults,
    groups,
    nodes,
    records,
    reset,
    status,
    timeline,
    topics,
)
from klamm.local_cluster.harness import TIMEOUT_S, Harness, Result
from klamm.testing.cluster import Addresses, Cluster, Given


def _awaiting(
    operation: Callable[Concatenate[Harness, Given], Coroutine[Any, Any, Result]],
) -> Callable[Concatenate["AsyncCluster", Given], Coroutine[Any, Any, Result]]:
    """Turn an operation into a method that can be awaited in any event loop."""

    async def method(self: "AsyncCluster", /, *given: Given.args, **named: Given.kwargs) -> Result:
        return await self.harness.call(operation(self.harness, *given, **named))

    return update_wrapper(method, operation)


def _entering(
    operation: Callable[Concatenate[Harness, Given], AbstractAsyncContextManager[None]],
) -> Callable[Concatenate["AsyncCluster", Given], AbstractAsyncContextManager[None]]:
    """Like `_awaiting`, for an operation that is a context manager."""

    @asynccontextmanager
    async def method(
        self: "AsyncCluster", /, *given: Given.args, **named: Given.kwargs
    ) -> AsyncIterator[None]:
        block = operation(self.harness, *given, **named)
        await self.harness.call(block.__aenter__())
        try:
            yield
        finally:
            await self.harness.call(block.__aexit__(None, None, None))

    return update_wrapper(method, operation)


class AsyncCluster(Addresses):
    """`Cluster` for coroutines. Its methods have the same arguments, results and errors."""

    def __init__(self, cluster: Cluster | None = None, **asked: Any) -> None:
        """
        Args:
            cluster: A running cluster, or None to create a new cluster.
            asked: The arguments of `Cluster`, for a new cluster.
        """
        self.blocking = Cluster(**asked) if cluster is None else cluster

    async def __aenter__(self) -> Self:
        await asyncio.to_thread(self.blocking.start)
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self.blocking.close)

    @property
    def harness(self) -> Harness:
        return self.blocking.harness

    async def log(self, node: str) -> str:
        """See `Cluster.log`."""
        return await asyncio.to_thread(self.blocking.log, node)

    async def produce(
        self, /, topic: str, *values: str | bytes, key: str | bytes | None = None, **config: Any
    ) -> None:
        """See `Cluster.produce`. It runs in a thread, because confluent-kafka blocks."""
        await asyncio.to_thread(self.blocking.produce, topic, *values, key=key, **config)

    async def until(
        self, condition: Callable[[], object], what: str = "it", timeout: float = TIMEOUT_S
    ) -> None:
        """See `Cluster.until`. The condition may be a coroutine function."""
        await status.until(self.harness, condition, what, timeout)

    async def wait_for_group(
        self,
        name: str,
        *,
        members: int | None = None,
        lag_max: int | None = None,
        timeout: float = TIMEOUT_S,
    ) -> None:
        """See `Cluster.wait_for_group`."""
        wanted = groups.GroupCondition.of(members, lag_max)

        async def is_met() -> bool:
            return wanted.is_met_by(await self.group(name))

        await self.until(is_met, f"group {name}: {wanted}", timeout)

    kill = _awaiting(nodes.kill)
    stop = _awaiting(nodes.stop)
    start_node = _awaiting(nodes.start_node)
    restart = _awaiting(nodes.restart)
    pause = _awaiting(nodes.pause)
    resume = _awaiting(nodes.resume)
    killed = _entering(nodes.killed)
    stopped = _entering(nodes.stopped)
    paused = _entering(nodes.paused)
    fault = _awaiting(faults.fault)
    refuse = _awaiting(faults.refuse)
    application = _awaiting(applications.application)
    rebalance = _awaiting(groups.rebalance)
    expel = _awaiting(groups.expel)
    slow = _entering(faults.slow)
    cut = _entering(faults.cut)
    heal = _awaiting(faults.heal)
    advance = _awaiting(faults.advance)
    reset = _awaiting(reset.reset)
    create_topic = _awaiting(topics.create_topic)
    delete_topics = _awaiting(topics.delete_topics)
    records = _awaiting(records.records)
    group = _awaiting(groups.group)
    coordinator = _awaiting(groups.coordinator)
    configure_group = _awaiting(groups.configure_group)
    share_group = _awaiting(groups.share_group)
    topics = _awaiting(status.topics)
    leader = _awaiting(status.leader)
    active_controller = _awaiting(status.active_controller)
    in_sync = _awaiting(status.in_sync)
    state = _awaiting(status.state)
    timeline = _awaiting(timeline.timeline)
