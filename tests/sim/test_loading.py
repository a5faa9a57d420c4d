"""Loading a log gives the state that wrote it, and this check finds planted bugs."""

import logging
from collections.abc import Iterator
from functools import partial

import pytest

from tests.sim.finding import finds
from tests.sim.loading.mutants import MUTANTS
from tests.sim.loading.search import SUBJECTS
from tests.sim.planting import Mutant

pytestmark = pytest.mark.slow

SEEDS = 5
SEEDS_MAX = 100
"""Each planted bug must be found within this many seeds."""


@pytest.fixture(autouse=True)
def no_logs() -> Iterator[None]:
    logging.disable()
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.parametrize("subject", SUBJECTS)
def test_loading_gives_the_state_that_wrote_the_log(subject: str) -> None:
    for seed in range(SEEDS):
        SUBJECTS[subject](seed)


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_search_finds_the_planted_bug(mutant: Mutant) -> None:
    run = SUBJECTS[mutant.profile]
    assert any(finds(mutant, partial(run, seed)) for seed in range(SEEDS_MAX))
