"""Dead letters wait for the leader of their topic, and copy only the records that they need."""

import asyncio
import random
import threading
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from broker.shares.dead_letters import WRITERS_MAX, DeadLetters
from broker.shares.deliveries import OffsetRun
from broker.shares.reading import OriginalRecords
from klamm.common.ids import Epoch, Offset
from klamm.storage.compression import Compression
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from tests.deadline import wait_until
from tests.sim.loop import SimulatedLoop
from tests.unit.broker.api.worlds import ME, Replicas, batch, partition_image


@pytest.mark.slow
@pytest.mark.parametrize(("outage_s", "is_written"), [(15, True), (60, False)])
def test_dead_letters_outlast_a_restart(outage_s: int, is_written: bool) -> None:
    """Kafka tries for 15 s."""
    loop = SimulatedLoop(random.Random(0))
    written = []
    back_s = loop.time() + outage_s

    class Letters(DeadLetters):
        async def _write_batch(self, group_id: str, partition: Any, runs: Any, first: int) -> int:
            if loop.time() < back_s:
                raise ConnectionRefusedError
            written.append(first)
            return first + 1

    letters = Letters(Mock(), Mock(), Mock(), Mock(), Mock())
    loop.run_world(letters.write("g", Mock(), [OffsetRun(0, 0)]))
    assert bool(written) == is_written


async def test_the_log_is_read_on_the_event_loop() -> None:
    """A read releases the files and indexes of other segments, which the loop may be using."""
    threads: list[threading.Thread] = []

    def read(start: Offset, *_: int) -> bytes:
        threads.append(threading.current_thread())
        record = NewRecord(value=b"original")
        return build_batch([record], base_offset=start, leader_epoch=Epoch(0), timestamp_ms=1)

    partition = Mock(log_start_offset=0)
    partition.name.partition = 0
    partition.log.read_verified = read
    partition.prefetcher.read = AsyncMock(side_effect=lambda cached_read: cached_read())
    replicas = Mock()
    replicas.image.topics.named.return_value.partitions = [Mock()]
    replicas.roles.topic_config.return_value.max_message_bytes = 10_000
    response = Mock(responses=[Mock(partition_responses=[Mock(error_code=0)])])
    peers = Mock(send=AsyncMock(return_value=response))

    class Letters(DeadLetters):
        async def _ensure_topic(self, name: str) -> str:
            return "dead"

    await Letters(Mock(), replicas, Mock(wall_ms=lambda: 1), peers, Mock()).write(
        "g", partition, [OffsetRun(0, 0)]
    )
    assert threads == [threading.current_thread()]
    request = peers.send.call_args.args[-1]
    assert b"original" in bytes(request.topic_data[0].partition_data[0].records)


async def test_few_partitions_have_dead_letters_in_memory_at_a_time() -> None:
    may_respond = asyncio.Event()
    sent = []

    class Letters(DeadLetters):
        async def _ensure_topic(self, name: str) -> str:
            return "dead"

        async def _produce(self, name: str, source: Any, letters: Any) -> None:
            sent.append(letters)
            await may_respond.wait()

    replicas = Mock()
    replicas.roles.topic_config.return_value.max_message_bytes = 10_000
    letters = Letters(Mock(), replicas, Mock(), Mock(), lambda _: Mock(copies_dead_letters=False))
    writes = asyncio.gather(*(letters.write("g", Mock(), [OffsetRun(0, 0)]) for _ in range(20)))
    await wait_until(lambda: sent)
    assert len(sent) == WRITERS_MAX
    may_respond.set()
    await writes
    assert len(sent) == 20


@pytest.mark.parametrize(
    ("log_start", "bytes_max", "found", "end"),
    [(0, 10_000, [1, 3, 9], 10), (0, 150, [1, 3], 4), (2, 10_000, [3, 9], 10), (10, 150, [], 10)],
)
async def test_originals_are_kept_up_to_a_limit_unless_they_were_deleted(
    tmp_path: Path, log_start: int, bytes_max: int, found: list[int], end: int
) -> None:
    replicas = Replicas(tmp_path)
    replicas.publish(partition_image(isr=(ME,)))
    partition = replicas.partition()
    for first in (0, 4, 8):
        values = (b"%100d" % offset for offset in range(first, first + 4))
        partition.append_as_leader(batch(*values, compression=Compression.GZIP), False)
    partition.delete_before(Offset(log_start))
    originals = OriginalRecords([1, 3, 9], bytes_max)
    await originals.read(partition)
    assert originals.by_offset == {offset: NewRecord(b"%100d" % offset) for offset in found}
    assert originals.end_offset == end
