"""Requests to the group coordinator of a whole broker, for the group `g` and the topic `t`."""

import asyncio
from typing import Any
from uuid import UUID

from broker.advanced_clock import AdvancedClock
from broker.groups.coordinator import GroupCoordinator
from klamm.common.clock import SystemClock
from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.heartbeat import HeartbeatRequest
from klamm.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from klamm.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from klamm.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchRequestTopics,
)
from tests.deadline import DEADLINE_S
from tests.unit.broker.api.asking import ask
from tests.unit.broker.api.one_broker import OneBroker

LOADING = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
EVERYTHING = 0b1101_0100_1000
"""All operations on groups: read 3, delete 6, describe 8, describe and alter configs 10 and 11."""
OF_THE_REQUEST = {"member_id", "generation_id_or_member_epoch", "retention_time_ms"}


async def loaded(one: OneBroker) -> None:
    async with asyncio.timeout(DEADLINE_S):
        while (await heartbeat(one, "nobody")) in (LOADING, ErrorCode.NOT_COORDINATOR):
            await asyncio.sleep(0.001)


async def next_coordinator(one: OneBroker) -> None:
    """A coordinator that loads the same log."""
    one.groups.partitions.close()
    again = GroupCoordinator(one.config, one.replicas, AdvancedClock(SystemClock()))
    object.__setattr__(one.services, "groups", again)
    one.groups = again
    await loaded(one)


async def heartbeat(one: OneBroker, member_id: str, generation: int = 1) -> ErrorCode:
    request = HeartbeatRequest(group_id="g", member_id=member_id, generation_id=generation)
    return ErrorCode((await ask(one, ApiKey.HEARTBEAT, request)).error_code)


async def join(one: OneBroker, version: int = 9, **more: Any) -> Any:
    """Join as clients do: a second time with the member id from the first response."""
    fields: dict[str, Any] = {
        "group_id": "g",
        "session_timeout_ms": 10_000,
        "rebalance_timeout_ms": 10_000,
        "protocol_type": "consumer",
        "protocols": [JoinGroupRequestProtocol(name="range", metadata=b"t")],
        **more,
    }
    answer = await ask(one, ApiKey.JOIN_GROUP, JoinGroupRequest(**fields), version)
    if answer.error_code == ErrorCode.MEMBER_ID_REQUIRED:
        fields["member_id"] = answer.member_id
        answer = await ask(one, ApiKey.JOIN_GROUP, JoinGroupRequest(**fields), version)
    return answer


async def commit(one: OneBroker, version: int = 9, topic: str = "t", **more: Any) -> ErrorCode:
    fields: dict[str, Any] = {
        "partition_index": 1,
        "committed_offset": 5,
        "committed_metadata": "m",
    }
    of_request = {key: more.pop(key) for key in OF_THE_REQUEST & more.keys()}
    row = OffsetCommitRequestPartition(**{**fields, **more})
    topics = [OffsetCommitRequestTopic(name=topic, topic_id=id_of(one, topic), partitions=[row])]
    request = OffsetCommitRequest(group_id="g", topics=topics, **of_request)
    answer = await ask(one, ApiKey.OFFSET_COMMIT, request, version)
    return ErrorCode(answer.topics[0].partitions[0].error_code)


def id_of(one: OneBroker, topic: str) -> UUID:
    return one.services.image.topics.by_name.get(topic, UUID(int=7))


async def committed(one: OneBroker, version: int = 9) -> list[tuple[int, int, str | None]]:
    topic = OffsetFetchRequestTopics(name="t", topic_id=id_of(one, "t"), partition_indexes=[0, 1])
    request = OffsetFetchRequest(
        group_id="g",
        topics=[OffsetFetchRequestTopic(name="t", partition_indexes=[0, 1])],
        groups=[OffsetFetchRequestGroup(group_id="g", topics=[topic])] * 2,
    )
    answer = await ask(one, ApiKey.OFFSET_FETCH, request, version)
    assert len(answer.groups) == (version >= 8)
    rows = (answer.groups[0] if version >= 8 else answer).topics[0].partitions
    return [(row.partition_index, row.committed_offset, row.metadata) for row in rows]
