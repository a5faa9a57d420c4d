"""No gRPC call holds a controller's event loop for long, whatever it contains or finds stored."""

import multiprocessing
from concurrent.futures import ProcessPoolExecutor

import pytest

from tests.fuzz.largest_calls import STATES
from tests.fuzz.longest_step import Measurement, measure

STEP_S_MAX = 1.5
"""Three times what the failure model allows, so that slow machines pass too."""

QUICK_STATES = ("floods", "access", "throttles")


def measure_state(name: str) -> list[Measurement]:
    return measure(STATES[name])


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.slow if name in QUICK_STATES else pytest.mark.long)
        for name in STATES
    ],
)
def test_no_call_causes_a_long_step(name: str) -> None:
    # The measurement forks, which is safe only in a process without the threads of other tests.
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        measurements = process.submit(measure_state, name).result()
    assert [row for row in measurements if row.longest_step_s > STEP_S_MAX] == []
    statuses = {(row.user, row.status) for row in measurements}
    assert statuses >= {("unprivileged", "PERMISSION_DENIED"), ("privileged", "OK")}
    assert ("privileged", "PERMISSION_DENIED") not in statuses
