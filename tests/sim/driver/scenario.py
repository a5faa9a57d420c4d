"""One run: faults for a while, then the checks that the quorum recovers and has lost nothing."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial

from controller.raft.state import RaftConfig
from tests.sim import shrinking
from tests.sim.driver import directed, fault_schedule, turnover, voting
from tests.sim.driver.administrator import Administrator
from tests.sim.driver.blackout import all_lose_power
from tests.sim.driver.clients import Clients
from tests.sim.driver.failovers import FAILOVERS, small_parts
from tests.sim.driver.fault_schedule import WIPED, FaultSchedule
from tests.sim.driver.lasting import (
    LASTING,
    LastingFaults,
    SickLeader,
    progress_while_faults_last,
    seeded_module_random,
)
from tests.sim.driver.liveness_checks import LIVENESS_CHECKS, removals_after_failures
from tests.sim.driver.lost_leaders import LOST_LEADERS, late_pings_and_lost_leaders
from tests.sim.driver.registers import REGISTERS
from tests.sim.driver.settling import settle
from tests.sim.driver.shared_reads import SHARED_READS, concurrent_reads_and_frozen_leaders
from tests.sim.driver.snapshots import Snapshots, small
from tests.sim.driver.states import STATES, trouble_and_states
from tests.sim.driver.turnover import Turnover
from tests.sim.driver.world import DriverWorld, run
from tests.sim.shrinking import Failure, place_of

SIZES = (3, 3, 3, 5, 3, 3, 5, 1)
"""Number of voters, chosen by the seed."""

KINDS = (*fault_schedule.KINDS, *turnover.KINDS)
"""Everything that a run can be told to do without."""

TROUBLE_S = 17.0
STOPS_FOR_GOOD = 0.4
"""Share of the runs with the profile WIPED in which a majority of the disks is lost at the end."""
WIPED_S = 3.0


async def trouble_and_peace(
    world: DriverWorld, trouble_s: float = TROUBLE_S, without: Sequence[str] = (), profile: str = ""
) -> None:
    clients = Clients(world)
    faults = FaultSchedule(world, without, profile)
    administrator = Administrator(world)
    # The profiles that concentrate on disks need all their time for losing and damaging them.
    changes = Turnover(world, administrator, turnover.KINDS if profile else without)
    for node in world.nodes:
        node.start()
    healing = world.loop.create_task(administrator.go_on())
    work = [
        world.loop.create_task(coroutine)
        for coroutine in (
            clients.propose_for_ever(0.08),
            clients.read_for_ever(0.15),
            faults.go_on(),
            changes.go_on(),
            Snapshots(world).go_on(),
        )
    ]
    await world.watch([*work, healing], trouble_s)
    for task in work:
        task.cancel()
    if profile == WIPED and world.size > 1 and world.rng.random() < STOPS_FOR_GOOD:
        await stop_for_good(world, faults)
        return
    faults.stop()
    await changes.finish()
    await settle(world, clients)
    healing.cancel()
    for node in world.nodes:
        node.cut_power()
    for node in world.nodes:
        node.start()
    await settle(world, clients)
    world.tell("end", world.history.end, world.loop.steps)


async def stop_for_good(world: DriverWorld, faults: FaultSchedule) -> None:
    """Wipe a majority of the disks, and check that the rest neither elects a leader nor commits.

    Only an administrator can recover such a quorum, with `klamm quorum recover`, which has its own
    tests.
    """
    kept = faults.wipe_most()
    faults.stop()
    for node in kept:
        if world.rng.random() < 0.5:
            node.kill()
    await world.watch([], WIPED_S)  # Requests that were on their way may still complete.
    claims = len(world.history.claims)
    end = world.history.end
    for node in world.nodes:
        if not node.alive:
            node.start()
    await world.watch([], WIPED_S)
    if voting.are_lost(world):
        assert len(world.history.claims) == claims, "somebody leads without a majority's disks"
        assert world.history.end == end, "something is committed without a majority's disks"
    world.tell("end", end, world.loop.steps)


@dataclass(frozen=True, slots=True)
class Run:
    seed: int
    size: int | None = None
    """Number of voters. If None, the seed chooses it."""
    without: tuple[str, ...] = ()
    """Kinds of faults that must not happen."""
    trouble_s: float = TROUBLE_S
    profile: str = ""
    """One of `PROFILES`. If empty, the seed draws a mixture of faults."""

    @property
    def voters(self) -> int:
        return self.size or SIZES[self.seed % len(SIZES)]

    def go(self) -> DriverWorld:
        """Run it. Raises an AssertionError that contains the command to repeat the run."""
        worlds: list[DriverWorld] = []

        async def main(world: DriverWorld) -> None:
            worlds.append(world)
            await PROFILES[self.profile](world, self)

        try:
            with small():
                return run(self.seed, main, size=self.voters)
        except Exception as error:
            told = "\n".join(f"  {name}" for name in worlds[0].history.last) if worlds else ""
            raise AssertionError(
                f"seed {self.seed}: {type(error).__name__}: {error}\n{told}\nagain: {self.again()}"
            ) from error

    def again(self) -> str:
        words = [f"python -m tests.sim.driver.replay {self.seed}"]
        words += [] if self.size is None else [f"--size {self.size}"]
        words += [f"--without {name}" for name in self.without]
        words += [] if self.trouble_s == TROUBLE_S else [f"--trouble-s {self.trouble_s}"]
        words += [f"--profile {self.profile}"] if self.profile else []
        return " ".join(words)


async def _with_records(world: DriverWorld, run: Run) -> None:
    await trouble_and_peace(world, run.trouble_s, run.without, run.profile)


async def _with_metadata(world: DriverWorld, run: Run) -> None:
    await trouble_and_states(world, run.trouble_s, run.without, run.profile)


async def _with_default_fetch_timeout(world: DriverWorld, run: Run) -> None:
    """With the simulator's short timeout, an isolated leader resigns about as soon as it is
    replaced. With the real default, clients can still reach it while it believes that it leads."""
    world.fetch_timeout_ms = RaftConfig.fetch_timeout_ms
    await _with_metadata(world, run)


async def _with_small_failovers(world: DriverWorld, run: Run) -> None:
    with small_parts():
        await _with_metadata(world, run)


async def _with_lasting_faults(lasting: type[LastingFaults], world: DriverWorld, run: Run) -> None:
    with seeded_module_random(run.seed):
        await progress_while_faults_last(world, lasting)


PROFILES: dict[str, Callable[[DriverWorld, Run], Awaitable[object]]] = {
    "": _with_records,
    **dict.fromkeys(fault_schedule.PROFILES, _with_records),
    STATES: _with_metadata,
    REGISTERS: _with_default_fetch_timeout,
    FAILOVERS: _with_small_failovers,
    LASTING: partial(_with_lasting_faults, LastingFaults),
    "sick-leader": partial(_with_lasting_faults, SickLeader),
    LOST_LEADERS: lambda world, _: late_pings_and_lost_leaders(world),
    LIVENESS_CHECKS: lambda world, _: removals_after_failures(world),
    SHARED_READS: lambda world, _: concurrent_reads_and_frozen_leaders(world),
    "blackout": lambda world, _: all_lose_power(world),
    "fresh-snapshot": lambda world, _: directed.lose_power_after_snapshot(world),
    "repeated-replacement": lambda world, _: directed.repeat_a_replacement(world),
}
"""Every profile of this simulator, and the scenario that it runs."""


def run_seed(seed: int, profile: str = "") -> DriverWorld:
    return Run(seed, profile=profile).go()


def fail(run: Run) -> Failure[Run] | None:
    try:
        run.go()
    except AssertionError as error:
        # The simulated time stands for the size, because the loop's steps are not known any more.
        return Failure(run, place_of(error), int(1_000 * run.trouble_s) + run.voters)
    return None


def shrink(run: Run, runs_max: int = 100) -> Run:
    """Search a smaller run that fails at the same check: shorter, with fewer voters or kinds of
    faults."""

    def attempts(failing: Run) -> Iterator[Run]:
        yield replace(failing, trouble_s=round(failing.trouble_s / 2, 3))
        for size in range(1, failing.voters):
            yield replace(failing, size=size)
        for kind in KINDS:
            if kind not in failing.without:
                yield replace(failing, without=(*failing.without, kind))

    def with_seed(attempt: Run, number: int) -> Run:
        return replace(attempt, seed=run.seed + number, size=attempt.voters)

    return shrinking.shrink(run, fail, attempts, with_seed, runs_max=runs_max)
