"""Voters with bad links, old epochs or without a vote do not disturb the others."""

from dataclasses import replace

import pytest

from controller.raft import events as ev
from controller.raft.messages import Request, VoteRequest
from controller.raft.state import RaftConfig, SavedState
from klamm.common.ids import Epoch, NodeId
from tests.unit.controller.raft.world import RaftWorld, config


class Counting(RaftWorld):
    """Counts the pre-votes and votes that any voter receives."""

    def __init__(self, seed: int, size: int = 3) -> None:
        self.pre_votes = 0
        self.votes = 0
        super().__init__(seed, size)

    def config(self, node: NodeId) -> RaftConfig:
        """With the default backoff between elections."""
        return replace(config(node, self.size), election_backoff_max_ms=1_000)

    def _send(self, node: NodeId, to: NodeId, request: Request) -> None:
        if isinstance(request, VoteRequest):
            self.pre_votes += request.pre_vote
            self.votes += not request.pre_vote
        super()._send(node, to, request)


def with_leader(seed: int, size: int = 3) -> tuple[Counting, NodeId, list[NodeId]]:
    """Voters with an elected leader. Returns the leader and its followers."""
    world = Counting(seed, size)
    world.run(3_000)
    leader = world.leader()
    assert leader is not None
    world.pre_votes = world.votes = 0
    return world, leader, [disk for disk in world.disks if disk != leader]


def assert_undisturbed(world: Counting, leader: NodeId, epoch: Epoch) -> None:
    assert world.leader() == leader
    assert world.states[leader].epoch == epoch
    assert world.votes == 0


@pytest.mark.slow
@pytest.mark.parametrize("size", [3, 5])
def test_an_unstable_link_causes_no_election_and_few_pre_votes(size: int) -> None:
    """The link breaks or recovers every 20 ms. The voter waits longer after each of the 250
    failures."""
    world, leader, (follower, *_) = with_leader(1, size)
    epoch = world.states[leader].epoch
    link = {(leader, follower), (follower, leader)}
    written = 0
    for flap in range(500):
        world.cut = link if flap % 2 == 0 else set()
        if flap % 2 == 0:
            world._step(follower, ev.StreamLost(leader))
            world._step(leader, ev.StreamLost(follower))
        written += world.propose(flap)
        world.run(world.now_ms + 20)
    assert_undisturbed(world, leader, epoch)
    assert written == 500
    assert world.pre_votes <= 100 * (size - 1), "too many campaigns"
    world.cut = set()
    world.run(world.now_ms + 1_500)
    assert len(world.committed) >= written
    assert world.states[follower].leader == leader
    assert world.states[follower].high_watermark == len(world.committed)


def test_a_leader_that_dies_after_its_link_was_unstable_is_replaced_soon() -> None:
    """The backoff delays this by at most its maximum, and ends when the link is stable."""
    world, leader, (follower, *_) = with_leader(4)
    for _ in range(50):
        world._step(follower, ev.StreamLost(leader))
        world.run(world.now_ms + 20)
    world.crash(leader)
    died_ms = world.now_ms
    world.run(died_ms + 1_000)
    assert any(ms > died_ms for ms, _, _ in world.claims)
    world.start(leader)
    world.run(world.now_ms + 3_000)
    assert all(state.attempts == 0 for state in world.states.values())


def test_a_voter_that_was_cut_off_returns_without_an_election() -> None:
    """Its pre-votes failed, so its epoch is still the same (KIP-996)."""
    world, leader, (follower, other) = with_leader(5)
    epoch = world.states[leader].epoch
    world.cut = {(a, b) for a in world.disks for b in world.disks if follower in (a, b)}
    world.run(world.now_ms + 30_000)
    assert world.states[follower].epoch == epoch
    world.cut = set()
    world.run(world.now_ms + 3_000)
    assert_undisturbed(world, leader, epoch)
    assert world.states[follower].leader == world.states[other].leader == leader


def test_a_voter_with_a_later_epoch_causes_one_short_election() -> None:
    """It cannot follow a leader of an earlier epoch, so there must be a new epoch. It must not win
    the election, because its log is behind.

    Writes are interrupted for a few round trips and fsyncs, but for no timeout. No record is lost.
    """
    gaps: list[int] = []
    for seed in range(20):
        world, leader, (follower, _) = with_leader(100 + seed)
        epoch = world.states[leader].epoch
        world.crash(follower)
        written = sum(world.propose(number) for number in range(3))
        world.run(world.now_ms + 50)
        before = len(world.committed)
        world.disks[follower].saved = SavedState(epoch=Epoch(epoch + 7))
        began_ms = world.now_ms
        claims = len(world.claims)
        world.start(follower)
        last_led_ms = began_ms
        while len(world.claims) == claims:
            last_led_ms = world.now_ms if world.leader() == leader else last_led_ms
            world.run(world.now_ms + 1)
            assert world.now_ms < began_ms + 2_000, "nobody leads"
        gaps.append(world.now_ms - last_led_ms)
        world.run(world.now_ms + 3_000)
        new = world.leader()
        assert new not in (None, follower)
        assert written == 3
        assert len(world.committed) > before >= written
        assert len(world.claims) == claims + 1, "more than one election"
        assert world.states[follower].leader == new
    assert max(gaps) <= 100, gaps
    assert sorted(gaps)[10] <= 30, gaps


class Removed(Counting):
    """Voter 4 of 4 was removed, but does not know it, because its log is empty."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, 4)
        self.size = 3

    def config(self, node: NodeId) -> RaftConfig:
        return replace(config(node, 4 if node == GONE else 3), election_backoff_max_ms=1_000)


GONE = NodeId(4)


def test_a_removed_voter_that_does_not_know_it_causes_no_election() -> None:
    """It asks for pre-votes again and again. No voter that hears from a leader grants one."""
    world = Removed(6)
    world.cut = {(a, b) for a in world.disks for b in world.disks if GONE in (a, b)}
    world.run(3_000)
    leader = world.leader()
    assert leader not in (None, GONE)
    assert leader is not None
    epoch = world.states[leader].epoch
    world.cut = {(leader, GONE), (GONE, leader)}
    world.votes = world.pre_votes = 0
    world.run(world.now_ms + 30_000)
    assert world.pre_votes > 10, "the removed voter never asked for a pre-vote"
    assert_undisturbed(world, leader, epoch)
    # When the leader dies, the others elect a new one. The removed voter lacks committed records.
    world.cut = set()
    world.propose("x")
    world.run(world.now_ms + 5)
    world.crash(leader)
    world.run(world.now_ms + 1_000)
    assert world.leader() not in (None, leader, GONE)


def test_a_lost_connection_does_not_help_a_voter_with_a_shorter_log() -> None:
    """It begins an election earlier, but loses it."""
    world, leader, (follower, other) = with_leader(8)
    world.cut = {(leader, follower), (follower, leader)}
    written = world.propose("kept")
    world.run(world.now_ms + 10)
    assert written
    assert world.states[follower].log.end_offset < world.states[other].log.end_offset
    world.crash(leader)
    world._step(follower, ev.StreamLost(leader))
    world.run(world.now_ms + 1_000)
    assert world.leader() == other
    assert "kept" in [value for _, value in world.committed]
