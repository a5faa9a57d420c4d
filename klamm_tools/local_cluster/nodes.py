"""Kills, stops, starts, pauses and resumes nodes, and notes each action in the timeline."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial

from klamm_tools.local_cluster import majority
from klamm_tools.local_cluster.harness import TIMEOUT_S, Harness, Outage
from klamm_tools.local_cluster.processes.node_process import OnProgress


async def kill(harness: Harness, node: str) -> None:
    """Kill a node's process, as `kill -9` does, and wait for it to exit."""
    await harness.local.kill(node)
    harness.note(f"{node} killed")


async def stop(harness: Harness, node: str) -> None:
    """Stop a node with SIGTERM, and wait for its process to exit. A broker first hands its
    partitions over to other brokers (a controlled shutdown)."""
    await harness.local.stop_node(node)
    harness.note(f"{node} stopped")


async def start_node(harness: Harness, node: str) -> None:
    """Start a node that is down, and wait until it is ready.

    Nodes can be started in any order. A node may be unable to become ready yet, because the
    controllers have no majority or because it is cut off from a controller that could be the active
    one. In that case, this call returns as soon as the node's process responds. When you later
    restore the majority or repair the network, that call waits for the node to become ready.

    Raises:
        StartError: The node is paused, exits during startup, or is not ready in time.
    """
    await start_and_report(harness, node, lambda _: None)


async def start_and_report(harness: Harness, node: str, on_progress: OnProgress) -> None:
    """Start a node like `start_node`, and report through `on_progress` whatever it is waiting
    for."""
    why_blocked = partial(majority.why_blocked, harness, node)
    await harness.local.start_node(node, on_progress=on_progress, why_blocked=why_blocked)
    harness.note(f"{node} started")
    await finish_starts(harness)


async def finish_starts(harness: Harness) -> None:
    """Wait for the nodes that could not become ready when they were started, but can now.

    Raises:
        StartError: Such a node exits, or is not ready in time.
    """
    for node in [*harness.local.nodes.values()]:
        why_blocked = partial(majority.why_blocked, harness, node.name)
        if node.is_start_blocked and not node.paused and not why_blocked():
            if not node.running:  # A broker exits after initial.broker.registration.timeout.ms.
                node.is_start_blocked = False
                await asyncio.shield(node.start())
            await node.wait_ready(TIMEOUT_S, why_blocked=why_blocked)


async def restart(harness: Harness, node: str) -> None:
    """Stop a node as `stop` does, then start it as `start_node` does."""
    await stop(harness, node)
    await start_node(harness, node)


async def pause(harness: Harness, node: str) -> None:
    """Pause a node's process with SIGSTOP. Its connections stay open, but it does not respond.
    Other nodes take over within a second, or after nine seconds if most brokers are paused.

    Raises:
        CommandError: The node is down.
    """
    harness.local.pause(node)
    harness.note(f"{node} paused")


async def resume(harness: Harness, node: str) -> None:
    """Resume a paused node with SIGCONT."""
    harness.local.resume(node)
    harness.note(f"{node} resumed")
    await finish_starts(harness)


ACTIONS = {
    "kill": kill,
    "stop": stop,
    "start": start_node,
    "restart": restart,
    "pause": pause,
    "resume": resume,
}
"""The node operations, keyed by their names in the CLI and the HTTP API."""


@asynccontextmanager
async def killed(harness: Harness, node: str, *others: str) -> AsyncIterator[None]:
    """Kill one or more nodes before the block, and start them again after the block."""
    async with _outages(harness, (node, *others), kill, "down"):
        yield


@asynccontextmanager
async def stopped(harness: Harness, node: str, *others: str) -> AsyncIterator[None]:
    """Stop one or more nodes before the block, and start them again after the block."""
    async with _outages(harness, (node, *others), stop, "down"):
        yield


@asynccontextmanager
async def paused(harness: Harness, node: str, *others: str) -> AsyncIterator[None]:
    """Pause one or more nodes before the block, and resume them after the block."""
    async with _outages(harness, (node, *others), pause, "paused"):
        yield


@asynccontextmanager
async def _outages(
    harness: Harness,
    names: Sequence[str],
    begin: Callable[[Harness, str], Awaitable[None]],
    state: str,
) -> AsyncIterator[None]:
    """Apply `begin` to each node before the block, and bring the nodes back afterwards."""
    outages = set[Outage]()
    try:
        for name in dict.fromkeys(names):
            await begin(harness, name)
            outages.add(outage := Outage(name, state))
            harness.outages.add(outage)
        yield
    finally:
        # Skip outages that `heal` already ended: another test may have taken the node down since.
        outages &= harness.outages
        harness.outages -= outages
        # The end of a pause does not start a node that was killed meanwhile.
        ended = [outage.node for outage in outages if state in ("down", harness.nodes[outage.node])]
        await asyncio.gather(*(bring_back(harness, name) for name in ended))


async def bring_back(harness: Harness, node: str) -> None:
    """Start or resume a node, unless another active outage is keeping it down or paused.

    Raises:
        StartError: The node does not start.
    """
    outage_states = {outage.state for outage in harness.outages if outage.node == node}
    state = harness.nodes[node]
    if state == "paused" and "paused" not in outage_states:
        await resume(harness, node)
    elif state == "down" and "down" not in outage_states:
        await start_node(harness, node)
        if "paused" in outage_states:
            await pause(harness, node)


async def log(harness: Harness, node: str) -> str:
    """Everything that a node has logged."""
    return await asyncio.to_thread(harness.local.node(node).log_file.read_text, errors="replace")
