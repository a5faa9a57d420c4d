"""Whole brokers under all faults: acknowledged records are kept, transactions copy each record
once, and the cluster recovers.

These tests run a few seeds; `make sim` runs more.
"""

import pytest

from tests.sim.brokers import flips
from tests.sim.brokers.copies import Copies
from tests.sim.brokers.replay import PROFILES, run_seed
from tests.sim.brokers.world import BrokersWorld, FaultProfile
from tests.sim.driver.failovers import small_parts
from tests.sim.loop import run

pytestmark = pytest.mark.slow

SEEDS = 1


@pytest.mark.smoke
@pytest.mark.parametrize("seed", range(SEEDS))
def test_transactions_copy_each_record_once(seed: int) -> None:
    scenario = run_seed(seed)
    assert isinstance(scenario, Copies)
    assert sum(application.commits for application in scenario.applications) > 5, (
        "the run proves nothing"
    )


@pytest.mark.parametrize("profile", sorted(PROFILES.keys() - {""}))
def test_faults_of_one_kind(profile: str) -> None:
    run_seed(0, profile)


def test_failovers_in_parts() -> None:
    with small_parts():
        run_seed(0)


@pytest.mark.parametrize("seed", range(SEEDS))
def test_without_faults_no_request_is_refused(seed: int) -> None:
    async def main(world: BrokersWorld) -> None:
        scenario = Copies(world)
        await world.run(scenario, FaultProfile, 10)
        assert [application.refusals for application in scenario.applications] == [0, 0]

    run(seed, lambda loop: main(BrokersWorld(loop)))


FLIPS = list(flips.cases())
FLIP_PARTS = 200
"""`make test-all` runs one of this many parts of the cases, and `make test-long` all others."""


@pytest.mark.parametrize(
    "part", [0, *(pytest.param(part, marks=pytest.mark.long) for part in range(1, FLIP_PARTS))]
)
def test_no_flipped_bit_costs_a_record(part: int) -> None:
    for case in FLIPS[part::FLIP_PARTS]:
        flips.run_case(case.bit, case.profile)
