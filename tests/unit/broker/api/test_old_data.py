"""Requests for data that is not in the page cache, with real files.

The simulator has the same beside other faults: tests/sim/brokers/sick_disks.py.
"""

import asyncio
import errno
import os
import threading
from collections.abc import AsyncIterator, Awaitable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from broker.api import list_offsets
from broker.api.context import ConnectionState
from broker.replica import cold_reads
from klamm.common.errors import ErrorCode
from klamm.common.log import page_cache
from klamm.common.log.record_batch import iter_batches
from klamm.common.protocol.api import ApiKey
from klamm.common.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.api.produce_and_fetch import fetch_from, fetched_row, request, row, send
from tests.unit.broker.api.worlds import ME, TOPIC, TWO, Replicas, batch, context, partition_image

BATCHES = 8
VALUE = bytes(100_000)
FIRST_MS = 1_700_000_000_000


@dataclass
class Disk:
    """A page cache in which a file is missing until a thread has read from it. A real one could
    not be told to keep a load waiting, and some file systems do not say what they have cached."""

    evicted: set[int] = field(default_factory=set)
    """The inodes of the files that are not cached."""
    is_working: threading.Event = field(default_factory=threading.Event)
    error: OSError | None = None
    waits_on_loop: int = 0

    def evict(self, directory: Path) -> None:
        self.evicted = {path.stat().st_ino for path in directory.glob(f"{TOPIC}-0/*")}


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Iterator[Disk]:
    made = Disk()
    made.is_working.set()
    pread = os.pread

    def read_cached(number: int, buffers: list[bytearray], position: int, _flags: int) -> int:
        if os.fstat(number).st_ino in made.evicted:
            raise BlockingIOError
        data = pread(number, len(buffers[0]), position)
        buffers[0][: len(data)] = data
        return len(data)

    def read(number: int, size: int, position: int) -> bytes:
        inode = os.fstat(number).st_ino
        if inode in made.evicted:
            if threading.current_thread() is threading.main_thread():
                made.waits_on_loop += 1
            else:
                assert made.is_working.wait(DEADLINE_S)
            if made.error is not None:
                raise made.error
            made.evicted.discard(inode)
        return pread(number, size, position)

    monkeypatch.setattr(page_cache, "_NOWAIT", 0)
    monkeypatch.setattr(os, "preadv", read_cached, raising=False)
    monkeypatch.setattr(os, "pread", read)
    yield made
    made.is_working.set()


@pytest.fixture
async def replicas(tmp_path: Path, disk: Disk) -> AsyncIterator[Replicas]:
    """The only in-sync replica of a partition whose files are all evicted."""
    made = Replicas(tmp_path)
    made.publish(partition_image(replicas=(ME, TWO), isr=(ME,)))
    partition = made.partition()
    for number in range(BATCHES):
        partition.append_as_leader(batch(VALUE, timestamp_ms=FIRST_MS + number), False)
    partition.log.write_indexes()
    partition.log.flush()
    disk.evict(tmp_path)
    yield made
    disk.is_working.set()
    await made.manager.stop()


def offsets(response: Any) -> list[int]:
    records = bytes(fetched_row(response).records or b"")  # type: ignore[arg-type]
    return [header.base_offset for header, _ in iter_batches(records)]


def look_up(replicas: Replicas, timestamp_ms: int) -> Awaitable[Any]:
    asked = ListOffsetsPartition(partition_index=0, current_leader_epoch=-1, timestamp=timestamp_ms)
    topics = [ListOffsetsTopic(name=TOPIC, partitions=[asked])]
    sent = ListOffsetsRequest(replica_id=-1, topics=topics)
    return list_offsets.handle(replicas.services, context(ApiKey.LIST_OFFSETS, 9), sent)


async def is_loading(replicas: Replicas) -> None:
    """Wait until a load is under way, which shows as a hang once enough time has passed."""

    def hangs() -> bool:
        replicas.clock.now_ms += cold_reads.HANG_MS
        return replicas.manager.is_disk_hanging()

    await wait_until(hangs)


