"""ShareFetch, ShareAcknowledge and the offsets of share groups at one broker."""

import asyncio
import gc
import inspect
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock
from uuid import UUID

import pytest

from broker.api import list_offsets, share_state, shares
from broker.peers import Peers
from broker.replica.partition import Partition
from broker.shares import stored_state
from broker.shares.reading import OriginalRecords
from broker.shares.stored_state import ShareStateClient
from klamm.common.errors import ApiError, ErrorCode, NoSpaceError
from klamm.common.ids import Epoch, Offset
from klamm.metadata.records import ConfigRecord, ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup,
)
from klamm.protocol.messages.offset_delete import OffsetDeleteRequest
from klamm.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup
from klamm.protocol.messages.share_acknowledge import (
    AcknowledgementBatch,
    AcknowledgePartition,
    AcknowledgeTopic,
    ShareAcknowledgeRequest,
)
from klamm.protocol.messages.share_fetch import FetchPartition, FetchTopic, ShareFetchRequest
from klamm.protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest
from klamm.storage.record_batch import build_batch, iter_batches, read_records
from klamm.storage.records import ControlType, NewRecord, control_key
from klamm.v1 import admin_pb2 as pb
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.unit.broker.api.one_broker import OneBroker, RawClient

ACCEPT = 1
RELEASE = 2
REJECT = 3


class Member:
    """A member of the group `g` that reads partition 0 of `t`."""

    def __init__(self, one: OneBroker, client: RawClient, member_id: str = "m") -> None:
        self.one = one
        self.client = client
        self.member_id = member_id
        topic = one.metadata.image.topics.named("t")
        assert topic is not None
        self.topic_id: UUID = topic.topic_id

    async def join(self) -> None:
        """Wait until the coordinator has loaded its groups, too."""
        request = ShareGroupHeartbeatRequest(
            group_id="g", member_id=self.member_id, subscribed_topic_names=["t"]
        )
        async with asyncio.timeout(DEADLINE_S):
            while (await self.client.ask(ApiKey.SHARE_GROUP_HEARTBEAT, 1, request)).error_code:
                await asyncio.sleep(0.01)

    async def fetch(self, epoch: int, *given: tuple[int, int, int], **more: Any) -> Any:
        """The response; see `acknowledgements` for `given`."""
        row = FetchPartition(acknowledgement_batches=_batches(given))
        values: dict[str, Any] = {
            "group_id": "g",
            "member_id": self.member_id,
            "share_session_epoch": epoch,
            "max_wait_ms": DEADLINE_MS,
            "min_bytes": 1,
            "max_records": 500,
            "batch_size": 500,
            "topics": [FetchTopic(topic_id=self.topic_id, partitions=[row])],
        }
        return await self.client.ask(ApiKey.SHARE_FETCH, 2, ShareFetchRequest(**{**values, **more}))

    async def acknowledge(self, epoch: int, *given: tuple[int, int, int], **more: Any) -> Any:
        """`given`: first offset, last offset, and the type of acknowledgement."""
        row = AcknowledgePartition(acknowledgement_batches=_batches(given))
        topic = AcknowledgeTopic(topic_id=self.topic_id, partitions=[row])
        request = ShareAcknowledgeRequest(
            group_id="g",
            member_id=self.member_id,
            share_session_epoch=epoch,
            topics=[topic],
            **more,
        )
        return await self.client.ask(ApiKey.SHARE_ACKNOWLEDGE, 2, request)


def _batches(given: tuple[tuple[int, int, int], ...]) -> list[Any]:
    return [
        AcknowledgementBatch(first_offset=first, last_offset=last, acknowledge_types=[answer])
        for first, last, answer in given
    ]


def acquired(response: Any) -> list[tuple[int, int, int]]:
    """First offset, last offset, and deliveries."""
    return [
        (part.first_offset, part.last_offset, part.delivery_count)
        for topic in response.responses
        for row in topic.partitions
        for part in row.acquired_records
    ]


def codes(response: Any) -> list[ErrorCode]:
    """The errors of the partition: for the fetch, and for acknowledgements."""
    (topic,) = response.responses
    (row,) = topic.partitions
    acknowledging = getattr(row, "acknowledge_error_code", ErrorCode.NONE)
    return [ErrorCode(row.error_code), ErrorCode(acknowledging)]


