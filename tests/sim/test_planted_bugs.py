"""Each planted bug is found: by the model alone if it can, and otherwise by all checks together.

The seed that found it last is tried first. A stale seed only costs time, until `make seeds` is run.
"""

import logging

import pytest

from controller.raft import step
from tests.sim.brokers import replication_mutants, storage_mutants
from tests.sim.model import alone
from tests.sim.mutants import QUORUM, REGISTRY, Simulator, catching_seed, recorded
from tests.sim.planting import Mutant, Patch

pytestmark = pytest.mark.slow

PLANTED_MIN = 50
OF_RECORDS_MIN = 25
IN_CI = 6
"""One in this many bugs is tested here, and all by `make test-long`."""
BY_MODEL_MIN = 45

SEEDS = recorded()
SEEDS_OF_MODEL = recorded(alone.JUDGES)
"""Bugs that the model finds alone need no second test, because it is one of the checks."""


@pytest.mark.parametrize(
    ("simulator", "mutant"),
    [
        pytest.param(
            simulator,
            mutant,
            id=f"{simulator.name}-{mutant.name.replace(' ', '-')}",
            marks=[pytest.mark.long] if at % IN_CI else [],
        )
        for at, (simulator, mutant) in enumerate(REGISTRY)
    ],
)
def test_planted_bug_is_found(simulator: Simulator, mutant: Mutant) -> None:
    likely = SEEDS.get(mutant.name)
    if mutant.name in SEEDS_OF_MODEL:
        simulator = alone.alone(simulator)
        likely = SEEDS_OF_MODEL[mutant.name]
    logging.disable()
    try:
        seed = catching_seed(simulator, mutant, likely=likely)
    finally:
        logging.disable(logging.NOTSET)
    assert seed is not None, (
        f"{mutant.name} ({mutant.description}) survived {simulator.seeds_max} seeds"
    )


def test_the_model_alone_finds_enough_bugs() -> None:
    assert len(SEEDS_OF_MODEL) >= BY_MODEL_MIN


def test_there_are_enough_planted_bugs_with_unique_names() -> None:
    names = [mutant.name for _, mutant in REGISTRY]
    assert len(set(names)) == len(names) >= PLANTED_MIN


def test_there_are_enough_planted_bugs_in_replication_and_storage() -> None:
    assert len(replication_mutants.MUTANTS + storage_mutants.MUTANTS) >= OF_RECORDS_MIN


def test_patches_replace_existing_attributes() -> None:
    """Also the patches of the bugs that only `make test-long` tests."""
    for _, mutant in REGISTRY:
        gone = [name for owner, name, _ in mutant.patches() if not hasattr(owner, name)]
        assert not gone, f"{mutant.name} patches {gone}"


def test_a_patch_that_does_not_fit_the_code_raises_its_own_error() -> None:
    """If a patch no longer fits the code, its errors do not count as finding the bug."""

    def patches() -> list[Patch]:
        return [(step, "_on_time", lambda only_one_argument: None)]

    wreck = Mutant("wreck", "of another time", patches, "swarm")
    with pytest.raises(AssertionError, match="TypeError"):
        catching_seed(QUORUM, wreck)
