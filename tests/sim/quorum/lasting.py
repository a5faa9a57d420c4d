"""Faults of a minority that do not end, and the progress that the majority must make meanwhile.

tests/sim/driver/lasting.py does the same with the real I/O code, and with brokers.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.sim.quorum.node import Node
    from tests.sim.quorum.world import QuorumWorld

LINK_FAULTS = ("cut_link", "one_way_cut", "cut_off")
NODE_FAULTS = ("full_disk", "hanging_fsync", "hanging_fsync", "pause")

ROUNDS = 4
FETCH_TIMEOUTS_A_ROUND = 6
"""Something must be committed in each round. That is enough for a leader to resign, and for
several elections."""
JOIN_MS = 20_000.0
FOR_EVER_MS = 1e12


def check_progress_while_faults_last(world: "QuorumWorld") -> None:
    """Begin lasting faults in a world that has no others, and check that records are committed.

    The sick nodes are restarted at the end, because an fsync that hangs never ends otherwise.
    """
    _wait_until_all_have_joined(world)
    voters = world.rng.sample(world.voters, len(world.voters))
    if world.rng.random() < 0.5:
        voters.sort(key=lambda node: not node.leads)
    sick = voters[: (len(voters) - 1) // 2]
    for node in sick:
        kinds = (world.rng.choice(LINK_FAULTS), world.rng.choice(NODE_FAULTS))
        for kind in world.rng.sample(kinds, world.rng.randint(1, 2)):
            _begin(world, node, kind)
    for _ in range(ROUNDS):
        committed = len(world.invariants.committed)
        world.until(world.now_ms + FETCH_TIMEOUTS_A_ROUND * world.faults.fetch_timeout_ms)
        assert len(world.invariants.committed) > committed, "no commit while faults last"
    for node in sick:
        node.crash()


def _wait_until_all_have_joined(world: "QuorumWorld") -> None:
    """A voter whose disk the log does not name yet has no vote, so it cannot be part of a healthy
    majority (docs/decisions/006-node-and-directory-id.md)."""
    end_ms = world.now_ms + JOIN_MS
    while not all(
        node.state is not None and len(node.state.voters.ids_with_directory) == len(world.voters)
        for node in world.voters
    ):
        assert world.now_ms < end_ms, "not all voters have joined"
        world.until(world.now_ms + 100)


def _begin(world: "QuorumWorld", node: "Node", kind: str) -> None:
    rng = world.rng
    others = [other.id for other in world.voters if other is not node]
    match kind:
        case "cut_link" | "cut_off":
            for other in others if kind == "cut_off" else [rng.choice(others)]:
                world.network.cut |= {(node.id, other), (other, node.id)}
        case "one_way_cut":
            for other in rng.sample(others, rng.randint(1, len(others))):
                world.network.cut.add(rng.choice(((node.id, other), (other, node.id))))
        case "full_disk":
            node.disk.is_full = True
        case "hanging_fsync":
            node.fsync_ms = (FOR_EVER_MS, FOR_EVER_MS)
        case "pause":
            node.paused = node.state is not None
