"""ConsumerGroupHeartbeat and related APIs (KIP-848) at one broker, and groups that change their
protocol."""

from dataclasses import replace
from typing import Any

import pytest

from broker.coordination import coordinated_partition
from broker.groups.group import GroupKey
from broker.groups.group_partition import GroupPartition
from klamm.common.errors import ErrorCode
from klamm.config.security import AuthorizerConfig
from klamm.metadata.access import (
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
)
from klamm.metadata.records import AccessControlEntryRecord, ConfigRecord, ResourceType
from klamm.protocol import consumer_protocol
from klamm.protocol.api import ApiKey
from klamm.protocol.consumer_protocol import Subscription, TopicPartitions
from klamm.protocol.messages.consumer_group_describe import ConsumerGroupDescribeRequest
from klamm.protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from klamm.protocol.messages.delete_groups import DeleteGroupsRequest
from klamm.protocol.messages.describe_groups import DescribeGroupsRequest
from klamm.protocol.messages.join_group import JoinGroupRequestProtocol
from klamm.protocol.messages.leave_group import LeaveGroupRequest, MemberIdentity
from klamm.protocol.messages.list_groups import ListGroupsRequest
from klamm.protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
)
from klamm.protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment
from klamm.security.acls import Authorizer
from klamm.storage.records import Record
from klamm.v1 import admin_pb2 as pb
from tests.unit.broker.api.asking import ask, versions
from tests.unit.broker.api.one_broker import OneBroker
from tests.unit.broker.groups.coordinator import (
    EVERYTHING,
    commit,
    committed,
    heartbeat,
    join,
    next_coordinator,
)

HEARTBEAT = ApiKey.CONSUMER_GROUP_HEARTBEAT
JOINS: dict[str, Any] = {
    "group_id": "g",
    "member_id": "m",
    "rebalance_timeout_ms": 10_000,
    "subscribed_topic_names": ["t"],
    "topic_partitions": [],
}


async def beat(one: OneBroker, version: int = 1, **more: Any) -> Any:
    request = ConsumerGroupHeartbeatRequest(**{"group_id": "g", "member_id": "m", **more})
    return await ask(one, HEARTBEAT, request, version)


async def begun(one: OneBroker, **more: Any) -> Any:
    answer = await beat(one, **{**JOINS, **more})
    assert answer.error_code == ErrorCode.NONE, answer
    return answer


def numbers(answer: Any) -> list[int]:
    return [
        partition for topic in answer.assignment.topic_partitions for partition in topic.partitions
    ]


@pytest.mark.parametrize("version", versions(HEARTBEAT))
async def test_a_member_joins_sends_heartbeats_and_leaves(one: OneBroker, version: int) -> None:
    joined = await beat(one, version, **{**JOINS, "member_id": "" if version == 0 else "m"})
    assert (joined.error_code, joined.member_epoch, numbers(joined)) == (0, 2, [0, 1, 2])
    me = {"member_id": joined.member_id, "member_epoch": joined.member_epoch}
    again = await beat(one, version, **me)
    assert (again.error_code, again.member_epoch, again.assignment) == (0, 2, None)
    assert (await beat(one, version, **{**me, "member_epoch": -1})).error_code == 0
    assert (await beat(one, version, **me)).error_code == ErrorCode.UNKNOWN_MEMBER_ID


@pytest.mark.slow
@pytest.mark.parametrize(
    ("more", "code"),
    [
        ({"group_id": ""}, ErrorCode.INVALID_REQUEST),
        ({"member_id": ""}, ErrorCode.INVALID_REQUEST),
        ({"instance_id": ""}, ErrorCode.INVALID_REQUEST),
        ({"member_epoch": -3}, ErrorCode.INVALID_REQUEST),
        ({"member_epoch": -2}, ErrorCode.INVALID_REQUEST),
        ({"rebalance_timeout_ms": -1}, ErrorCode.INVALID_REQUEST),
        ({"topic_partitions": None}, ErrorCode.INVALID_REQUEST),
        ({"subscribed_topic_names": None}, ErrorCode.INVALID_REQUEST),
        ({"server_assignor": "sticky"}, ErrorCode.UNSUPPORTED_ASSIGNOR),
        ({"subscribed_topic_regex": "t("}, ErrorCode.INVALID_REGULAR_EXPRESSION),
        ({"subscribed_topic_regex": "a" * 5_000}, ErrorCode.INVALID_REGULAR_EXPRESSION),
        ({"rack_id": " "}, ErrorCode.INVALID_REQUEST),
        ({"member_epoch": 4}, ErrorCode.GROUP_ID_NOT_FOUND),
    ],
)
async def test_invalid_heartbeats_are_refused(
    one: OneBroker, more: dict[str, Any], code: ErrorCode
) -> None:
    answer = await beat(one, **{**JOINS, **more})
    assert answer.error_code == code
    assert answer.error_message
    assert (await ask(one, ApiKey.LIST_GROUPS, ListGroupsRequest())).groups == []


