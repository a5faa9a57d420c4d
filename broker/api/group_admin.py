"""The APIs for listing, describing and deleting groups.

These are ListGroups, DescribeGroups, ConsumerGroupDescribe, ShareGroupDescribe and DeleteGroups. A
group that appears several times in a request gets only one result. Otherwise a small request that
repeats a large group could produce an enormous response.
"""

from collections.abc import Iterable

from broker.api.authorization import authorized_operations, is_authorized
from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import (
    DELETE,
    DESCRIBE,
    GROUP,
    TOPIC,
    Api,
    Caller,
    Role,
    Rule,
    on_name,
)
from broker.api.group_confirmation import confirm
from broker.groups.assignors import NO_PARTITIONS, Partitions, by_topic
from broker.groups.classic import ClassicGroup
from broker.groups.consumer import ConsumerGroup
from broker.groups.group import GroupState
from broker.groups.share import ShareGroup
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicId
from klamm.metadata.access import AclResourceType
from klamm.metadata.image import TopicsImage
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.consumer_group_describe import (
    Assignment,
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    TopicPartitions,
)
from klamm.protocol.messages.consumer_group_describe import (
    DescribedGroup as DescribedConsumerGroup,
)
from klamm.protocol.messages.consumer_group_describe import Member as DescribedConsumer
from klamm.protocol.messages.delete_groups import (
    DeletableGroupResult,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
)
from klamm.protocol.messages.describe_groups import (
    DescribedGroup,
    DescribedGroupMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)
from klamm.protocol.messages.list_groups import (
    ListedGroup,
    ListGroupsRequest,
    ListGroupsResponse,
)
from klamm.protocol.messages.share_group_describe import Assignment as ShareAssignment
from klamm.protocol.messages.share_group_describe import (
    DescribedGroup as DescribedShareGroup,
)
from klamm.protocol.messages.share_group_describe import Member as DescribedShareMember
from klamm.protocol.messages.share_group_describe import (
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
)
from klamm.protocol.messages.share_group_describe import (
    TopicPartitions as ShareTopicPartitions,
)

MISSING_GROUP_VERSION = 6
"""The first version in which DescribeGroups returns GROUP_ID_NOT_FOUND for an unknown group.
Earlier versions return a group in the Dead state."""


async def list_all(
    services: BrokerServices, context: RequestContext, request: ListGroupsRequest
) -> ListGroupsResponse:
    """Return the groups that this broker coordinates, and that the client may see."""
    states = {state.lower() for state in request.states_filter}
    types = {type_.lower() for type_ in request.types_filter}
    may_describe_all = is_authorized(services, context, DESCRIBE, AclResourceType.CLUSTER)
    entries = [
        entry
        for partition in services.groups.partitions.loaded()
        for entry in partition.groups.values()
    ]
    response = ListGroupsResponse()
    for entry in entries:
        await services.long_work.time_slices.wait()
        group = entry.group
        state = group.state
        is_wanted = (not states or state.lower() in states) and (not types or group.kind in types)
        if is_wanted and (
            may_describe_all or is_authorized(services, context, DESCRIBE, GROUP, group.group_id)
        ):
            response.groups.append(
                ListedGroup(
                    group_id=group.group_id,
                    protocol_type=group.protocol_type or "",
                    group_state=state,
                    group_type=group.kind,
                )
            )
    return response


def describe(
    services: BrokerServices, context: RequestContext, request: DescribeGroupsRequest
) -> DescribeGroupsResponse:
    reports_missing = context.api_version >= MISSING_GROUP_VERSION
    groups = [
        _describe_classic_group(services, group, reports_missing)
        for group in dict.fromkeys(request.groups)
    ]
    if request.include_authorized_operations:
        _add_operations(services, context, groups)
    return DescribeGroupsResponse(groups=groups)


def _add_operations(
    services: BrokerServices,
    context: RequestContext,
    groups: Iterable[DescribedGroup | DescribedConsumerGroup | DescribedShareGroup],
) -> None:
    for group in groups:
        if not group.error_code:
            operations = authorized_operations(
                services, context, AclResourceType.GROUP, group.group_id
            )
            group.authorized_operations = operations


