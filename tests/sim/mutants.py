"""All planted bugs of the quorum and the brokers, and which seed finds each of them.

They show which kinds of bugs the simulators can find.

python -m tests.sim.mutants             search a seed for each bug, and write it to seeds.json
python -m tests.sim.mutants NAME ...    only for these bugs

To add a planted bug, add a `Mutant` to the list of its simulator and run this command. `make
seeds` replaces all stale seeds, and `make report` writes a table of all planted bugs.
"""

import argparse
import json
import logging
import sys
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path

from tests.sim.brokers import flip_mutants, flips, straggler_mutants, stragglers
from tests.sim.brokers import mutants as brokers
from tests.sim.brokers.replay import run_seed as run_brokers
from tests.sim.driver import mutants as driver
from tests.sim.driver.scenario import run_seed as run_driver
from tests.sim.planting import Mutant, planted
from tests.sim.quorum import mutants as quorum
from tests.sim.quorum.world import QuorumWorld

RECORD = Path(__file__).with_name("seeds.json")
"""The seed that found each planted bug, by the bug's name and by the checks that were active:
`ALL_JUDGES`, or only the model (tests/sim/model/alone.py). Tests try this seed first. If it is
missing, they try all."""
ALL_JUDGES = "all"

WRECKED = (AttributeError, NameError, TypeError)
"""Errors of a patch that no longer fits the code. They do not count as finding the bug."""


@dataclass(frozen=True, slots=True)
class Simulator:
    name: str
    """The name of its package in tests/sim, or of its module in tests/sim/brokers."""
    run: Callable[[int, str], object]
    """Run one seed with a profile of faults. Raises an AssertionError if a check fails; its cause
    is the original error."""
    seeds_max: int
    """Number of seeds within which each planted bug must be found."""
    mutants: tuple[Mutant, ...]


def _run_quorum(seed: int, profile: str) -> None:
    QuorumWorld(seed, profile=profile or None).run()


QUORUM = Simulator("quorum", _run_quorum, 150, quorum.MUTANTS)
DRIVER = Simulator("driver", run_driver, 60, driver.MUTANTS)
BROKERS = Simulator("brokers", run_brokers, 100, brokers.MUTANTS)
FLIPS = Simulator("flips", flips.run_case, 96, flip_mutants.MUTANTS)
STRAGGLERS = Simulator("stragglers", stragglers.run_case, 100, straggler_mutants.MUTANTS)
REGISTRY = tuple(
    (simulator, mutant)
    for simulator in (QUORUM, DRIVER, BROKERS, FLIPS, STRAGGLERS)
    for mutant in simulator.mutants
)


def catching_seed(simulator: Simulator, mutant: Mutant, likely: int | None = None) -> int | None:
    """Returns the first seed that finds the bug, or None if none of `simulator.seeds_max` does.

    Args:
        simulator: The simulator to run.
        mutant: The bug to plant.
        likely: A seed that has found the bug before, to be tried first. It may no longer find it,
            because any change to the code changes what happens in a run.
    """
    seeds = list(range(simulator.seeds_max))
    if likely in seeds:
        seeds.remove(likely)
        seeds.insert(0, likely)
    with planted(mutant):
        for seed in seeds:
            try:
                simulator.run(seed, mutant.profile)
            except AssertionError as error:
                if isinstance(error.__cause__, WRECKED):
                    raise
                return seed
    return None


# ── seeds.json ───────────────────────────────────────────────────────────────────────────────


def recorded(judges: str = ALL_JUDGES) -> dict[str, int]:
    """Read the seeds from `RECORD`, by the names of the bugs."""
    record: dict[str, dict[str, int]] = json.loads(RECORD.read_text())
    return {name: seeds[judges] for name, seeds in record.items() if judges in seeds}


def write(found: dict[str, int | None], judges: str = ALL_JUDGES) -> None:
    """Write the seeds of these bugs to `RECORD`, and drop bugs that no longer exist."""
    before = json.loads(RECORD.read_text())
    lines = []
    for _, mutant in REGISTRY:
        seeds = before.get(mutant.name, {})
        if mutant.name in found:
            seeds = {**seeds, judges: found[mutant.name]}
        kept = {key: seed for key, seed in sorted(seeds.items()) if seed is not None}
        lines.append(f"  {json.dumps(mutant.name)}: {json.dumps(kept)}")
    RECORD.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def measure(
    registry: tuple[tuple[Simulator, Mutant], ...], judges: str, default: Collection[str]
) -> list[str]:
    """Implements the command: search a seed for the bugs named on the command line, or else for
    those in `default`, and write the results. Returns the names of the bugs that no seed finds."""
    logging.disable()
    parser = argparse.ArgumentParser(description="Find a seed that finds each bug.")
    parser.add_argument("name", nargs="*", help="of planted bugs")
    names = parser.parse_args().name
    known = {mutant.name for _, mutant in registry}
    if unknown := [name for name in names if name not in known]:
        parser.error(f"no planted bug is called {unknown[0]!r}")
    before = recorded(judges)
    survivors = []
    for simulator, mutant in registry:
        if mutant.name in (names or default):
            seed = catching_seed(simulator, mutant, before.get(mutant.name))
            print(mutant.name, simulator.name, seed, sep=" · ", flush=True)
            write({mutant.name: seed}, judges)
            if seed is None:
                survivors.append(mutant.name)
    return survivors


if __name__ == "__main__":
    if missed := measure(REGISTRY, ALL_JUDGES, {mutant.name for _, mutant in REGISTRY}):
        sys.exit(f"No seed finds these bugs: {', '.join(missed)}")