async def test_changed_configs_of_a_group_apply_at_once(one: OneBroker) -> None:
    """Within the broker's limits, which may have changed since."""
    joined = await begun(one)
    for value, interval_ms in (("6000", 6_000), ("1", 5_000), (None, 5_000)):
        key = "consumer.heartbeat.interval.ms"
        one.metadata.write(ConfigRecord(ResourceType.GROUP, "g", key, value))
        answer = await beat(one, member_id=joined.member_id, member_epoch=joined.member_epoch)
        assert (answer.error_code, answer.heartbeat_interval_ms) == (0, interval_ms)


async def test_a_second_member_gets_partitions_when_the_first_has_revoked_them(
    one: OneBroker,
) -> None:
    await begun(one)
    second = await begun(one, member_id="n", server_assignor="range")
    assert (second.member_epoch, numbers(second)) == (3, [])
    first = await beat(one, member_epoch=2)
    kept = numbers(first)
    assert (first.member_epoch, len(kept)) == (2, 2)
    topic = first.assignment.topic_partitions[0]
    assert (await beat(one, member_epoch=2, topic_partitions=[topic])).member_epoch == 3
    second = await beat(one, member_id="n", member_epoch=3)
    assert sorted(kept + numbers(second)) == [0, 1, 2]
    assert await commit(one, member_id="m", generation_id_or_member_epoch=3) is ErrorCode.NONE
    # The member may not know the last epoch, but had these partitions all the time (KIP-1251).
    before: dict[str, Any] = {"member_id": "m", "generation_id_or_member_epoch": 2}
    for _ in range(2):
        codes = [await commit(one, partition_index=number, **before) for number in range(3)]
        assert codes == [
            0 if number in kept else ErrorCode.STALE_MEMBER_EPOCH for number in range(3)
        ]
        await next_coordinator(one)
    assert await commit(one, 8, **before) is ErrorCode.UNSUPPORTED_VERSION


async def test_members_can_subscribe_with_a_regular_expression(one: OneBroker) -> None:
    answer = await begun(one, subscribed_topic_names=None, subscribed_topic_regex="[s-u]")
    assert numbers(answer) == [0, 1, 2]


async def test_a_regular_expression_matches_only_topics_that_the_member_may_describe(
    one: OneBroker,
) -> None:
    """Also after a change of the ACLs."""
    hidden = pb.NewTopic(name="u", num_partitions=5, replication_factor=1)
    await one.controllers.create_topics(pb.CreateTopicsRequest(topics=[hidden]))
    config = AuthorizerConfig(super_users=frozenset(), allows_without_acls=False)
    one.services = replace(
        one.services, authorizer=Authorizer(config, lambda: one.metadata.image.acls)
    )

    def allow(topic: str) -> None:
        entry = AccessControlEntry(
            AclResourceType.TOPIC,
            topic,
            PatternType.LITERAL,
            "User:ANONYMOUS",
            "*",
            AclOperation.DESCRIBE,
            Permission.ALLOW,
        )
        one.metadata.write(AccessControlEntryRecord(entry))

    allow("t")
    pattern = {"subscribed_topic_names": None, "subscribed_topic_regex": ".*"}
    assert numbers(await begun(one, **pattern)) == [0, 1, 2]
    allow("u")
    assert len(numbers(await beat(one, member_epoch=2))) == 8


