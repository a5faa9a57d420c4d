"""A broker, as far as the quorum notices one: it applies the log, and checks in with each node."""

import random
from functools import partial
from typing import TYPE_CHECKING

from controller.raft.events import ClaimReceived
from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.rpc import check_ins

if TYPE_CHECKING:
    from tests.sim.quorum.node import Node
    from tests.sim.quorum.world import QuorumWorld

BROKER_ID = NodeId(100)
RETRY_MS = 200.0, 500.0
"""How long a broker takes to notice that a controller is back."""


class Broker:
    def __init__(self, world: "QuorumWorld") -> None:
        self.lie: OffsetAndEpoch | None = None
        """What it claims instead of the truth."""
        self.is_running = True
        self._world = world
        self._rng = random.Random(f"broker {world.seed}")
        self._due_ms: dict[tuple[int, int], float] = {}
        """When the open call at each node's process returns."""

    @property
    def applied(self) -> OffsetAndEpoch:
        committed = self._world.invariants.committed
        epoch = committed[-1][0] if committed else -1
        return self.lie or OffsetAndEpoch(Epoch(epoch), Offset(len(committed)))

    def go_on(self) -> None:
        for node in self._world.nodes:
            self._check_in(node)

    def _check_in(self, node: "Node") -> None:
        world = self._world
        world.after(self._rng.uniform(*RETRY_MS), partial(self._check_in, node))
        process = node.id, node.incarnation
        if self.is_running and node.state and world.now_ms >= self._due_ms.get(process, 0):
            has_leader = node.state.leader >= 0
            wait_ms = check_ins.WAIT_MS if has_leader else check_ins.LEADERLESS_WAIT_MS
            self._due_ms[process] = world.now_ms + wait_ms
            node.happen(ClaimReceived(BROKER_ID, self.applied, check_ins.VALID_MS))
