"""Cuts the network between nodes, and heals it.

The fixture, the HTTP API and `klamm cut` all use these operations, so a cut made through any of
them can be seen and healed through the others.
"""

from collections.abc import Sequence

from klamm.common.errors import CommandError
from klamm_tools.local_cluster import nodes
from klamm_tools.local_cluster.harness import Harness
from klamm_tools.local_cluster.processes.network import CLIENTS, Cut


async def disconnect(
    harness: Harness, side: Sequence[str], others: Sequence[str] = (), *, may_repeat: bool = False
) -> Cut:
    """Begin a network partition.

    Args:
        side: The names of the nodes that are cut off. They still reach each other.
        others: The names of the nodes on the other side, or "clients". By default, these are all
            other nodes and all clients.
        may_repeat: Add the cut even if it exists already, for a caller that ends only its own.

    Raises:
        CommandError: There is no such node, the cluster has no simulated network, or the cut
            exists already.
        ValueError: Only controllers are cut off from "clients", or a node from itself.
    """
    for name in (*side, *(other for other in others if other != CLIENTS)):
        harness.local.node(name)  # Raises CommandError if there is no such node.
    cut = await harness.local.network.cut(
        side, others, harness.controllers, harness.brokers, may_repeat=may_repeat
    )
    harness.note(str(cut))
    return cut


async def reconnect(harness: Harness, cut: Cut) -> None:
    """End a network partition, unless it has ended already."""
    if await harness.local.network.reconnect(cut):
        harness.note(f"{', '.join(cut.side)} reconnected to {cut.other_side}")
        await nodes.finish_starts(harness)


async def reconnect_by_id(harness: Harness, cut_id: int) -> None:
    """End the network partition with this id.

    Raises:
        CommandError: There is no such network partition.
    """
    for cut in harness.local.network.cuts:
        if cut.id == cut_id:
            return await reconnect(harness, cut)
    raise CommandError(f"Unknown cut {cut_id}.")