async def test_the_next_coordinator_knows_the_group(one: OneBroker) -> None:
    await begun(one, instance_id="i")
    assert await commit(one, member_id="m", generation_id_or_member_epoch=2) is ErrorCode.NONE
    await next_coordinator(one)
    answer = await beat(one, member_epoch=2)
    assert (answer.error_code, answer.member_epoch, answer.assignment) == (0, 2, None)
    taken = await beat(one, **{**JOINS, "member_id": "n", "instance_id": "i"})
    assert taken.error_code == ErrorCode.UNRELEASED_INSTANCE_ID
    assert (await beat(one, member_epoch=-2, instance_id="i")).error_code == 0
    back = await begun(one, member_id="n", instance_id="i")
    assert (back.member_epoch, numbers(back)) == (2, [0, 1, 2])


async def test_epochs_count_as_in_kafka(one: OneBroker) -> None:
    """Also in a group that had only offsets. Each member that joins or leaves raises the epoch."""
    await commit(one)
    assert [(await begun(one, member_id=name)).member_epoch for name in "mno"] == [2, 3, 4]
    for name in "no":
        await beat(one, member_id=name, member_epoch=-1)
    assert (await beat(one, member_epoch=2)).member_epoch == 6


async def test_groups_of_the_new_protocol_are_described_and_deleted(one: OneBroker) -> None:
    await begun(one)
    (listed,) = (await ask(one, ApiKey.LIST_GROUPS, ListGroupsRequest())).groups
    assert (listed.group_state, listed.group_type) == ("Stable", "consumer")
    asked = ConsumerGroupDescribeRequest(
        group_ids=["g", "none", ""], include_authorized_operations=True
    )
    group, none, empty = (await ask(one, ApiKey.CONSUMER_GROUP_DESCRIBE, asked)).groups
    assert (group.group_state, group.group_epoch, group.assignor_name) == ("Stable", 2, "uniform")
    (member,) = group.members
    (has,) = member.assignment.topic_partitions
    assert (has.topic_name, has.partitions) == ("t", [0, 1, 2])
    assert member.target_assignment == member.assignment
    assert none.error_code == ErrorCode.GROUP_ID_NOT_FOUND
    assert (group.authorized_operations, none.authorized_operations) == (EVERYTHING, -(2**31))
    assert empty.error_code == ErrorCode.INVALID_GROUP_ID
    classic = await ask(one, ApiKey.DESCRIBE_GROUPS, DescribeGroupsRequest(groups=["g"]))
    assert classic.groups[0].error_code == ErrorCode.GROUP_ID_NOT_FOUND
    await beat(one, member_epoch=-1)
    deleted = await ask(one, ApiKey.DELETE_GROUPS, DeleteGroupsRequest(groups_names=["g"]))
    assert deleted.results[0].error_code == ErrorCode.NONE
    assert (await ask(one, ApiKey.LIST_GROUPS, ListGroupsRequest())).groups == []


async def test_a_described_member_has_the_partitions_that_it_is_revoking(one: OneBroker) -> None:
    epoch = (await begun(one)).member_epoch
    await begun(one, member_id="n")
    assert len(numbers(await beat(one, member_epoch=epoch))) == 2
    request = ConsumerGroupDescribeRequest(group_ids=["g"])
    first, _ = (await ask(one, ApiKey.CONSUMER_GROUP_DESCRIBE, request)).groups[0].members
    assert numbers(first) == [0, 1, 2]


def subscription(*owned: int) -> list[JoinGroupRequestProtocol]:
    said = Subscription(topics=["t"])
    if owned:
        said.owned_partitions = [TopicPartitions(topic="t", partitions=list(owned))]
    data = consumer_protocol.encode_subscription(said)
    return [JoinGroupRequestProtocol(name="cooperative-sticky", metadata=data)]


async def classic_member(one: OneBroker, *owned: int, **more: Any) -> tuple[str, int, list[int]]:
    joined = await join(one, protocols=subscription(*owned), **more)
    assert joined.error_code == 0
    request = SyncGroupRequest(
        protocol_type=joined.protocol_type,
        protocol_name=joined.protocol_name,
        group_id="g",
        generation_id=joined.generation_id,
        member_id=joined.member_id,
    )
    synced = await ask(one, ApiKey.SYNC_GROUP, request)
    assert synced.error_code == 0
    topics = consumer_protocol.assignment(synced.assignment)
    return joined.member_id, joined.generation_id, [n for topic in topics for n in topic.partitions]


