"""Changes of the voters, requested at random times.

Their results are not awaited: the checks of voter sets are in invariants.py.
"""

from typing import TYPE_CHECKING

from controller.raft.events import VoterChangeRequested
from controller.raft.voters import (
    AddVoter,
    RemoveVoter,
    ReplicaKey,
    UpdateVoter,
    Voter,
    VoterChange,
)
from klamm.metadata.records import Endpoint
from tests.sim.chance import exponential

if TYPE_CHECKING:
    from tests.sim.quorum.node import Node
    from tests.sim.quorum.world import QuorumWorld


class VoterChanges:
    """Sends requests to change the voters to nodes that believe they lead."""

    def __init__(self, world: "QuorumWorld") -> None:
        self.world = world
        self._call = 3_000_000

    def go_on(self) -> None:
        """Request a change now and then, until the faults end."""
        world = self.world
        if not world.faults.change_every_ms or world.peaceful:
            return
        world.after(exponential(world.rng, world.faults.change_every_ms), self.go_on)
        leaders = [node for node in world.nodes if node.leads and not node.paused]
        if leaders:
            self._call += 1
            world.rng.choice(leaders).happen(VoterChangeRequested(self._call, self._change()))

    def _change(self) -> VoterChange:
        rng = self.world.rng
        node = rng.choice(self.world.nodes)
        match rng.choice(("add", "add", "remove", "remove", "move")):
            case "add":
                return AddVoter(voter=_voter(node, port=1), readmit=rng.random() < 0.8)
            case "remove":
                return RemoveVoter(key=ReplicaKey(node_id=node.config.me))
        return UpdateVoter(voter=_voter(node, port=rng.randint(1, 9)))


def _voter(node: "Node", port: int) -> Voter:
    return Voter(
        node_id=node.config.me,
        directory_id=node.config.directory_id,
        endpoint=Endpoint(name="CONTROLLER", host="simulated", port=port),
    )
