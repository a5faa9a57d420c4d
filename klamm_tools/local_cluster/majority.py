"""Determines whether enough of a local cluster's controllers are available to elect a leader.

The harness knows which nodes it has killed, paused or cut off. If those rule out a majority, an
operation that needs the quorum fails quickly. Otherwise the operation waits for its full timeout,
in case an election is just slow.
"""

from klamm.common.errors import NoMajorityError, UnreachableError
from klamm.quorum_status import wording
from klamm.quorum_status.status import (
    LocalController,
    LocalControllers,
    Process,
    QuorumStatus,
    combine,
)
from klamm.quorum_status.survey import Survey
from klamm_tools.local_cluster.harness import Harness

GRACE_S = 1.0
"""How long a quorum that seems to lack a majority gets to prove otherwise. Its voters may differ
from the cluster's processes, or a controller may be restarting."""


def _status(harness: Harness) -> QuorumStatus:
    """The state of the quorum, as far as it is known without asking a controller."""
    network = harness.local.network
    processes = harness.nodes
    controllers = tuple(
        LocalController(
            id=node.node_id,
            name=node.name,
            address=node.address,
            process=Process(processes[node.name]),
        )
        for node in harness.local.layout.controllers
    )
    cuts = tuple(map(str, network.cuts))
    return combine(Survey(), LocalControllers(controllers, network.cut_links, cuts))


def why_no_majority(harness: Harness) -> str:
    """Why no running controller can reach a majority of the controllers; empty if one can."""
    status = _status(harness)
    return "" if status.electable else wording.problem(status, status.name)


def why_blocked(harness: Harness, node: str) -> str:
    """A sentence about what may keep a started node from becoming ready. It is empty if the
    controllers can elect a leader, and the node can reach whichever one wins."""
    if why := why_no_majority(harness):
        return f"{node} is waiting for a majority of the controllers; {why}."
    network = harness.local.network
    if unreachable := [name for name in _status(harness).electable if network.is_cut(node, name)]:
        return (
            f"{node} is waiting for the controllers; it is cut off from {', '.join(unreachable)}."
        )
    return ""


async def check(harness: Harness) -> None:
    """Check that the controllers have a majority, before a request that needs one.

    Raises:
        NoMajorityError: They have none. The message names the controllers that are missing.
        RelayEndedError: The simulated network has failed.
    """
    from klamm.v1.metadata_pb2 import DescribeClusterRequest

    harness.local.network.check_relay()
    if _status(harness).electable:
        return
    grace_ms = round(1_000 * (GRACE_S + harness.extra_wait_s))
    try:
        await harness.queries.describe_cluster(DescribeClusterRequest(), grace_ms)
    except UnreachableError:
        if why := why_no_majority(harness):
            raise NoMajorityError(why) from None
