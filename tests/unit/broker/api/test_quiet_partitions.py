"""A consumer without a fetch session gets the same responses, although its quiet partitions are not
read again."""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import pytest

from broker.api import fetch
from broker.api.context import ConnectionState
from broker.fetch import caches
from broker.replica import purgatory
from broker.replica.context import PartitionFetchParams
from broker.replica.partition import Partition
from broker.replica.producer_state import Marker, last_marker_offset
from klamm.common.errors import ErrorCode
from klamm.common.ids import Epoch, Offset, TopicId
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from klamm.storage.record_batch import build_batch, iter_batches
from klamm.storage.records import NewRecord
from tests.deadline import DEADLINE_MS
from tests.unit.broker.api.worlds import (
    EPOCHS,
    ME,
    TOPIC,
    TOPIC_ID,
    TWO,
    Replicas,
    batch,
    context,
    partition_image,
)

PARTITIONS = 4
AT_START = dict.fromkeys(range(PARTITIONS), 0)


class Rights:
    """An authorizer whose ACLs allow everything or nothing."""

    def __init__(self) -> None:
        self.acls = [True]

    def allows(self, *_: object) -> bool:
        return self.acls[0]


class Broker(Replicas):
    """It leads all partitions, and the high watermark waits for TWO."""

    def __init__(self, directory: Path, **keys: str) -> None:
        super().__init__(directory, **keys)
        self.rights = Rights()
        self.topic_id = TOPIC_ID
        self.leaders = [partition_image(index, replicas=(ME, TWO)) for index in range(PARTITIONS)]
        self.publish(*self.leaders)

    def fetch(
        self,
        connection: ConnectionState | None,
        offsets: Mapping[int, int],
        version: int = 17,
        epoch: int = -1,
        **more: Any,
    ) -> Any:
        rows = [
            FetchPartition(
                partition=index,
                fetch_offset=offset,
                current_leader_epoch=epoch,
                partition_max_bytes=1 << 20,
            )
            for index, offset in offsets.items()
        ]
        topics = [FetchTopic(topic=TOPIC, topic_id=TOPIC_ID, partitions=rows)]
        request = FetchRequest(min_bytes=1, topics=topics, **more)
        services: Any = SimpleNamespace(**{**vars(self.services), "authorizer": self.rights})
        connection = connection or ConnectionState()
        return fetch.handle(services, context(ApiKey.FETCH, version, connection), request)

    def append(self, index: int, *, in_transaction: bool = False) -> None:
        partition = self.partition(index)
        if not in_transaction:
            partition.append_as_leader(batch(b"v"), requires_min_isr=False)
            return
        records = build_batch(
            [NewRecord(key=None, value=b"v")],
            base_offset=Offset(0),
            leader_epoch=Epoch(0),
            timestamp_ms=self.clock.wall_ms(),
            transactional=True,
            producer_id=7,
            producer_epoch=0,
        )
        partition.append_from_coordinator(
            memoryview(bytearray(records)), last_marker_offset(partition.producers.table, 7)
        )

    def end_transaction(self, index: int, *, is_commit: bool) -> None:
        self.partition(index).end_transaction(Marker(7, 0, is_commit, 0))

    def replicate(self, index: int) -> None:
        partition = self.partition(index)
        row = PartitionFetchParams(
            fetch_offset=partition.log.end_offset,
            max_bytes=0,
            replica_id=TWO,
            replica_epoch=EPOCHS[TWO],
        )
        partition.read(row, at_least_one_batch=False)


