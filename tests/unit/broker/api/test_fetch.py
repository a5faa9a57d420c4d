"""Fetch: which records clients and followers see, what they wait for, and what is returned at
once."""

import asyncio
import gc
import weakref
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from broker.api import fetch
from klamm.common.errors import ErrorCode
from klamm.common.ids import NodeId, Offset
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    ReplicaState,
)
from klamm.storage.files import SystemFiles
from klamm.storage.record_batch import iter_batches
from klamm.storage.trust import TRUST_MS, Trust
from tests.clock import FakeClock
from tests.deadline import DEADLINE_S
from tests.unit.broker.api.produce_and_fetch import fetch_from, fetched_row
from tests.unit.broker.api.worlds import (
    ME,
    TOPIC,
    TWO,
    Replicas,
    batch,
    context,
    partition_image,
)


@pytest.fixture
def replicas(tmp_path: Path) -> Replicas:
    """A partition with TWO in the ISR and three batches, of which TWO has acknowledged two."""
    made = Replicas(tmp_path)
    made.publish(partition_image(replicas=(ME, TWO)))
    for value in (b"a", b"b", b"c"):
        made.partition().append_as_leader(batch(value), requires_min_isr=False)
    fetch_from(made, 2, replica=True, last_epoch=1, wait_ms=0)
    assert made.partition().high_watermark == 2
    return made


@pytest.fixture
def without_connection_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    """As if the broker had reached its limit for them."""
    monkeypatch.setattr("broker.fetch.caches.CONNECTION_PARTITIONS_MAX", 0)


def offsets(response: FetchResponse) -> list[int]:
    records = fetched_row(response).records
    assert isinstance(records, bytes | memoryview)
    return [header.base_offset for header, _ in iter_batches(records)]


def test_consumers_get_committed_records(replicas: Replicas) -> None:
    response = fetch_from(replicas, 0)
    assert offsets(response) == [0, 1]
    only = fetched_row(response)
    assert (only.high_watermark, only.last_stable_offset, only.log_start_offset) == (2, 2, 0)
    assert response.session_id == 0


def test_followers_get_all_records(replicas: Replicas) -> None:
    assert offsets(fetch_from(replicas, 1, replica=True, last_epoch=1)) == [1, 2]


def test_consumers_get_nothing_after_the_high_watermark(replicas: Replicas) -> None:
    response = fetch_from(replicas, 3, wait_ms=0)
    assert (fetched_row(response).error_code, offsets(response)) == (0, [])


def test_at_least_one_batch_is_returned(replicas: Replicas) -> None:
    assert offsets(fetch_from(replicas, 0, max_bytes=1)) == [0]


def test_fetch_max_bytes_limits_the_response(tmp_path: Path) -> None:
    made = Replicas(tmp_path, fetch_max_bytes="1024")
    made.publish(partition_image(replicas=(ME,)))
    for _ in range(4):
        made.partition().append_as_leader(batch(b"v" * 400), requires_min_isr=False)
    assert offsets(fetch_from(made, 0, max_bytes=1 << 30)) == [0, 1]


