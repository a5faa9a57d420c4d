"""The simulators find every planted bug.

`make test-all` checks one bug per simulator, and `make test-long` checks all the others.
"""

import pytest

from broker.groups.pending_offsets import PendingOffsets
from tests.sim.finding import BrokenPatchError
from tests.sim.model.alone import alone
from tests.sim.mutants import (
    QUORUM,
    REGISTRY,
    SEEDS_MAX,
    SIMULATORS,
    STRAGGLERS,
    Simulator,
    catching_seed,
)
from tests.sim.planting import Mutant, Site

pytestmark = pytest.mark.slow

ONE_PER_SIMULATOR = {
    "vote twice",
    "claims are ignored",
    "deposed leader answers queries",
    "acks=all as acks=1",
    "followers copy any epoch",
    "batch for a former topic",
}
LONG = [pytest.mark.long, pytest.mark.timeout(3_600)]

BEYOND_THE_MODEL = {
    "a new disk votes at once",
    "damaged downloads are installed",
    "damaged snapshots are loaded",
    "incomplete batches are kept",
    "install without fsync",
    "isolated leader stays",
    "observer in an epoch of its own",
}
"""The model of Raft must find all other bugs of the quorum without help from the other checks."""

DRIVER_BUGS_FOR_THE_MODEL = {
    "damage is truncated silently",
    "lost vote file as in Kafka",
    "save without fsync",
    "vote file is not written",
    "vote is sent while it is saved",
}


@pytest.mark.parametrize(
    ("simulator", "mutant"),
    [
        pytest.param(
            simulator,
            mutant,
            id=f"{simulator.name}-{mutant.name.replace(' ', '-')}",
            marks=[] if mutant.name in ONE_PER_SIMULATOR else LONG,
        )
        for simulator, mutant in REGISTRY
    ],
)
def test_planted_bug_is_found(simulator: Simulator, mutant: Mutant) -> None:
    is_for_the_model = mutant.name in DRIVER_BUGS_FOR_THE_MODEL or (
        simulator is QUORUM and mutant.name not in BEYOND_THE_MODEL
    )
    seed = catching_seed(alone(simulator) if is_for_the_model else simulator, mutant)
    hint = " with only the model; see BEYOND_THE_MODEL" if is_for_the_model else ""
    assert seed is not None, f"{SEEDS_MAX} seeds did not find {mutant.name!r}{hint}"
    if is_for_the_model:
        simulator.run(seed, mutant.profile)  # Without the bug, all other checks must pass too.


def test_every_simulator_has_one_product_bug_outside_the_long_tests() -> None:
    for simulator in SIMULATORS:
        sites = [mutant.site for mutant in simulator.mutants if mutant.name in ONE_PER_SIMULATOR]
        assert sites == [Site.PRODUCT], simulator.name


def test_a_crash_in_a_broker_is_not_hidden_by_the_checks_that_fail_after_it() -> None:
    crash = Mutant("crash", "", lambda: [(PendingOffsets, "commit", lambda: None)], "pool")
    with pytest.raises(BrokenPatchError, match="TypeError"):
        catching_seed(STRAGGLERS, crash)


def test_names_are_unique() -> None:
    names = [mutant.name for _, mutant in REGISTRY]
    assert len(set(names)) == len(names)