def close(connection: ConnectionState) -> None:
    connection.is_closed = True
    for on_closed in connection.on_closed.values():
        on_closed()


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The partitions that have been read for consumers."""
    found: list[int] = []
    read = Partition.read

    def counted(partition: Partition, row: PartitionFetchParams, at_least_one_batch: bool) -> Any:
        if row.replica_id < 0:
            found.append(partition.name.partition)
        return read(partition, row, at_least_one_batch)

    monkeypatch.setattr(Partition, "read", counted)
    return found


def change_something(broker: Broker, rng: Random) -> None:
    index = rng.randrange(PARTITIONS)
    partition = broker.manager.partition(TOPIC, index)
    chance = rng.random()
    if chance < 0.04:
        broker.rights.acls = [not broker.rights.acls[0]]
    elif chance < 0.1:
        epoch = broker.leaders[index].leader_epoch + 1
        leader = rng.choice((ME, ME, TWO))
        broker.leaders[index] = partition_image(
            index, leader=leader, leader_epoch=epoch, partition_epoch=epoch, replicas=(ME, TWO)
        )
        broker.publish(*broker.leaders, topic_id=broker.topic_id)
    elif chance < 0.105:  # Another topic of the same name.
        broker.topic_id = TopicId(UUID(int=rng.getrandbits(128)))
        broker.publish(*broker.leaders, topic_id=broker.topic_id)
    elif partition is None or partition.leader is None or partition.offline_reason:
        return
    elif chance < 0.11:
        partition.take_offline("its disk has failed")
    elif chance < 0.2:
        partition.delete_before(partition.last_stable_offset)
    elif chance < 0.3:
        broker.end_transaction(index, is_commit=rng.random() < 0.5)
    elif chance < 0.6:
        broker.append(index, in_transaction=rng.random() < 0.3)
    else:
        broker.replicate(index)


@pytest.mark.parametrize("seed", range(12))
def test_a_connection_gets_the_responses_that_a_new_one_would(
    tmp_path: Path, seed: int, reads: list[int]
) -> None:
    rng = Random(seed)
    broker = Broker(tmp_path)
    connection = ConnectionState()
    offsets = dict(AT_START)
    options: dict[str, Any] = {"version": 12 if seed % 2 else 17}
    spared_reads = 0
    for _ in range(150):
        change_something(broker, rng)
        if rng.random() < 0.1:
            options["isolation_level"] = rng.choice((0, 1))
            options["epoch"] = rng.choice((-1, -1, 1, 2))
            options["max_bytes"] = rng.choice((1, 1 << 20))
        order = rng.sample(range(PARTITIONS), rng.choice((PARTITIONS, PARTITIONS, 2)))
        asked = {index: offsets[index] for index in order}
        reads.clear()
        expected = broker.fetch(None, asked, **options)
        spared_reads += len(reads)
        reads.clear()
        assert broker.fetch(connection, asked, **options) == expected
        spared_reads -= len(reads)
        for row in expected.responses[0].partitions:
            for header, _ in iter_batches(row.records or b""):
                offsets[row.partition_index] = header.next_offset
            if row.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                offsets[row.partition_index] = broker.partition(row.partition_index).high_watermark
    assert spared_reads > 0


async def test_a_record_makes_the_broker_read_only_its_partition(
    tmp_path: Path, reads: list[int]
) -> None:
    broker = Broker(tmp_path)
    connection = ConnectionState()
    broker.fetch(connection, AT_START)
    reads.clear()
    waiting = broker.fetch(connection, AT_START, max_wait_ms=DEADLINE_MS)
    broker.append(2)
    await asyncio.sleep(0)
    assert reads == [], "the record is not committed yet"
    broker.replicate(2)
    rows = (await waiting).responses[0].partitions
    assert [bool(row.records) for row in rows] == [False, False, True, False]
    assert reads == [2]


@pytest.mark.parametrize("session_epoch", [-1, 0])
async def test_an_open_transaction_does_not_wake_a_reader_of_committed_records(
    tmp_path: Path, reads: list[int], session_epoch: int
) -> None:
    broker = Broker(tmp_path)
    waiting = broker.fetch(
        None, {0: 0}, max_wait_ms=DEADLINE_MS, isolation_level=1, session_epoch=session_epoch
    )
    broker.append(0, in_transaction=True)
    broker.replicate(0)
    await asyncio.sleep(0)
    assert reads == [0]
    broker.end_transaction(0, is_commit=True)
    broker.replicate(0)
    assert (await waiting).responses[0].partitions[0].last_stable_offset == 2


async def test_a_right_that_is_revoked_during_the_wait_shows_in_the_response(
    tmp_path: Path,
) -> None:
    broker = Broker(tmp_path)
    waiting = broker.fetch(None, AT_START, max_wait_ms=1)
    broker.rights.acls = [False]
    codes = {row.error_code for row in (await waiting).responses[0].partitions}
    assert codes == {ErrorCode.TOPIC_AUTHORIZATION_FAILED}


async def test_two_fetches_of_one_connection_wait_for_their_own_partitions(tmp_path: Path) -> None:
    broker = Broker(tmp_path)
    connection = ConnectionState()
    waiting = [broker.fetch(connection, {index: 0}, max_wait_ms=DEADLINE_MS) for index in (0, 1)]
    for index in (1, 0):
        broker.append(index)
        broker.replicate(index)
        (row,) = (await waiting[index]).responses[0].partitions
        assert (row.partition_index, bool(row.records)) == (index, True)


def test_a_session_ends_with_its_connection_or_when_it_is_idle(tmp_path: Path) -> None:
    broker = Broker(tmp_path)
    closed = ConnectionState()
    broker.fetch(closed, {0: 0})
    broker.fetch(None, {1: 0})
    close(closed)
    broker.fetch(closed, {0: 0})
    assert not broker.partition(0).watchers
    assert broker.partition(1).watchers
    broker.clock.now_ms += caches.EVICTION_MS
    broker.fetch(None, {2: 0})
    assert not broker.partition(1).watchers


def test_connections_take_no_slot_of_other_sessions(tmp_path: Path) -> None:
    broker = Broker(tmp_path, max_incremental_fetch_session_cache_slots="1")
    for _ in range(3):
        assert broker.fetch(None, AT_START).session_id == 0
    assert broker.fetch(None, AT_START, session_epoch=0).session_id != 0


async def test_beyond_the_limit_a_fetch_still_waits_and_leaves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(caches, "CONNECTION_PARTITIONS_MAX", 1)
    monkeypatch.setattr(purgatory, "PARKED_PARTITIONS_MAX", PARTITIONS)
    broker = Broker(tmp_path)
    broker.fetch(None, {0: 0})
    waiting = broker.fetch(None, AT_START, max_wait_ms=DEADLINE_MS)
    assert broker.fetch(None, {1: 0}, max_wait_ms=DEADLINE_MS).responses, "too many rows wait"
    broker.append(3)
    broker.replicate(3)
    assert (await waiting).responses[0].partitions[3].records
    assert [len(broker.partition(index).watchers) for index in range(PARTITIONS)] == [1, 0, 0, 0]


async def test_consumers_that_are_woken_together_each_get_what_they_asked_for(
    tmp_path: Path,
) -> None:
    broker = Broker(tmp_path)
    asked = [
        ({0: 0}, 1 << 20),
        ({0: 0}, 1 << 20),
        ({0: 0}, 1),
        ({0: 1}, 1 << 20),
        ({1: 0}, 1 << 20),
    ]
    for index in (0, 0, 1):
        broker.append(index)
    waiting = [
        broker.fetch(None, offsets, max_bytes=max_bytes, max_wait_ms=DEADLINE_MS)
        for offsets, max_bytes in asked
    ]
    broker.replicate(0)
    broker.replicate(1)
    expected = [broker.fetch(None, offsets, max_bytes=max_bytes) for offsets, max_bytes in asked]
    assert await asyncio.gather(*waiting) == expected


async def test_a_fetch_that_fails_to_park_leaves_no_watchers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The consumer loses its access between the first and the second partition to be watched."""
    monkeypatch.setattr(caches, "CONNECTION_PARTITIONS_MAX", 0)
    monkeypatch.setattr(fetch, "PARTITIONS_AT_ONCE", 1)
    broker = Broker(tmp_path)
    decisions = iter([True] * (PARTITIONS + 1))
    monkeypatch.setattr(broker.rights, "allows", lambda *_: next(decisions, False))
    response = await broker.fetch(None, AT_START, max_wait_ms=DEADLINE_MS)
    assert response.responses[0].partitions[0].error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert not broker.partition(0).watchers
