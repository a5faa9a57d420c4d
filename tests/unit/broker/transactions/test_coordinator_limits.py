"""Leftovers do not stop running work, and whatever a coordinator has admitted can be finished."""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any

import pytest

from broker.coordination import memory
from broker.transactions.coordinator import TRANSACTIONS_TOPIC
from klamm.common.errors import ErrorCode
from klamm.metadata.records import ConfigRecord, ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from klamm.protocol.messages.delete_groups import DeleteGroupsRequest
from klamm.protocol.messages.init_producer_id import InitProducerIdRequest
from klamm.protocol.messages.join_group import JoinGroupRequestProtocol
from klamm.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from klamm.telemetry import metrics
from klamm.v1 import admin_pb2 as pb
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.api.asking import ask, message
from tests.unit.broker.api.one_broker import OneBroker
from tests.unit.broker.groups import coordinator as groups
from tests.unit.broker.transactions import steps

pytestmark = pytest.mark.slow

MIB = 1024 * 1024
PADDING = "x" * 10_000
"""About a hundred ids of this length fill a mebibyte."""
NO_ROOM = ErrorCode.COORDINATOR_NOT_AVAILABLE


def set_limit(one: OneBroker, limit_bytes: int) -> None:
    key = "klamm.coordinator.memory.bytes"
    one.metadata.write(ConfigRecord(ResourceType.BROKER, "", key, str(limit_bytes)))


async def fill(add_leftover: Callable[[str], Awaitable[ErrorCode]]) -> list[str]:
    """Add leftovers until one is rejected, and return the names of the others."""
    names: list[str] = []
    for number in count():
        name = f"{number}-{PADDING}"
        code = await add_leftover(name)
        if code is NO_ROOM:
            break
        assert code is ErrorCode.NONE
        assert number < 1_000, "there is no limit"
        names.append(name)
    return names


async def init_producer(one: OneBroker, transactional_id: str) -> ErrorCode:
    request = InitProducerIdRequest(transactional_id=transactional_id, transaction_timeout_ms=1_000)
    return ErrorCode((await ask(one, ApiKey.INIT_PRODUCER_ID, request)).error_code)


async def commit_offset(one: OneBroker, group_id: str) -> ErrorCode:
    partition = OffsetCommitRequestPartition(partition_index=0, committed_offset=1)
    topic = OffsetCommitRequestTopic(name="t", partitions=[partition])
    request = OffsetCommitRequest(group_id=group_id, topics=[topic])
    response = await ask(one, ApiKey.OFFSET_COMMIT, request, 9)
    return ErrorCode(response.topics[0].partitions[0].error_code)


async def create_topic(one: OneBroker, name: str, partition_count: int) -> None:
    topic = pb.NewTopic(name=name, num_partitions=partition_count, replication_factor=1)
    await one.controllers.create_topics(pb.CreateTopicsRequest(topics=[topic]))


@pytest.mark.parametrize("shares", [1, 2], ids=["at the limit", "with another broker's share"])
async def test_an_established_producer_finishes_its_transactions(
    one: OneBroker, shares: int
) -> None:
    await create_topic(one, "wide", 70)
    await steps.begin(one)
    set_limit(one, shares * MIB)
    leftovers = await fill(lambda name: init_producer(one, name))
    assert 90 * shares < len(leftovers) < 100 * shares
    set_limit(one, MIB)
    await steps.next_coordinator(one)
    await one.transactions.coordinator.memory.count()

    assert await init_producer(one, f"new-{PADDING}") is NO_ROOM
    producer = await steps.begin(one)
    assert await steps.add(one, producer, *range(70), topic="wide") is ErrorCode.NONE
    assert await steps.add(one, producer, 0) is ErrorCode.NONE
    assert await steps.send(one, producer, b"a") is ErrorCode.NONE
    assert await steps.ended(one, producer) is ErrorCode.NONE
    assert await steps.read_up_to(one, 1) == [b"a"]

    set_limit(one, 4 * MIB)
    assert await init_producer(one, f"new-{PADDING}") is ErrorCode.NONE