@pytest.fixture
async def one(tmp_path: Path) -> AsyncIterator[OneBroker]:
    broker = OneBroker(tmp_path)
    async with broker.serving():
        for name in ("__consumer_offsets", "t"):
            topic = pb.NewTopic(name=name, num_partitions=1, replication_factor=1)
            await broker.controllers.create_topics(pb.CreateTopicsRequest(topics=[topic]))
        reset = ConfigRecord(ResourceType.GROUP, "g", "share.auto.offset.reset", "earliest")
        broker.metadata.write(reset)
        yield broker
        broker.shares.close()


@pytest.fixture
async def member(one: OneBroker) -> Member:
    member = await another(one, "m")
    await member.join()
    return member


async def another(one: OneBroker, member_id: str) -> Member:
    return Member(one, await RawClient.connect(one.listeners.ports["PLAINTEXT"]), member_id)


def append(one: OneBroker, *values: str, index: int = 0) -> None:
    partition = one.replicas.partition("t", index)
    assert partition is not None
    records = [NewRecord(value.encode()) for value in values]
    batch = build_batch(
        records, base_offset=Offset(0), leader_epoch=Epoch(0), timestamp_ms=one.clock.wall_ms()
    )
    partition.append_from_coordinator(memoryview(bytearray(batch)))


async def test_a_member_fetches_and_acknowledges(one: OneBroker, member: Member) -> None:
    append(one, "a", "b", "c")
    append(one, "d")
    first = await member.fetch(0, max_records=2)
    assert acquired(first) == [(0, 2, 1)]
    data = bytes(first.responses[0].partitions[0].records)
    values = [record.value for _, batch in iter_batches(data) for record in read_records(batch)]
    assert values == [b"a", b"b", b"c"], "only the batches with records for this member"
    assert codes(await member.acknowledge(1, (0, 0, ACCEPT), (1, 2, RELEASE))) == [0, 0]
    assert acquired(await member.fetch(2)) == [(1, 2, 2), (3, 3, 1)]
    last = await member.fetch(3, (1, 3, ACCEPT), max_wait_ms=0)
    assert (acquired(last), codes(last)) == ([], [0, 0])
    groups = [DescribeShareGroupOffsetsRequestGroup(group_id="g", topics=None)]
    request = DescribeShareGroupOffsetsRequest(groups=groups)
    answer = await member.client.ask(ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, 1, request)
    (row,) = answer.groups[0].topics[0].partitions
    assert (row.start_offset, row.lag) == (4, 0)


async def test_a_fetch_waits_for_records(one: OneBroker, member: Member) -> None:
    waiting = asyncio.create_task(member.fetch(0, max_wait_ms=60_000))
    other = await another(one, "n")
    assert acquired(await other.fetch(0, max_wait_ms=20)) == []
    append(one, "a")
    assert acquired(await waiting) == [(0, 0, 1)]


async def test_a_fetch_of_an_ended_session_acquires_nothing(one: OneBroker, member: Member) -> None:
    """The member has given that request up, so the records would be locked for nobody."""
    waiting = asyncio.create_task(member.fetch(0, max_wait_ms=60_000))
    await wait_until(lambda: one.shares.sessions.has_readers("g", (member.topic_id, 0)))
    other = await another(one, "n")  # So that the broker keeps the group's state of the partition.
    assert acquired(await other.fetch(0, max_wait_ms=0)) == []
    again = await another(one, member.member_id)
    assert acquired(await again.fetch(0, max_wait_ms=0)) == []
    append(one, "a")
    assert acquired(await waiting) == []
    assert acquired(await again.fetch(1)) == [(0, 0, 1)]


