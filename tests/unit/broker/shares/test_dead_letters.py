"""Dead letters wait for the leader of their topic."""

import random
import threading
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from broker.shares.dead_letters import DeadLetters
from broker.shares.deliveries import Run
from klamm.common.ids import Epoch, Offset
from klamm.common.log.record_batch import build_batch
from klamm.common.log.records import NewRecord
from tests.sim.loop import SimulatedLoop


@pytest.mark.slow
@pytest.mark.parametrize(("outage_s", "is_written"), [(15, True), (60, False)])
def test_dead_letters_outlast_a_restart(outage_s: int, is_written: bool) -> None:
    """Kafka tries for 15 s."""
    loop = SimulatedLoop(random.Random(0))
    written = []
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


async def test_the_log_is_read_on_the_event_loop() -> None:
    """A read releases the files and indexes of other segments, which the loop may be using."""
    threads: list[threading.Thread] = []

    def read(start: Offset, max_bytes: int) -> bytes:
        threads.append(threading.current_thread())
        record = NewRecord(value=b"original")
        return build_batch([record], base_offset=start, leader_epoch=Epoch(0), timestamp_ms=1)

    partition = Mock(log_start_offset=0)
    partition.name.partition = 0
    partition.log.read = read
    partition.old_data.read = AsyncMock(side_effect=lambda cached_read: cached_read())
    replicas = Mock()
    replicas.image.topics.named.return_value.partitions = [Mock()]
    replicas.topic_config.return_value.max_message_bytes = 10_000
    response = Mock(responses=[Mock(partition_responses=[Mock(error_code=0)])])
    peers = Mock(ask=AsyncMock(return_value=response))

    class Letters(DeadLetters):
        async def _topic(self, name: str) -> str:
            return "dead"

    await Letters(Mock(), replicas, Mock(wall_ms=lambda: 1), peers, Mock()).write(
        "g", partition, Run(0, 0)
    )
    assert threads == [threading.current_thread()]
    request = peers.ask.call_args.args[-1]
    assert b"original" in bytes(request.topic_data[0].partition_data[0].records)
