"""The planted bugs of the seeded simulators, and the search for a seed that finds each of them.

python -m tests.sim.mutants             list and count the planted bugs
python -m tests.sim.mutants NAME ...    print the first seed that finds each of these bugs

See "Plant a bug" in docs/development/search-for-bugs.md.
"""

import argparse
import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from tests.sim.brokers import flip_mutants, flips, straggler_mutants, stragglers
from tests.sim.brokers import mutants as brokers
from tests.sim.brokers.replay import run_seed as run_brokers
from tests.sim.driver import mutants as driver
from tests.sim.driver.scenario import run_seed as run_driver
from tests.sim.finding import finds
from tests.sim.planting import Mutant, Site
from tests.sim.quorum import mutants as quorum
from tests.sim.quorum import rollbacks
from tests.sim.quorum.world import QuorumWorld

SEEDS_MAX = 100
"""Each bug must be found within this many seeds. Most take fewer than five, so the limit leaves
plenty of room for changes to the code, which change what happens in every run."""


@dataclass(frozen=True, slots=True)
class Simulator:
    name: str
    """The name of its package in tests/sim, or of its module in tests/sim/brokers."""
    run: Callable[[int, str], object]
    """Run one seed with a profile of faults. Raises an AssertionError if a check fails; its cause
    is the original error."""
    mutants: tuple[Mutant, ...]


def _run_quorum(seed: int, profile: str) -> None:
    QuorumWorld(seed, profile=profile or None).run()


QUORUM = Simulator("quorum", _run_quorum, quorum.MUTANTS)
DRIVER = Simulator("driver", run_driver, driver.MUTANTS)
BROKERS = Simulator("brokers", run_brokers, brokers.MUTANTS)
FLIPS = Simulator("flips", flips.run_case, flip_mutants.MUTANTS)
STRAGGLERS = Simulator("stragglers", stragglers.run_case, straggler_mutants.MUTANTS)
ROLLBACKS = Simulator("rollbacks", rollbacks.run_seed, rollbacks.MUTANTS)
SIMULATORS = (QUORUM, ROLLBACKS, DRIVER, BROKERS, FLIPS, STRAGGLERS)
REGISTRY = tuple((simulator, mutant) for simulator in SIMULATORS for mutant in simulator.mutants)


def catching_seed(simulator: Simulator, mutant: Mutant) -> int | None:
    """Return the first seed that finds the bug, or None if none of `SEEDS_MAX` does.

    Raises:
        BrokenPatchError, FailsWithoutBugError: See `finds`.
    """
    for seed in range(SEEDS_MAX):
        if finds(mutant, partial(simulator.run, seed, mutant.profile)):
            return seed
    return None


def _print_list() -> None:
    for site in Site:
        bugs = [(simulator, mutant) for simulator, mutant in REGISTRY if mutant.site is site]
        print(f"{len(bugs)} bugs in {site.value}:")
        for simulator, mutant in bugs:
            profile = mutant.profile or "default"
            print(f"  {mutant.name} ({simulator.name}/{profile}): {mutant.description}")


def main() -> int:
    parser = argparse.ArgumentParser(
        description="List the planted bugs, or search for a seed that finds the named ones.",
        epilog='Example: python -m tests.sim.mutants "vote twice"',
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help="the name of a planted bug")
    names = parser.parse_args().names
    by_name = {mutant.name: (simulator, mutant) for simulator, mutant in REGISTRY}
    if unknown := [name for name in names if name not in by_name]:
        parser.error(f"no planted bug is called {unknown[0]!r}; omit the name to list them all")
    if not names:
        _print_list()
    status = 0
    for name in names:
        seed = catching_seed(*by_name[name])
        if seed is None:
            print(f"{name}: not found in {SEEDS_MAX} seeds", flush=True)
            status = 1
        else:
            print(f"{name}: found by seed {seed}", flush=True)
    return status


if __name__ == "__main__":
    sys.exit(main())
