"""The asyncio version of `Cluster`, with the same methods.

    async with AsyncCluster(brokers=3) as kafka:
        await kafka.create_topic("orders")
        async with kafka.killed(await kafka.leader("orders")):
            await kafka.produce("orders", "three apples")

The cluster runs in a separate process, so it works with any asyncio event loop and can outlive a
test's loop. Trio is not supported.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import update_wrapper
from pathlib import Path
from typing import Any, Concatenate, Self

from klamm_tools.local_cluster import (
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
from klamm_tools.local_cluster.harness import TIMEOUT_S, Harness
from klamm_tools.local_cluster.host.blocks import Block
from klamm_tools.local_cluster.host.remote import P, Result, require_asyncio
from klamm_tools.testing import arguments, unentered, waiting
from klamm_tools.testing.application import AsyncApplication
from klamm_tools.testing.cluster import Cluster, ClusterProperties, Headers, RunningCluster
from klamm_tools.testing.faults import AsyncRequestFault

__tracebackhide__ = True  # pytest omits this module from the traceback of a failed test.


def _awaiting(
    operation: Callable[Concatenate[Harness, P], Awaitable[Result]],
) -> Callable[Concatenate["AsyncCluster", P], Coroutine[Any, Any, Result]]:
    """Turn an operation into a method that can be awaited in any event loop."""

    async def method(self: "AsyncCluster", /, *args: P.args, **kwargs: P.kwargs) -> Result:
        arguments.check(operation, *args, **kwargs)
        return await self.remote.run_async(operation, *args, **kwargs)

    return update_wrapper(method, operation)


def _injecting(
    operation: Callable[Concatenate[Harness, P], Awaitable[faults.ActiveFault]],
) -> Callable[Concatenate["AsyncCluster", P], Coroutine[Any, Any, AsyncRequestFault]]:
    """Like `_awaiting`, for an operation that returns a fault."""

    async def method(
        self: "AsyncCluster", /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncRequestFault:
        arguments.check(operation, *args, **kwargs)
        active = await self.remote.keep_async(operation, *args, **kwargs)
        return AsyncRequestFault(self.remote, active)

    return update_wrapper(method, operation)


def _entering(
    operation: Callable[Concatenate[Harness, P], AbstractAsyncContextManager[None]],
) -> Callable[Concatenate["AsyncCluster", P], AbstractAsyncContextManager[None]]:
    """Like `_awaiting`, for an operation that is a context manager."""

    def method(
        self: "AsyncCluster", /, *args: P.args, **kwargs: P.kwargs
    ) -> AbstractAsyncContextManager[None]:
        arguments.check(operation, *args, **kwargs)
        on_enter = unentered.add(self.blocking, operation.__name__, "async with")

        @asynccontextmanager
        async def during_block() -> AsyncIterator[None]:
            on_enter()
            block = await self.remote.keep_async(Block.of)
            try:
                await block.run_async(Block.enter, operation, *args, **kwargs)
                yield
            finally:
                await block.run_async(Block.leave)

        return during_block()

    return update_wrapper(method, operation)


class AsyncCluster(ClusterProperties):
    """`Cluster` for coroutines. Its methods have the same arguments, results and errors."""

    def __init__(self, cluster: Cluster | None = None, **options: Any) -> None:
        """
        Args:
            cluster: A running cluster, or None to create a new cluster.
            options: The arguments of `Cluster`, for a new cluster.
        """
        self.blocking = Cluster(**options) if cluster is None else cluster

    async def __aenter__(self) -> Self:
        require_asyncio()
        await asyncio.to_thread(self.blocking.start)
        return self

    async def __aexit__(self, *error: object) -> None:
        await asyncio.to_thread(self.blocking.__exit__, *error)

    @property
    def started(self) -> RunningCluster:
        return self.blocking.started

    async def application(
        self,
        command: str | Sequence[str | Path],
        *,
        env: Mapping[str, str] | None = None,
        cwd: str | Path | None = None,
    ) -> AsyncApplication:
        """See `Cluster.application`."""
        arguments.check(Cluster.application, command, env=env, cwd=cwd)
        program = applications.Program.of(command, env, cwd)
        return AsyncApplication(await self.remote.keep_async(applications.start, program))

    async def produce(
        self,
        /,
        topic: str,
        *values: str | bytes | None,
        key: str | bytes | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
        timestamp: int | None = None,
        **config: Any,
    ) -> None:
        """See `Cluster.produce`. It runs in a thread, because confluent-kafka blocks."""
        require_asyncio()
        await asyncio.to_thread(
            self.blocking.produce,
            topic,
            *values,
            key=key,
            headers=headers,
            partition=partition,
            timestamp=timestamp,
            **config,
        )

    async def until(
        self, condition: Callable[[], object], what: str = "it", timeout: float = TIMEOUT_S
    ) -> None:
        """See `Cluster.until`. The condition may be a coroutine function."""
        arguments.check(Cluster.until, condition, what, timeout)
        await waiting.until_async(self.remote, condition, what, timeout)

    async def wait_for_group(
        self,
        name: str,
        *,
        members: int | None = None,
        lag_max: int | None = None,
        timeout: float = TIMEOUT_S,
    ) -> None:
        """See `Cluster.wait_for_group`."""
        arguments.check(
            Cluster.wait_for_group, name, members=members, lag_max=lag_max, timeout=timeout
        )
        condition = groups.GroupCondition.of(members, lag_max)

        async def is_met() -> bool:
            return condition.is_met_by(await self.group(name))

        await self.until(is_met, f"group {name}: {condition}", timeout)

    log = _awaiting(nodes.log)
    kill = unentered.must_be_awaited(_awaiting(nodes.kill))
    stop = unentered.must_be_awaited(_awaiting(nodes.stop))
    start_node = _awaiting(nodes.start_node)
    restart = unentered.must_be_awaited(_awaiting(nodes.restart))
    pause = unentered.must_be_awaited(_awaiting(nodes.pause))
    resume = _awaiting(nodes.resume)
    killed = _entering(nodes.killed)
    stopped = _entering(nodes.stopped)
    paused = _entering(nodes.paused)
    fault = unentered.must_be_awaited(_injecting(faults.fault))
    refuse = unentered.must_be_awaited(_injecting(faults.refuse))
    rebalance = unentered.must_be_awaited(_awaiting(groups.rebalance))
    expel = unentered.must_be_awaited(_awaiting(groups.expel))
    slow = _entering(faults.slow)
    cut = _entering(faults.cut)
    heal = _awaiting(faults.heal)
    advance = unentered.must_be_awaited(_awaiting(faults.advance))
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