@pytest.mark.parametrize(
    ("asked", "code"),
    [
        ({"offset": 4}, ErrorCode.OFFSET_OUT_OF_RANGE),
        ({"offset": -1}, ErrorCode.OFFSET_OUT_OF_RANGE),
        ({"offset": 0, "epoch": 0}, ErrorCode.FENCED_LEADER_EPOCH),
        ({"offset": 0, "epoch": 2}, ErrorCode.UNKNOWN_LEADER_EPOCH),
        ({"offset": 0, "epoch": 1}, ErrorCode.NONE),
        ({"offset": 0, "topic_id": UUID(int=1)}, ErrorCode.UNKNOWN_TOPIC_ID),
        ({"offset": 0, "version": 12, "topic": "no"}, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ({"offset": 0, "version": 12}, ErrorCode.NONE),
    ],
)
def test_errors_are_returned_at_once(
    replicas: Replicas, asked: dict[str, Any], code: ErrorCode
) -> None:
    response = fetch_from(replicas, **asked)
    assert isinstance(response, FetchResponse)
    assert fetched_row(response).error_code == code


def test_an_unknown_session_is_refused(replicas: Replicas) -> None:
    response = fetch_from(replicas, 0, session_id=7, session_epoch=3)
    assert response.error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND


def test_a_diverging_epoch_is_returned_at_once(replicas: Replicas) -> None:
    """To a follower with records of epoch 1, which this leader never had, and one of epoch 0."""
    for last_epoch, offset, epoch, end in ((1, 9, 1, 3), (0, 2, 0, 0)):
        diverging = fetched_row(
            fetch_from(replicas, offset, replica=True, last_epoch=last_epoch)
        ).diverging_epoch
        assert diverging is not None
        assert (diverging.epoch, diverging.end_offset) == (epoch, end)
    assert replicas.partition().high_watermark == 2, (
        "a fetch beyond the end must not acknowledge records"
    )


def test_a_refused_fetch_names_the_new_leader(replicas: Replicas) -> None:
    replicas.publish(partition_image(leader=TWO, leader_epoch=2, replicas=(ME, TWO), isr=(TWO,)))
    response = fetch_from(replicas, 0)
    hint = fetched_row(response).current_leader
    assert fetched_row(response).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert hint is not None
    assert (hint.leader_id, hint.leader_epoch) == (TWO, 2)
    assert [node_endpoint.host for node_endpoint in response.node_endpoints] == ["broker-2"]


@pytest.mark.usefixtures("without_connection_sessions")
async def test_a_consumer_waits_for_committed_records(replicas: Replicas) -> None:
    waiting = fetch_from(replicas, 2)
    fetch_from(replicas, 3, replica=True, last_epoch=1, wait_ms=0)
    assert offsets(await waiting) == [2]
    assert replicas.manager.purgatory.fetch_count == 0
    assert replicas.partition().watchers == {}


async def test_a_fetch_that_has_waited_is_freed_without_the_garbage_collector(
    replicas: Replicas,
) -> None:
    """Nodes rarely collect old objects, so a reference cycle would keep the response for hours."""
    gc.disable()
    try:
        waiting = fetch_from(replicas, 2)
        fetch_from(replicas, 3, replica=True, last_epoch=1, wait_ms=0)
        await waiting
        reference = weakref.ref(waiting)
        del waiting
        await asyncio.sleep(0)  # The callback that resumed this task still refers to the future.
        assert reference() is None
    finally:
        gc.enable()


async def test_a_follower_waits_for_appended_records(replicas: Replicas) -> None:
    waiting = fetch_from(replicas, 3, replica=True, last_epoch=1)
    for value in (b"d", b"e"):
        replicas.partition().append_as_leader(batch(value), requires_min_isr=False)
    assert offsets(await waiting) == [3, 4], (
        "batches that are appended together must be returned together"
    )


async def test_a_follower_learns_of_a_new_log_start_at_once(replicas: Replicas) -> None:
    """Because it may be the next leader."""
    replicas.partition().delete_before(Offset(1))
    assert (
        fetched_row(fetch_from(replicas, 3, replica=True, last_epoch=1, start=0)).log_start_offset
        == 1
    )
    waiting = fetch_from(replicas, 3, replica=True, last_epoch=1, start=1)
    assert not waiting.done()
    replicas.partition().delete_before(Offset(2))
    assert fetched_row(await waiting).log_start_offset == 2


async def test_only_committed_bytes_count_for_min_bytes(replicas: Replicas) -> None:
    size = len(batch(b"c"))
    waiting = fetch_from(replicas, 2, min_bytes=3 * size)
    fetch_from(replicas, 3, replica=True, last_epoch=1, wait_ms=0)
    for value in (b"d", b"e"):
        replicas.partition().append_as_leader(batch(value), requires_min_isr=False)
        await asyncio.sleep(0)
    await asyncio.sleep(0)
    assert not waiting.done(), "records must not be returned before they are committed"
    fetch_from(replicas, 5, replica=True, last_epoch=1, wait_ms=0)
    assert offsets(await waiting) == [2, 3, 4]


SIZE = len(batch(b"a"))


@pytest.mark.parametrize(
    ("min_bytes", "partition_bytes", "response_bytes", "waits"),
    [
        pytest.param(SIZE + 1, SIZE + 1, 10_000, False, id="the partition's limit"),
        pytest.param(SIZE + 1, 10_000, SIZE + 1, False, id="the response's limit"),
        pytest.param(10_000, 10_000, SIZE + 1, False, id="above the response's limit"),
        pytest.param(SIZE + 2, SIZE + 1, 10_000, True, id="above the partition's limit"),
        pytest.param(2 * SIZE + 1, 2 * SIZE + 1, 10_000, True, id="the rest is uncommitted"),
    ],
)
async def test_bytes_that_a_limit_has_cut_off_count_for_min_bytes(
    replicas: Replicas, min_bytes: int, partition_bytes: int, response_bytes: int, waits: bool
) -> None:
    response = fetch_from(
        replicas, 0, min_bytes=min_bytes, max_bytes=partition_bytes, response_bytes=response_bytes
    )
    assert isinstance(response, asyncio.Future) == waits


async def test_a_fetch_does_not_wait_in_a_closed_segment(replicas: Replicas) -> None:
    waiting = fetch_from(replicas, 1, min_bytes=10_000)
    replicas.partition().log.roll()
    replicas.partition().append_as_leader(batch(b"d"), requires_min_isr=False)
    fetch_from(replicas, 4, replica=True, last_epoch=1, wait_ms=0)
    assert offsets(await asyncio.wait_for(waiting, DEADLINE_S)) == [1, 2]
    assert offsets(fetch_from(replicas, 2, min_bytes=10_000)) == [2]
    assert not fetch_from(replicas, 3, min_bytes=10_000).done()


async def test_a_follower_does_not_wait_at_the_end_of_a_leader_epoch(replicas: Replicas) -> None:
    replicas.publish(partition_image(leader_epoch=2, replicas=(ME, TWO)))
    replicas.partition().append_as_leader(batch(b"d"), requires_min_isr=False)
    assert offsets(fetch_from(replicas, 2, replica=True, last_epoch=1, min_bytes=2 * SIZE)) == [2]


async def test_an_idle_follower_waits_although_its_limit_is_zero(replicas: Replicas) -> None:
    fetch_from(replicas, 3, replica=True, last_epoch=1, wait_ms=0)
    response = fetch_from(replicas, 3, replica=True, last_epoch=1, response_bytes=0)
    assert isinstance(response, asyncio.Future)


async def test_available_records_are_returned_at_the_deadline(replicas: Replicas) -> None:
    response = await fetch_from(replicas, 1, min_bytes=10_000, wait_ms=1)
    assert offsets(response) == [1]


async def test_a_change_of_leader_ends_the_wait(replicas: Replicas) -> None:
    waiting = fetch_from(replicas, 2)
    replicas.publish(partition_image(leader=TWO, leader_epoch=2, replicas=(ME, TWO), isr=(TWO,)))
    assert fetched_row(await waiting).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


@pytest.mark.parametrize("kept_rows_max", [0, 10])
async def test_a_fetch_of_many_partitions_waits_in_pieces(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch, kept_rows_max: int
) -> None:
    monkeypatch.setattr("broker.fetch.caches.CONNECTION_PARTITIONS_MAX", kept_rows_max)
    monkeypatch.setattr(fetch, "PARTITIONS_AT_ONCE", 0.5)  # One partition is many.
    assert offsets(await fetch_from(replicas, 1, min_bytes=10_000, wait_ms=1)) == [1]
    purgatory = replicas.manager.purgatory
    waiting = asyncio.ensure_future(fetch_from(replicas, 2, min_bytes=2 * len(batch(b"d"))))
    while not purgatory.fetch_count:
        await asyncio.sleep(0)
    await fetch_from(replicas, 3, replica=True, last_epoch=1, wait_ms=0)
    replicas.partition().append_as_leader(batch(b"d"), requires_min_isr=False)
    await asyncio.sleep(0)
    assert not waiting.done()
    await fetch_from(replicas, 4, replica=True, last_epoch=1, wait_ms=0)
    assert offsets(await waiting) == [2, 3]
    moved = asyncio.ensure_future(fetch_from(replicas, 4))
    while not purgatory.fetch_count:
        await asyncio.sleep(0)
    replicas.publish(partition_image(leader=TWO, leader_epoch=2, replicas=(ME, TWO), isr=(TWO,)))
    assert fetched_row(await moved).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert (purgatory.fetch_count, purgatory.partition_count) == (0, 0)
    assert bool(replicas.partition().watchers) == bool(kept_rows_max)


@pytest.mark.usefixtures("without_connection_sessions")
async def test_a_cancelled_fetch_is_removed(replicas: Replicas) -> None:
    for _ in range(1_000):
        fetch_from(replicas, 2).cancel()
    await asyncio.sleep(0)
    assert (replicas.manager.purgatory.fetch_count, replicas.partition().watchers) == (0, {})


def test_a_refused_replica_can_fetch_again_and_join_the_isr(tmp_path: Path) -> None:
    """During a reassignment, brokers get the metadata at different times. Idle partitions are not
    fetched twice."""
    made = Replicas(tmp_path)
    made.publish(partition_image(replicas=(ME,)))
    asked: dict[str, Any] = {"replica": True, "epoch": 1, "wait_ms": 0}
    assert fetched_row(fetch_from(made, 0, **asked)).error_code == ErrorCode.UNKNOWN_LEADER_EPOCH
    without = fetched_row(fetch_from(made, 0, **{**asked, "epoch": -1}))
    assert without.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER, (
        "the error code differs from Kafka's"
    )
    made.publish(partition_image(partition_epoch=2, replicas=(ME, TWO), isr=(ME,)))
    assert fetched_row(fetch_from(made, 0, **asked)).error_code == 0
    assert [change.isr for change, _ in made.proposals.asked] == [(ME, TWO)]


def test_a_follower_that_diverges_at_the_log_start_offset_is_told_so(replicas: Replicas) -> None:
    replicas.partition().delete_before(Offset(2))
    response = fetch_from(replicas, 2, replica=True, last_epoch=0)
    assert fetched_row(response).diverging_epoch is not None


def test_appends_and_reads_of_consumers_are_counted(replicas: Replicas) -> None:
    fetch_from(replicas, 0)
    fetch_from(replicas, 1)
    counters = replicas.partition().counters
    assert (counters.appends, counters.reads) == (3, 2)


def test_broker_0_is_a_follower_and_not_a_consumer(replicas: Replicas) -> None:
    def fetch_as_broker_0(offset: int) -> Any:
        state = ReplicaState(replica_id=0)
        return fetch_from(replicas, offset, last_epoch=1, wait_ms=0, replica_state=state)

    brokers = ME, NodeId(0)
    replicas.publish(partition_image(replicas=brokers, leader_epoch=2))
    assert offsets(fetch_as_broker_0(2)) == [2]
    fetch_as_broker_0(3)
    assert replicas.partition().high_watermark == 3
    assert replicas.partition().counters.reads == 0
    replicas.publish(partition_image(replicas=(*brokers, TWO), leader=TWO, leader_epoch=3))
    assert fetched_row(fetch_as_broker_0(2)).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_a_response_ends_once_many_of_its_batches_were_verified(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fetch, "VERIFIED_BATCHES_MAX", 2)
    clock = FakeClock()
    files = SystemFiles()
    files.trust = Trust(clock.monotonic_ms)
    replicas = Replicas(tmp_path, files=files)
    replicas.publish(*(partition_image(index, replicas=(ME,)) for index in range(5)))
    for index in range(5):
        replicas.partition(index).append_as_leader(batch(b"a"), requires_min_isr=False)
    clock.now_ms += TRUST_MS

    def partitions_with_records() -> int:
        asked = [FetchPartition(partition=index, partition_max_bytes=1_000) for index in range(5)]
        topics = [FetchTopic(topic=TOPIC, partitions=asked)]
        request = FetchRequest(max_wait_ms=60_000, min_bytes=1, topics=topics)
        response = fetch.handle(replicas.services, context(ApiKey.FETCH, 12), request)
        assert isinstance(response, FetchResponse)
        return sum(bool(row.records) for row in response.responses[0].partitions)

    assert [partitions_with_records() for _ in range(3)] == [2, 4, 5]
