"""The quorum's I/O code under each kind of fault, and its failovers.

These tests run a few seeds of some twenty simulated seconds; `make sim` runs more.
"""

import asyncio
from collections.abc import Callable

import pytest

from tests.sim.driver import turnover
from tests.sim.driver.clients import Clients
from tests.sim.driver.failovers import FAILOVERS
from tests.sim.driver.fault_schedule import PROFILES, WIPED
from tests.sim.driver.lasting import LASTING
from tests.sim.driver.liveness_checks import LIVENESS_CHECKS
from tests.sim.driver.lost_leaders import LOST_LEADERS
from tests.sim.driver.mutants import MUTANTS, SLOW
from tests.sim.driver.registers import REGISTERS
from tests.sim.driver.replay import _parser
from tests.sim.driver.scenario import Run, fail, run_seed, shrink
from tests.sim.driver.shared_reads import SHARED_READS
from tests.sim.driver.states import STATES
from tests.sim.driver.world import DriverWorld, run
from tests.sim.planting import planted

pytestmark = pytest.mark.slow

SEEDS = 3
CHUNK = 3
PROFILE_SEEDS = 1
STATE_SEEDS = 2
TURNOVER_SEEDS_MAX = 30
FEW = [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in (1, 2))]


async def started(world: DriverWorld) -> Callable[[int], bool]:
    """Start all nodes, and wait for fifty acknowledged records. Returns a function that proposes to
    the leader, and tells whether more than the given number of records are acknowledged."""
    clients = Clients(world)
    for node in world.nodes:
        node.start()

    def acknowledged_after(count: int) -> bool:
        for node in world.nodes:
            if node.claims:
                clients.propose(node)
        return len(world.history.acknowledged) > count

    await world.until(lambda: acknowledged_after(50), 5.0, "leader at the start")
    return acknowledged_after


@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_the_quorum_survives_all_faults(first: int) -> None:
    worlds = [run_seed(seed) for seed in range(first, first + CHUNK)]
    acknowledged = sum(len(world.history.acknowledged) for world in worlds)
    assert acknowledged > CHUNK * 100, "hardly anything was committed: the run proves nothing"
    assert any(world.disks_replaced for world in worlds)


@pytest.mark.parametrize("profile", PROFILES)
def test_the_quorum_survives_one_kind_of_fault(profile: str) -> None:
    """Bits flip, fsyncs fail, and votes are lost, but the quorum recovers."""
    worlds = [run_seed(seed, profile) for seed in range(PROFILE_SEEDS)]
    assert sum(len(world.history.acknowledged) for world in worlds) > PROFILE_SEEDS * 50
    if profile == WIPED:
        assert sum(world.disks_lost for world in worlds) > 3 * PROFILE_SEEDS
        assert sum(world.disks_replaced for world in worlds) > 2 * PROFILE_SEEDS


def test_replicas_agree_on_one_state() -> None:
    """All controllers have the same metadata at the same offset, from the log and from
    snapshots."""
    worlds = [run_seed(seed, STATES) for seed in range(STATE_SEEDS)]
    assert sum(len(world.history.acknowledged) for world in worlds) > STATE_SEEDS * 50
    assert any(world.history.loads for world in worlds)


def test_brokers_follow_a_quorum_that_grows_and_reuses_ids_and_addresses() -> None:
    worlds = (
        Run(seed, 1, trouble_s=8.0, profile=STATES).go() for seed in range(TURNOVER_SEEDS_MAX)
    )
    assert any(
        world.history.loads and set(world.turnover) == set(turnover.KINDS) for world in worlds
    )


def test_failovers_in_parts_outlast_elections() -> None:
    assert sum(run_seed(seed, FAILOVERS).failovers_inherited for seed in (1, 3))


def test_conditional_changes_agree_with_registers() -> None:
    world = Run(1, trouble_s=6.0, profile=REGISTERS).go()
    assert world.conditional_outcomes["DONE"] > 10
    assert world.conditional_outcomes["CONFLICT"] > 10
    assert len(world.history.claims) > 1
    assert world.history.loads


