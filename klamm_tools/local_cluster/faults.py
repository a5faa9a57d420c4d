"""Injects and clears request faults and network faults, and advances time on the brokers.

`klamm.faults` defines what can happen to a request, and `broker.faults` makes it happen.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import timedelta

from klamm.faults.added_time import ADDED_MS_MAX
from klamm.faults.fault import RESPONSE_LATE, Fault, check_known
from klamm_tools.local_cluster import cuts, nodes, records, status
from klamm_tools.local_cluster.harness import Harness
from klamm_tools.local_cluster.processes.fault_service import InjectedFault


class ActiveFault:
    """An injected fault, with the operations that end it. `klamm_tools.testing.faults.RequestFault`
    describes the methods."""

    def __init__(self, harness: Harness, injected: InjectedFault) -> None:
        self.fault = injected.fault
        self._service = harness.local.faults
        self._injected = injected

    @property
    def hits(self) -> int:
        return self._injected.hits

    async def has_affected(self, requests: int) -> bool:
        """Whether the fault has affected at least this number of requests."""
        return self.hits >= requests

    async def release(self) -> None:
        await self._service.release(self._injected)

    async def end(self) -> None:
        await self._service.remove(self._injected)


async def fault(
    harness: Harness,
    api: str | None = None,
    *,
    then: str,
    topic: str | None = None,
    partition: int | None = None,
    group: str | None = None,
    transactional_id: str | None = None,
    client_id: str | None = None,
    node: str | None = None,
    when: str | None = None,
    delay_ms: int | None = None,
    after: int = 0,
    times: int | None = 1,
) -> ActiveFault:
    """Fail the next client requests that match all of the given arguments. Returns the fault; in a
    `with` statement, the fault ends with the block.

    A request matches only if a broker would handle it: the client is authorized, and the broker is
    the leader or coordinator (or, for Fetch, a follower). Requests sent by `records`, `group` and
    `coordinator` never match.

    Args:
        api: The API's name in Kafka: "Produce", "Fetch", "OffsetCommit", … None matches every API.
        then: What happens to a request. "request lost": the broker closes the connection without
            handling the request. "response lost": the broker handles the request, then closes the
            connection. "request held", "response held": the request or response waits for
            `release`. "request late", "response late": it waits for `delay_ms`. "broker killed":
            the broker handles the request, and is then killed. Or the name of a Kafka error, such
            as "NOT_LEADER_OR_FOLLOWER": the matching parts of the request get this error, and the
            other parts are handled. For consumers there are "rebalance", "member expelled",
            "application killed", "application stopped", "production log", "tombstone", "no key",
            "null header" and "undecodable value": see [Test a
            consumer](../how-to/test-a-consumer.md).
        topic: The name of a topic in the request.
        partition: The number of a partition in the request.
        group: The id of a consumer group.
        transactional_id: The producer's `transactional.id`.
        client_id: The client's `client.id`.
        node: The name of the broker that receives the request.
        when: For a rebalance, an expelled member, and a killed or stopped application: "before"
            the broker handles the request, or "after" it (the default).
        delay_ms: The delay for "request late" and "response late", in milliseconds.
        after: This many matching requests are handled as usual before the first one fails.
        times: How many requests fail, in the whole cluster. None means all matching requests.

    Raises:
        ValueError: An argument is invalid. The message lists the valid values.
    """
    selectors = {"topic": topic, "partition": partition, "group": group, "node": node}
    selectors |= {"transactional_id": transactional_id, "client_id": client_id}
    outcome = {"then": then, "when": when, "delay_ms": delay_ms, "after": after, "times": times}
    new = Fault.from_dict({"api": api, **selectors, **outcome})
    return await inject(harness, new)


async def inject(harness: Harness, new: Fault) -> ActiveFault:
    """Inject a fault at all brokers.

    Raises:
        InvalidFaultError: The fault's broker, topic or partition does not exist.
    """
    if new.node is not None:
        check_known("node", new.node, harness.brokers)
    if new.topic is not None and new.api != "CreateTopics":
        # Only the list of all topics, which the error message uses, needs a majority of the
        # controllers.
        known = await records.describe(harness, new.topic) or await status.topics(harness)
        partitions = {topic.name: len(topic.partitions) for topic in known}
        check_known("topic", new.topic, partitions)
        if new.partition is not None:
            check_known("partition", new.partition, range(partitions[new.topic]))
    injected = await harness.local.faults.add(new)
    harness.faults.append(injected)
    harness.note(f"fault set: {new}")
    return ActiveFault(harness, injected)


async def refuse(harness: Harness, api: str, error: str, times: int = 1) -> ActiveFault:
    """Respond to the next requests of an API with one of Kafka's errors. Short for
    `fault(api, then=error, times=times)`."""
    return await fault(harness, api, then=error, times=times)


@asynccontextmanager
async def slow(harness: Harness, *brokers: str, ms: int) -> AsyncIterator[None]:
    """Delay all responses to clients during the block.

    Args:
        brokers: The names of the slow brokers. By default, all brokers are slow.
        ms: The delay of each response, in milliseconds.
    """
    async with AsyncExitStack() as faults:
        for broker in brokers or (None,):
            late = await fault(harness, then=RESPONSE_LATE, delay_ms=ms, node=broker, times=None)
            faults.push_async_callback(late.end)
        yield


@asynccontextmanager
async def cut(harness: Harness, node: str, *others: str) -> AsyncIterator[None]:
    """Simulate a network partition between a node and others during the block. The messages between
    them are delayed until the block ends.

    Args:
        node: The name of the node that is cut off.
        others: The names of other nodes, or "clients". By default, the node is cut off from all
            nodes and clients, so that another broker or controller takes over.

    Raises:
        ValueError: A controller is cut off from "clients", or a node from itself.
    """
    # Blocks may be nested, and the end of the inner one must not heal the outer one.
    partition = await cuts.disconnect(harness, [node], others, may_repeat=True)
    try:
        yield
    finally:
        await cuts.reconnect(harness, partition)


async def heal(harness: Harness) -> None:
    """End all request faults and network faults, resume paused nodes, and start the nodes that
    are down.

    Raises:
        StartError: A node does not start.
    """
    harness.lasting_faults.clear()
    await heal_after_test(harness)


async def heal_after_test(harness: Harness) -> None:
    """Like `heal`, but keep the faults of the fixtures that outlive a test.

    Raises:
        StartError: A node does not start.
    """
    kept = set[object]().union(*harness.lasting_faults.values())
    harness.outages &= kept
    for partition in harness.local.network.cuts:
        if partition not in kept:
            await cuts.reconnect(harness, partition)
    harness.local.network.reset_ids()
    await harness.local.faults.clear(kept)
    absent = [name for name, state in harness.nodes.items() if state != "running"]
    await asyncio.gather(*(nodes.bring_back(harness, name) for name in absent))


async def track_reads(harness: Harness) -> None:
    """Make the brokers report the offsets at which clients start reading."""
    await harness.local.faults.track_reads()


async def advance(
    harness: Harness,
    *,
    days: float = 0,
    hours: float = 0,
    minutes: float = 0,
    seconds: float = 0,
    clients: bool = False,
) -> None:
    """Advance the brokers' clocks for stored data, as if this much time had passed. Returns when
    the brokers have applied retention and compaction, and have removed expired committed offsets,
    producer ids and transactional ids. Data that is stored after the call ages normally. Repeated
    calls are cumulative.

    Args:
        days: The time that passes is the sum of `days`, `hours`, `minutes` and `seconds`.
        hours: See `days`.
        minutes: See `days`.
        seconds: See `days`.
        clients: Also advance the clocks for client timeouts, so that group sessions, rebalances and
            transactions can time out.

    Raises:
        ValueError: The time is less than a millisecond, or more than a hundred years.
        CommandError: No broker is running.
    """
    by_ms = 1_000 * (seconds + 60 * (minutes + 60 * (hours + 24 * days)))
    if not 1 <= by_ms <= ADDED_MS_MAX:
        raise ValueError(f"the time must be between 1 ms and 36,500 days, got {by_ms / 1000:g} s")
    await harness.local.faults.advance(int(by_ms), clients=clients)
    passed = timedelta(milliseconds=int(by_ms))
    harness.note(f"{passed} passed for {'clients and ' * clients}stored data")
