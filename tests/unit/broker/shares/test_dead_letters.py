"""Dead letters wait for the leader of their topic."""

import random
from typing import Any
from unittest.mock import Mock

import pytest

from broker.shares.dead_letters import DeadLetters
from broker.shares.deliveries import Run
from tests.sim.loop import SimulatedLoop


@pytest.mark.parametrize(("outage_s", "is_written"), [(15, True), (60, False)])
def test_dead_letters_outlast_a_restart(outage_s: int, is_written: bool) -> None:
    """Kafka tries for 15 s."""
    loop, written = SimulatedLoop(random.Random(0)), []
    back_s = loop.time() + outage_s

    class Letters(DeadLetters):
        async def _write_some(self, group_id: str, partition: Any, run: Run, first: int) -> int:
            if loop.time() < back_s:
                raise ConnectionRefusedError
            written.append(first)
            return first + 1

    letters = Letters(Mock(), Mock(), Mock(), Mock(), Mock())
    loop.run_world(letters.write("g", Mock(), Run(0, 0)))
    assert bool(written) == is_written
