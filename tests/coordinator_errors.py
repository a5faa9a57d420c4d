"""Makes tests fail on the errors that a coordinator confines to one group or transaction.

Real nodes need none of this, because their logs are searched for tracebacks.
"""

from collections.abc import Iterator

import pytest

from klamm.telemetry import metrics


def count_coordinator_errors() -> int:
    """Return how many of these errors there have been in this process."""
    (family,) = metrics.BROKER_COORDINATOR_ERRORS.collect()
    return int(family.samples[0].value)


@pytest.fixture(autouse=True)
def no_coordinator_errors() -> Iterator[None]:
    count_before = count_coordinator_errors()
    yield
    assert count_coordinator_errors() == count_before, "a coordinator has logged a bug"
