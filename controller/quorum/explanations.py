"""Messages for people: why a controller knows no leader, and what to do.

They are part of error messages, also of brokers and commands, and of `/readyz`.
"""

from collections.abc import Sequence

from controller.quorum.ports import Peer
from klamm.common.ids import Epoch, NodeId

_RECOVER = "see `klamm quorum recover --help`"


def explain_no_leader(
    me: NodeId,
    voters: Sequence[Peer],
    unreachable: Sequence[Peer],
    earlier_leader: tuple[NodeId, Epoch] | None,
) -> str:
    """Why a controller knows no leader, and what to do.

    Args:
        me: The controller.
        voters: The voters that it knows.
        unreachable: The voters to which it has no connection.
        earlier_leader: See `Quorum.earlier_leader`.
    """
    if earlier_leader is not None:
        leader, epoch = earlier_leader
        return (
            f"the others follow controller {leader} in epoch {epoch}, and do not accept this "
            "one as a voter: if it was removed, empty its directory and restart it"
        )
    if not voters:
        return (
            f"controller {me} has not found the quorum that it joins: start the controllers of "
            "controller.quorum.bootstrap.servers. The first controller of a new cluster needs "
            "`kafka-storage format --standalone`"
        )
    needed = f"{len(voters) // 2 + 1} of {len(voters)} voters are needed"
    if 2 * len(unreachable) >= len(voters):
        names = ", ".join(f"{peer.node_id} at {peer.address}" for peer in unreachable)
        return (
            f"the quorum has no majority: {needed}, and controller {me} cannot reach {names}. "
            f"Start them or repair the network; if they are lost permanently, {_RECOVER}"
        )
    return (
        f"the quorum has not elected a leader yet: {needed}. If this lasts, too many of them are "
        "paused or have no vote, which their /readyz shows; if their disks are lost permanently, "
        f"{_RECOVER}"
    )
