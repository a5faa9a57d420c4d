"""Causes faults at random times, and crashes at moments when bugs are likely to show.

Each kind of fault is a method. `kinds` has the names of those that the seed's `Faults` allow.
`make_peace` ends all faults: links work, disks have room, and all nodes run.
"""

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from controller.raft.effects import (
    AppendControl,
    AppendRecords,
    Commit,
    Effect,
    InstallSnapshot,
    LoadSnapshot,
    SendRequest,
    SendResponse,
    TrimLog,
    VerifySnapshot,
)
from controller.raft.messages import Request, VoteRequest, VoteResponse
from controller.raft.voters import ReplicaKey, VoterSet
from klamm.common.ids import NodeId
from tests.sim.chance import exponential
from tests.sim.quorum import decay
from tests.sim.quorum.faults import CALM

if TYPE_CHECKING:
    from tests.sim.quorum.node import Node
    from tests.sim.quorum.world import QuorumWorld

FIRST_START_DELAY_MS = (0.0, 20.0)
"""Delay of a crash that is triggered by a request (`Faults.crash_soon_after`)."""


class FaultSchedule:
    def __init__(self, world: "QuorumWorld") -> None:
        self.world = world
        self.rng = world.rng
        self.faults = world.faults
        self.crashes = 0
        self.most_are_wiped = False
        self.counts: dict[str, int] = {}
        """How often each kind of fault has happened."""
        self.kinds = ["heal"]
        """Names of methods without the underscore. Those that occur more often are drawn more
        often."""
        self.kinds += ["crash", "crash_leader", "crash_all"] if self.faults.crash else []
        self.kinds += ["cut", "cut_one_way", "isolate"] if self.faults.cut else []
        self.kinds += ["clog"] if self.faults.clog else []
        self.kinds += ["pause", "pause"] if self.faults.pause else []
        self.kinds += ["fill_disk"] if self.faults.full_disk else []
        self.kinds += ["empty_disk"] if self.faults.empty_disk else []
        self.kinds += ["wipe", "wipe", "wipe_most"] if self.faults.wiped_disk else []
        self.kinds += ["slow_disk"] if self.faults.slow_disk else []
        self.kinds += ["transfer", "transfer"] if self.faults.transfer else []
        self.kinds += ["flip", "flip"] if self.faults.flips else []
        self.kinds += ["lie", "lie"] if self.faults.lying_disk else []
        self.kinds += ["scatter"] if self.faults.torn else []
        self.kinds += ["lose_vote"] if self.faults.lost_vote else []

    def set_clock(self, node: "Node") -> None:
        """Give a machine that has booted another monotonic clock, with its own start and speed."""
        if self.faults.clock_rates != (1.0, 1.0):
            node.clock_base_ms = self.rng.choice((0.0, 1e6, 1e9)) * self.rng.random()
            node.clock_rate = self.rng.uniform(*self.faults.clock_rates)

    def go_on(self) -> None:
        """Schedule the next fault, unless the faults have ended."""
        world = self.world
        if world.peaceful:
            return
        world.after(exponential(self.rng, self.faults.misfortune_every_ms), self._misfortune)

    def make_peace(self) -> None:
        world = self.world
        world.peaceful = True
        world.network.cut.clear()
        world.network.faults = replace(CALM, fsync_ms=self.faults.fsync_ms)
        for node in world.nodes:
            node.disk.is_full = False
            node.fsync_ms = self.faults.fsync_ms
            node.resume()
            self.restart(node)

    def _misfortune(self) -> None:
        if self.world.peaceful:
            return
        self.go_on()
        kind = self.rng.choice(self.kinds)
        victim = self.rng.choice(self.world.nodes)
        self.counts[kind] = self.counts.get(kind, 0) + 1
        getattr(self, f"_{kind}")(victim)

    # ── faults of nodes ──────────────────────────────────────────────────────────────────────

    def crash(self, node: "Node") -> None:
        self.crashes += 1
        node.crash()
        self.world.after(self.rng.uniform(*self.faults.downtime_ms), lambda: self.restart(node))

    def restart(self, node: "Node") -> None:
        if node.state is None:
            node.start()

    def _crash(self, victim: "Node") -> None:
        self.crash(victim)

    def _crash_leader(self, victim: "Node") -> None:
        for node in self.world.nodes:
            if node.leads:
                self.crash(node)

    def _crash_all(self, victim: "Node") -> None:
        for node in self.world.nodes:
            self.crash(node)

    def _pause(self, victim: "Node") -> None:
        victim.paused = victim.state is not None
        self.world.after(self.rng.uniform(10, 4_000), victim.resume)

    def _transfer(self, victim: "Node") -> None:
        """Ask each leader to transfer the leadership to the victim or to any node."""
        target = self.rng.choice((None, NodeId(victim.id)))
        for node in self.world.nodes:
            if node.leads and not node.paused:
                self.world.clients.transfer(node, target)

    def after_effect(self, node: "Node", effect: Effect) -> None:
        """Crash a node after an effect, more often after those where bugs are likely to show."""
        if self.world.peaceful or not self.faults.crash:
            return
        chance = self.faults.crash_at_effect
        match effect:
            case SendResponse(response=VoteResponse(vote_granted=True)):
                chance += self.faults.crash_after_vote
            case SendRequest(request=VoteRequest(pre_vote=False)):
                chance += self.faults.crash_after_asking
            case AppendRecords() | AppendControl() if node.leads:
                chance += self.faults.crash_after_append
            case Commit() if node.leads:
                chance += self.faults.crash_after_commit
            case InstallSnapshot() | LoadSnapshot() | VerifySnapshot() | TrimLog():
                chance += self.faults.crash_at_install
            case _:
                pass
        if chance and self.rng.random() < chance:
            self.crash(node)

    def after_request(self, sender: "Node", to: int, request: Request) -> None:
        """Crash the sender or the receiver of a request soon, if the seed concentrates on requests
        of its type."""
        faults = self.faults
        if type(request).__name__ != faults.crash_soon_after or self.world.peaceful:
            return
        if self.rng.random() >= faults.crash_soon:
            return
        victim = self.rng.choice((sender, self.world.nodes[to]))
        life = victim.incarnation

        def strike() -> None:
            if victim.incarnation == life and not self.world.peaceful:
                self.crash(victim)

        self.world.after(self.rng.uniform(*FIRST_START_DELAY_MS), strike)

    # ── faults of disks ──────────────────────────────────────────────────────────────────────

    def _fill_disk(self, victim: "Node") -> None:
        """Let all writes fail for a while. A controller that cannot write ends."""
        victim.disk.is_full = True

        def make_room() -> None:
            victim.disk.is_full = False

        self.world.after(self.rng.uniform(10, 3_000), make_room)

    def _empty_disk(self, victim: "Node") -> None:
        """Crash a voter and replace its disk by an empty one.

        Fewer than half of the voters lose their disks in a run, and only once all logs contain the
        directory ids of all voters. So an intact copy of each committed record remains.
        """
        others = [voter for voter in self.world.voters if voter is not victim]
        lost = sum(other.is_new_disk for other in others) + 1
        named = all(voter.is_new_disk or voter.disk.names_disks for voter in self.world.voters)
        if victim.id < self.faults.voters and named and 2 * lost < self.faults.voters:
            self.crash(victim)
            victim.replace_disk()

    def _wipe(self, victim: "Node") -> None:
        """Wipe a voter's disk, while fewer than half of the voters are affected."""
        if self._may_ail(victim) and victim in self.world.voters and not self.most_are_wiped:
            self.crash(victim)
            victim.wipe_disk()

    def _wipe_most(self, victim: "Node") -> None:
        """Wipe a majority of the disks, once in a run. The longest log remains, with all committed
        records.

        Other nodes must have recovered before: a committed record might be only on their disks.
        """
        voters = self.world.voters
        if self.most_are_wiped or any(_is_lost(voter) for voter in voters):
            return
        self.most_are_wiped = True
        keeper = max(voters, key=lambda node: node.disk.durable_chain_end)
        others = [voter for voter in voters if voter is not keeper]
        for node in self.rng.sample(others, len(voters) // 2 + 1):
            self.crash(node)
            node.wipe_disk()
        if self.rng.random() < 0.5:
            self.crash(keeper)

    def has_lost_a_majority(self) -> bool:
        """Whether a majority of the disks that the longest log names is lost."""
        voters = self.world.voters
        best = max(voters, key=lambda node: node.disk.durable_chain_end)
        named = best.disk.voters()
        if self.faults.lost_vote and named:
            return self._gave_up_a_majority(named[-1][1])
        if not self.faults.wiped_disk:
            return False
        left = sum(
            voter.config.key == ReplicaKey(node_id=one.node_id, directory_id=one.directory_id)
            and not voter.disk.decay.recovery_reason
            for one in (named[-1][1].voters if named else ())
            for voter in voters
        )
        return 2 * left <= len(voters)

    def waits_in_vain(self, node: "Node", leader: "Node") -> bool:
        """Whether a node cannot follow the leader, because its epoch is higher, until its disk is
        wiped.

        Either it was removed without knowing it, lost its vote, and went on in an epoch of its own;
        or it is not a voter and has heard of that epoch from such a node.
        """
        if not self.faults.lost_vote or not _is_removed_and_above(node, leader):
            return False
        return any(
            one_node.is_voter_by_its_log
            and _is_removed_and_above(one_node, leader)
            and one_node.epoch >= node.epoch
            for one_node in ((node,) if node.is_voter_by_its_log else self.world.nodes)
        )

    def _gave_up_a_majority(self, voters: VoterSet) -> bool:
        """Whether too few voters are left because others gave up their disks. A node does so if it
        lost its vote, and did not know yet that it had been added as a voter."""
        gone = set().union(*(node.given_up for node in self.world.nodes))
        left = sum(
            one.directory_id is None
            or ReplicaKey(node_id=one.node_id, directory_id=one.directory_id) not in gone
            for one in voters.voters
        )
        return left < voters.majority

    def _may_ail(self, victim: "Node") -> bool:
        """Whether this node may lose data: fewer than half of the voters may be affected at a time.
        Observers always may."""
        voters = self.world.voters
        lost = sum(_is_lost(voter) for voter in voters if voter != victim)
        return victim not in voters or 2 * (lost + 1) < len(voters)

    def _may_rot(self, victim: "Node") -> bool:
        """Like `_may_ail`, but the log must contain the directory ids of all voters, because others
        do not count for a majority."""
        best = max(self.world.voters, key=lambda node: node.disk.durable_chain_end)
        return self._may_ail(victim) and best.disk.names_disks

    def _flip(self, victim: "Node") -> None:
        """Flip a bit in a record or a snapshot. A restart may follow, which finds it at once."""
        if not self._may_rot(victim):
            return
        if self.rng.random() < 0.7:
            decay.flip_record(victim)
        else:
            decay.flip_snapshot(victim)
        if self.rng.random() < 0.5:
            self.crash(victim)

    def _lie(self, victim: "Node") -> None:
        if self._may_rot(victim) and victim.state is not None:
            victim.disk.decay.lies = True
            self.crash(victim)

    def _scatter(self, victim: "Node") -> None:
        """Cut the power of one node or of all, and keep later unsynced batches without an earlier
        one. Nothing is lost that was synced, so any number of nodes may be affected."""
        for node in self.world.nodes if self.rng.random() < 0.3 else (victim,):
            if node.state is not None:
                node.disk.decay.scatters = True
                self.crash(node)

    def _lose_vote(self, victim: "Node") -> None:
        """Lose the vote of a voter, or of a node that is not a voter in any log. Not that of a
        voter which does not know yet that it is one."""
        if victim.is_new_disk:
            return
        self.crash(victim)
        others = (decay.is_a_voters(node.disk, victim.config) for node in self.world.nodes)
        if decay.is_a_voters(victim.disk, victim.config) or not any(others):
            decay.lose_vote(victim)

    def _slow_disk(self, victim: "Node") -> None:
        victim.fsync_ms = self.rng.choice(((50.0, 300.0), (500.0, 2_000.0)))

        def mend() -> None:
            victim.fsync_ms = self.faults.fsync_ms

        self.world.after(self.rng.uniform(100, 5_000), mend)

    # ── faults of links ──────────────────────────────────────────────────────────────────────

    def _cut(self, victim: "Node") -> None:
        other = self.rng.choice(self.world.nodes).id
        self.world.network.cut |= {(victim.id, other), (other, victim.id)}

    def _cut_one_way(self, victim: "Node") -> None:
        self.world.network.cut.add((victim.id, self.rng.choice(self.world.nodes).id))

    def _isolate(self, victim: "Node") -> None:
        self.world.network.cut |= self._links_of(victim)

    def _clog(self, victim: "Node") -> None:
        """Cut the links of some nodes one after the other, and heal them in another order.
        FoundationDB calls this swizzling."""
        nodes = self.world.nodes

        def cut_off(node: "Node") -> None:
            self.world.network.cut |= self._links_of(node)

        def connect(node: "Node") -> None:
            self.world.network.cut -= self._links_of(node)

        some = self.rng.sample(nodes, self.rng.randint(1, len(nodes)))
        last_ms = 0.0
        for node in some:
            last_ms += self.rng.uniform(0, 500)
            self.world.after(last_ms, partial(cut_off, node))
        self.rng.shuffle(some)
        for node in some:
            last_ms += self.rng.uniform(0, 500)
            self.world.after(last_ms, partial(connect, node))

    def _links_of(self, node: "Node") -> set[tuple[int, int]]:
        """All links of a node. Only for set operations, because the order of a set is not
        deterministic."""
        if self.world.peaceful:
            return set()
        others = [node.id for node in self.world.nodes]
        return {(node.id, other) for other in others} | {(other, node.id) for other in others}

    def _heal(self, victim: "Node") -> None:
        self.world.network.cut.clear()


def _is_removed_and_above(node: "Node", leader: "Node") -> bool:
    named = leader.disk.voters()
    removed = bool(named) and not named[-1][1].has_voter(node.config.key)
    return removed and node.epoch > leader.epoch


def _is_lost(node: "Node") -> bool:
    """Whether it may lack something that it once acknowledged. At its first start there was
    nothing."""
    return node.is_new_disk or (node.disk.decay.ails and not node.disk.decay.is_first)
