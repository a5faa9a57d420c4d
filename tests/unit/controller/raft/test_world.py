"""Simulated voters with cut links, and their reads. tests/sim/quorum has random faults."""

from controller.raft.state import Leader
from tests.unit.controller.raft.world import RaftWorld


def test_one_broken_link_causes_no_election() -> None:
    world = RaftWorld(7)
    world.run(3_000)
    leader = world.leader()
    assert leader is not None
    epoch = world.states[leader].epoch
    follower = next(disk for disk in world.disks if disk != leader)
    world.cut = {(leader, follower), (follower, leader)}
    world.run(20_000)
    assert world.leader() == leader
    assert world.states[leader].epoch == epoch
    assert isinstance(world.states[leader].role, Leader)
    world.cut = set()
    world.run(25_000)
    assert world.states[follower].leader == leader


def test_an_isolated_leader_resigns_and_answers_no_reads() -> None:
    world = RaftWorld(9)
    world.run(3_000)
    leader = world.leader()
    assert leader is not None
    others = [disk for disk in world.disks if disk != leader]
    world.cut = {pair for other in others for pair in ((leader, other), (other, leader))}
    world.run(3_050)
    world.read()
    waiting = [node for node, _ in world.reads.values()]
    assert waiting == [leader]
    done = world.reads_done
    world.run(3_000 + 600 * 3 // 2 + 50)
    assert not isinstance(world.states[leader].role, Leader)
    assert world.reads_done == done
    assert world.leader() in others


def test_concurrent_reads_share_rounds() -> None:
    world = RaftWorld(11)
    world.run(3_000)
    leader = world.leader()
    assert leader is not None
    for _ in range(50):
        world.read()
    world.run(3_020)
    role = world.states[leader].role
    assert isinstance(role, Leader)
    assert world.reads_done == 50
    assert role.read_round <= 3