@pytest.mark.parametrize("epoch", [5, -1])
async def test_only_a_join_converts_a_classic_group(one: OneBroker, epoch: int) -> None:
    member_id, generation, _ = await classic_member(one)
    assert (await beat(one, member_epoch=epoch)).error_code == ErrorCode.GROUP_ID_NOT_FOUND
    (listed,) = (await ask(one, ApiKey.LIST_GROUPS, ListGroupsRequest())).groups
    assert listed.group_type.lower() == "classic"
    assert await heartbeat(one, member_id, generation) is ErrorCode.NONE


async def test_a_group_changes_to_the_new_protocol_and_back(one: OneBroker) -> None:
    member_id, generation, _ = await classic_member(one)
    assert await commit(one, member_id=member_id, generation_id_or_member_epoch=1) == 0
    new = await begun(one)
    assert new.member_epoch == 2
    assert await heartbeat(one, member_id, generation) is ErrorCode.REBALANCE_IN_PROGRESS
    _, generation, has = await classic_member(one, member_id=member_id)
    taken = numbers(await beat(one, member_epoch=2, topic_partitions=[], **_says_all()))
    assert sorted(has + taken) == [0, 1, 2]
    assert await committed(one) == [(0, -1, ""), (1, 5, "m")]
    (listed,) = (await ask(one, ApiKey.LIST_GROUPS, ListGroupsRequest())).groups
    assert listed.group_type == "consumer"

    assert (await beat(one, member_epoch=-1)).error_code == 0
    (listed,) = (await ask(one, ApiKey.LIST_GROUPS, ListGroupsRequest())).groups
    assert (listed.group_type, listed.group_state) == ("classic", "PreparingRebalance")
    for _ in range(2):
        assert await heartbeat(one, member_id, generation) is ErrorCode.REBALANCE_IN_PROGRESS
        before_it_joins: dict[str, Any] = {
            "member_id": member_id,
            "generation_id_or_member_epoch": generation,
        }
        assert await commit(one, **before_it_joins) is ErrorCode.NONE
        await next_coordinator(one)
    again = await join(one, member_id=member_id, protocols=subscription())
    assert (again.error_code, again.leader) == (0, member_id)
    assert await committed(one) == [(0, -1, ""), (1, 5, "m")]


def _says_all() -> dict[str, Any]:
    return {"rebalance_timeout_ms": 10_000, "subscribed_topic_names": ["t"]}


async def test_groups_without_consumers_keep_their_protocol(one: OneBroker) -> None:
    """For example those of Kafka Connect, which do not share partitions."""
    await join(one, protocol_type="connect")
    assert (await beat(one, **JOINS)).error_code == ErrorCode.GROUP_ID_NOT_FOUND


@pytest.mark.parametrize(
    ("user_data", "code"), [(b"tasks", ErrorCode.GROUP_ID_NOT_FOUND), (b"", ErrorCode.NONE)]
)
async def test_a_group_keeps_its_protocol_if_its_assignments_have_user_data(
    one: OneBroker, user_data: bytes, code: ErrorCode
) -> None:
    """The coordinator's assignors could not supply it."""
    joined = await join(one, protocols=subscription())
    without_partitions = bytes(6) + len(user_data).to_bytes(4) + user_data
    own = SyncGroupRequestAssignment(member_id=joined.member_id, assignment=without_partitions)
    request = SyncGroupRequest(
        group_id="g", generation_id=1, member_id=joined.member_id, assignments=[own]
    )
    assert (await ask(one, ApiKey.SYNC_GROUP, request, 4)).error_code == 0
    assert (await beat(one, **JOINS)).error_code == code
    is_undisturbed = await heartbeat(one, joined.member_id, 1) is ErrorCode.NONE
    assert is_undisturbed is bool(user_data)


async def test_classic_members_of_a_new_group_need_an_assignor_in_common(one: OneBroker) -> None:
    """The group uses it when it changes back."""
    await begun(one)
    await classic_member(one)
    (other,) = subscription()
    other.name = "range"
    refused = await join(one, protocols=[other])
    assert refused.error_code == ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    assert (await join(one, protocols=[other], member_id="new")).member_id == ""
    assert (await join(one, protocols=[other, *subscription()])).error_code == 0