async def test_a_slow_last_request_does_not_end_the_next_session(
    one: OneBroker, member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_writing = asyncio.Event()
    may_write = asyncio.Event()
    write = ShareStateClient.write

    async def write_slowly(*arguments: Any) -> None:
        is_writing.set()
        await may_write.wait()
        await write(*arguments)

    append(one, "a")
    assert acquired(await member.fetch(0)) == [(0, 0, 1)]
    monkeypatch.setattr(ShareStateClient, "write", write_slowly)
    last = asyncio.create_task(member.acknowledge(-1, (0, 0, ACCEPT)))
    await wait_until(lambda: not list(one.shares.unfinished("g")) and is_writing.is_set())
    again = await another(one, member.member_id)
    assert (await again.fetch(0, max_wait_ms=0)).error_code == 0
    may_write.set()
    await last
    assert (await again.fetch(1, max_wait_ms=0)).error_code == 0


async def test_an_acknowledgement_does_not_wait_for_other_states_to_load(
    one: OneBroker, member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_reading = asyncio.Event()
    may_read = asyncio.Event()
    decide = share_state.execute_operation

    async def decide_slowly(services: Any, group_id: str, *arguments: Any) -> Any:
        if group_id == "slow":
            is_reading.set()
            await may_read.wait()
        return await decide(services, group_id, *arguments)

    append(one, "a")
    await member.fetch(0)
    monkeypatch.setattr(share_state, "execute_operation", decide_slowly)
    await member.fetch(0, group_id="slow", max_wait_ms=0)
    await wait_until(is_reading.is_set)
    response = await member.acknowledge(1, (0, 0, ACCEPT))
    may_read.set()
    assert codes(response) == [0, 0]


async def test_others_get_the_records_of_a_closed_connection(
    one: OneBroker, member: Member
) -> None:
    append(one, "a")
    other = await another(one, "n")
    assert acquired(await other.fetch(0)) == [(0, 0, 1)]
    waiting = asyncio.create_task(member.fetch(0, max_wait_ms=60_000))
    await other.client.close()
    assert acquired(await waiting) == [(0, 0, 2)]


async def test_a_member_keeps_its_locks_in_a_new_session_on_another_connection(
    one: OneBroker, member: Member
) -> None:
    append(one, "a")
    await member.fetch(0)
    again = await another(one, "m")
    assert acquired(await again.fetch(0, max_wait_ms=0)) == []
    await member.client.close()
    assert codes(await again.acknowledge(1, (0, 0, ACCEPT))) == [0, 0]


async def test_a_session_that_ends_on_another_connection_leaves_nothing_behind(
    one: OneBroker, member: Member
) -> None:
    """Otherwise, a client with two connections could fill the memory."""
    other = await another(one, "m")
    assert not (await member.fetch(0, max_wait_ms=0)).error_code
    session = one.shares.sessions._by_member["g", "m"]
    assert not (await other.acknowledge(-1)).error_code
    gc.collect()
    assert all(map(inspect.iscoroutine, gc.get_referrers(session)))


async def test_errors_of_sessions(one: OneBroker, member: Member) -> None:
    async def code(epoch: int, **more: Any) -> ErrorCode:
        return ErrorCode((await member.fetch(epoch, max_wait_ms=0, **more)).error_code)

    assert await code(1) is ErrorCode.SHARE_SESSION_NOT_FOUND
    assert await code(-1) is ErrorCode.SHARE_SESSION_NOT_FOUND
    assert await code(0) is ErrorCode.NONE
    assert await code(2) is ErrorCode.INVALID_SHARE_SESSION_EPOCH
    assert await code(1, is_renew_ack=True) is ErrorCode.INVALID_REQUEST
    assert await code(0, member_id="") is ErrorCode.INVALID_REQUEST
    assert await code(0, group_id=None) is ErrorCode.INVALID_REQUEST
    answer = await member.acknowledge(0)
    assert answer.error_code == ErrorCode.INVALID_SHARE_SESSION_EPOCH


@pytest.mark.parametrize(
    ("given", "code"),
    [
        ((1, 0, ACCEPT), ErrorCode.INVALID_REQUEST),
        ((0, 0, 9), ErrorCode.INVALID_REQUEST),
        ((0, 0, 4), ErrorCode.INVALID_REQUEST),
        ((0, 5, ACCEPT), ErrorCode.INVALID_REQUEST),
        ((5, 5, ACCEPT), ErrorCode.INVALID_REQUEST),
    ],
)
async def test_invalid_acknowledgements(
    one: OneBroker, member: Member, given: tuple[int, int, int], code: ErrorCode
) -> None:
    append(one, "a")
    await member.fetch(0)
    assert codes(await member.acknowledge(1, given)) == [code, 0]
    assert codes(await member.acknowledge(2, (0, 0, ACCEPT))) == [0, 0], "nothing has changed"


async def test_a_share_group_has_no_offsets_of_consumers_to_delete(member: Member) -> None:
    response = await member.client.ask(ApiKey.OFFSET_DELETE, 0, OffsetDeleteRequest(group_id="g"))
    assert response.error_code == ErrorCode.GROUP_ID_NOT_FOUND


async def test_a_consumer_that_fetches_the_offsets_of_a_share_group_gets_none(
    member: Member,
) -> None:
    asked = OffsetFetchRequestGroup(group_id="g", member_id="consumer", member_epoch=1)
    response = await member.client.ask(ApiKey.OFFSET_FETCH, 9, OffsetFetchRequest(groups=[asked]))
    (group,) = response.groups
    assert (group.error_code, group.topics) == (ErrorCode.NONE, [])


async def test_unknown_partitions_get_an_error(member: Member) -> None:
    member.topic_id = UUID(int=7)
    assert codes(await member.fetch(0)) == [ErrorCode.UNKNOWN_TOPIC_ID, 0]


async def test_records_come_with_the_errors_of_other_partitions(
    one: OneBroker, member: Member
) -> None:
    append(one, "a")
    assert acquired(await member.fetch(0)) == [(0, 0, 1)]
    append(one, "b")
    unknown = FetchTopic(topic_id=UUID(int=7), partitions=[FetchPartition()])
    response = await member.fetch(1, topics=[unknown])
    assert acquired(response) == [(1, 1, 1)]
    errors = [topic.partitions[0].error_code for topic in response.responses]
    assert sorted(errors) == [ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_ID]


async def test_an_acknowledgement_does_not_concern_what_comes_with_its_response(
    one: OneBroker, member: Member
) -> None:
    """The member releases a record twice. The second time, it is about to get it again."""
    append(one, "a")
    await member.fetch(0)
    await member.acknowledge(1, (0, 0, RELEASE))
    again = await member.fetch(2, (0, 0, RELEASE))
    assert (acquired(again), codes(again)) == ([(0, 0, 2)], [0, ErrorCode.INVALID_RECORD_STATE])
    assert codes(await member.acknowledge(3, (0, 0, ACCEPT))) == [0, 0]


async def test_a_response_has_at_most_one_batch_beyond_its_limit(
    one: OneBroker, member: Member
) -> None:
    """However many partitions a member reads."""
    request = pb.MorePartitions(name="t", num_partitions=3)
    await one.controllers.create_partitions(pb.CreatePartitionsRequest(topics=[request]))
    await member.join()
    rows = [FetchPartition(partition_index=index) for index in range(3)]
    topics = [FetchTopic(topic_id=member.topic_id, partitions=rows)]
    epoch = read = 0
    for max_bytes, expected in ((1_000_000, 3), (1, 4)):
        for index in range(3):
            append(one, "a record", index=index)
        while read < expected:
            response = await member.fetch(epoch, topics=topics, max_bytes=max_bytes)
            read = read + len(acquired(response))
            epoch = epoch + 1
        assert read == expected


async def copy_dead_letters(one: OneBroker, bytes_max: int) -> Partition:
    """Give the group a topic for dead letters, and return its partition."""
    configs = {"errors.deadletterqueue.group.enable": "true", "max.message.bytes": str(bytes_max)}
    topic = pb.NewTopic(name="dlq.t", num_partitions=1, replication_factor=1, configs=configs)
    await one.controllers.create_topics(pb.CreateTopicsRequest(topics=[topic]))
    for key, value in (("topic.name", "dlq.t"), ("copy.record.enable", "true")):
        name = f"errors.deadletterqueue.{key}"
        one.metadata.write(ConfigRecord(ResourceType.GROUP, "g", name, value))
    dead = one.replicas.partition("dlq.t", 0)
    assert dead is not None
    return dead


async def test_scattered_dead_letters_are_written_together(one: OneBroker, member: Member) -> None:
    dead = await copy_dead_letters(one, 100_000)
    for number in range(0, 40, 2):
        append(one, str(number), str(number + 1))
    assert acquired(await member.fetch(0)) == [(0, 39, 1)]
    rejected = range(0, 40, 4)
    await member.acknowledge(1, *((offset, offset, REJECT) for offset in rejected))
    await wait_until(lambda: dead.high_watermark >= len(rejected))
    ((_, batch),) = iter_batches(dead.log.read(Offset(0), 1_000_000))
    assert [int(record.value or b"") for record in read_records(batch)] == list(rejected)


async def test_a_copy_that_is_too_large_does_not_stop_the_dead_letters(
    one: OneBroker, member: Member
) -> None:
    """Its headers still tell where the record is."""
    dead = await copy_dead_letters(one, 1_000)
    append(one, "first", "x" * 1_000, "last")
    assert acquired(await member.fetch(0)) == [(0, 2, 1)]
    await member.acknowledge(1, (0, 2, REJECT))
    await wait_until(lambda: dead.high_watermark >= 3)
    batches = iter_batches(dead.log.read(Offset(0), 1_000_000))
    letters = [record.value for _, batch in batches for record in read_records(batch)]
    assert letters == [b"first", None, b"last"]


async def test_rows_that_mean_no_leader_do_not_name_broker_0(
    one: OneBroker, member: Member
) -> None:
    """franz-go would move the partition to broker 0, and stall if there is none."""
    append(one, "a")
    fetched = await member.fetch(0)
    refused = await member.acknowledge(1, (5, 5, ACCEPT))
    assert codes(refused)[0] is not ErrorCode.NONE
    for response in (fetched, refused):
        leader = response.responses[0].partitions[0].current_leader
        assert (leader.leader_id, leader.leader_epoch) == (-1, -1)


async def begin_backlog(one: OneBroker, member: Member) -> None:
    """Begin a session with four partitions, and then write five records into each."""
    request = pb.MorePartitions(name="t", num_partitions=4)
    await one.controllers.create_partitions(pb.CreatePartitionsRequest(topics=[request]))
    await member.join()
    rows = [FetchPartition(partition_index=index) for index in range(4)]
    topics = [FetchTopic(topic_id=member.topic_id, partitions=rows)]
    await member.fetch(0, topics=topics, max_wait_ms=0)
    loading = [one.shares.get_or_create("g", (member.topic_id, index)) for index in range(4)]
    await wait_until(lambda: all(partition._deliveries is not None for partition in loading))
    await wait_until(
        lambda: [state.start_offset for state in one.groups.deliveries("g").values()] == [0] * 4
    )
    for number in range(20):
        append(one, "a", index=number % 4)


async def accept_backlog(member: Member) -> list[int]:
    """Fetch the records of `begin_backlog`, and accept them in one request. Returns the error code
    of each partition."""
    assert acquired(await member.fetch(1)) == [(0, 4, 1)] * 4
    batches = _batches(((0, 4, ACCEPT),))
    rows = [
        FetchPartition(partition_index=index, acknowledgement_batches=batches) for index in range(4)
    ]
    topics = [FetchTopic(topic_id=member.topic_id, partitions=rows)]
    response = await member.fetch(2, topics=topics, max_wait_ms=0)
    return [row.acknowledge_error_code for row in response.responses[0].partitions]


@pytest.mark.parametrize("is_first_lost", [False, True])
async def test_the_states_of_several_partitions_are_written_in_one_request(
    one: OneBroker, member: Member, monkeypatch: pytest.MonkeyPatch, is_first_lost: bool
) -> None:
    await begin_backlog(one, member)
    sizes = []
    ask = Peers.send

    async def ask_and_count(peers: Peers, broker: Any, version: int, request: Any) -> Any:
        if request.api_key is ApiKey.WRITE_SHARE_GROUP_STATE:
            sizes.append(len(request.topics[0].partitions))
            if is_first_lost and len(sizes) == 1:
                raise ConnectionError("lost")
        return await ask(peers, broker, version, request)

    monkeypatch.setattr(Peers, "send", ask_and_count)
    monkeypatch.setattr(stored_state, "PARTITIONS_MAX", 3)
    assert await accept_backlog(member) == [0, 0, 0, 0]
    assert sizes[:2] == [3, 1]
    assert [state.start_offset for state in one.groups.deliveries("g").values()] == [5, 5, 5, 5]


async def test_a_refused_state_does_not_fail_the_others_of_its_request(
    one: OneBroker, member: Member
) -> None:
    await begin_backlog(one, member)
    one.groups.deliveries("g")[member.topic_id, 1].leader_epoch += 1
    assert await accept_backlog(member) == [0, ErrorCode.NOT_LEADER_OR_FOLLOWER, 0, 0]
    assert [state.start_offset for state in one.groups.deliveries("g").values()] == [5, 0, 5, 5]


async def test_a_fetch_of_one_record_loads_one_partition_and_waits_for_it(
    one: OneBroker, member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    await begin_backlog(one, member)
    loading: set[Partition] = set()
    read = Partition.read

    def read_cold(partition: Partition, row: Any, at_least_one_batch: bool) -> Any:
        if row.may_load:
            loading.add(partition)
        return replace(read(partition, row, at_least_one_batch), records=b"", is_loading=True)

    with monkeypatch.context() as cold:
        cold.setattr(Partition, "read", read_cold)
        waiting = asyncio.create_task(member.fetch(1, max_records=1))
        await wait_until(lambda: loading)
    (loaded,) = loading
    for watcher in loaded.watchers:
        watcher.wake(loaded)
    assert acquired(await waiting) == [(0, 0, 1)]


async def test_each_partition_of_a_backlog_gets_its_turn(one: OneBroker, member: Member) -> None:
    """The member acknowledges between its fetches, so all of these have even session epochs."""
    await begin_backlog(one, member)
    served = []
    for epoch in range(1, 17, 2):
        await member.acknowledge(epoch)
        response = await member.fetch(epoch + 1, max_records=1)
        served += [row.partition_index for row in response.responses[0].partitions]
    assert sorted(served) == [0, 0, 1, 1, 2, 2, 3, 3]


async def test_a_fetch_that_has_its_records_does_not_wait_for_more_bytes(
    one: OneBroker, member: Member
) -> None:
    append(one, "a")
    async with asyncio.timeout(DEADLINE_S):
        response = await member.fetch(0, max_records=1, min_bytes=10_000, max_wait_ms=60_000)
    assert acquired(response) == [(0, 0, 1)]


async def test_a_fetch_goes_on_after_batches_without_records(
    one: OneBroker, member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    """There are more of them than a fetch examines at a time."""
    monkeypatch.setattr(shares, "BATCHES_MAX", 2)
    partition = one.replicas.partition("t", 0)
    assert partition is not None
    marker = NewRecord(bytes(6), control_key(ControlType.ABORT))
    batch = build_batch(
        [marker], base_offset=Offset(0), leader_epoch=Epoch(0), timestamp_ms=1, control=True
    )
    for _ in range(9):
        partition.append_from_coordinator(memoryview(bytearray(batch)))
    append(one, "a")
    assert acquired(await member.fetch(0)) == [(9, 9, 1)]


async def test_a_duration_that_reaches_back_before_1970_begins_at_the_first_record(
    one: OneBroker, member: Member
) -> None:
    reset = ConfigRecord(ResourceType.GROUP, "g", "share.auto.offset.reset", "by_duration:P99999D")
    one.metadata.write(reset)
    append(one, "a")
    assert acquired(await member.fetch(0)) == [(0, 0, 1)]


async def test_a_member_learns_that_the_start_offset_cannot_be_read(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    find = AsyncMock(side_effect=ApiError(ErrorCode.CORRUPT_MESSAGE, "invalid records"))
    monkeypatch.setattr(list_offsets, "_find", find)
    await member.fetch(0, max_wait_ms=0)
    await wait_until(lambda: find.called)
    assert codes(await member.fetch(1)) == [ErrorCode.CORRUPT_MESSAGE, 0]


async def test_a_dead_letter_waits_for_a_log_that_refuses_reads_for_a_moment(
    one: OneBroker, member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    dead = await copy_dead_letters(one, 1_000)
    append(one, "original")
    await member.fetch(0)

    def refuse_once(*_: object) -> bytes:
        monkeypatch.undo()
        raise NoSpaceError("the disk is full")

    monkeypatch.setattr(OriginalRecords, "_next_batches", refuse_once)
    await member.acknowledge(1, (0, 0, REJECT))
    await wait_until(lambda: dead.high_watermark)
    assert b"original" in dead.log.read(Offset(0), 1_000)
