"""The APIs that describe, alter and delete a share group's offsets (keys 90 to 92).

Source: KIP-932, KIP-1226 (lag).
"""

from collections.abc import Iterable
from typing import Any

from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import (
    DELETE,
    DESCRIBE,
    GROUP,
    READ,
    TOPIC,
    Api,
    Caller,
    Limit,
    Role,
    Rule,
    on_field,
)
from broker.api.group_confirmation import with_confirmation
from broker.api.share_state import execute_operation
from broker.coordination.confirmation import FINAL_SHARE_STATE_ERRORS
from broker.coordination.memory import PARTITION_BYTES
from broker.groups.share import ShareGroup
from broker.groups.share_records import NO_START_OFFSET, SharePartitionStateValue
from broker.shares.deliveries import FINISHED_STATES
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicId, TopicIdPartition
from klamm.common.request_limits import PARTITIONS_MAX
from klamm.protocol.api import ApiKey
from klamm.protocol.messages import alter_share_group_offsets as altering
from klamm.protocol.messages import delete_share_group_offsets as deleting
from klamm.protocol.messages import describe_share_group_offsets as describing

UNKNOWN_LAG = -1

_NO_PARTITION = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
_NO_PARTITION_MESSAGE = "This server does not host this topic-partition."


async def describe(
    services: BrokerServices,
    context: RequestContext,
    request: describing.DescribeShareGroupOffsetsRequest,
) -> describing.DescribeShareGroupOffsetsResponse:
    groups = []
    for requested in request.groups:
        group_result = describing.DescribeShareGroupOffsetsResponseGroup(
            group_id=requested.group_id
        )
        groups.append(group_result)
        try:
            coordinated = services.groups.partitions.for_key(requested.group_id)
            group = coordinated.find(requested.group_id, ShareGroup)
        except ApiError as error:
            if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:
                group_result.error_code = error.code
                group_result.error_message = error.message
                continue
            group = ShareGroup(requested.group_id)  # As in Kafka, it has no offsets.
        group_result.topics = await _offsets(services, group, requested.topics)
    return describing.DescribeShareGroupOffsetsResponse(groups=groups)


async def _offsets(
    services: BrokerServices,
    group: ShareGroup,
    requested: Iterable[describing.DescribeShareGroupOffsetsRequestTopic] | None,
) -> list[describing.DescribeShareGroupOffsetsResponseTopic]:
    """Describe the offsets of the requested topics, or of all that the group has read if none are
    requested."""
    topics = services.image.topics
    deliveries = group.deliveries
    indexes_by_topic: dict[str, list[int]] = {}
    if requested is not None:
        indexes_by_topic = {topic.topic_name: topic.partitions for topic in requested}
    else:
        for topic_id, index in sorted(deliveries):
            if (topic := topics.by_id.get(TopicId(topic_id))) is not None:
                indexes_by_topic.setdefault(topic.name, []).append(index)

    def deliveries_of(name: str, index: int) -> SharePartitionStateValue:
        topic = topics.named(name)
        value = None if topic is None else deliveries.get((topic.topic_id, index))
        return value or SharePartitionStateValue()

    # Only a partition with a start offset has a lag. If the leaders were asked about the others
    # too, every made-up group id in a request would cost a connection to each of them.
    ranges = await services.groups.offset_ranges(
        (name, index)
        for name, indexes in indexes_by_topic.items()
        for index in indexes
        if deliveries_of(name, index).has_start_offset
    )
    topic_results = []
    for name, indexes in indexes_by_topic.items():
        topic_image = topics.named(name)
        topic_result = describing.DescribeShareGroupOffsetsResponseTopic(topic_name=name)
        topic_results.append(topic_result)
        if topic_image is not None:
            topic_result.topic_id = topic_image.topic_id
        for index in indexes:
            value = deliveries_of(name, index)
            offset_range = ranges.get((name, index))
            lag = UNKNOWN_LAG
            if offset_range is not None and value.has_start_offset:
                lag = max(0, offset_range.end - value.start_offset - _count_finished(value))
            topic_result.partitions.append(
                describing.DescribeShareGroupOffsetsResponsePartition(
                    partition_index=index,
                    start_offset=value.start_offset,
                    leader_epoch=max(0, value.leader_epoch),
                    lag=lag,
                )
            )
    return topic_results


def _count_finished(value: SharePartitionStateValue) -> int:
    """Count the finished records after the start offset."""
    return sum(
        batch.last_offset - batch.first_offset + 1
        for batch in value.state_batches
        if batch.delivery_state in FINISHED_STATES
    )