@pytest.mark.parametrize("version", [0, 3])
async def test_a_classic_member_is_assigned_in_its_version(one: OneBroker, version: int) -> None:
    await begun(one)
    (protocol,) = subscription()
    if version == 0:  # Without owned partitions, generation and rack.
        protocol.metadata = bytes(2) + protocol.metadata[2:-10]
    joined = await join(one, protocols=[protocol])
    request = SyncGroupRequest(
        group_id="g", generation_id=joined.generation_id, member_id=joined.member_id
    )
    assert (await ask(one, ApiKey.SYNC_GROUP, request, 4)).assignment[:2] == version.to_bytes(2)


async def test_members_of_the_classic_protocol_can_leave_a_new_group(one: OneBroker) -> None:
    await begun(one)
    member_id, _, _ = await classic_member(one)
    leaving = LeaveGroupRequest(group_id="g", members=[MemberIdentity(member_id=member_id)])
    (answer,) = (await ask(one, ApiKey.LEAVE_GROUP, leaving)).members
    assert answer.error_code == 0
    assert (await join(one, protocols=[])).error_code == ErrorCode.INCONSISTENT_GROUP_PROTOCOL


async def delete(one: OneBroker, topic: str = "t", group: str = "g") -> list[int]:
    row = OffsetDeleteRequestPartition(partition_index=1)
    topics = [OffsetDeleteRequestTopic(name=topic, partitions=[row])]
    request = OffsetDeleteRequest(group_id=group, topics=topics)
    answer = await ask(one, ApiKey.OFFSET_DELETE, request)
    return [
        answer.error_code,
        *(row.error_code for topic in answer.topics for row in topic.partitions),
    ]


@pytest.mark.parametrize("is_classic", [True, False])
async def test_only_offsets_of_unsubscribed_topics_can_be_deleted(
    one: OneBroker, is_classic: bool
) -> None:
    assert await delete(one) == [ErrorCode.GROUP_ID_NOT_FOUND]
    assert await delete(one, group="") == [ErrorCode.INVALID_GROUP_ID]
    await commit(one)
    if is_classic:
        member_id, epoch, _ = await classic_member(one)
    else:
        member_id = "m"
        epoch = (await begun(one)).member_epoch
    assert await delete(one) == [0, ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC]
    assert await delete(one, "nope") == [0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    if is_classic:
        leaving = LeaveGroupRequest(group_id="g", members=[MemberIdentity(member_id=member_id)])
        await ask(one, ApiKey.LEAVE_GROUP, leaving)
    else:
        await beat(one, member_epoch=-1)
    assert epoch > 0
    assert await delete(one) == [0, 0]
    assert len((await ask(one, ApiKey.LIST_GROUPS, ListGroupsRequest())).groups) == 1
    assert await committed(one) == [(0, -1, ""), (1, -1, "")]


async def test_a_deleted_group_does_not_return_as_a_classic_one(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next coordinator sees an offset, but then only the tombstones of the group's records."""
    epoch = (await begun(one)).member_epoch
    assert await commit(one, member_id="m", generation_id_or_member_epoch=epoch) is ErrorCode.NONE
    await beat(one, member_epoch=-1)
    await ask(one, ApiKey.DELETE_GROUPS, DeleteGroupsRequest(groups_names=["g"]))
    read = GroupPartition.read

    def read_compacted(record: Record) -> Any:
        change = read(record)
        is_replaced = change and isinstance(change[0], GroupKey) and change[1] is not None
        return None if is_replaced else change

    monkeypatch.setattr(GroupPartition, "read", staticmethod(read_compacted))
    monkeypatch.setattr(coordinated_partition, "LOAD_BYTES", 1)
    await next_coordinator(one)
    assert (await ask(one, ApiKey.LIST_GROUPS, ListGroupsRequest())).groups == []


async def test_offsets_of_a_matching_topic_do_not_expire_right_after_a_load(one: OneBroker) -> None:
    """Which topics match a regular expression is not stored, but found out at a heartbeat."""
    assert await commit(one, 4, retention_time_ms=0) is ErrorCode.NONE
    await begun(one, subscribed_topic_names=None, subscribed_topic_regex="[s-u]")
    await next_coordinator(one)
    await one.groups.expire_now()
    assert (1, 5, "m") in await committed(one)
