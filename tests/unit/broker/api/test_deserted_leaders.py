"""A leader without contact to the controllers or its followers: another broker may lead by now."""

import asyncio
from collections.abc import Awaitable
from pathlib import Path

import pytest

from broker.api import fetch
from broker.api.context import RespondAndClose
from broker.replica import leader_proofs
from broker.replica.partition import FOLLOWER_CONNECTED_MS
from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    PartitionData,
)
from klamm.protocol.messages.produce import ProduceResponse
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.api.produce_and_fetch import (
    fetch_from,
    fetched_row,
    follow,
    request,
    row,
    send,
)
from tests.unit.broker.api.worlds import (
    ME,
    THREE,
    TOPIC,
    TOPIC_ID,
    TWO,
    Replicas,
    batch,
    context,
    partition_image,
)


@pytest.fixture
def cut_off(tmp_path: Path) -> Replicas:
    """It is the leader according to its metadata, but no controller responds to it."""
    made = Replicas(tmp_path)
    made.publish(partition_image())
    made.session.in_session = made.session.has_lease = False
    return made


def refusal(replicas: Replicas, acks: int) -> ProduceResponse:
    with pytest.raises(RespondAndClose) as refused:
        send(replicas, request(batch(b"a"), acks=acks))
    answer = refused.value.response
    assert isinstance(answer, ProduceResponse)
    return answer


@pytest.mark.parametrize("acks", [1, -1])
async def test_a_leader_without_contact_refuses_requests(cut_off: Replicas, acks: int) -> None:
    refused = row(refusal(cut_off, acks))
    assert refused.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert refused.current_leader is None, "the broker must not name itself as leader"
    follow(cut_off, TWO, 0)
    assert row(refusal(cut_off, acks)).error_code, "the third replica may lead"


async def test_a_leader_without_controllers_serves_while_all_replicas_follow_it(
    cut_off: Replicas,
) -> None:
    """Acknowledged records must then be on all replicas, whatever acks the producer requested."""
    parked = [follow(cut_off, node_id, 0) for node_id in (TWO, THREE)]
    waiting = send(cut_off, request(batch(b"a"), acks=1))
    await asyncio.gather(*parked)
    assert not waiting.done()
    parked = [follow(cut_off, node_id, 1) for node_id in (TWO, THREE)]
    assert row(await waiting).base_offset == 0
    cut_off.clock.now_ms += FOLLOWER_CONNECTED_MS + 1
    assert row(refusal(cut_off, 1)).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


async def test_followers_with_a_long_fetch_wait_are_not_taken_for_gone(tmp_path: Path) -> None:
    replicas = Replicas(tmp_path, replica_fetch_wait_max_ms="5000")
    replicas.publish(partition_image())
    replicas.session.in_session = False
    for node_id in (TWO, THREE):
        follow(replicas, node_id, 0)
    replicas.clock.now_ms += 5_000
    assert not fetched_row(fetch_from(replicas, 0, wait_ms=0)).error_code


async def test_waiting_requests_are_refused_when_the_contact_is_lost(cut_off: Replicas) -> None:
    for node_id in (TWO, THREE):
        follow(cut_off, node_id, 0)
    waiting = send(cut_off, request(batch(b"a"), timeout_ms=60_000))
    cut_off.clock.now_ms += FOLLOWER_CONNECTED_MS + 1
    partition = cut_off.manager.partition(TOPIC, 0)
    assert partition is not None
    partition.on_time_passed(cut_off.clock.now_ms)
    assert row(await waiting).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


async def last_row(replicas: Replicas, offset: int) -> PartitionData:
    """Fetch as a consumer, and expect the broker to close the connection after its response."""
    with pytest.raises(RespondAndClose) as closed:
        await fetch_from(replicas, offset, wait_ms=0)
    assert isinstance(closed.value.response, FetchResponse)
    return fetched_row(closed.value.response)


async def test_a_consumer_gets_all_records_and_is_then_disconnected(cut_off: Replicas) -> None:
    for node_id in (TWO, THREE):
        follow(cut_off, node_id, 0)
    written = send(cut_off, request(batch(b"a")))
    for node_id in (TWO, THREE):
        follow(cut_off, node_id, 1)
    await written
    assert not fetched_row(fetch_from(cut_off, 1, wait_ms=0)).error_code, "all still follow it"
    cut_off.clock.now_ms += FOLLOWER_CONNECTED_MS + 1
    assert fetched_row(await fetch_from(cut_off, 0)).records
    at_end = await last_row(cut_off, 1)
    assert (at_end.error_code, at_end.high_watermark) == (ErrorCode.NONE, 1)


