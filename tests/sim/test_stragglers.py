"""Exactly-once holds in small stories, whichever message between brokers is late.

These tests run a few cases of each story; `make test-long` runs all others.
"""

import logging
from collections.abc import Iterator

import pytest

from tests.sim.brokers import stragglers
from tests.sim.brokers.stories import STORIES

pytestmark = pytest.mark.slow

SAMPLE = slice(3, 48, 22)
"""Three of the cases that hold back a request for a transaction."""
PARTS = 4


@pytest.fixture(autouse=True)
def no_logs() -> Iterator[None]:
    logging.disable()
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.parametrize("story", STORIES)
def test_some_late_messages_change_nothing(story: str) -> None:
    cases = stragglers.cases(story)
    assert {case.request.key for case in cases} > {*stragglers.OF_TRANSACTIONS}
    for case in cases[SAMPLE]:
        stragglers.tell(story, case)


@pytest.mark.long
@pytest.mark.parametrize("part", range(PARTS))
@pytest.mark.parametrize("story", STORIES)
def test_no_late_message_changes_anything(story: str, part: int) -> None:
    for case in stragglers.cases(story)[part::PARTS]:
        stragglers.tell(story, case)
