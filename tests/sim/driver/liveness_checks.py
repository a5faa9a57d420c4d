"""Voters fail, and a moment later an administrator removes one. The change must be made if, and
only if, a majority of the new set is left, and it may not wait for the voter that it removes.

The failures are so recent that the leader still has fresh fetches of all voters, and some fetches
of the failed ones are still on their way.
"""

import asyncio
from typing import Any

from controller.active.voter_changes import LIVENESS_CHECK_MS, VoterChanges
from controller.raft import membership, parked_fetches
from controller.raft.state import Leader, RaftState, Step
from controller.raft.voters import RemoveVoter, ReplicaKey
from klamm.common.errors import ApiError, ErrorCode, KlammError
from klamm.common.frozen import replace
from klamm.common.ids import NodeId
from tests.sim.driver import voting
from tests.sim.driver.administrator import undecided
from tests.sim.driver.world import DriverWorld, Node, SimClock
from tests.sim.planting import Mutant, Patch

LIVENESS_CHECKS = "liveness-checks"
"""Name of the profile of `scenario.Run` that uses this module."""

FETCH_TIMEOUT_MS = 2_000
TIMEOUT_MS = 10_000
ATTEMPTS = 4
DELAY_S = (0.005, 0.02)
"""Of each message. It is long, so that fetches are often on their way."""
PROMPT_S = 0.3
"""Enough for a liveness check and a commit, and less than a parked fetch waits."""


async def removals_after_failures(world: DriverWorld) -> None:
    world.fetch_timeout_ms = FETCH_TIMEOUT_MS
    world.network.delay_s = DELAY_S
    for node in world.nodes:
        node.start()
    if world.size < 3:
        return
    for _ in range(ATTEMPTS):
        await world.until(lambda: voting.all_know(world.nodes), 10, "known disks")
        await world.watch([], 3)
        (leader,) = (node for node in world.nodes if node.claims)
        followers = [node for node in world.nodes if node is not leader]
        failed = world.rng.sample(followers, world.size // 2)
        removed = world.rng.choice(world.nodes)
        await _send_fetches_on_their_way(world, leader)
        for node in failed:
            world.rng.choice((node.kill, node.cut_power))()
        if await _check_removal(world, leader, removed, failed):
            return
        for node in failed:
            node.start()


async def _send_fetches_on_their_way(world: DriverWorld, leader: Node) -> None:
    """Return during a read, when the followers get responses and send their next fetches."""
    quorum = leader.quorum
    assert quorum is not None
    world.network.spawn(leader.incarnation, quorum.confirm_leadership, quorum.epoch)
    await asyncio.sleep(world.rng.uniform(0, 3 * DELAY_S[1]))


async def _check_removal(
    world: DriverWorld, leader: Node, removed: Node, failed: list[Node]
) -> bool:
    """Ask for the removal, check its outcome, and return whether it was made."""
    quorum = leader.quorum
    assert quorum is not None
    changes = VoterChanges(quorum, undecided(leader), SimClock(world.loop, 0, leader))
    removal = RemoveVoter(key=ReplicaKey(node_id=NodeId(removed.id)))
    errors: list[KlammError] = []

    async def remove() -> None:
        try:
            await changes.change(removal, TIMEOUT_MS)
        except KlammError as error:
            errors.append(error)

    world.tell("remove", removed.id, leader.incarnation)
    missing = [node.id for node in failed if node is not removed]
    limit_s = PROMPT_S + (LIVENESS_CHECK_MS / 1_000 if missing else 0)
    task = world.network.spawn(leader.incarnation, remove)
    await world.until(task.done, limit_s, "outcome of the removal")
    remaining = world.size - 1
    if remaining - len(missing) > remaining // 2:
        assert not errors, f"a removal that leaves a majority has failed: {errors}"
        return True
    assert removed.id in quorum.voters.ids, "the new set of voters has no majority"
    (error,) = errors
    assert isinstance(error, ApiError), error
    assert error.code is ErrorCode.POLICY_VIOLATION, error
    named = [node.id for node in world.nodes if f"controller {node.id} " in error.message]
    assert named == sorted(missing), error
    return False


def _recent_fetches_count() -> list[Patch]:
    honest = membership.unhealthy
    return [(membership, "unhealthy", lambda *arguments: honest(*arguments[:3]))]


def _liveness_check_is_forgotten() -> list[Patch]:
    honest = parked_fetches.park

    def park(state: RaftState, *rest: Any) -> Step:
        assert isinstance(state.role, Leader)
        return honest(replace(state, role=replace(state.role, liveness_round=None)), *rest)

    return [(parked_fetches, "park", park)]


MUTANTS = (
    Mutant(
        "voter change without a liveness check",
        "a voter that has just died counts for the majority of the new set",
        _recent_fetches_count,
        LIVENESS_CHECKS,
    ),
    Mutant(
        "liveness check misses fetches on their way",
        "a fetch sent before a liveness check is parked, so the change waits for its deadline",
        _liveness_check_is_forgotten,
        LIVENESS_CHECKS,
    ),
)