def _describe_classic_group(
    services: BrokerServices, group_id: str, reports_missing: bool
) -> DescribedGroup:
    try:
        group = services.groups.partitions.for_key(group_id).find(group_id, ClassicGroup)
    except ApiError as error:
        if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:
            return DescribedGroup(error_code=error.code, group_id=group_id)
        return DescribedGroup(
            error_code=error.code if reports_missing else ErrorCode.NONE,
            error_message=error.message,
            group_id=group_id,
            group_state=GroupState.DEAD,
        )
    has_protocol = group.state is GroupState.STABLE
    return DescribedGroup(
        group_id=group_id,
        group_state=group.state,
        protocol_type=group.protocol_type or "",
        protocol_data=(group.protocol or "") if has_protocol else "",
        members=[
            DescribedGroupMember(
                member_id=member.member_id,
                group_instance_id=member.instance_id,
                client_id=member.client.client_id,
                client_host=member.client.host,
                member_metadata=member.metadata(group.protocol) if has_protocol else b"",
                member_assignment=member.assignment,
            )
            for member in group.members.values()
        ],
    )


def describe_consumer_groups(
    services: BrokerServices, context: RequestContext, request: ConsumerGroupDescribeRequest
) -> ConsumerGroupDescribeResponse:
    """Describe groups of the consumer protocol (KIP-848)."""
    group_ids = dict.fromkeys(request.group_ids)
    groups = [_describe_consumer_group(services, group_id) for group_id in group_ids]
    if request.include_authorized_operations:
        _add_operations(services, context, groups)
    return ConsumerGroupDescribeResponse(groups=groups)


def _describe_consumer_group(services: BrokerServices, group_id: str) -> DescribedConsumerGroup:
    try:
        if not group_id:
            raise ApiError(ErrorCode.INVALID_GROUP_ID, "the group id must not be empty")
        group = services.groups.partitions.for_key(group_id).find(group_id, ConsumerGroup)
    except ApiError as error:
        return DescribedConsumerGroup(
            error_code=error.code, error_message=error.message, group_id=group_id
        )
    return DescribedConsumerGroup(
        group_id=group_id,
        group_state=group.state,
        group_epoch=group.epoch,
        assignment_epoch=group.assignment_epoch,
        assignor_name=group.assignor,
        members=[
            _describe_consumer(group, member_id, services.image.topics)
            for member_id in group.members
        ],
    )


def _describe_consumer(
    group: ConsumerGroup, member_id: str, topics: TopicsImage
) -> DescribedConsumer:
    member = group.members[member_id]
    current = group.current_assignments[member_id]
    return DescribedConsumer(
        member_id=member_id,
        instance_id=member.instance_id,
        rack_id=member.rack_id,
        member_epoch=current.epoch,
        client_id=member.client_id,
        client_host=member.client_host,
        subscribed_topic_names=member.subscribed_topic_names,
        subscribed_topic_regex=member.subscribed_topic_regex or "",
        assignment=_assignment(current.assigned | current.revoking, topics),
        target_assignment=_assignment(group.targets.get(member_id, NO_PARTITIONS), topics),
        member_type=0 if member.classic_member_metadata else 1,
    )


def describe_share_groups(
    services: BrokerServices, context: RequestContext, request: ShareGroupDescribeRequest
) -> ShareGroupDescribeResponse:
    """Describe share groups (KIP-932)."""
    group_ids = dict.fromkeys(request.group_ids)
    groups = [_describe_share_group(services, group_id) for group_id in group_ids]
    if request.include_authorized_operations:
        _add_operations(services, context, groups)
    return ShareGroupDescribeResponse(groups=groups)


def _describe_share_group(services: BrokerServices, group_id: str) -> DescribedShareGroup:
    try:
        if not group_id:
            raise ApiError(ErrorCode.INVALID_GROUP_ID, "the group id must not be empty")
        group = services.groups.partitions.for_key(group_id).find(group_id, ShareGroup)
    except ApiError as error:
        return DescribedShareGroup(
            error_code=error.code, error_message=error.message, group_id=group_id
        )
    topics = services.image.topics
    return DescribedShareGroup(
        group_id=group_id,
        group_state=group.state,
        group_epoch=group.epoch,
        assignment_epoch=group.epoch,
        assignor_name="simple",
        members=[
            DescribedShareMember(
                member_id=member_id,
                rack_id=group.members[member_id].rack_id,
                member_epoch=group.epoch,
                client_id=group.members[member_id].client_id,
                client_host=group.members[member_id].client_host,
                subscribed_topic_names=group.members[member_id].subscribed_topic_names,
                assignment=ShareAssignment(
                    topic_partitions=[
                        ShareTopicPartitions(
                            topic_id=topic.topic_id,
                            topic_name=topic.topic_name,
                            partitions=topic.partitions,
                        )
                        for topic in _with_topic_names(partitions, topics)
                    ]
                ),
            )
            for member_id, partitions in group.assignment(topics).items()
        ],
    )


