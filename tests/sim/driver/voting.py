"""Which voter sets are in force, and which disks may be lost without losing the quorum.

The loss of a single disk loses no committed records, because only disks whose ids are in the log
count for a majority. But if a majority of them is lost, the quorum stops for good. Simulated faults
must not do that by accident.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from controller.raft.voters import Voter, VoterSet

if TYPE_CHECKING:
    from tests.sim.driver.world import DriverWorld, Node


def sets(world: "DriverWorld") -> list[VoterSet]:
    """The voter sets that may be in force. If no log contains any, the configured one."""
    known = dict.fromkeys(voters for node in world.nodes for voters in node.knows())
    return [*known] or [world.configured]


def is_on_majority(world: "DriverWorld", data: bytes) -> bool:
    """Whether the durable logs of a majority contain these bytes, or did so until their disks were
    lost."""
    return any(_holders(world, voters, data) >= voters.majority for voters in sets(world))


def _holders(world: "DriverWorld", voters: VoterSet, data: bytes) -> int:
    return sum(_node(world, voter).holds(data, voter.directory_id) for voter in voters.voters)


def may_lose(world: "DriverWorld", victim: "Node") -> bool:
    """Whether the quorum can go on without this node's disk. That requires that the log contains
    the directory ids of all voters, and that no other voter set is about to take effect."""
    if world.is_in_turnover:
        return False
    return all(_continues(world, voters, victim) for voters in sets(world))


def are_lost(world: "DriverWorld") -> bool:
    """Whether every voter set that may be in force has lost a majority of its disks."""
    return all(len(_left(world, voters)) < voters.majority for voters in sets(world))


def _continues(world: "DriverWorld", voters: VoterSet, victim: "Node") -> bool:
    if any(voter.directory_id is None for voter in voters.voters):
        return False
    left = [node for node in _left(world, voters) if node.is_sound and node is not victim]
    return len(left) >= voters.majority


def _left(world: "DriverWorld", voters: VoterSet) -> list["Node"]:
    found = [(_node(world, voter), voter.directory_id) for voter in voters.voters]
    return [
        node
        for node, directory_id in found
        if node.disk.directory_id == directory_id and not node.is_retired
    ]


def all_know(nodes: Sequence["Node"]) -> bool:
    """Whether the log of each of these nodes contains the directory ids of all voters."""
    known = [node.knows() for node in nodes]
    return all(
        voter_sets and all(voter.directory_id for voter in voter_sets[-1].voters)
        for voter_sets in known
    )


def _node(world: "DriverWorld", voter: Voter) -> "Node":
    return world.nodes_by_id[voter.node_id]
