"""The APIs of groups at one broker, in each version; and the state of the next coordinator."""

import asyncio
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from broker.coordination import coordinated_partition
from broker.coordination.led_partitions import partition_of
from broker.groups.coordinator import OFFSETS_TOPIC
from broker.groups.group_records import CommittedOffset, TopicIdentity
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId
from klamm.config.restore_keys import EXPIRY_PAUSED
from klamm.metadata.records import ConfigRecord, RemoveTopicRecord, ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.delete_groups import DeleteGroupsRequest
from klamm.protocol.messages.describe_groups import DescribeGroupsRequest
from klamm.protocol.messages.join_group import JoinGroupRequestProtocol
from klamm.protocol.messages.leave_group import LeaveGroupRequest, MemberIdentity
from klamm.protocol.messages.list_groups import ListGroupsRequest
from klamm.protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment
from klamm.v1 import admin_pb2 as pb
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.api.asking import ask, versions
from tests.unit.broker.api.one_broker import OneBroker
from tests.unit.broker.groups.coordinator import (
    EVERYTHING,
    LOADING,
    commit,
    committed,
    heartbeat,
    join,
    loaded,
    next_coordinator,
)


async def member(one: OneBroker, version: int = 9, sync_version: int = 5) -> str:
    """Returns the only member of the group, with its assignment."""
    joined = await join(one, version)
    assert (joined.error_code, joined.leader) == (0, joined.member_id)
    request = SyncGroupRequest(
        protocol_type="consumer",
        protocol_name="range",
        group_id="g",
        generation_id=joined.generation_id,
        member_id=joined.member_id,
        assignments=[SyncGroupRequestAssignment(member_id=joined.member_id, assignment=b"all")],
    )
    synced = await ask(one, ApiKey.SYNC_GROUP, request, sync_version)
    assert (synced.error_code, synced.assignment) == (0, b"all")
    return str(joined.member_id)