@pytest.mark.parametrize("profile", ["sick-leader", "fresh-snapshot", "repeated-replacement"])
def test_the_quorum_survives_a_directed_scenario(profile: str) -> None:
    run_seed(0, profile)


@pytest.mark.parametrize("seed", [0, 3])
def test_changes_commit_and_reach_brokers_while_faults_last(seed: int) -> None:
    run_seed(seed, LASTING)


def test_a_leader_is_replaced_early_only_if_it_has_no_pings_and_is_silent() -> None:
    run_seed(0, LOST_LEADERS)


@pytest.mark.parametrize("seed", [0, 3])
def test_a_voter_is_removed_only_if_a_majority_of_the_new_set_is_left(seed: int) -> None:
    run_seed(seed, LIVENESS_CHECKS)


def test_shared_reads_are_linearizable_and_do_not_wait_for_a_frozen_leader() -> None:
    run_seed(0, SHARED_READS)


def test_a_failing_run_is_reduced_to_a_smaller_one() -> None:
    """A run with a planted bug becomes shorter, with fewer kinds of faults, and the printed command
    repeats it."""
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == "no fsync")
    run = Run(3)
    with planted(mutant):
        before = fail(run)
        smaller = shrink(run, runs_max=12)
        after = fail(smaller)
    assert before is not None
    assert after is not None
    assert after.place == before.place
    assert after.steps < before.steps
    words = smaller.again().split()[3:]
    arguments = _parser().parse_args(words)
    again = Run(arguments.seed, arguments.size, tuple(arguments.without), arguments.trouble_s)
    assert again == smaller
    assert fail(smaller) is None, "it is the bug's, and not the code's"


def failover_s(seed: int, size: int) -> float:
    """Seconds from the death of the leader's process to the next acknowledged proposal."""
    took: list[float] = []

    async def main(world: DriverWorld) -> None:
        acknowledged_after = await started(world)
        history = world.history
        (leader,) = [node for node in world.nodes if node.claims]
        leader.kill()
        count = len(history.acknowledged)
        took.append(await world.until(lambda: acknowledged_after(count), 10.0, "failover"))

    run(seed, main, size=size)
    return took[0]


def failovers_s(size: int) -> list[float]:
    return sorted(failover_s(seed, size) for seed in range(5))


@pytest.mark.parametrize("size", [3, 5])
def test_a_killed_leader_is_replaced_in_milliseconds(size: int) -> None:
    """In simulated time, with fsyncs and round trips of up to 4 ms, and random election delays."""
    took_s = failovers_s(size)
    assert took_s[2] < 0.12
    assert took_s[-1] < 0.4


def test_a_failover_takes_longer_if_the_end_of_connections_is_not_reported() -> None:
    with planted(SLOW):
        assert failovers_s(3)[2] > 0.3


