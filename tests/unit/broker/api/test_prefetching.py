"""Requests for data that is not in the page cache, with real files.

The simulator has the same beside other faults: tests/sim/brokers/sick_disks.py.
"""

import asyncio
import errno
import os
import threading
from collections.abc import AsyncIterator, Awaitable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from broker.api import fetch, list_offsets
from broker.api.context import ConnectionState
from broker.replica.manager import HANG_MS
from klamm.common.errors import ApiError, ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from klamm.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from klamm.storage import page_cache
from klamm.storage.record_batch import iter_batches
from klamm_tools.admin_client import records as admin_records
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
        self.evicted = {path.stat().st_ino for path in directory.glob(f"{TOPIC}-*/*")}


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


def look_up(replicas: Replicas, timestamp_ms: int, count: int = 1) -> Awaitable[Any]:
    asked = [
        ListOffsetsPartition(partition_index=index, current_leader_epoch=-1, timestamp=timestamp_ms)
        for index in range(count)
    ]
    topics = [ListOffsetsTopic(name=TOPIC, partitions=asked)]
    sent = ListOffsetsRequest(replica_id=-1, topics=topics)
    return list_offsets.handle(replicas.services, context(ApiKey.LIST_OFFSETS, 9), sent)


async def is_loading(replicas: Replicas) -> None:
    """Wait until a load is under way, which shows as a hang once enough time has passed."""

    def hangs() -> bool:
        replicas.clock.now_ms += HANG_MS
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
    connection = ConnectionState(trusts_max_timestamp=True)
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


# Several cold partitions.

PARTITIONS = range(6)
PARTITION_BYTES = 110_000
ROOM = 2
"""The partitions that fit into a response."""


@pytest.fixture
async def several(tmp_path: Path, disk: Disk) -> AsyncIterator[Replicas]:
    """The leader of evicted partitions with one record each. The last one's is the oldest."""
    made = Replicas(tmp_path)
    made.publish(*(partition_image(index, replicas=(ME, TWO), isr=(ME,)) for index in PARTITIONS))
    for index in PARTITIONS:
        made.partition(index).append_as_leader(batch(VALUE, timestamp_ms=FIRST_MS - index), False)
    disk.evict(tmp_path)
    disk.is_working.clear()
    yield made
    disk.is_working.set()
    await made.manager.stop()


async def handle_fetch(replicas: Replicas, sent: FetchRequest) -> Any:
    response = fetch.handle(replicas.services, context(ApiKey.FETCH, 12), sent)
    return await response if isinstance(response, Awaitable) else response


async def fetch_many(
    replicas: Replicas, indexes: Iterable[int], offset: int = 0, **more: Any
) -> Any:
    asked = [
        FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=PARTITION_BYTES)
        for index in indexes
    ]
    topics = [FetchTopic(topic=TOPIC, partitions=asked)]
    sent = FetchRequest(topics=topics, min_bytes=1, max_bytes=ROOM * PARTITION_BYTES, **more)
    return await handle_fetch(replicas, sent)


def loads(replicas: Replicas) -> int:
    return len(replicas.manager._context.prefetch_pool._background_loads)


async def test_fetches_begin_only_the_loads_that_fit_in_whichever_order_they_ask(
    several: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fetch, "DISK_WAIT_MS_MAX", 0)
    await fetch_many(several, PARTITIONS)
    assert loads(several) == ROOM
    monkeypatch.setattr(os, "preadv", attempts := Mock(side_effect=os.preadv))
    await fetch_many(several, reversed(PARTITIONS[: ROOM + 2]))
    assert loads(several) == ROOM
    assert attempts.call_count <= ROOM, "only the loads may make the kernel read"


async def test_counting_bytes_for_the_minimum_does_not_block(several: Replicas, disk: Disk) -> None:
    """The second partition has no room, so no read has loaded what the count needs."""
    disk.evicted.remove(several.partition(0).log.active_segment.path.stat().st_ino)
    several.partition(1).log.active_segment.indexes.forget_positions()
    asked = [
        FetchPartition(partition=0, partition_max_bytes=PARTITION_BYTES),
        FetchPartition(partition=1, partition_max_bytes=0),
    ]
    sent = FetchRequest(topics=[FetchTopic(topic=TOPIC, partitions=asked)], min_bytes=1 << 20)
    response = await handle_fetch(several, sent)
    assert response.responses[0].partitions[0].records
    assert disk.waits_on_loop == 0


@pytest.mark.parametrize("replica_id", [-1, TWO])
async def test_each_cold_partition_of_a_session_gets_its_turn(
    several: Replicas, disk: Disk, replica_id: int
) -> None:
    disk.is_working.set()
    options = {"replica_id": replica_id, "max_wait_ms": 100}
    response = await fetch_many(several, PARTITIONS, session_epoch=0, **options)
    options["session_id"] = response.session_id
    left = set(PARTITIONS)
    epoch = 0
    async with asyncio.timeout(DEADLINE_S):
        while left:
            assert loads(several) <= ROOM
            rows = [row for topic in response.responses for row in topic.partitions]
            served = {row.partition_index for row in rows if row.records}
            left -= served
            epoch += 1
            response = await fetch_many(several, served, 1, session_epoch=epoch, **options)
    assert disk.waits_on_loop == 0


@pytest.mark.parametrize(("isr", "count"), [((ME,), ROOM), ((ME, TWO), len(PARTITIONS))])
async def test_only_a_follower_outside_the_isr_is_limited(
    several: Replicas, isr: Any, count: int
) -> None:
    image = partition_image(replicas=(ME, TWO), isr=isr, partition_epoch=2)
    several.publish(*(image._replace(partition=index) for index in PARTITIONS))
    first = await fetch_many(several, PARTITIONS, replica_id=TWO, session_epoch=0)
    await fetch_many(several, (), replica_id=TWO, session_id=first.session_id, session_epoch=1)
    assert loads(several) == count


@pytest.mark.parametrize("timestamp_ms", [0, list_offsets.MAX_TIMESTAMP])
async def test_the_partitions_of_a_lookup_wait_for_the_disk_together(
    several: Replicas, disk: Disk, timestamp_ms: int
) -> None:
    looking = asyncio.ensure_future(look_up(several, timestamp_ms, len(PARTITIONS)))
    await wait_until(lambda: all(several.partition(at).prefetcher._deadlines for at in PARTITIONS))
    disk.is_working.set()
    found = [row.timestamp for row in (await looking).topics[0].partitions]
    assert found == [FIRST_MS - index for index in PARTITIONS]


async def test_the_admin_client_does_not_take_cold_partitions_for_empty(
    several: Replicas, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def send_to_leaders(places: Any, make: Any, *_: Any, **__: Any) -> Any:
        response = await handle_fetch(several, make({TOPIC: [index for _, index in places]}))
        rows = response.responses[0].partitions
        for data in rows:
            data.records = bytes(data.records)
        return {(TOPIC, data.partition_index): data for data in rows}

    client = Mock(send_to_leaders=send_to_leaders)
    positions = dict.fromkeys(PARTITIONS, 0)
    disk.evicted.remove(several.partition(0).log.active_segment.path.stat().st_ino)
    with monkeypatch.context() as impatient:
        impatient.setattr(fetch, "DISK_WAIT_MS_MAX", 0)
        with pytest.raises(ApiError, match="did not load the records"):
            await admin_records.read(client, TOPIC, positions, 100)
    disk.is_working.set()
    found, _ = await admin_records.read(client, TOPIC, positions, 100)
    assert [stored.partition for stored in found] == [*reversed(PARTITIONS)]