async def alter(
    services: BrokerServices,
    context: RequestContext,
    request: altering.AlterShareGroupOffsetsRequest,
) -> altering.AlterShareGroupOffsetsResponse:
    """Set the offsets at which an empty group resumes, creating the group if necessary."""
    offsets: dict[TopicIdPartition, int] = {}
    responses = []
    for topic in request.topics:
        topic_image = services.image.topics.named(topic.topic_name)
        topic_result = altering.AlterShareGroupOffsetsResponseTopic(topic_name=topic.topic_name)
        responses.append(topic_result)
        if topic_image is not None:
            topic_result.topic_id = topic_image.topic_id
        for requested in topic.partitions:
            result = altering.AlterShareGroupOffsetsResponsePartition(
                partition_index=requested.partition_index
            )
            topic_result.partitions.append(result)
            if topic_image is None or not 0 <= requested.partition_index < len(
                topic_image.partitions
            ):
                result.error_code = _NO_PARTITION
                result.error_message = _NO_PARTITION_MESSAGE
            else:
                offsets[topic_image.topic_id, requested.partition_index] = requested.start_offset
    _check_group_id(request.group_id)
    coordinated = services.groups.partitions.for_key(request.group_id)
    if request.group_id in coordinated.groups:
        deliveries = coordinated.find(request.group_id, ShareGroup).deliveries
        added_count = sum(partition not in deliveries for partition in offsets)
    else:
        added_count = max(1, len(offsets))  # The group is created even without offsets.
    services.groups.reserve_memory(request.group_id, PARTITION_BYTES * added_count)
    coordinated.entry(request.group_id, ShareGroup)
    await execute_operation(services, request.group_id, ShareGroup.alter_offsets, offsets)
    return altering.AlterShareGroupOffsetsResponse(responses=responses)


async def delete(
    services: BrokerServices,
    context: RequestContext,
    request: deleting.DeleteShareGroupOffsetsRequest,
) -> deleting.DeleteShareGroupOffsetsResponse:
    """Delete an empty group's offsets for some topics."""
    _check_group_id(request.group_id)
    coordinated = services.groups.partitions.for_key(request.group_id)
    group = coordinated.find(request.group_id, ShareGroup)
    group.check_empty()
    consumed_topic_ids = {topic_id for topic_id, _ in group.deliveries}
    to_delete = set()
    responses = []
    for topic in request.topics:
        topic_image = services.image.topics.named(topic.topic_name)
        topic_result = deleting.DeleteShareGroupOffsetsResponseTopic(topic_name=topic.topic_name)
        responses.append(topic_result)
        if topic_image is None:
            topic_result.error_code = _NO_PARTITION
            topic_result.error_message = _NO_PARTITION_MESSAGE
            continue
        topic_result.topic_id = topic_image.topic_id
        if topic_image.topic_id in consumed_topic_ids:
            to_delete.add(topic_image.topic_id)
        else:
            topic_result.error_code = _NO_PARTITION
            topic_result.error_message = "There is no offset information to delete."
    entry = coordinated.groups[request.group_id]
    coordinated.write_tombstones(entry, group.delete_topics(to_delete).records)
    await coordinated.wait_until_committed(entry, None)
    return deleting.DeleteShareGroupOffsetsResponse(responses=responses)


def _check_group_id(group_id: str) -> None:
    if not group_id:
        raise ApiError(ErrorCode.INVALID_GROUP_ID, "the group id must not be empty")


def _on_topic_name(caller: Caller, topic: Any) -> ErrorCode:
    return caller.check(READ, TOPIC, topic.topic_name)


def _hide_topics(
    caller: Caller,
    request: describing.DescribeShareGroupOffsetsRequest,
    response: describing.DescribeShareGroupOffsetsResponse,
) -> None:
    """Hide topics that the user may not see. They are omitted if all of a group's offsets were
    requested, and get an error if they were requested by name."""
    for requested, group in zip(request.groups, response.groups, strict=True):
        visible = []
        for topic in group.topics:
            if not (code := caller.check(DESCRIBE, TOPIC, topic.topic_name)):
                visible.append(topic)
            elif requested.topics is not None:
                visible.append(_unauthorized_result(topic, code))
        group.topics = visible


def _unauthorized_result(
    topic: describing.DescribeShareGroupOffsetsResponseTopic, code: ErrorCode
) -> describing.DescribeShareGroupOffsetsResponseTopic:
    partitions = [
        describing.DescribeShareGroupOffsetsResponsePartition(
            partition_index=partition.partition_index,
            start_offset=NO_START_OFFSET,
            lag=UNKNOWN_LAG,
            error_code=code,
            error_message="Topic authorization failed.",
        )
        for partition in topic.partitions
    ]
    return describing.DescribeShareGroupOffsetsResponseTopic(
        topic_name=topic.topic_name, partitions=partitions
    )


_TOPICS_LIMIT = Limit(PARTITIONS_MAX, "topics", ["topics"])
"""A change of offsets is one decision of the group, so it cannot be handled in pieces."""

APIS = (
    Api(
        ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS,
        describe,
        Rule(element_checks={"groups": on_field(DESCRIBE, GROUP, "group_id")}, hide=_hide_topics),
        is_divisible=True,
        costly_array="groups",
        merges_repetitions=True,
        role=Role.GROUP_COORDINATOR,
    ),
    Api(
        ApiKey.ALTER_SHARE_GROUP_OFFSETS,
        with_confirmation(alter),
        Rule(on_field(READ, GROUP, "group_id"), element_checks={"topics": _on_topic_name}),
        limits=[_TOPICS_LIMIT, Limit(PARTITIONS_MAX, "partitions", ["topics.partitions"])],
        is_change=True,
        role=Role.GROUP_COORDINATOR,
    ),
    Api(
        ApiKey.DELETE_SHARE_GROUP_OFFSETS,
        with_confirmation(delete, FINAL_SHARE_STATE_ERRORS),
        Rule(on_field(DELETE, GROUP, "group_id"), element_checks={"topics": _on_topic_name}),
        limits=[_TOPICS_LIMIT],
        is_change=True,
        role=Role.GROUP_COORDINATOR,
    ),
)
