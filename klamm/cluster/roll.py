"""Restarts the nodes of a cluster one by one, so that it always serves.

The order is: standby controllers, a transfer of the leadership to one of them, the former leader,
brokers. So the leadership of the quorum changes only once.

The cluster must be healthy before each step and at the end. If it does not become healthy in time,
the restart ends there, and at most one node has a problem.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol

from klamm.cluster.layout import controller_name
from klamm.common.errors import CommandError, UnreachableError

HEALTHY_S = 60.0
"""The time after a restart in which the cluster must become healthy again."""

POLL_S = 0.1

Say = Callable[[str], None]


class RollingCluster(Protocol):
    """The operations that a rolling restart needs."""

    async def leader(self) -> int:
        """Returns the active controller's node id. Raises: UnreachableError."""
        ...

    async def hand_over(self, to: int) -> None:
        """Transfer the leadership to controller `to`, and wait until it leads. Raises:
        KlammError."""
        ...

    async def restart(self, name: str) -> None:
        """Stop a node with SIGTERM, start it, and wait until it is ready. Raises: CommandError."""
        ...

    async def problems(self) -> Sequence[str]:
        """Returns a sentence about each problem; nothing if the cluster is healthy. Raises:
        UnreachableError."""
        ...


async def roll(
    cluster: RollingCluster,
    controllers: Sequence[int],
    brokers: Sequence[int],
    say: Say,
    healthy_s: float = HEALTHY_S,
) -> None:
    """Restart all nodes.

    Args:
        cluster: The cluster.
        controllers: Node ids.
        brokers: Node ids.
        say: Gets a line about each step.
        healthy_s: See `HEALTHY_S`.

    Raises:
        CommandError: The cluster was not healthy in time, or a node did not start. The other nodes
            were not restarted.
        KlammError: The leadership could not be transferred.
    """
    await _wait_healthy(cluster, "before anything was restarted", healthy_s)
    active = await cluster.leader()
    standby = [controller for controller in controllers if controller != active]
    for node in standby:
        await _restart(cluster, controller_name(node), say, healthy_s)
    if active in controllers:  # Otherwise `klamm join` has started it elsewhere.
        # If another controller was elected meanwhile, no transfer is needed.
        if standby and await cluster.leader() == active:
            await cluster.hand_over(standby[0])
            say(f"{controller_name(standby[0])} leads")
        await _restart(cluster, controller_name(active), say, healthy_s)
    for node in brokers:
        await _restart(cluster, f"broker-{node}", say, healthy_s)


async def _restart(cluster: RollingCluster, name: str, say: Say, healthy_s: float) -> None:
    await cluster.restart(name)
    await _wait_healthy(cluster, f"after {name} was restarted", healthy_s)
    say(f"{name} restarted")


async def _wait_healthy(cluster: RollingCluster, when: str, healthy_s: float) -> None:
    wrong: Sequence[str] = ("its state is unknown",)
    try:
        async with asyncio.timeout(healthy_s):
            while wrong := await _problems(cluster):  # noqa: ASYNC110 - other processes, no Event
                await asyncio.sleep(POLL_S)
    except TimeoutError:
        raise CommandError(
            f"The cluster was not healthy within {healthy_s:g} s, {when}: {'; '.join(wrong)}."
        ) from None


async def _problems(cluster: RollingCluster) -> Sequence[str]:
    try:
        return await cluster.problems()
    except UnreachableError as error:
        return (str(error),)