@pytest.mark.parametrize("size", [3, 4, 5])
@pytest.mark.parametrize("seed", FEW)
def test_a_majority_continues_while_the_others_are_cut_off(seed: int, size: int) -> None:
    """The leader is among those that are cut off, and cannot commit."""

    async def main(world: DriverWorld) -> None:
        acknowledged_after = await started(world)
        history = world.history
        nodes = sorted(world.nodes, key=lambda node: not node.claims)
        minority = nodes[: (size - 1) // 2]
        majority = nodes[(size - 1) // 2 :]
        links = [(one.host, other.host) for one in minority for other in majority]
        links += [(to, at) for at, to in links]
        for link in links:
            world.network.cut(*link)

        def other_leader() -> bool:
            acknowledged_after(0)
            return any(node.claims for node in majority)

        await world.until(other_leader, 5.0, "leader of the majority")
        end = history.end
        count = len(history.acknowledged)
        await world.until(lambda: acknowledged_after(count + 50), 5.0, "commit of the majority")
        assert all(node.recorder.end <= end for node in minority)
        for link in links:
            world.network.heal(*link)
        await world.until(
            lambda: all(node.recorder.end >= history.end for node in world.nodes),
            5.0,
            "one log on all nodes",
        )

    run(seed, main, size=size)


@pytest.mark.parametrize("size", [2, 3, 5])
def test_a_majority_can_restart_after_all_nodes_were_killed(size: int) -> None:
    async def main(world: DriverWorld) -> None:
        acknowledged_after = await started(world)
        for node in world.nodes:
            node.kill()
        for node in world.nodes[: size // 2 + 1]:
            node.start()
        count = len(world.history.acknowledged)
        await world.until(lambda: acknowledged_after(count + 50), 5.0, "commit of the majority")

    run(0, main, size=size)


SLOW_S = 8.0


@pytest.mark.parametrize("seed", FEW)
def test_a_leader_with_a_blocked_disk_is_replaced_after_few_elections(seed: int) -> None:
    """Fsyncs on the leader take eight seconds."""
    epochs: list[int] = []

    async def main(world: DriverWorld) -> None:
        acknowledged_after = await started(world)
        history = world.history
        (slow,) = [node for node in world.nodes if node.claims]
        before = len(history.claims)
        world.loop.disk_s[str(slow.id)] = (SLOW_S, SLOW_S)
        await world.until(
            lambda: acknowledged_after(0) and any(e.claims and e is not slow for e in world.nodes),
            4.0,
            "leader with a disk that goes",
        )
        count = len(history.acknowledged)
        await world.until(lambda: acknowledged_after(count + 200), 5.0, "two hundred records")
        until_s = world.loop.time() + 2 * SLOW_S
        while world.loop.time() < until_s:
            await asyncio.sleep(0.1)
            acknowledged_after(0)
            world.check()
        epochs.append(len(history.claims) - before)

    run(seed, main, size=3)
    assert epochs[0] <= 2


@pytest.mark.parametrize("seed", FEW)
def test_a_slow_follower_does_not_delay_commits(seed: int) -> None:
    """Commits take no longer while fsyncs on a follower take eight seconds."""

    async def main(world: DriverWorld) -> None:
        acknowledged_after = await started(world)
        history = world.history
        slow = next(node for node in world.nodes if not node.claims)
        claims = len(history.claims)
        fast_s = await world.until(lambda: acknowledged_after(200), 5.0, "records")
        world.loop.disk_s[str(slow.id)] = (SLOW_S, SLOW_S)
        slow_s = await world.until(lambda: acknowledged_after(400), 10.0, "records")
        assert slow_s < 3 * fast_s + 0.5
        assert len(history.claims) == claims

    run(seed, main, size=3)


@pytest.mark.parametrize("seed", FEW)
def test_a_leader_with_a_full_disk_is_replaced_and_recovers_without_a_restart(seed: int) -> None:
    """Proposals are refused, another node becomes the leader, and the node recovers when there is
    room."""

    async def main(world: DriverWorld) -> None:
        acknowledged_after = await started(world)
        history = world.history
        (full,) = [node for node in world.nodes if node.claims]
        life = full.incarnation
        refused = len(history.refused)
        full.files.capacity = sum(map(len, full.files.snapshot().values()))
        await world.until(
            lambda: (
                not acknowledged_after(1 << 30)
                and any(node.claims for node in world.nodes if node is not full)
            ),
            5.0,
            "leader with room",
        )
        assert len(history.refused) > refused
        count = len(history.acknowledged)
        await world.until(lambda: acknowledged_after(count + 100), 5.0, "a hundred records")
        assert full.recorder.end < history.end
        full.files.heal()
        await world.until(lambda: full.recorder.end == history.end, 5.0, "the full one's rest")
        assert full.incarnation == life
        assert full.running

    run(seed, main, size=3)
