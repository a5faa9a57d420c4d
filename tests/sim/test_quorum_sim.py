"""The Raft core under each kind of fault: it is safe at each step, and recovers afterwards.

These tests run a few seeds; `make sim` runs more, and for longer.
"""

import re
from pathlib import Path
from random import Random

import pytest

from controller import raft
from tests.sim.chance import exponential
from tests.sim.planting import planted
from tests.sim.quorum import rollbacks
from tests.sim.quorum.failover import Failovers, measure
from tests.sim.quorum.faults import PROFILES, Faults, of_seed
from tests.sim.quorum.mutants import MUTANTS
from tests.sim.quorum.replay import _faults, _parser
from tests.sim.quorum.shrink import Run, fail, shrink
from tests.sim.quorum.world import QuorumWorld

SEEDS = 1
"""Number of seeds of each profile."""
TROUBLE_MS = 20_000.0
MOMENT_MS = 1_500.0


@pytest.mark.smoke
@pytest.mark.parametrize("profile", ["swarm", "disks", "members"])
def test_the_quorum_survives_short_runs(profile: str) -> None:
    """Short runs for `make test`. `make test-all` runs all profiles for longer."""
    QuorumWorld(0, profile=profile).run(MOMENT_MS)


@pytest.mark.slow
@pytest.mark.parametrize("profile", PROFILES)
def test_the_quorum_survives_all_faults(profile: str) -> None:
    for seed in range(SEEDS):
        QuorumWorld(seed, profile=profile).run(TROUBLE_MS)


OF_THE_C_LIBRARY = re.compile(
    r"\b(expovariate|gauss|(log)?normalvariate|gammavariate|betavariate|paretovariate"
    r"|weibullvariate|vonmisesvariate|math\.(log|exp|pow|sin|cos|tan)\w*)\b"
)


def test_a_seed_gives_the_same_history_on_each_machine() -> None:
    """Logarithms may differ in the last bit between machines, so they are rounded."""
    root = Path(__file__).parent
    pure = Path(raft.__file__).parent
    files = [path for path in (*root.rglob("*.py"), *pure.rglob("*.py")) if path != Path(__file__)]
    found = {file.name for file in files if OF_THE_C_LIBRARY.search(file.read_text())}
    assert found == {"chance.py"}
    drawn = [exponential(Random(seed), 60.0) for seed in range(4)]
    assert drawn == [111.636426664, 8.657463847, 187.460691309, 16.305738194]


def test_a_failure_names_the_command_that_repeats_it() -> None:
    world = QuorumWorld(3)
    world.invariants.elected = lambda *_: (_ for _ in ()).throw(AssertionError("on purpose"))  # type: ignore[method-assign]
    with pytest.raises(AssertionError, match=r"on purpose(.|\n)*again: python -m .* 3 --profile"):
        world.run(5_000)


@pytest.mark.slow
def test_a_failing_run_is_reduced_to_a_smaller_one() -> None:
    """A run with a planted bug needs fewer steps and kinds of faults, and the printed command
    repeats it."""
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == "leader counts page cache")
    _, faults = of_seed(1, "disks")
    run = Run(1, faults, "disks", 20_000.0)
    with planted(mutant):
        before = fail(run)
        assert before is not None
        smaller = shrink(run, runs_max=80)
        after = fail(smaller)
    assert after is not None
    assert after.place == before.place
    assert after.steps < before.steps
    assert after.run.trouble_ms < run.trouble_ms
    command = smaller.world().again()
    assert command.startswith(f"python -m tests.sim.quorum.replay {smaller.seed} --profile disks")
    assert "--set " in command
    assert fail(smaller) is None, "it is the bug's, and not the code's"


def test_the_command_of_a_run_repeats_it() -> None:
    """The command contains the drawn faults, changed ones, and the duration."""
    faults = Faults(voters=5, loss=0.25, fsync_ms=(1.0, 2.0), cut=False)
    run = Run(7, faults, "network", 1_500.0)
    words = run.world().again().split()[3:]
    arguments = _parser().parse_args(words)
    assert _faults(arguments) == faults
    assert (arguments.seed, arguments.profile, arguments.ms) == (7, "network", 1_500.0)


QUIET = Faults(crash=False, cut=False, pause=False, misfortune_every_ms=1e9)


@pytest.mark.slow
def test_without_faults_there_is_one_election_and_no_refusal() -> None:
    """Without faults there is one election, and every proposal is accepted."""
    world = QuorumWorld(1, QUIET)
    world.run(30_000)
    assert world.invariants.elections == 1
    assert world.invariants.truncations == 0
    assert world.clients.accepted > 100


@pytest.mark.slow
@pytest.mark.parametrize("voters", [3, 5])
def test_a_dead_leader_is_replaced_in_milliseconds(voters: int) -> None:
    """In simulated time: two fsyncs, three round trips and a random delay, but no timeout of 1
    s."""
    took = sorted(
        took_ms
        for failovers in (Failovers(seed, voters) for seed in range(8))
        for took_ms in (failovers.kill_leader() for _ in range(3))
    )
    assert took[len(took) // 2] < 60
    assert took[-1] < 300


def test_the_measurement_of_failovers_works() -> None:
    """Tests only that it works. The goal is a thousand failovers a minute on one core."""
    assert " a minute" in measure(0.1)


@pytest.mark.slow
def test_leadership_is_transferred_in_spite_of_faults() -> None:
    """A leader that resigns has committed everything that it accepted, and no read is stale."""
    handed_over = 0
    for seed in range(3):
        faults = Faults(misfortune_every_ms=200.0, proposal_every_ms=25.0, transfer=True)
        world = QuorumWorld(seed, faults)
        world.run(15_000)
        handed_over += world.clients.handed_over
    assert handed_over > 2


def test_voters_on_old_disks_lose_nothing_that_a_broker_has_applied() -> None:
    restarts_ms = [ms for seed in range(10) for ms in rollbacks.run_seed(seed).restart_ms]
    assert sorted(restarts_ms)[len(restarts_ms) // 2] < 100, "all voters answer, so nobody waits"