@pytest.mark.parametrize("shares", [1, 2], ids=["at the limit", "with another broker's share"])
async def test_an_established_group_accepts_its_returning_member(
    one: OneBroker, shares: int
) -> None:
    assert await commit_offset(one, "g") is ErrorCode.NONE
    set_limit(one, shares * MIB)
    leftovers = await fill(lambda name: commit_offset(one, name))
    assert 85 * shares < len(leftovers) < 100 * shares
    set_limit(one, MIB)
    await steps.reload_groups(one)
    await one.groups.memory.count()

    assert (await groups.join(one, group_id=f"new-{PADDING}")).error_code == NO_ROOM
    assert await groups.commit(one, partition_index=1) is ErrorCode.NONE
    large = [JoinGroupRequestProtocol(name="range", metadata=bytes(2 * memory.LARGE_BYTES))]
    assert (await groups.join(one, protocols=large)).error_code == ErrorCode.NONE


async def test_one_group_cannot_grow_without_bound_and_its_members_can_still_leave(
    one: OneBroker,
) -> None:
    async def heartbeat(member_id: str, member_epoch: int = 0) -> ErrorCode:
        fields: dict[str, Any] = {"group_id": "g", "member_id": member_id}
        if member_epoch == 0:
            fields |= {"rebalance_timeout_ms": 1_000, "topic_partitions": []}
            fields |= {"subscribed_topic_names": ["absent"]}
        request = ConsumerGroupHeartbeatRequest(member_epoch=member_epoch, **fields)
        return ErrorCode((await ask(one, ApiKey.CONSUMER_GROUP_HEARTBEAT, request)).error_code)

    set_limit(one, MIB)
    large_id = 2 * PADDING
    assert await heartbeat(large_id) is ErrorCode.NONE
    members = await fill(heartbeat)
    assert 250 < len(members) < 300
    assert await heartbeat(large_id, member_epoch=-1) is ErrorCode.NONE


