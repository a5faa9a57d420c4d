"""Long ids and huge subscriptions neither overwhelm a coordinator, nor leave a group stuck."""

import asyncio
import tracemalloc
from pathlib import Path
from typing import Any

import pytest

from broker.groups.share import ShareGroup
from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.consumer_protocol import Subscription, encode_subscription
from klamm.protocol.messages.join_group import JoinGroupRequestProtocol
from tests.deadline import wait_until
from tests.unit.broker.api.asking import ask, message
from tests.unit.broker.api.costly_requests import TOPIC, prepare
from tests.unit.broker.api.one_broker import OneBroker, write_topic
from tests.unit.broker.api.worlds import TWO, partition_image
from tests.unit.broker.groups.coordinator import commit, committed, join

LONG_ID = "x" * 32_000


async def join_by_heartbeat(broker: OneBroker, key: ApiKey, **more: Any) -> ErrorCode:
    fields = {"group_id": "g", "member_id": "m", "subscribed_topic_names": [TOPIC], **more}
    if key is ApiKey.CONSUMER_GROUP_HEARTBEAT:
        fields |= {"rebalance_timeout_ms": 60_000, "topic_partitions": []}
    return ErrorCode((await ask(broker, key, message(key, fields))).error_code)


async def test_a_decision_that_is_too_large_is_not_encoded_as_a_whole(tmp_path: Path) -> None:
    """A share group has a record for each partition, and each repeats the group id."""
    key = ApiKey.SHARE_GROUP_HEARTBEAT
    partitions = (partition_image(number, leader=TWO, replicas=(TWO,)) for number in range(1_000))
    async with OneBroker(tmp_path).serving() as broker:
        await prepare(broker)
        broker.register(TWO, ("PLAINTEXT", 1))
        write_topic(broker, "wide", *partitions)
        tracemalloc.start()
        try:
            code = await join_by_heartbeat(
                broker, key, group_id=LONG_ID, subscribed_topic_names=["wide"]
            )
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert code is ErrorCode.INVALID_COMMIT_OFFSET_SIZE
    assert peak_bytes < 10_000_000


@pytest.mark.parametrize("key", [ApiKey.CONSUMER_GROUP_HEARTBEAT, ApiKey.SHARE_GROUP_HEARTBEAT])
async def test_members_expire_even_if_their_tombstones_need_several_batches(
    tmp_path: Path, key: ApiKey
) -> None:
    delete = message(ApiKey.DELETE_GROUPS, {"groups_names": ["g"]})
    async with OneBroker(tmp_path).serving() as broker:
        await prepare(broker)
        for number in range(40):
            code = await join_by_heartbeat(broker, key, member_id=f"{number}{LONG_ID}")
            assert code is ErrorCode.NONE
        broker.clock.added_to_timers = broker.clock.added_to_timers.plus(
            broker.clock.wall_ms(), 600_000
        )
        await broker.groups.expire_now()
        (result,) = (await ask(broker, ApiKey.DELETE_GROUPS, delete)).results
        # An empty consumer group without offsets has expired, too.
        assert result.error_code in (ErrorCode.NONE, ErrorCode.GROUP_ID_NOT_FOUND)


def subscribing(count: int, prefix: str = "") -> list[JoinGroupRequestProtocol]:
    topics = [f"{prefix}{number:x}" for number in range(count)]
    metadata = encode_subscription(Subscription(topics=topics))
    return [JoinGroupRequestProtocol(name="range", metadata=metadata)]


async def test_a_classic_member_of_a_consumer_group_has_a_limited_subscription(
    tmp_path: Path,
) -> None:
    async with OneBroker(tmp_path).serving() as broker:
        await prepare(broker)
        assert await join_by_heartbeat(broker, ApiKey.CONSUMER_GROUP_HEARTBEAT) is ErrorCode.NONE
        responses = [await join(broker, protocols=subscribing(count)) for count in (20_001, 20_000)]
    codes = [response.error_code for response in responses]
    assert codes == [ErrorCode.INVALID_REQUEST, ErrorCode.NONE]


async def test_huge_subscriptions_of_a_classic_group_are_not_all_read(tmp_path: Path) -> None:
    """No offset is deleted, and the group is not converted, as if they could not be parsed."""
    topics = [{"name": TOPIC, "partitions": [{"partition_index": 1}]}]
    delete = message(ApiKey.OFFSET_DELETE, {"group_id": "g", "topics": topics})
    async with OneBroker(tmp_path, group_initial_rebalance_delay_ms="1").serving() as broker:
        await prepare(broker)
        assert await commit(broker, topic=TOPIC) is ErrorCode.NONE
        await asyncio.gather(
            *(join(broker, 3, protocols=subscribing(60_000, prefix)) for prefix in "wxyz")
        )
        (row,) = (await ask(broker, ApiKey.OFFSET_DELETE, delete)).topics[0].partitions
        assert row.error_code == ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
        code = await join_by_heartbeat(broker, ApiKey.CONSUMER_GROUP_HEARTBEAT)
        assert code is ErrorCode.GROUP_ID_NOT_FOUND


async def test_a_consumer_group_limits_the_topics_that_it_names(tmp_path: Path) -> None:
    key = ApiKey.CONSUMER_GROUP_HEARTBEAT
    names = [f"t{number}" for number in range(40_001)]
    subscriptions = (names[:20_000], names[20_000:40_000], names[40_000:], names[:1])
    async with OneBroker(tmp_path).serving() as broker:
        await prepare(broker)
        codes = [
            await join_by_heartbeat(broker, key, member_id=f"m{number}", subscribed_topic_names=own)
            for number, own in enumerate(subscriptions)
        ]
    assert codes == [ErrorCode.NONE, ErrorCode.NONE, ErrorCode.INVALID_REQUEST, ErrorCode.NONE]


async def test_offsets_expire_after_the_last_member_has_left_during_matching(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("broker.groups.topic_patterns.STEPS_PER_SLICE", 1)
    monkeypatch.setattr("broker.api.groups.MATCHING_MS_MAX", 0)
    key = ApiKey.CONSUMER_GROUP_HEARTBEAT
    assert await commit(one, 4, retention_time_ms=0) is ErrorCode.NONE
    assert await join_by_heartbeat(one, key, subscribed_topic_regex="z.*") is ErrorCode.NONE
    assert await join_by_heartbeat(one, key, member_epoch=-1) is ErrorCode.NONE
    await one.groups.expire_now()
    assert (1, 5, "m") not in await committed(one)


async def test_share_offsets_are_deleted_even_if_their_tombstones_need_several_batches(
    one: OneBroker,
) -> None:
    async def change(key: ApiKey, **topic: Any) -> ErrorCode:
        fields = {"group_id": LONG_ID, "topics": [{"topic_name": "wide", **topic}]}
        return ErrorCode((await ask(one, key, message(key, fields))).error_code)

    one.register(TWO, ("PLAINTEXT", 1))
    partitions = (partition_image(number, leader=TWO, replicas=(TWO,)) for number in range(40))
    write_topic(one, "wide", *partitions)
    coordinators = one.groups.partitions
    await wait_until(lambda: all(partition.is_loaded for partition in coordinators))
    for number in range(40):
        rows = [{"partition_index": number, "start_offset": 0}]
        assert await change(ApiKey.ALTER_SHARE_GROUP_OFFSETS, partitions=rows) is ErrorCode.NONE
    assert await change(ApiKey.DELETE_SHARE_GROUP_OFFSETS) is ErrorCode.NONE
    assert not coordinators.for_key(LONG_ID).find(LONG_ID, ShareGroup).deliveries
