"""Starts voters on old copies of their disks, while the voters that know better are away.

    python -m tests.sim.quorum.rollbacks 4711

Each round copies some disks, commits more records while other voters are down, and then takes away
everybody who has those records. The copies and the voters that were down are a majority. Only the
broker can keep them from electing a leader, which would break the usual invariants. Other rounds
check that restarts and false claims do not hold up an election for longer than they may.
"""

import argparse
import copy
import random
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace

from controller.raft import claims
from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.rpc import check_ins
from tests.sim.planting import Mutant
from tests.sim.quorum.faults import CALM
from tests.sim.quorum.invariants import Invariants
from tests.sim.quorum.node import Node
from tests.sim.quorum.world import QuorumWorld

ROUNDS = 6
ELECTION_MS = 400.0
"""An election that waits for nothing, with the leader's first commit, takes less than this."""
SPLIT_VOTE_MS = 2_500.0
"""What one split vote adds."""
RECOVERY_MS = 15_000.0


class _WithForgottenRecords(Invariants):
    def _durable_at_majority(
        self, node: Node, offset: int, ids: tuple[NodeId, ...], lost: int = 0
    ) -> None:
        """A rollback breaks this one, and no other."""


class _World(QuorumWorld):
    checks_model = False
    restart_wait_ms = claims.RESTART_WAIT_MS


class Rollbacks:
    """One run."""

    def __init__(self, seed: int) -> None:
        self._rng = random.Random(f"rollbacks {seed}")
        faults = replace(CALM, voters=self._rng.choice((3, 3, 4, 5)))
        self.world = _World(seed, faults)
        self.world.invariants = _WithForgottenRecords()
        self._majority = faults.voters // 2 + 1
        self.restart_ms: list[float] = []
        """How long each restart of all voters took, from the last start to the first commit."""

    def run(self) -> None:
        self._start(self.world.nodes)
        self.world.broker.go_on()
        rounds = (
            self._roll_back,
            self._roll_back,
            self._restart_all,
            self._restart_most,
            self._lie,
        )
        for _ in range(ROUNDS):
            self._settle()
            self._rng.choice(rounds)()
        self._settle()

    # Rounds.

    def _roll_back(self) -> None:
        others = [node for node in self.world.nodes if not node.leads]
        self._rng.shuffle(others)
        down_count = self._rng.randint(1, len(self.world.nodes) - self._majority)
        down = others[:down_count]
        rolled_back = others[down_count : self._majority]
        copies = []
        for node in rolled_back:
            node.crash()
            copies.append(copy.deepcopy(node.disk))
            node.start()
        if self._rng.random() < 0.5:  # The copies are then from an earlier epoch.
            self._settle()
            self._crash([node for node in self.world.nodes if node.leads])
            self._settle()
        self._crash(down)
        self._commit_records()
        witnesses = [node for node in self.world.nodes if node not in (*down, *rolled_back)]
        for node in witnesses:
            self._rng.choice((node.crash, _pause(node)))()
        for node, disk in zip(rolled_back, copies, strict=True):
            node.crash()
            node.disk = disk
        if self._rng.random() < 0.5:  # They all answer, and the claim may not have arrived yet.
            self._crash(witnesses)
            self._start(self.world.nodes)
        self._start([*down, *rolled_back])
        self._wait(self._rng.uniform(0, 3 * check_ins.VALID_MS))

    def _restart_all(self) -> None:
        self._crash(self.world.nodes)
        self._start(self.world.nodes)
        self.restart_ms.append(self._await_leader(ELECTION_MS + SPLIT_VOTE_MS))

    def _restart_most(self) -> None:
        self._crash(self.world.nodes)
        self._start(self._rng.sample(self.world.nodes, self._majority))
        self._await_leader(claims.RESTART_WAIT_MS + ELECTION_MS + SPLIT_VOTE_MS)

    def _lie(self) -> None:
        """A false claim counts only while it is repeated and a voter is silent."""
        broker = self.world.broker
        broker.lie = OffsetAndEpoch(Epoch(broker.applied.epoch), Offset(10**9))
        self._crash(self.world.nodes)
        if self._rng.random() < 0.5:
            self._start(self.world.nodes)
        else:
            self._start(self._rng.sample(self.world.nodes, self._majority))
            self._wait(check_ins.VALID_MS)
            assert not any(node.leads for node in self.world.nodes), "the claim was ignored"
            broker.is_running = self._rng.random() < 0.5
            if broker.is_running:
                self._start(self.world.nodes)
        self._await_leader(RECOVERY_MS)
        broker.lie = None
        broker.is_running = True
        self._wait(check_ins.VALID_MS)

    # Steps.

    def _crash(self, nodes: Sequence[Node]) -> None:
        for node in nodes:
            node.crash()

    def _start(self, nodes: Sequence[Node]) -> None:
        """Start those that are down, in any order and with pauses in between."""
        pause_ms = self._rng.choice((0, 30, 300))
        for node in self._rng.sample(nodes, len(nodes)):
            if node.state is None:
                self._wait(self._rng.uniform(0, pause_ms))
                node.start()

    def _settle(self) -> None:
        for node in self.world.nodes:
            node.resume()
        self._start(self.world.nodes)
        self._wait(1_000)
        self._commit_records()

    def _commit_records(self) -> None:
        """Afterwards, every running voter has the whole log, and the broker has applied it."""
        self._await_leader(RECOVERY_MS)
        committed = len(self.world.invariants.committed)
        for node in self.world.nodes:
            if node.leads:
                self.world.clients.propose(node, self._rng.randint(1, 3))
        self._wait(check_ins.LEADERLESS_WAIT_MS * 3)
        assert len(self.world.invariants.committed) > committed, "nothing was committed"

    def _await_leader(self, limit_ms: float) -> float:
        world = self.world
        began_ms = world.now_ms
        while not any(node.leads and not node.paused for node in world.nodes):
            assert world.now_ms < began_ms + limit_ms, f"no leader within {limit_ms} ms"
            self._wait(5)
        return world.now_ms - began_ms

    def _wait(self, ms: float) -> None:
        self.world.until(self.world.now_ms + ms)


def _pause(node: Node) -> Callable[[], None]:
    return lambda: setattr(node, "paused", True)


def run_seed(seed: int, _profile: str = "") -> Rollbacks:
    """Raises an AssertionError with the last events if a check fails."""
    rollbacks = Rollbacks(seed)
    try:
        rollbacks.run()
    except Exception as error:
        words = str(error) if isinstance(error, AssertionError) else repr(error)
        told = rollbacks.world.tell(words).rpartition("again: ")[0]
        raise AssertionError(f"{told}again: python -m {__spec__.name} {seed}") from error
    return rollbacks


MUTANTS = (
    Mutant(
        "claims are ignored",
        "a voter on an old copy of its disk elects a leader that lacks what a broker has applied",
        lambda: [(claims, "on_claim", lambda state, *_: state)],
    ),
    Mutant(
        "no wait after a start",
        "the election is over before the broker's claim arrives",
        lambda: [(claims, "is_waiting", lambda _: False)],
    ),
    Mutant(
        "claims are never void",
        "a false claim prevents elections although all voters answer",
        lambda: [(claims, "_all_log_ends", lambda *_: None)],
    ),
)


def main() -> int:
    parser = argparse.ArgumentParser(description="Simulate voters on old copies of their disks.")
    parser.add_argument("seed", type=int)
    try:
        run_seed(parser.parse_args().seed)
    except AssertionError as error:
        print(error)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