@pytest.mark.slow
@pytest.mark.parametrize(("wait_ms", "min_bytes"), [(0, 1), (60_000, 0), (60_000, 100_000)])
async def test_a_consumer_gets_old_records_however_briefly_it_wants_to_wait(
    replicas: Replicas, disk: Disk, wait_ms: int, min_bytes: int
) -> None:
    response = await fetch_from(replicas, 2, wait_ms=wait_ms, min_bytes=min_bytes)
    assert offsets(response) == list(range(2, BATCHES))
    assert disk.waits_on_loop == 0


async def test_a_follower_is_woken_when_its_records_are_loaded(
    replicas: Replicas, disk: Disk
) -> None:
    async with asyncio.timeout(DEADLINE_S):
        response = await fetch_from(replicas, 1, replica=True, last_epoch=1)
    assert offsets(response) == list(range(1, BATCHES))
    assert disk.waits_on_loop == 0


@pytest.mark.parametrize(("timestamp_ms", "offset"), [(FIRST_MS + 3, 3), (-3, BATCHES - 1)])
async def test_a_lookup_by_time_does_not_block(
    replicas: Replicas, disk: Disk, timestamp_ms: int, offset: int
) -> None:
    response = await look_up(replicas, timestamp_ms)
    assert response.topics[0].partitions[0].offset == offset
    assert disk.waits_on_loop == 0


async def test_an_append_that_waits_for_the_disk_is_not_overtaken(
    replicas: Replicas, disk: Disk
) -> None:
    connection = ConnectionState(is_exact=True)
    disk.is_working.clear()
    first = asyncio.ensure_future(send(replicas, request(batch(b"1")), connection=connection))
    await is_loading(replicas)
    disk.evicted.clear()  # The second request has nothing to load.
    second = asyncio.ensure_future(send(replicas, request(batch(b"2")), connection=connection))
    disk.is_working.set()
    assert [row(await first).base_offset, row(await second).base_offset] == [BATCHES, BATCHES + 1]
    assert disk.waits_on_loop == 0
    assert not replicas.manager.is_disk_hanging()


async def test_requests_notice_that_their_topic_was_deleted_during_a_load(
    replicas: Replicas, disk: Disk
) -> None:
    disk.is_working.clear()
    fetching = asyncio.ensure_future(fetch_from(replicas, 0))
    looking = asyncio.ensure_future(look_up(replicas, FIRST_MS))
    producing = asyncio.ensure_future(send(replicas, request(batch(b"1"))))
    await is_loading(replicas)
    replicas.remove()
    disk.is_working.set()
    assert fetched_row(await fetching).error_code == ErrorCode.UNKNOWN_TOPIC_ID
    assert (await looking).topics[0].partitions[0].error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert row(await producing).error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


async def test_no_request_waits_for_a_hanging_disk_once_another_broker_leads(
    replicas: Replicas, disk: Disk
) -> None:
    disk.is_working.clear()
    looking = asyncio.ensure_future(look_up(replicas, FIRST_MS))
    producing = asyncio.ensure_future(send(replicas, request(batch(b"1"))))
    await is_loading(replicas)
    replicas.publish(partition_image(leader=TWO, leader_epoch=2, replicas=(ME, TWO), isr=(TWO,)))
    late = asyncio.ensure_future(send(replicas, request(batch(b"2"))))
    assert row(await producing).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert row(await late).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert (await looking).topics[0].partitions[0].error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert replicas.manager.is_disk_hanging()


async def test_an_error_in_a_load_takes_the_partition_offline(
    replicas: Replicas, disk: Disk
) -> None:
    disk.error = OSError(errno.EIO, os.strerror(errno.EIO))
    response = await fetch_from(replicas, 0)
    assert fetched_row(response).error_code == ErrorCode.KAFKA_STORAGE_ERROR