async def test_a_damaged_offset_is_skipped_only_if_no_other_replica_is_complete(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Not as if a later version had written it."""
    monkeypatch.setattr(coordinated_partition, "LOAD_RETRY_S", 0.001)
    assert await commit(one) is ErrorCode.NONE
    assert await commit(one) is ErrorCode.NONE
    await next_coordinator(one)  # Has verified the log.
    topic = one.services.image.topics.named(OFFSETS_TOPIC)
    assert topic is not None
    held = one.replicas.partition(OFFSETS_TOPIC, partition_of("g", len(topic.partitions)))
    assert held is not None
    (path,) = held.log.directory.glob("*.log")
    data = bytearray(path.read_bytes())
    data[data.index(b"\0\1\0\1g\0\1t")] = 64  # The version of the key.
    path.write_bytes(data)
    complete = held._isr_and_elr
    held._isr_and_elr = frozenset((NodeId(1), NodeId(2)))
    one.groups.partitions.close()
    one.groups.partitions.on_metadata_change(one.replicas.image)
    async with asyncio.timeout(DEADLINE_S):
        while held.log.damaged_from is None:
            assert await heartbeat(one, "nobody") == LOADING
            await asyncio.sleep(0.001)
    held._isr_and_elr = complete
    await loaded(one)
    assert (1, 5, "m") in await committed(one)


@pytest.mark.parametrize("outcome", [ApiError(ErrorCode.KAFKA_STORAGE_ERROR, "not now"), b""])
async def test_a_load_whose_read_does_not_advance_begins_again_after_a_pause(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch, outcome: ApiError | bytes
) -> None:
    """It neither takes the unread records for absent, nor keeps the event loop to itself."""
    monkeypatch.setattr(coordinated_partition, "LOAD_RETRY_S", 0.001)
    assert await commit(one) is ErrorCode.NONE
    partition = one.groups.partitions.for_key("g").partition
    read = partition.prefetcher.read
    events: list[str] = []

    async def fail_once(*arguments: Any) -> Any:
        events.append("read")
        if len(events) > 1:
            return await read(*arguments)
        asyncio.get_running_loop().call_soon(events.append, "other work")
        if isinstance(outcome, ApiError):
            raise outcome
        return outcome

    monkeypatch.setattr(partition.prefetcher, "read", fail_once)
    await next_coordinator(one)
    assert (1, 5, "m") in await committed(one)
    assert events == ["read", "other work", "read"]


def test_the_partition_of_a_group_is_the_same_as_in_kafka() -> None:
    """Uses the values of Java's String.hashCode()."""
    assert [partition_of(name, 50) for name in ("", "g", "console-consumer-1", "größe")] == [
        0,
        3,
        java_hash("console-consumer-1") % 50,
        java_hash("größe") % 50,
    ]
    assert partition_of("polygenelubricants", 50) == 0, (
        "the hash is the lowest int, which has no absolute value"
    )


def java_hash(text: str) -> int:
    value = 0
    for name in text:
        value = (31 * value + ord(name)) % 2**32
    return abs(value - 2**32 if value >= 2**31 else value)


@pytest.mark.slow
@pytest.mark.parametrize("version", versions(ApiKey.JOIN_GROUP))
async def test_a_member_joins_and_leaves_in_every_version(one: OneBroker, version: int) -> None:
    member_id = await member(one, version, min(version, 5))
    assert await heartbeat(one, member_id) is ErrorCode.NONE
    leaving = [MemberIdentity(member_id=member_id)]
    request = LeaveGroupRequest(group_id="g", member_id=member_id, members=leaving)
    answer = await ask(one, ApiKey.LEAVE_GROUP, request, min(version, 5))
    assert (answer.error_code, [row.error_code for row in answer.members]) in ((0, []), (0, [0]))
    assert await heartbeat(one, member_id) is ErrorCode.UNKNOWN_MEMBER_ID


@pytest.mark.parametrize(("version", "told"), [(2, (25, [])), (3, (0, [25])), (5, (0, [25]))])
async def test_leaving_an_unknown_group_returns_an_error_for_each_member(
    one: OneBroker, version: int, told: tuple[int, list[int]]
) -> None:
    """As in Kafka: clients check the results of the members."""
    request = LeaveGroupRequest(
        group_id="none", member_id="m", members=[MemberIdentity(member_id="m")]
    )
    answer = await ask(one, ApiKey.LEAVE_GROUP, request, version)
    assert (answer.error_code, [row.error_code for row in answer.members]) == told


@pytest.mark.slow
@pytest.mark.parametrize("version", versions(ApiKey.OFFSET_COMMIT))
async def test_offsets_are_committed_and_fetched_in_every_version(
    one: OneBroker, version: int
) -> None:
    assert await committed(one) == [(0, -1, ""), (1, -1, "")]
    assert await commit(one, version) is ErrorCode.NONE
    for fetched in versions(ApiKey.OFFSET_FETCH):
        assert await committed(one, fetched) == [(0, -1, ""), (1, 5, "m")]


@pytest.mark.parametrize(
    ("more", "code"),
    [
        ({"topic": "nope"}, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ({"committed_metadata": "m" * 4_097}, ErrorCode.OFFSET_METADATA_TOO_LARGE),
        ({"member_id": "m", "generation_id_or_member_epoch": 3}, ErrorCode.GROUP_ID_NOT_FOUND),
        ({"topic": "nope", "version": 10}, ErrorCode.UNKNOWN_TOPIC_ID),
    ],
)
async def test_invalid_commits_are_refused(
    one: OneBroker, more: dict[str, Any], code: ErrorCode
) -> None:
    assert await commit(one, **more) is code
    assert await committed(one) == [(0, -1, ""), (1, -1, "")]


async def test_concurrent_commits_are_written_together(one: OneBroker) -> None:
    partition = one.groups.partitions.for_key("g").partition
    before = partition.counters.appends
    told = await asyncio.gather(*(commit(one, committed_offset=number) for number in range(5)))
    assert (set(told), partition.counters.appends - before) == ({ErrorCode.NONE}, 1)
    assert (await committed(one))[1] == (1, 4, "m"), "the last commit must count"
    await next_coordinator(one)
    assert (await committed(one))[1] == (1, 4, "m")


async def test_a_failed_write_fails_only_its_own_commit(one: OneBroker) -> None:
    partition = one.groups.partitions.for_key("g").partition
    partition.reconfigure(replace(partition.config, max_message_bytes=200))
    metadata = ["first", "m" * 200, "last"]
    told = await asyncio.gather(*(commit(one, committed_metadata=name) for name in metadata))
    assert told == [ErrorCode.NONE, ErrorCode.INVALID_COMMIT_OFFSET_SIZE, ErrorCode.NONE]
    assert (await committed(one))[1] == (1, 5, "last")


@pytest.mark.parametrize(
    ("more", "code"),
    [
        ({"group_id": ""}, ErrorCode.INVALID_GROUP_ID),
        ({"session_timeout_ms": 10}, ErrorCode.INVALID_SESSION_TIMEOUT),
        ({"protocols": []}, ErrorCode.INCONSISTENT_GROUP_PROTOCOL),
        ({"protocols": [JoinGroupRequestProtocol()] * 101}, ErrorCode.INVALID_REQUEST),
        (
            {"protocols": [JoinGroupRequestProtocol(metadata=bytes(2**19 + 1))] * 2},
            ErrorCode.INVALID_REQUEST,
        ),
        ({"member_id": "nobody"}, ErrorCode.UNKNOWN_MEMBER_ID),
    ],
)
async def test_invalid_members_are_refused(
    one: OneBroker, more: dict[str, Any], code: ErrorCode
) -> None:
    assert (await join(one, **more)).error_code == code


@pytest.mark.parametrize(("version", "name"), [(6, ""), (7, None)])
async def test_a_refused_join_returns_no_protocol(
    one: OneBroker, version: int, name: str | None
) -> None:
    refused = await join(one, version, member_id="nobody")
    assert (refused.protocol_type, refused.protocol_name) == (None, name)


async def test_groups_are_listed_described_and_not_deleted_with_members(one: OneBroker) -> None:
    member_id = await member(one)
    (listed,) = (await ask(one, ApiKey.LIST_GROUPS, ListGroupsRequest())).groups
    assert (listed.group_id, listed.group_state, listed.protocol_type) == (
        "g",
        "Stable",
        "consumer",
    )
    filtered = ListGroupsRequest(states_filter=["Empty"])
    assert (await ask(one, ApiKey.LIST_GROUPS, filtered)).groups == []
    names = ["g", "none", "g"]  # One result for each group: a request can name it 100,000 times.
    asked = DescribeGroupsRequest(groups=names, include_authorized_operations=True)
    group, none = (await ask(one, ApiKey.DESCRIBE_GROUPS, asked)).groups
    assert (group.group_state, group.protocol_data, none.group_state) == ("Stable", "range", "Dead")
    assert none.error_code == ErrorCode.GROUP_ID_NOT_FOUND
    assert (group.authorized_operations, none.authorized_operations) == (EVERYTHING, -(2**31))
    before = (await ask(one, ApiKey.DESCRIBE_GROUPS, asked, 5)).groups[1]
    assert (before.group_state, before.error_code) == ("Dead", ErrorCode.NONE)
    assert [(row.member_id, row.member_assignment) for row in group.members] == [
        (member_id, b"all")
    ]
    deleted = DeleteGroupsRequest(groups_names=["g", "none", "g"])
    codes = [
        result.error_code for result in (await ask(one, ApiKey.DELETE_GROUPS, deleted)).results
    ]
    assert codes == [ErrorCode.NON_EMPTY_GROUP, ErrorCode.GROUP_ID_NOT_FOUND]


async def test_an_empty_group_is_deleted_with_its_offsets(one: OneBroker) -> None:
    await commit(one)
    request = DeleteGroupsRequest(groups_names=["g"])
    (result,) = (await ask(one, ApiKey.DELETE_GROUPS, request)).results
    assert result.error_code == ErrorCode.NONE
    assert await committed(one) == [(0, -1, ""), (1, -1, "")]
    assert (await ask(one, ApiKey.LIST_GROUPS, ListGroupsRequest())).groups == []


async def test_the_next_coordinator_knows_members_and_offsets(one: OneBroker) -> None:
    member_id = await member(one)
    mine: dict[str, Any] = {"member_id": member_id, "generation_id_or_member_epoch": 1}
    assert await commit(one, **mine) is ErrorCode.NONE
    await next_coordinator(one)
    assert await heartbeat(one, member_id) is ErrorCode.NONE
    assert await committed(one) == [(0, -1, ""), (1, 5, "m")]


async def test_a_loaded_member_has_the_protocol_and_subscription_of_its_last_generation(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Of the records that are read together, only the last one of each key is replayed.
    monkeypatch.setattr(coordinated_partition, "LOAD_BYTES", 1)
    member_id = await member(one)
    protocols = [
        JoinGroupRequestProtocol(name=name, metadata=b"t and u") for name in ("sticky", "range")
    ]
    joined = await join(one, member_id=member_id, protocols=protocols)
    sync = SyncGroupRequest(group_id="g", generation_id=joined.generation_id, member_id=member_id)
    assert (await ask(one, ApiKey.SYNC_GROUP, sync, 4)).error_code == ErrorCode.NONE
    await next_coordinator(one)
    (group,) = (await ask(one, ApiKey.DESCRIBE_GROUPS, DescribeGroupsRequest(groups=["g"]))).groups
    assert group.protocol_data == "sticky"
    assert group.members[0].member_metadata == b"t and u"
    joined = await join(one, member_id=member_id, protocols=protocols[:1])
    assert joined.error_code == ErrorCode.NONE


async def test_offsets_of_a_deleted_topic_go_with_it(one: OneBroker) -> None:
    await commit(one)
    topic = pb.TopicReference(name="t")
    await one.controllers.delete_topics(pb.DeleteTopicsRequest(topics=[topic]))
    async with asyncio.timeout(DEADLINE_S):
        while await committed(one) != [(0, -1, ""), (1, -1, "")]:
            await asyncio.sleep(0.001)


@pytest.mark.parametrize("is_reloaded", [False, True])
async def test_only_deleting_a_topic_with_offsets_scans_them(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch, is_reloaded: bool
) -> None:
    await commit(one)
    if is_reloaded:
        await next_coordinator(one)
        one.metadata.publishers.append(one.groups)
    partition = one.groups.partitions.for_key("g")
    scans = Mock(wraps=partition.stale_partitions)
    monkeypatch.setattr(partition, "stale_partitions", scans)
    unread = pb.NewTopic(name="unread", num_partitions=1, replication_factor=1)
    await one.controllers.create_topics(pb.CreateTopicsRequest(topics=[unread]))
    for name, count in (("unread", 0), ("t", 1)):
        topic = pb.TopicReference(name=name)
        await one.controllers.delete_topics(pb.DeleteTopicsRequest(topics=[topic]))
        await wait_until(lambda: not partition.deleted_topics)
        assert scans.call_count == count
    assert not partition.topic_ids
    assert not any(entry.offsets for entry in partition.groups.values())


async def test_the_topic_for_offsets_has_kafkas_configuration(one: OneBroker) -> None:
    (created,) = (
        topic
        for asked in one.controllers.asked
        for topic in getattr(asked, "topics", ())
        if topic.name == OFFSETS_TOPIC
    )
    assert created.configs["cleanup.policy"] == "compact"


async def test_a_long_client_id_is_not_repeated_in_member_ids(one: OneBroker) -> None:
    """A client that never comes back would leave 32 KB behind with each request."""
    joined = await join(one, group_instance_id="i" * 32_000)
    assert len(joined.member_id) < 300


@pytest.mark.parametrize("turns", range(6))
async def test_a_commit_during_a_deletion_has_the_same_result_for_the_next_coordinator(
    one: OneBroker, turns: int
) -> None:
    """Whichever was written first."""
    await commit(one)
    request = DeleteGroupsRequest(groups_names=["g"])
    deleting = asyncio.create_task(ask(one, ApiKey.DELETE_GROUPS, request))
    for _ in range(turns):
        await asyncio.sleep(0)
    assert await commit(one) is ErrorCode.NONE
    await deleting
    before = await committed(one)
    await next_coordinator(one)
    assert await committed(one) == before


async def test_offsets_expire(one: OneBroker) -> None:
    """Those of one commit at once, as requested, and the others after a week."""
    assert await commit(one, 4, retention_time_ms=2**63 - 1) is ErrorCode.NONE
    await commit(one, 4, retention_time_ms=0)
    await commit(one, partition_index=0)
    looking = asyncio.create_task(one.groups.run())
    async with asyncio.timeout(DEADLINE_S):
        while await committed(one) != [(0, 5, "m"), (1, -1, "")]:
            await asyncio.sleep(0.001)
    looking.cancel()


async def test_no_offset_expires_after_a_restore_until_the_pause_ends(one: OneBroker) -> None:
    await commit(one, 4, retention_time_ms=0)
    for paused, offset in (("true", 5), (None, -1)):
        one.metadata.write(ConfigRecord(ResourceType.BROKER, "", EXPIRY_PAUSED, paused))
        await one.groups.expire_now()
        assert (await committed(one))[1][1] == offset


def offset_of_t(one: OneBroker, offset: int) -> CommittedOffset:
    image = one.replicas.image
    topic = TopicIdentity(image.topics.by_name["t"], image.provenance.offset)
    return CommittedOffset(offset, -1, "", one.clock.wall_ms(), topic)


async def test_an_offset_does_not_expire_while_a_later_one_is_written(one: OneBroker) -> None:
    """The tombstone would follow the new offset in the log."""
    await commit(one, 4, retention_time_ms=0)
    partition = one.groups.partitions.for_key("g")
    outcomes: list[ErrorCode] = []
    partition.commit("g", {("t", 1): offset_of_t(one, 6)}, outcomes.append)
    one.groups._expire(partition, partition.groups["g"])
    await wait_until(lambda: outcomes)
    await next_coordinator(one)
    assert (1, 6, "") in await committed(one)


async def test_a_group_is_deleted_although_its_tombstones_exceed_a_batch(one: OneBroker) -> None:
    group_id = "g" * 30_000
    partition = one.groups.partitions.for_key(group_id)
    offset = offset_of_t(one, 6)
    partition.entry(group_id).offsets.update({("t", number): offset for number in range(100)})
    response = await ask(one, ApiKey.DELETE_GROUPS, DeleteGroupsRequest(groups_names=[group_id]))
    assert response.results[0].error_code == 0
    assert group_id not in partition.groups


async def test_offsets_of_a_topic_that_is_deleted_during_loading_are_deleted(
    one: OneBroker,
) -> None:
    await commit(one)
    one.groups.partitions.close()
    one.groups.partitions.on_metadata_change(one.replicas.image)
    partition = next(filter(lambda led: led.partition.log.end_offset, one.groups.partitions))
    one.metadata.write(RemoveTopicRecord(topic_id=one.replicas.image.topics.by_name["t"]))
    await wait_until(lambda: partition.is_loaded and not partition.groups)
