"""An administrator who makes each node with a new disk a voter, whether or not it was one before.

A node with a new disk follows the quorum as an observer. The administrator asks the leader to
replace the voter: the leader waits until the new disk has caught up, removes the old voter, and
adds the new one. Requests that fail or time out are repeated later.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import cast

from controller.active.decisions import MetadataStateMachine
from controller.active.voter_changes import ReplaceVoter, VoterChanges, VoterRequest
from controller.active.voter_updater import VoterUpdater
from controller.quorum.quorum import Quorum
from controller.raft.voters import Voter, VoterSet
from klamm.common.errors import CommitUnknownError, DefiniteError
from klamm.common.ids import NodeId, Offset
from tests.sim.chance import exponential
from tests.sim.driver import voting
from tests.sim.driver.world import DriverWorld, Node, SimClock

AGAIN_S = 0.3
"""Maximum delay until the same request is sent again."""
PATIENCE_MS = (300, 1_000, 5_000)
"""Timeouts for a change of the voters, of which one is drawn."""
LOOKS_EVERY_S = (0.05, 0.2, 1.0)


class Between:
    """Replaces `MetadataStateMachine` where the simulated controllers make no decisions."""

    async def append_between_decisions(
        self, append: Callable[[], Awaitable[Offset]], timeout_ms: int
    ) -> Offset:
        del timeout_ms
        return await append()


def undecided(node: Node) -> MetadataStateMachine:
    """The decision log of a node that makes no decisions."""
    del node
    return cast("MetadataStateMachine", Between())


class Administrator:
    def __init__(
        self, world: DriverWorld, log_of: Callable[[Node], MetadataStateMachine] = undecided
    ) -> None:
        self._world = world
        self._log_of = log_of
        self._rng = random.Random(f"administrator {world.seed}")
        self._every_s = self._rng.choice(LOOKS_EVERY_S)
        self._members: dict[str, VoterChanges] = {}
        """By incarnation."""
        opened = world.opened

        def also_opened(node: Node, quorum: Quorum, clock: SimClock) -> None:
            opened(node, quorum, clock)
            self._opened(node, quorum, clock)

        world.opened = also_opened

    def _opened(self, node: Node, quorum: Quorum, clock: SimClock) -> None:
        members = VoterChanges(quorum, self._log_of(node), clock)
        self._members[node.incarnation] = members
        voter_updater = VoterUpdater(quorum, members, clock)
        self._world.network.spawn(node.incarnation, voter_updater.run)

    async def go_on(self) -> None:
        """Look for nodes that are not voters, until cancelled."""
        while True:
            await asyncio.sleep(exponential(self._rng, self._every_s))
            self.look()

    def look(self) -> None:
        """Ask a leader to make one of the running nodes a voter, if it is not one."""
        leaders = [node for node in self._world.nodes if node.claims]
        if not leaders:
            return
        leader = self._rng.choice(leaders)
        assert leader.quorum is not None
        strange = [node for node in self._world.nodes if not _votes(leader.quorum.voters, node)]
        waiting = [node for node in strange if node.running]
        if waiting:
            self._see_to(self._rng.choice(waiting), leader)

    def _see_to(self, node: Node, leader: Node) -> None:
        """Replace a voter. But a node that believes to be a voter, in a higher epoch than the
        leader's, cannot follow the leader; its disk is wiped."""
        assert node.quorum is not None
        assert leader.quorum is not None
        if node.quorum.epoch <= leader.quorum.epoch or not node.is_voter:
            self._ask(leader, node)
        elif voting.may_lose(self._world, node):
            node.kill()
            node.lose_disk()
            node.disk.formats_itself = True
            node.start()

    def all_is_well(self) -> bool:
        """Whether all nodes run, and agree that they are the voters, with their current disks and
        addresses."""
        nodes = self._world.nodes
        voters = tuple(_as_voter(node) for node in nodes)
        return all(
            node.quorum is not None and node.quorum.voters.voters == voters for node in nodes
        )

    def send(self, leader: Node, request: VoterRequest) -> None:
        """Ask a leader for a change of the voters, without waiting for its response."""
        patience_ms = self._rng.choice(PATIENCE_MS)
        self._world.network.spawn(leader.incarnation, self._change, leader, request, patience_ms)

    async def replace(self, leader: Node, node: Node) -> None:
        """Ask a leader once to replace a voter's disk, and wait for its response."""
        request = ReplaceVoter(voter=Voter(node_id=NodeId(node.id)))
        change = self._change(leader, request, max(PATIENCE_MS))
        await self._world.loop.spawn(leader.incarnation, change)

    def _ask(self, leader: Node, node: Node) -> None:
        """Ask for a node's replacement, sometimes with its directory id and endpoint, and sometimes
        twice."""
        voter = Voter(node_id=NodeId(node.id))
        if self._rng.random() < 0.3:
            voter = _as_voter(node)
        world = self._world
        asked = ReplaceVoter(voter=voter)
        world.tell("replace", voter.node_id, leader.incarnation)
        self.send(leader, asked)
        if self._rng.random() < 0.5:
            world.network.after(self._rng.uniform(0.0, AGAIN_S), self.send, leader, asked)

    async def _change(self, leader: Node, asked: VoterRequest, patience_ms: int) -> None:
        world = self._world
        try:
            done = await self._members[leader.incarnation].change(asked, patience_ms)
        except (DefiniteError, CommitUnknownError) as error:
            world.tell("not replaced", leader.incarnation, type(error).__name__)
            return
        if isinstance(asked, ReplaceVoter):
            world.disks_replaced += 1
        assert done.end_offset <= world.history.end, f"{done} is answered, and not committed"
        world.tell("replaced", leader.incarnation, done.end_offset)


def _as_voter(node: Node) -> Voter:
    directory_id = node.disk.directory_id
    return Voter(node_id=NodeId(node.id), directory_id=directory_id, endpoint=node.endpoint)


def _votes(voters: VoterSet, node: Node) -> bool:
    """Whether the node is a voter with its current disk."""
    voter = voters.find(NodeId(node.id))
    named = None if voter is None else voter.directory_id
    return named is not None and named == node.disk.directory_id
