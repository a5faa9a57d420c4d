"""Lists, describes and changes share groups, also known as queues (KIP-932).

Every function can raise the same errors as `KafkaClient.any`, and raises ApiError if the broker
rejects the request. If the group's coordinator is still loading, the function waits for it. To
delete a share group, use `groups.delete`.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from klamm.common.errors import ApiError
from klamm.common.ids import TopicPartition
from klamm.protocol.messages import share_group_describe
from klamm.protocol.messages.alter_share_group_offsets import (
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
)
from klamm.protocol.messages.delete_share_group_offsets import (
    DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsRequestTopic,
)
from klamm.protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup,
    DescribeShareGroupOffsetsResponseGroup,
)
from klamm.protocol.messages.list_groups import ListedGroup
from klamm.protocol.messages.share_group_describe import ShareGroupDescribeRequest
from klamm_tools.admin_client import groups
from klamm_tools.admin_client.groups import Group, Member
from klamm_tools.admin_client.kafka_client import (
    CoordinatorType,
    KafkaClient,
    by_topic,
    check,
    error_in,
    error_of,
    value_of,
)

TYPE = "share"
"""The type of these groups, and their protocol type."""


class StartOffset(NamedTuple):
    """A share group's position in a partition. All earlier records are finished."""

    offset: int
    leader_epoch: int
    lag: int | None
    """The number of records that are not done. None: the broker does not say."""


async def list_groups(client: KafkaClient, states: Iterable[str] = ()) -> list[ListedGroup]:
    """All share groups by name, or only those in these states."""
    return await groups.list_groups(client, states, [TYPE], protocols=[TYPE])


async def describe(client: KafkaClient, name: str) -> Group:
    """The state and the members of a group.

    Raises:
        ApiError: The group does not exist (GROUP_ID_NOT_FOUND).
    """
    return value_of((await describe_all(client, [name]))[name])


async def describe_all(client: KafkaClient, names: Iterable[str]) -> dict[str, Group | ApiError]:
    """As `describe`, with a result or an error for each group."""
    described: dict[str, Group | ApiError] = {}
    for part in client.job.parts(names, "describing groups"):
        results = await client.send_to_coordinators(
            CoordinatorType.GROUP,
            part,
            lambda batch: ShareGroupDescribeRequest(group_ids=batch),
            lambda response, _: {group.group_id: group for group in response.groups},
        )
        for name, group in results.items():
            if isinstance(group, ApiError):
                described[name] = group
            else:
                described[name] = Group(
                    name,
                    group.group_state,
                    await client.coordinator(CoordinatorType.GROUP, name),
                    group.assignor_name,
                    [_member(member) for member in group.members],
                    group.group_epoch,
                    group.assignment_epoch,
                )
    return described


def _member(member: share_group_describe.Member) -> Member:
    partitions = [
        TopicPartition(topic.topic_name, partition)
        for topic in member.assignment.topic_partitions
        for partition in topic.partitions
    ]
    return Member(
        member.member_id,
        None,
        member.client_id,
        member.client_host,
        partitions,
        partitions,
        member.member_epoch,
    )


async def offsets(client: KafkaClient, name: str) -> dict[TopicPartition, StartOffset | None]:
    """The start offset in each partition of the group; None if no record was fetched there yet."""
    return value_of((await offsets_of_all(client, [name]))[name])


async def offsets_of_all(
    client: KafkaClient, names: Iterable[str]
) -> dict[str, dict[TopicPartition, StartOffset | None] | ApiError]:
    """As `offsets`, with a result or an error for each group."""
    by_group: dict[str, dict[TopicPartition, StartOffset | None] | ApiError] = {}
    activity = "reading the offsets of groups"
    for part in client.job.parts(names, activity, groups.OFFSETS_OF_GROUPS_MAX):
        results = await client.send_to_coordinators(
            CoordinatorType.GROUP,
            part,
            lambda batch: DescribeShareGroupOffsetsRequest(
                groups=[
                    DescribeShareGroupOffsetsRequestGroup(group_id=name, topics=None)
                    for name in batch
                ]
            ),
            lambda response, _: {group.group_id: group for group in response.groups},
        )
        for name, group in results.items():
            by_group[name] = group if isinstance(group, ApiError) else _start_offsets(group)
    return by_group


def _start_offsets(
    group: DescribeShareGroupOffsetsResponseGroup,
) -> dict[TopicPartition, StartOffset | None] | ApiError:
    start_offsets: dict[TopicPartition, StartOffset | None] = {}
    for topic in group.topics:
        for partition in topic.partitions:
            if error := error_in(partition):
                return error
            lag = None if partition.lag < 0 else partition.lag
            start = StartOffset(partition.start_offset, partition.leader_epoch, lag)
            topic_partition = TopicPartition(topic.topic_name, partition.partition_index)
            start_offsets[topic_partition] = None if partition.start_offset < 0 else start
    return dict(sorted(start_offsets.items()))


async def reset(
    client: KafkaClient, name: str, start_offsets: Mapping[TopicPartition, int]
) -> None:
    """Make the group start at these offsets. It must have no members, and is created if it does not
    exist.

    Raises:
        ApiError: Also if one of the partitions has an error.
    """
    topics = [
        AlterShareGroupOffsetsRequestTopic(
            topic_name=topic,
            partitions=[
                AlterShareGroupOffsetsRequestPartition(
                    partition_index=partition,
                    start_offset=start_offsets[TopicPartition(topic, partition)],
                )
                for partition in partitions
            ],
        )
        for topic, partitions in by_topic(start_offsets).items()
    ]
    if topics:
        request = AlterShareGroupOffsetsRequest(group_id=name, topics=topics)
        result = await client.send_to_coordinator(
            CoordinatorType.GROUP, name, request, lambda response: response
        )
        for topic in result.responses:
            for partition in topic.partitions:
                check(partition)


async def delete_offsets(
    client: KafkaClient, name: str, topics: Iterable[str]
) -> dict[str, ApiError | None]:
    """Delete the group's offsets for these topics, and return each topic's error, if any. The group
    must have no members."""
    request = DeleteShareGroupOffsetsRequest(
        group_id=name,
        topics=[DeleteShareGroupOffsetsRequestTopic(topic_name=topic) for topic in topics],
    )
    result = await client.send_to_coordinator(
        CoordinatorType.GROUP, name, request, lambda response: response
    )
    return {
        topic_response.topic_name: error_of(topic_response.error_code, topic_response.error_message)
        if topic_response.error_code
        else None
        for topic_response in result.responses
    }
