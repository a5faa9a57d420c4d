"""Tells whether the controllers of a local cluster can have a leader.

The harness knows which nodes it has killed, paused or cut off. So an operation that needs the
quorum fails soon in that case, and otherwise keeps its whole timeout for a slow election.
"""

from klamm.common.errors import NO_MAJORITY, NoMajorityError, UnreachableError
from klamm.local_cluster.harness import Harness

PATIENCE_S = 1.0
"""How long a quorum that seems to have no majority gets to show that it has one. Its voters may
differ from the cluster's processes, or a controller may be restarting."""


def why_missing(harness: Harness) -> str:
    """Why no running controller can reach a majority of the controllers; empty if one can."""
    network = harness.local.network
    states = {name: harness.nodes[name] for name in harness.controllers}
    running = [name for name, state in states.items() if state == "running"]
    needed = len(states) // 2 + 1
    if _electable(harness):
        return ""
    causes = [f"{name} is {state}" for name, state in states.items() if state != "running"]
    if len(running) >= needed:
        causes.append(f"the network is cut ({'; '.join(map(str, network.cuts))})")
    return (
        f"{NO_MAJORITY}: it needs {needed} of {len(states)} controllers, but {' and '.join(causes)}"
    )


def obstacle(harness: Harness, node: str) -> str:
    """A sentence about what may keep a node that has started from becoming ready; empty if the
    controllers can have a leader, and the node reaches it whichever it is."""
    if why := why_missing(harness):
        return f"{node} is waiting for a majority of the controllers; {why}."
    network = harness.local.network
    if unreachable := [name for name in _electable(harness) if network.is_cut(node, name)]:
        return (
            f"{node} is waiting for the controllers; it is cut off from {', '.join(unreachable)}."
        )
    return ""


def _electable(harness: Harness) -> list[str]:
    """The running controllers that reach a majority of the controllers."""
    network = harness.local.network
    running = [name for name in harness.controllers if harness.nodes[name] == "running"]
    needed = len(harness.controllers) // 2 + 1
    return [
        candidate
        for candidate in running
        if sum(not network.is_cut(candidate, voter) for voter in running) >= needed
    ]


async def check(harness: Harness) -> None:
    """Check that the controllers have a majority, before a request that needs one.

    Raises:
        NoMajorityError: They have none. The message names the controllers that are missing.
        RelayEndedError: The simulated network has failed.
    """
    from klamm.v1.metadata_pb2 import DescribeClusterRequest

    harness.local.network.check_relay()
    if not why_missing(harness):
        return
    patience_ms = round(1_000 * (PATIENCE_S + harness.extra_wait_s))
    try:
        await harness.queries.describe_cluster(DescribeClusterRequest(), patience_ms)
    except UnreachableError:
        if why := why_missing(harness):
            raise NoMajorityError(why) from None