def _assignment(partitions: Partitions, topics: TopicsImage) -> Assignment:
    return Assignment(topic_partitions=list(_with_topic_names(partitions, topics)))


def _with_topic_names(partitions: Partitions, topics: TopicsImage) -> Iterable[TopicPartitions]:
    for topic_id, numbers in by_topic(partitions).items():
        topic = topics.by_id.get(TopicId(topic_id))
        if topic is not None:
            yield TopicPartitions(topic_id=topic_id, topic_name=topic.name, partitions=numbers)


async def delete(
    services: BrokerServices, context: RequestContext, request: DeleteGroupsRequest
) -> DeleteGroupsResponse:
    return DeleteGroupsResponse(
        results=[
            DeletableGroupResult(
                group_id=group_id, error_code=await _delete(services, context, group_id)
            )
            for group_id in dict.fromkeys(request.groups_names)
        ]
    )


async def _delete(services: BrokerServices, context: RequestContext, group_id: str) -> ErrorCode:
    try:
        partition = services.groups.partitions.for_key(group_id)
        entry = partition.groups.get(group_id)
        if entry is None or entry.group.members:
            await confirm(services, context, group_id)
            return ErrorCode.GROUP_ID_NOT_FOUND if entry is None else ErrorCode.NON_EMPTY_GROUP
        partition.delete(entry, partition.topic_partitions(entry))
        await partition.wait_until_committed(entry, None)
    except ApiError as error:
        return error.code
    return ErrorCode.NONE


def _hide_members(
    caller: Caller,
    _: object,
    response: ConsumerGroupDescribeResponse | ShareGroupDescribeResponse,
) -> None:
    """Replace a group with an error if it has topics that the user may not see, because the
    members' assignments would reveal them."""
    for group in response.groups:
        names: set[str] = set()
        for member in group.members:
            names.update(member.subscribed_topic_names)
            for assignment in (member.assignment, getattr(member, "target_assignment", None)):
                names.update(
                    topic.topic_name
                    for topic in (assignment.topic_partitions if assignment else ())
                )
        if code := next(filter(None, (caller.check(DESCRIBE, TOPIC, name) for name in names)), 0):
            group.error_code = code
            group.members = []
            group.error_message = "the client is not authorized to describe this group's topics"


APIS = (
    Api(ApiKey.LIST_GROUPS, list_all, Rule(), has_large_responses=True),
    Api(
        ApiKey.DESCRIBE_GROUPS,
        describe,
        Rule(element_checks={"groups": on_name(DESCRIBE, GROUP)}),
        is_divisible=True,
        costly_array="groups",
        has_large_responses=True,
        role=Role.GROUP_COORDINATOR,
    ),
    Api(
        ApiKey.CONSUMER_GROUP_DESCRIBE,
        describe_consumer_groups,
        Rule(element_checks={"group_ids": on_name(DESCRIBE, GROUP)}, hide=_hide_members),
        is_divisible=True,
        costly_array="group_ids",
        has_large_responses=True,
        role=Role.GROUP_COORDINATOR,
    ),
    Api(
        ApiKey.SHARE_GROUP_DESCRIBE,
        describe_share_groups,
        Rule(element_checks={"group_ids": on_name(DESCRIBE, GROUP)}, hide=_hide_members),
        is_divisible=True,
        costly_array="group_ids",
        has_large_responses=True,
        role=Role.GROUP_COORDINATOR,
    ),
    Api(
        ApiKey.DELETE_GROUPS,
        delete,
        Rule(element_checks={"groups_names": on_name(DELETE, GROUP)}),
        is_change=True,
        is_divisible=True,
        costly_array="groups_names",
        role=Role.GROUP_COORDINATOR,
    ),
)