async def test_deleted_groups_make_room_and_the_gauge_follows(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    def used_bytes() -> float | None:
        labels = {"coordinator": "group"}
        return metrics.BROKER.get_sample_value("broker_coordinator_memory_bytes", labels)

    monkeypatch.setattr(memory, "COUNT_PAUSE_S", 0.001)
    set_limit(one, MIB)
    # A count during a commit would miss it, and let one more group in.
    leftovers = await fill(lambda name: commit_offset(one, name))
    counting = asyncio.create_task(one.groups.run())
    try:
        await wait_until(lambda: 0.9 * MIB < (used_bytes() or 0) <= MIB)
        await ask(one, ApiKey.DELETE_GROUPS, DeleteGroupsRequest(groups_names=leftovers))
        async with asyncio.timeout(DEADLINE_S):
            while await commit_offset(one, f"new-{PADDING}") is NO_ROOM:
                await asyncio.sleep(0)
        assert (used_bytes() or 0) < 0.1 * MIB
    finally:
        counting.cancel()
        await asyncio.wait([counting])


@pytest.mark.parametrize("by_successor", [False, True], ids=["committed", "aborted by a successor"])
async def test_a_transaction_that_fills_its_record_can_be_ended(
    one: OneBroker, by_successor: bool
) -> None:
    """The record that ends a transaction has a few more fields than the last that extended it."""
    await create_topic(one, "wide", 70)
    one.metadata.write(
        ConfigRecord(ResourceType.TOPIC, TRANSACTIONS_TOPIC, "max.message.bytes", "320")
    )
    producer = await steps.begin(one)
    codes = [await steps.add(one, producer, partition, topic="wide") for partition in range(70)]
    assert (codes[0], codes[-1]) == (ErrorCode.NONE, ErrorCode.INVALID_COMMIT_OFFSET_SIZE)
    if by_successor:
        await steps.begin(one)
    else:
        assert (await steps.end(one, producer, version=5)).error_code == ErrorCode.NONE
        await steps.in_state(one, "CompleteCommit")


async def alter_share_offsets(one: OneBroker, group_id: str) -> ErrorCode:
    key = ApiKey.ALTER_SHARE_GROUP_OFFSETS
    topics = [{"topic_name": "t", "partitions": [{"partition_index": 0, "start_offset": 0}]}]
    response = await ask(one, key, message(key, {"group_id": group_id, "topics": topics}))
    return ErrorCode(response.error_code)


async def test_altering_share_offsets_creates_no_groups_beyond_the_limit(one: OneBroker) -> None:
    set_limit(one, MIB)
    leftovers = await fill(lambda name: alter_share_offsets(one, name))
    assert 85 < len(leftovers) < 100
    assert await alter_share_offsets(one, leftovers[0]) is ErrorCode.NONE


async def test_assignments_cannot_grow_without_bound(one: OneBroker) -> None:
    async def sync(group_id: str, size_bytes: int) -> ErrorCode:
        joined = await groups.join(one, group_id=group_id, member_id=member_ids[group_id])
        fields = {
            "group_id": group_id,
            "generation_id": joined.generation_id,
            "member_id": joined.member_id,
            "assignments": [{"member_id": joined.member_id, "assignment": bytes(size_bytes)}],
        }
        response = await ask(one, ApiKey.SYNC_GROUP, message(ApiKey.SYNC_GROUP, fields), 3)
        return ErrorCode(response.error_code)

    set_limit(one, MIB)
    member_ids = {name: (await groups.join(one, group_id=name)).member_id for name in "abcd"}
    codes = [await sync(name, 900_000) for name in member_ids]
    assert codes == [ErrorCode.NONE, ErrorCode.NONE, ErrorCode.NONE, NO_ROOM]
    assert await sync("a", 900_000) is ErrorCode.NONE, "a rebalance that adds nothing"


async def test_offsets_in_open_transactions_are_counted(one: OneBroker) -> None:
    producer = await steps.begin(one)
    partitions = [{"partition_index": 0, "committed_offset": 1, "committed_metadata": "m" * 4_000}]
    fields = {
        "transactional_id": steps.ID,
        "group_id": "g",
        "producer_id": producer.producer_id,
        "producer_epoch": producer.epoch,
        "topics": [{"name": "t", "partitions": partitions}],
    }
    response = await ask(
        one, ApiKey.TXN_OFFSET_COMMIT, message(ApiKey.TXN_OFFSET_COMMIT, fields), 5
    )
    assert response.topics[0].partitions[0].error_code == ErrorCode.NONE
    await one.groups.memory.count()
    labels = {"coordinator": "group"}
    assert (metrics.BROKER.get_sample_value("broker_coordinator_memory_bytes", labels) or 0) > 4_000


async def test_rejected_partitions_take_no_memory(one: OneBroker) -> None:
    await create_topic(one, "wide", 60)
    set_limit(one, MIB)
    fenced = await steps.begin(one)
    await steps.begin(one)
    for _ in range(75):
        assert await steps.add(one, fenced, *range(60), topic="wide") is ErrorCode.PRODUCER_FENCED
    assert await init_producer(one, "new") is ErrorCode.NONE


@pytest.mark.parametrize("key", [ApiKey.CONSUMER_GROUP_HEARTBEAT, ApiKey.SHARE_GROUP_HEARTBEAT])
async def test_small_heartbeats_cannot_grow_a_group_beyond_the_hard_bound(
    one: OneBroker, key: ApiKey
) -> None:
    async def heartbeat(member_id: str, member_epoch: int, **fields: Any) -> Any:
        if member_epoch == 0 and key is ApiKey.CONSUMER_GROUP_HEARTBEAT:
            fields |= {"rebalance_timeout_ms": 60_000, "topic_partitions": []}
        fields |= {"group_id": "g", "member_id": member_id, "member_epoch": member_epoch}
        return await ask(one, key, message(key, fields))

    absent = {"subscribed_topic_names": ["absent"]}
    for number in range(110):
        joined = await heartbeat(str(number), 0, rack_id=3 * PADDING, **absent)
    set_limit(one, MIB)
    await one.groups.memory.count()
    member = (joined.member_id, joined.member_epoch)
    assert (await heartbeat(*member, subscribed_topic_names=["t"])).error_code == NO_ROOM
    assert (await heartbeat(*member, rack_id="other")).error_code == NO_ROOM
    assert (await heartbeat(*member)).error_code == ErrorCode.NONE


async def test_wide_groups_are_accepted_until_the_alert_has_fired(one: OneBroker) -> None:
    set_limit(one, MIB)
    for number in range(75):
        assert await commit_offset(one, f"{number}-{PADDING}") is ErrorCode.NONE
    large = [JoinGroupRequestProtocol(name="range", metadata=bytes(2 * memory.LARGE_BYTES))]
    assert (await groups.join(one, protocols=large)).error_code == ErrorCode.NONE
