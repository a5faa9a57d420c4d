"""A follower starts an early election if the leader's pings have ended and it is silent, and only
then. The timeouts are the defaults, and the quorum is idle, so that the leader is as quiet as a
healthy one gets."""

import asyncio
from contextlib import suppress

from controller.quorum.wire.peers import _Peer
from klamm.quorum_status.events import EventKind, LossReason
from klamm.rpc import liveness
from tests.sim.driver.world import DriverWorld, Node
from tests.sim.planting import Mutant

LOST_LEADERS = "lost-leaders"
"""Name of the profile of `scenario.Run` that uses this module."""

FETCH_TIMEOUT_MS = 2_000
REPLACED_S = 1.5
"""Less than any election that has waited for the fetch timeout takes."""


async def late_pings_and_lost_leaders(world: DriverWorld) -> None:
    world.fetch_timeout_ms = FETCH_TIMEOUT_MS
    world.fetch_wait_max_ms = liveness.FOLLOWER_FETCH_WAIT_MS
    for node in world.nodes:
        node.start()
    for _ in range(3):
        leader = await _settled_leader(world)
        claims = len(world.history.claims)
        world.network.flooded.add(leader.host)
        await world.watch([], world.rng.uniform(1, 4))
        assert len(world.history.claims) == claims, "a leader that responds to fetches is replaced"
        if world.rng.random() < 0.5:  # Otherwise it is lost while it has no pings.
            world.network.flooded.clear()
            await world.watch([], 2)
        if world.size >= 3:
            await _lose(world, leader)
        world.network.flooded.clear()


async def _settled_leader(world: DriverWorld) -> Node:
    """Wait for a leader, and then for as long as its followers may need to get pings."""
    await world.until(lambda: any(node.claims for node in world.nodes), 10, "leader")
    await world.watch([], 5)
    (leader,) = (node for node in world.nodes if node.claims)
    return leader


async def _lose(world: DriverWorld, leader: Node) -> None:
    others = [node for node in world.nodes if node is not leader]
    await asyncio.sleep(world.rng.random())
    can_send = world.rng.random() < 0.5
    pings_remaining_ms = 0 if leader.host in world.network.flooded else liveness.PINGS_END_MS
    pings_end_ms = {node.id: node.clock.wall_ms() + pings_remaining_ms for node in others}
    for other in others:
        if not can_send:
            world.network.cut(leader.host, other.host)
        world.network.cut(other.host, leader.host)
    await world.until(lambda: any(node.claims for node in others), REPLACED_S, "new leader")
    assert any(_explains_loss(node, pings_end_ms[node.id]) for node in others), (
        "no follower says that pings ended"
    )
    world.network.heal_all()
    await world.watch([], 10)


def _explains_loss(node: Node, pings_end_ms: int) -> bool:
    """Whether a node's Raft events blame the pings for its latest loss of a leader. A fetch that
    was already waiting may time out first, but only before `pings_end_ms` on the node's clock."""
    assert node.quorum is not None
    for entry in reversed(node.quorum._driver.recent_events.entries):
        if entry.event.kind is EventKind.LOST_LEADER:
            if entry.event.loss is LossReason.FETCH_TIMEOUT:
                return entry.last_ms <= pings_end_ms
            return entry.event.loss is LossReason.PINGS_ENDED
    return False


async def _at_once(self: _Peer) -> None:
    self.lose_stream(LossReason.PINGS_ENDED)


async def _only_if_silent_at_once(self: _Peer) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(liveness.LEADER_SILENCE_MS / 1_000):
            await self._wait_silent()
            self.lose_stream(LossReason.PINGS_ENDED)


MUTANTS = (
    Mutant(
        "late pings depose the leader",
        "a follower starts an election when its pings end, although its fetches get responses",
        lambda: [(_Peer, "_end_silent_streams", _at_once)],
        LOST_LEADERS,
    ),
    Mutant(
        "follower forgets the end of the pings",
        "a leader that responds once after its pings have ended gets the whole fetch timeout",
        lambda: [(_Peer, "_end_silent_streams", _only_if_silent_at_once)],
        LOST_LEADERS,
    ),
)
