"""Asks the controllers about leaders and replicas, and waits for conditions."""

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable

from klamm.common.errors import KlammError
from klamm.controller_client.client import TIMEOUT_MS
from klamm.v1 import metadata_pb2
from klamm_tools.admin_client.controllers import all_pages
from klamm_tools.local_cluster import majority
from klamm_tools.local_cluster.harness import TIMEOUT_S, Harness
from klamm_tools.local_cluster.host import error_messages
from klamm_tools.local_cluster.processes.cluster_file import controller_label
from klamm_tools.local_cluster.timeline import unused_faults

POLL_S = 0.02
"""The interval between two checks of a condition."""


async def topics(harness: Harness, *names: str) -> list[metadata_pb2.Topic]:
    """The topics with these names, or all topics if no name is given. Unknown names are ignored.

    A topic has a `name` and `partitions`. Each partition has a `leader_id` (-1 if it has no
    leader), and the broker ids of its `replicas` and of its in-sync replicas, `isr`.
    """
    await majority.check(harness)
    request = metadata_pb2.DescribeTopicsRequest(names=names)
    return list((await all_pages(harness.queries.describe_topics, request, TIMEOUT_MS)).topics)


async def leader(harness: Harness, topic: str, partition: int = 0) -> str:
    """The name of the broker that leads a partition. Waits until all partitions of the topic have
    leaders.

    Raises:
        ValueError: The topic has no such partition.
    """
    await majority.check(harness)
    described: list[metadata_pb2.Topic] = []

    async def has_leaders() -> bool:
        nonlocal described
        described = await topics(harness, topic)
        return bool(described) and all(
            partition_info.leader_id >= 0 for partition_info in described[0].partitions
        )

    await until(harness, has_leaders, f"leaders of {topic}")
    last = len(described[0].partitions) - 1
    if not 0 <= partition <= last:
        raise ValueError(f"leader: partition must be between 0 and {last}, got {partition}")
    return f"broker-{described[0].partitions[partition].leader_id}"


async def active_controller(harness: Harness) -> str:
    """The name of the active controller. Waits for an election that is under way."""
    await majority.check(harness)
    # A controller that is cut off cannot respond, so the client asks the next one.
    async with harness.client() as client:
        response = await client.describe_cluster(metadata_pb2.DescribeClusterRequest())
    return controller_label(response.header.leader_id, harness.local.layout.directory)


async def in_sync(harness: Harness, *names: str) -> bool:
    """Whether all replicas of the topics with these names are in sync. By default, all topics are
    checked. A topic that does not exist is not in sync."""
    described = await topics(harness, *names)
    return {topic.name for topic in described}.issuperset(names) and all(
        set(partition.isr) == set(partition.replicas)
        for topic in described
        for partition in topic.partitions
    )


async def state(harness: Harness) -> str:
    """A description of the cluster for error messages. Its lines name the nodes that are down or
    paused, the active controller, partitions that lack a leader or an in-sync replica, the groups
    that the test has asked about, and faults that have not affected any request."""
    lines = [
        f"{name} is {node_state}"
        for name, node_state in harness.nodes.items()
        if node_state != "running"
    ]
    try:
        lines.append(f"{await active_controller(harness)} is active")
        lines += [
            f"{topic.name}-{partition.partition}: leader {partition.leader_id}, in sync "
            f"{list(partition.isr)} of {list(partition.replicas)}"
            for topic in await topics(harness)
            for partition in topic.partitions
            if partition.leader_id < 0 or len(partition.isr) < len(partition.replicas)
        ]
    except KlammError as error:
        lines.append(error_messages.for_tests(str(error)))
    return "\n".join((*lines, *harness.groups.values(), *unused_faults(harness)))


class Wait:
    """The deadline for one wait. The condition may be checked in a test's process, but the deadline
    follows this process's clock."""

    def __init__(self, harness: Harness, what: str, timeout_s: float) -> None:
        self._harness = harness
        self._what = what
        self._timeout_s = timeout_s + harness.extra_wait_s
        self._deadline_s = time.monotonic() + self._timeout_s

    async def pause(self, why: str) -> None:
        """Wait until the condition should be checked again. `why` is the text of the error that the
        last check has raised, or empty.

        Raises:
            TimeoutError: The deadline has passed. The message includes `what`, `why` and the
                `state`.
        """
        if time.monotonic() > self._deadline_s:
            details = f" {why}".rstrip() + f"\n{await state(self._harness)}"
            raise timed_out(self._what, self._timeout_s, details)
        await asyncio.sleep(POLL_S)


async def begin_wait(harness: Harness, what: str, timeout_s: float) -> Wait:
    """Begin a `Wait` of `timeout_s` seconds. `what` describes its condition."""
    return Wait(harness, what, timeout_s)


async def until(
    harness: Harness, condition: Callable[[], object], what: str, timeout_s: float = TIMEOUT_S
) -> None:
    """Wait until `condition()` is true; it may be a coroutine function. A KlammError counts as
    false.

    Raises:
        TimeoutError: The condition did not become true in time. The message includes `what` and the
            `state`.
    """
    await poll(condition, Wait(harness, what, timeout_s).pause)


async def poll(condition: Callable[[], object], pause: Callable[[str], Awaitable[None]]) -> None:
    """The loop of `until`, for any event loop. `pause` calls `Wait.pause`."""
    while True:
        why = ""
        try:
            result = condition()
            if await result if inspect.isawaitable(result) else result:
                return
        except KlammError as error:
            why = str(error)
        await pause(why)


def timed_out(what: str, timeout_s: float, details: str) -> TimeoutError:
    return TimeoutError(f"timed out after {timeout_s:g} s waiting for {what}.{details}")
