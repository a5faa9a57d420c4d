"""A fetcher that gets new partitions one after the other continues to fetch the others."""

import asyncio
from collections.abc import Awaitable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from uuid import UUID

import pytest

from broker.api import fetch
from broker.fetch.session import END_POLL_EPOCH
from broker.replica.fetcher import Fetcher
from broker.replica.follower import FetchPosition, PartitionResponse
from broker.replica.link import FETCH_VERSION, Link
from broker.replica.throttles import FollowerThrottle
from klamm.common import time_slices
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_EPOCH, Epoch, NodeId, Offset, TopicId, TopicPartition
from klamm.config.broker import BrokerConfig
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import (
    FetchableTopicResponse,
    FetchRequest,
    FetchResponse,
    PartitionData,
)
from tests.clock import FakeClock
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.api.worlds import (
    EPOCHS,
    ME,
    THREE,
    TOPIC_ID,
    TWO,
    Replicas,
    batch,
    context,
    partition_image,
)


class ParkingLink:
    """Responds at once to requests that may not wait, and otherwise never, because there are no new
    records."""

    received_bytes = 0

    def __init__(self, answered: list[FetchRequest]) -> None:
        self._answered = answered
        self._closed = asyncio.Event()

    async def fetch(self, request: FetchRequest, timeout_ms: int) -> FetchResponse:
        await asyncio.sleep(0)
        if request.session_epoch == END_POLL_EPOCH:
            return FetchResponse(error_code=ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        if request.max_wait_ms > 0:
            await self._closed.wait()
        if self._closed.is_set():
            raise ConnectionAbortedError("closed")
        self._answered.append(request)
        return FetchResponse(throttle_time_ms=0, error_code=0, session_id=0, responses=[])

    def close(self) -> None:
        self._closed.set()


def partition(index: int) -> Any:
    position = FetchPosition(
        fetch_offset=Offset(0), last_fetched_epoch=NO_EPOCH, current_leader_epoch=Epoch(0)
    )
    return SimpleNamespace(
        name=TopicPartition("orders", index),
        topic_id=TopicId(UUID(int=7)),
        saved_start=Offset(0),
        fetch_position=lambda: position,
        needs_flush=False,
        is_in_isr=True,
    )


async def test_fetches_complete_although_partitions_are_added_again_and_again() -> None:
    """Once, nothing was replicated while a topic with thousands of partitions was created."""
    answered: list[FetchRequest] = []

    async def connect(host: str, port: int) -> Link:
        return cast("Link", ParkingLink(answered))

    fetcher = Fetcher(
        TWO,
        "broker-2",
        9092,
        broker_epoch=lambda: 1,
        connect=connect,
        config=BrokerConfig.for_tests(),
        clock=FakeClock(),
        throttle=FollowerThrottle(NodeId(1), FakeClock()),
    )
    fetcher.follow(partition(0))
    running = asyncio.create_task(fetcher.run())
    index = 0
    async with asyncio.timeout(DEADLINE_S):
        while len(answered) < 5:
            index += 1
            fetcher.follow(partition(index))
            for _ in range(4):
                await asyncio.sleep(0)
    (rows,) = answered[-1].topics
    assert len(rows.partitions) > len(answered[0].topics[0].partitions)
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


class RecordingLink:
    """Forwards requests to a leader, and records them."""

    received_bytes = 0

    def __init__(self, leader: Replicas, asked: list[FetchRequest]) -> None:
        self._leader = leader
        self._asked = asked

    async def fetch(self, request: FetchRequest, timeout_ms: int) -> FetchResponse:
        self._asked.append(replace(request))  # The handler changes it.
        await asyncio.sleep(0)  # Otherwise responses that come at once would hold the event loop.
        version = context(ApiKey.FETCH, FETCH_VERSION)
        response = fetch.handle(self._leader.services, version, request)
        answered = await response if isinstance(response, Awaitable) else response
        assert isinstance(answered, FetchResponse)
        return answered

    def close(self) -> None:
        """Does nothing, because no request waits for long."""


async def test_idle_partitions_are_sent_only_once(tmp_path: Path) -> None:
    worlds = []
    for me in ("1", "2"):
        (tmp_path / me).mkdir()
        replicas = Replicas(tmp_path / me, node_id=me)
        replicas.session.broker_epoch = EPOCHS[NodeId(int(me))]
        replicas.publish(*(partition_image(index, replicas=(ME, TWO)) for index in range(50)))
        worlds.append(replicas)
    leader, follower = worlds
    asked: list[FetchRequest] = []

    async def connect(host: str, port: int) -> Link:
        return cast("Link", RecordingLink(leader, asked))

    fetcher = Fetcher(
        ME,
        "broker-1",
        9092,
        broker_epoch=lambda: epochs[-1],
        connect=connect,
        config=BrokerConfig.for_tests(node_id="2", replica_fetch_wait_max_ms="5"),
        clock=FakeClock(),
        throttle=FollowerThrottle(NodeId(1), FakeClock()),
    )
    epochs = [EPOCHS[TWO]]
    for index in range(50):
        fetcher.follow(follower.partition(index))
    running = asyncio.create_task(fetcher.run())
    for value in (b"a", b"b"):
        leader.partition(7).append_as_leader(batch(value), requires_min_isr=False)
        await wait_until(
            lambda: leader.partition(7).high_watermark == leader.partition(7).log.end_offset
        )
    rows = [sum(len(topic.partitions) for topic in request.topics) for request in asked]
    assert rows[0] == 50
    assert sum(rows[1:]) <= 4, "partitions without new records were fetched again and again"
    # Registered anew, as after `kafka-cluster unregister`: the leader lets nobody into an ISR who
    # has last fetched under the former epoch.
    epochs.append(Offset(EPOCHS[TWO] + 1))
    count = len(asked)
    await wait_until(
        lambda: any(
            len(topic.partitions) == 50 for request in asked[count:] for topic in request.topics
        )
    )
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


class SlowClock(FakeClock):
    """A clock that advances at each call."""

    def monotonic_ms(self) -> int:
        self.now_ms += 1_000
        return self.now_ms


async def test_refused_partitions_are_sent_again() -> None:
    """Also if the backoff ends before the next fetch, when the leader has answered for this
    partition."""
    asked: list[FetchRequest] = []

    class Refusing:
        received_bytes = 0

        async def fetch(self, request: FetchRequest, timeout_ms: int) -> FetchResponse:
            await asyncio.sleep(0)
            asked.append(request)
            refused = PartitionData(partition_index=0, error_code=ErrorCode.NOT_LEADER_OR_FOLLOWER)
            topic = FetchableTopicResponse(topic_id=UUID(int=7), partitions=[refused])
            return FetchResponse(session_id=5, responses=[topic] if len(asked) == 1 else [])

        def close(self) -> None:
            """Nothing waits."""

    async def connect(host: str, port: int) -> Link:
        return cast("Link", Refusing())

    fetcher = Fetcher(
        ME,
        "broker-1",
        9092,
        broker_epoch=lambda: 1,
        connect=connect,
        config=BrokerConfig.for_tests(),
        clock=SlowClock(),
        throttle=FollowerThrottle(NodeId(1), SlowClock()),
    )
    it = partition(0)
    it.on_fetch_response = lambda answer, records: answer.error
    fetcher.follow(it)
    running = asyncio.create_task(fetcher.run())
    await wait_until(lambda: len(asked) >= 2)
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    assert [len(request.topics) for request in asked[:2]] == [1, 1]


@pytest.mark.slow
async def test_partitions_that_move_while_a_request_is_made_leave_the_session(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A refused row that the leader keeps is in every response, which then comes at once."""
    monkeypatch.setattr(time_slices, "TIME_SLICE_MS", 0)
    monkeypatch.setattr("broker.replica.fetcher.PORTION_PARTITIONS", 1)
    leader = Replicas(tmp_path)
    leader.publish(partition_image(0), partition_image(1, leader=THREE))
    asked: list[FetchRequest] = []

    async def connect(host: str, port: int) -> Link:
        return cast("Link", RecordingLink(leader, asked))

    fetcher = Fetcher(
        ME,
        "broker-1",
        9092,
        broker_epoch=lambda: EPOCHS[TWO],
        connect=connect,
        config=BrokerConfig.for_tests(node_id="2", replica_fetch_wait_max_ms="5"),
        clock=SlowClock(),
        throttle=FollowerThrottle(NodeId(1), SlowClock()),
    )
    staying = partition(0)
    moving = partition(1)
    errors: list[ErrorCode] = []

    def on_fetch_response(answer: PartitionResponse, records: bytes) -> ErrorCode:
        if answer.error:
            errors.append(answer.error)
            asyncio.get_running_loop().call_soon(fetcher.unfollow, moving)
        return answer.error

    position = replace(staying.fetch_position(), current_leader_epoch=Epoch(1))
    for followed in (staying, moving):
        followed.topic_id = TOPIC_ID
        followed.fetch_position = lambda: position
        followed.on_fetch_response = on_fetch_response
        fetcher.follow(followed)
    running = asyncio.create_task(fetcher.run())
    await wait_until(lambda: len(asked) >= 5)
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    assert errors == [ErrorCode.NOT_LEADER_OR_FOLLOWER]
    assert leader.partition(1).counters.refused_reads == 1