async def test_a_consumer_ahead_of_the_log_keeps_its_position(cut_off: Replicas) -> None:
    """OFFSET_OUT_OF_RANGE would let consumers drop their positions."""
    ahead = await last_row(cut_off, 1)
    assert ahead.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert ahead.current_leader is None
    cut_off.session.in_session = cut_off.session.has_lease = True
    assert fetched_row(fetch_from(cut_off, 1)).error_code == ErrorCode.OFFSET_OUT_OF_RANGE


@pytest.fixture
async def woken(cut_off: Replicas) -> Replicas:
    """It has just woken from a freeze. Its lease has expired, but nothing else looks wrong."""
    cut_off.session.in_session = True
    for node_id in (TWO, THREE):
        follow(cut_off, node_id, 0)
    return cut_off


@pytest.mark.parametrize("is_fenced", [False, True])
async def test_a_leader_without_a_lease_does_not_reset_a_consumer(
    woken: Replicas, is_fenced: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader_proofs, "WAIT_S_MAX", 0.01)
    woken.session.fenced = is_fenced
    woken.session.in_session = not is_fenced
    ahead = fetched_row(await fetch_from(woken, 1, wait_ms=1))
    assert ahead.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert ahead.current_leader is None


@pytest.mark.parametrize("min_bytes", [0, 1, 1_000])
async def test_a_wrong_offset_is_reset_as_soon_as_the_lease_arrives(
    woken: Replicas, min_bytes: int
) -> None:
    waiting = asyncio.create_task(fetch_from(woken, 1, min_bytes=min_bytes))
    await wait_until(lambda: woken.session.lease_requests)
    woken.session.has_lease = True
    woken.manager.on_lease()
    async with asyncio.timeout(DEADLINE_S):
        assert fetched_row(await waiting).error_code == ErrorCode.OFFSET_OUT_OF_RANGE


async def test_records_of_other_partitions_do_not_end_the_wait_for_a_lease(woken: Replicas) -> None:
    """The lease could lapse again before a slow consumer's next fetch, every time."""
    woken.publish(partition_image(), partition_image(1, replicas=(ME,), isr=(ME,)))
    neighbour = woken.manager.partition(TOPIC, 1)
    assert neighbour is not None
    neighbour.append_from_coordinator(memoryview(bytearray(batch(b"a"))), None)
    partitions = [
        FetchPartition(partition=0, fetch_offset=1, partition_max_bytes=1_000),
        FetchPartition(partition=1, fetch_offset=0, partition_max_bytes=1_000),
    ]
    topic = FetchTopic(topic=TOPIC, topic_id=TOPIC_ID, partitions=partitions)
    both = FetchRequest(max_wait_ms=60_000, min_bytes=1, max_bytes=2_000, topics=[topic])
    handling = fetch.handle(woken.services, context(ApiKey.FETCH, 17), both)
    assert isinstance(handling, Awaitable)
    waiting = asyncio.ensure_future(handling)
    await wait_until(lambda: woken.session.lease_requests)
    woken.session.has_lease = True
    woken.manager.on_lease()
    async with asyncio.timeout(DEADLINE_S):
        ahead, valid = (await waiting).responses[0].partitions
    assert ahead.error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    assert valid.records


async def test_other_fetches_need_no_lease(woken: Replicas) -> None:
    assert not fetched_row(fetch_from(woken, 0, wait_ms=0)).error_code
    assert fetched_row(fetch_from(woken, -1)).error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    woken.publish(partition_image(replicas=(ME,), isr=(ME,), partition_epoch=2))
    assert fetched_row(fetch_from(woken, 1)).error_code == ErrorCode.OFFSET_OUT_OF_RANGE


def test_a_leader_that_is_alone_in_the_isr_serves_without_contact(cut_off: Replicas) -> None:
    cut_off.clock.now_ms += cut_off.config.replica_lag_time_max_ms + 1
    cut_off.publish(partition_image(isr=(ME,), partition_epoch=2))
    assert row(send(cut_off, request(batch(b"a"), acks=1))).base_offset == 0


@pytest.mark.parametrize("ended_by", ["follower", "smaller ISR", "lease"])
async def test_acks_1_without_a_lease_waits_although_too_few_are_in_sync(
    cut_off: Replicas, ended_by: str
) -> None:
    """The high watermark stands still then, and Kafka refuses only acks=all."""
    cut_off.session.in_session = True
    configs = {"min.insync.replicas": "3"}
    cut_off.publish(partition_image(isr=(ME, TWO), partition_epoch=2), configs=configs)
    waiting = send(cut_off, request(batch(b"a"), acks=1))
    assert not waiting.done()
    if ended_by == "follower":
        follow(cut_off, TWO, 1)
    elif ended_by == "lease":
        cut_off.manager.on_lease()
    else:
        cut_off.publish(partition_image(isr=(ME,), partition_epoch=3), configs=configs)
    assert waiting.done()
    assert row(await waiting).error_code == ErrorCode.NONE
