"""The APIs for committed offsets of consumer groups: OffsetCommit, OffsetFetch and OffsetDelete.

The broker acknowledges a change once it has reached all in-sync replicas of the group's
`__consumer_offsets` partition.
"""

import asyncio
from collections.abc import Awaitable, Hashable, Iterable, Iterator, Mapping, Sequence
from typing import Any
from uuid import UUID

from broker.api.context import AnyResponse, BrokerServices, RequestContext
from broker.api.declaration import (
    DELETE,
    DESCRIBE,
    GROUP,
    READ,
    TOPIC,
    Api,
    Caller,
    Role,
    Rule,
    on_field,
    on_topic,
)
from broker.api.group_confirmation import confirm_read, with_confirmation
from broker.coordination.confirmation import MEMBERSHIP_ERRORS
from broker.coordination.late_requests import LateRequestError
from broker.coordination.record_writer import resolve
from broker.groups.classic import ClassicGroup
from broker.groups.group_partition import GroupEntry, GroupPartition, offsets_bytes
from broker.groups.group_records import NO_EXPIRY, CommittedOffset, TopicIdentity
from broker.groups.share import ShareGroup
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import LOG_START, PartitionKey, TopicId
from klamm.config.keys import LONG_MAX
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)
from klamm.protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
)
from klamm.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
)
from klamm.protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
)
from klamm.protocol.schema import ZERO_UUID

NOTHING_COMMITTED = -1

BATCHED_GROUPS_VERSION = 8
"""The first version in which OffsetFetch can contain several groups (KIP-709)."""

MEMBER_EPOCH_VERSION = 9
"""The first version in which OffsetCommit supports members of the consumer protocol, and may return
GROUP_ID_NOT_FOUND."""

TOPIC_IDS_VERSION = 10
"""The first version in which OffsetCommit and OffsetFetch use topic ids instead of names
(KIP-848)."""

_NO_TOPIC = TopicIdentity(TopicId(ZERO_UUID), LOG_START)
NOT_COMMITTED = CommittedOffset(NOTHING_COMMITTED, -1, "", -1, _NO_TOPIC)

PENDING = CommittedOffset(NOTHING_COMMITTED, -1, "", -1, _NO_TOPIC)
"""Stands for an offset that an open transaction may change (KIP-447)."""

RequestedPartitions = Sequence[tuple[str, Sequence[int]]] | None
"""Topics and their partitions, or None for all that have a committed offset."""


def commit(
    services: BrokerServices, context: RequestContext, request: OffsetCommitRequest
) -> AnyResponse | Awaitable[AnyResponse]:
    """Commit offsets, for a member of the group or for a client that is not one."""
    is_member = request.generation_id_or_member_epoch >= 0
    return (_commit_for_member if is_member else _commit_for_non_member)(services, context, request)


def _commit(
    services: BrokerServices, context: RequestContext, request: OffsetCommitRequest
) -> OffsetCommitResponse | Awaitable[OffsetCommitResponse]:
    topic_results: list[OffsetCommitResponseTopic] = []
    offsets: dict[PartitionKey, CommittedOffset] = {}
    by_id = context.api_version >= TOPIC_IDS_VERSION
    now_ms = services.replicas.data_clock.stamp_ms()
    for topic in request.topics:
        partition_results = []
        name = topic_name_of(services, topic.topic_id) if by_id else topic.name
        identity = topic_identity(services, name)
        for requested in topic.partitions:
            code = commit_error(services, name, requested)
            if name is not None and identity is not None and code is ErrorCode.NONE:
                offset = to_committed_offset(requested, identity, now_ms, request.retention_time_ms)
                offsets[name, requested.partition_index] = offset
            partition_results.append(
                OffsetCommitResponsePartition(
                    partition_index=requested.partition_index, error_code=code
                )
            )
        topic_results.append(
            OffsetCommitResponseTopic(
                name=topic.name, topic_id=topic.topic_id, partitions=partition_results
            )
        )
    response = OffsetCommitResponse(topics=topic_results)
    try:
        epoch = request.generation_id_or_member_epoch
        is_classic_version = context.api_version < MEMBER_EPOCH_VERSION
        partition = check_commit(
            services, request, epoch, offsets, is_classic_version=is_classic_version
        )
    except ApiError as error:
        return _with_error(response, error.code)
    if not offsets:
        return response
    # A client that is no member has no identity, but only one client commits each partition.
    senders = [request.member_id] if request.member_id else offsets
    check_not_late(services, context, partition, request.group_id, offsets, senders)
    future: asyncio.Future[OffsetCommitResponse] = asyncio.get_running_loop().create_future()
    partition.commit(
        request.group_id, offsets, lambda code: resolve(future, _with_error(response, code))
    )
    return future


_commit_for_member = with_confirmation(_commit)
_commit_for_non_member = with_confirmation(_commit, MEMBERSHIP_ERRORS)


def _with_error(response: OffsetCommitResponse, code: ErrorCode) -> OffsetCommitResponse:
    """Set this error code for all partitions that have none yet."""
    if code is not ErrorCode.NONE:
        for topic in response.topics:
            for result in topic.partitions:
                result.error_code = result.error_code or code
    return response


def check_commit(
    services: BrokerServices,
    request: OffsetCommitRequest | TxnOffsetCommitRequest,
    epoch: int,
    offsets: Mapping[PartitionKey, CommittedOffset],
    *,
    in_transaction: bool = False,
    is_classic_version: bool = False,
) -> GroupPartition:
    """Returns the partition to commit to. `epoch` and the last arguments are as in
    `Group.check_commit`.

    Raises:
        ApiError: The member may not commit.
    """
    partition = services.groups.partitions.for_key(request.group_id)
    entry = partition.groups.get(request.group_id)
    if entry is None:
        if epoch >= 0:
            code = (
                ErrorCode.ILLEGAL_GENERATION if is_classic_version else ErrorCode.GROUP_ID_NOT_FOUND
            )
            raise ApiError(code, f"group {request.group_id!r} does not exist")
        entry = GroupEntry(group=ClassicGroup(request.group_id))
    entry.group.check_commit(
        request.member_id,
        request.group_instance_id,
        epoch,
        partition.time_context,
        _with_ids(services, offsets),
        in_transaction=in_transaction,
        is_classic_version=is_classic_version,
    )
    partition.check_topics(entry, offsets, services.image)
    # Until a transaction ends, its offsets are kept beside the ones that they replace.
    added_bytes = offsets_bytes(offsets.values()) if in_transaction else entry.added_bytes(offsets)
    services.groups.reserve_memory(request.group_id, added_bytes)
    return partition


def check_not_late(
    services: BrokerServices,
    context: RequestContext,
    partition: GroupPartition,
    group_id: str,
    offsets: Mapping[PartitionKey, CommittedOffset],
    senders: Iterable[Hashable],
) -> None:
    """Check that a commit cannot undo a later one. Call this just before writing it.

    Raises:
        LateRequestError.
    """
    connection = context.connection.accepted_at
    # Its sender may have continued at another coordinator, whose commits this one has loaded.
    if connection < partition.took_over_at:
        stored = partition.valid_offsets(group_id, services.image, offsets)
        if any(offsets[key].offset < committed.offset for key, committed in stored.items()):
            raise LateRequestError("it lowers an offset, on a connection from before a failover")
    senders_in_group = ((group_id, sender) for sender in senders)
    services.groups.committers.check_and_note(senders_in_group, connection)


def _with_ids(
    services: BrokerServices, partitions: Iterable[PartitionKey]
) -> Iterator[tuple[UUID, int]]:
    """Replace topic names with topic ids."""
    ids = services.image.topics.by_name
    return ((ids.get(name, ZERO_UUID), index) for name, index in partitions)


def commit_error(
    services: BrokerServices,
    topic: str | None,
    requested: OffsetCommitRequestPartition | TxnOffsetCommitRequestPartition,
) -> ErrorCode:
    """Return why an offset cannot be committed, or NONE if it can. `topic` is None if its id is
    unknown."""
    if topic is None:
        return ErrorCode.UNKNOWN_TOPIC_ID
    topic_image = services.image.topics.named(topic)
    if topic_image is None or not 0 <= requested.partition_index < len(topic_image.partitions):
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    if len(requested.committed_metadata or "") > services.config.offset_metadata_max_bytes:
        return ErrorCode.OFFSET_METADATA_TOO_LARGE
    return ErrorCode.NONE


def topic_identity(services: BrokerServices, name: str | None) -> TopicIdentity | None:
    """Return the topic that currently has this name, or None."""
    image = services.image
    topic_id = None if name is None else image.topics.by_name.get(name)
    return None if topic_id is None else TopicIdentity(topic_id, image.provenance.offset)


def to_committed_offset(
    requested: OffsetCommitRequestPartition | TxnOffsetCommitRequestPartition,
    topic: TopicIdentity,
    now_ms: int,
    retention_ms: int = NO_EXPIRY,
) -> CommittedOffset:
    return CommittedOffset(
        offset=requested.committed_offset,
        leader_epoch=requested.committed_leader_epoch,
        metadata=requested.committed_metadata or "",
        commit_ms=now_ms,
        expire_ms=min(now_ms + retention_ms, LONG_MAX) if retention_ms >= 0 else NO_EXPIRY,
        topic=topic,
    )


async def fetch_offsets(
    services: BrokerServices, context: RequestContext, request: OffsetFetchRequest
) -> OffsetFetchResponse:
    """Return committed offsets. An application resumes there, so the coordinator first confirms
    that it has not been replaced.

    Raises:
        ApiError: The request's only group failed, in versions before 8.
    """
    if context.api_version < BATCHED_GROUPS_VERSION:
        await confirm_read(services, context, request.group_id)
        return _fetch(services, context, request)
    failed: dict[str, OffsetFetchResponseGroup] = {}
    for group in request.groups:
        group_id = group.group_id
        try:
            await confirm_read(services, context, group_id)
        except ApiError as error:
            failed[group_id] = OffsetFetchResponseGroup(group_id=group_id, error_code=error.code)
    response = _fetch(services, context, request)
    response.groups = [failed.get(group.group_id, group) for group in response.groups]
    return response


def _fetch(
    services: BrokerServices, context: RequestContext, request: OffsetFetchRequest
) -> OffsetFetchResponse:
    if context.api_version >= BATCHED_GROUPS_VERSION:
        by_id = context.api_version >= TOPIC_IDS_VERSION
        return OffsetFetchResponse(
            groups=[
                _fetch_group(services, group, by_id, request.require_stable)
                for group in {group.group_id: group for group in request.groups}.values()
            ]
        )
    requested_partitions = (
        None
        if request.topics is None
        else [(topic.name, topic.partition_indexes) for topic in request.topics]
    )
    offsets_by_topic = _offsets(
        services, request.group_id, requested_partitions, request.require_stable
    )
    return OffsetFetchResponse(
        topics=[
            OffsetFetchResponseTopic(
                name=name,
                partitions=[
                    OffsetFetchResponsePartition(
                        partition_index=index,
                        committed_offset=offset.offset,
                        committed_leader_epoch=offset.leader_epoch,
                        metadata=offset.metadata,
                        error_code=_error_code_of(offset),
                    )
                    for index, offset in offsets
                ],
            )
            for name, offsets in offsets_by_topic.items()
        ]
    )


def _fetch_group(
    services: BrokerServices, request: OffsetFetchRequestGroup, by_id: bool, require_stable: bool
) -> OffsetFetchResponseGroup:
    topic_ids = services.image.topics.by_name
    unknown: list[OffsetFetchResponseTopics] = []
    requested_partitions: list[tuple[str, Sequence[int]]] = []
    for topic in request.topics or ():
        name = topic_name_of(services, topic.topic_id) if by_id else topic.name
        if name is None:
            unknown.append(_unknown_topic(topic.topic_id, topic.partition_indexes))
        else:
            requested_partitions.append((name, topic.partition_indexes))
    try:
        _check_member(services, request)
        requested = None if request.topics is None else requested_partitions
        offsets_by_topic = _offsets(services, request.group_id, requested, require_stable)
    except ApiError as error:
        return OffsetFetchResponseGroup(group_id=request.group_id, error_code=error.code)
    if by_id:
        offsets_by_topic = {
            name: [(index, _offset_for_topic(offset, topic_ids[name])) for index, offset in offsets]
            for name, offsets in offsets_by_topic.items()
            if name in topic_ids
        }
    return OffsetFetchResponseGroup(
        group_id=request.group_id, topics=[*_topic_results(offsets_by_topic, topic_ids), *unknown]
    )


def _offset_for_topic(offset: CommittedOffset, topic_id: TopicId) -> CommittedOffset:
    """Return the offset, unless it belongs to a later topic with the same name."""
    return offset if offset is PENDING or offset.topic.topic_id == topic_id else NOT_COMMITTED


def _topic_results(
    offsets_by_topic: Mapping[str, list[tuple[int, CommittedOffset]]], ids: Mapping[str, TopicId]
) -> Iterable[OffsetFetchResponseTopics]:
    for name, offsets in offsets_by_topic.items():
        topic_result = OffsetFetchResponseTopics(
            name=name,
            partitions=[
                OffsetFetchResponsePartitions(
                    partition_index=index,
                    committed_offset=offset.offset,
                    committed_leader_epoch=offset.leader_epoch,
                    metadata=offset.metadata,
                    error_code=_error_code_of(offset),
                )
                for index, offset in offsets
            ],
        )
        if name in ids:
            topic_result.topic_id = ids[name]
        yield topic_result


def _error_code_of(offset: CommittedOffset) -> ErrorCode:
    return ErrorCode.UNSTABLE_OFFSET_COMMIT if offset is PENDING else ErrorCode.NONE


def _unknown_topic(topic_id: UUID, partitions: Iterable[int]) -> OffsetFetchResponseTopics:
    return OffsetFetchResponseTopics(
        topic_id=topic_id,
        partitions=[
            OffsetFetchResponsePartitions(
                partition_index=partition,
                committed_offset=NOTHING_COMMITTED,
                metadata="",
                error_code=ErrorCode.UNKNOWN_TOPIC_ID,
            )
            for partition in partitions
        ],
    )


def _check_member(services: BrokerServices, request: OffsetFetchRequestGroup) -> None:
    """If a request of the consumer protocol names a member, it must belong to the group.

    Raises:
        ApiError.
    """
    if request.member_id is None and request.member_epoch < 0:
        return
    partition = services.groups.partitions.for_key(request.group_id)
    if (entry := partition.groups.get(request.group_id)) is not None:
        entry.group.check_fetch(request.member_id or "", request.member_epoch)


def topic_name_of(services: BrokerServices, topic_id: UUID) -> str | None:
    topic = services.image.topics.by_id.get(TopicId(topic_id))
    return None if topic is None else topic.name


def _offsets(
    services: BrokerServices,
    group_id: str,
    requested_partitions: RequestedPartitions,
    require_stable: bool,
) -> dict[str, list[tuple[int, CommittedOffset]]]:
    """Return committed offsets by topic. With `require_stable`, an offset that an open transaction
    may change is returned as PENDING.

    Raises:
        ApiError: This broker does not coordinate the group.
    """
    partition = services.groups.partitions.for_key(group_id)
    keys = (
        None
        if requested_partitions is None
        else [
            (name, partition_index)
            for name, indexes in requested_partitions
            for partition_index in indexes
        ]
    )
    offsets = partition.valid_offsets(group_id, services.image, keys)
    if require_stable:
        offsets |= dict.fromkeys(partition.unstable_partitions(group_id, services.image), PENDING)
    offsets_by_topic: dict[str, list[tuple[int, CommittedOffset]]] = {}
    if requested_partitions is None:
        for (name, index), offset in sorted(offsets.items()):
            offsets_by_topic.setdefault(name, []).append((index, offset))
        return offsets_by_topic
    for name, indexes in requested_partitions:
        offsets_by_topic[name] = [
            (index, offsets.get((name, index), NOT_COMMITTED)) for index in indexes
        ]
    return offsets_by_topic


async def delete_offsets(
    services: BrokerServices, context: RequestContext, request: OffsetDeleteRequest
) -> OffsetDeleteResponse:
    """Delete offsets of topics that no member subscribes to (KIP-496)."""
    to_delete: list[PartitionKey] = []
    topics = []
    try:
        if not request.group_id:
            raise ApiError(ErrorCode.INVALID_GROUP_ID, "the group id must not be empty")
        # An offset that this coordinator does not know needs no record, which would confirm it.
        await confirm_read(services, context, request.group_id)
        partition = services.groups.partitions.for_key(request.group_id)
        entry = partition.groups.get(request.group_id)
        if entry is None or isinstance(entry.group, ShareGroup):
            raise ApiError(
                ErrorCode.GROUP_ID_NOT_FOUND, f"group {request.group_id!r} does not exist"
            )
        subscribed = entry.group.subscribed_among({topic.name for topic in request.topics})
        for topic in request.topics:
            topic_image = services.image.topics.named(topic.name)
            topic_result = OffsetDeleteResponseTopic(name=topic.name)
            for requested in topic.partitions:
                result = OffsetDeleteResponsePartition(partition_index=requested.partition_index)
                if topic_image is None or not 0 <= result.partition_index < len(
                    topic_image.partitions
                ):
                    result.error_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                elif topic.name in subscribed:
                    result.error_code = ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
                else:
                    to_delete.append((topic.name, result.partition_index))
                topic_result.partitions.append(result)
            topics.append(topic_result)
        if to_delete:
            partition.delete(entry, to_delete, keeps_group=True)
            await partition.wait_until_committed(entry, None)
    except ApiError as error:
        return OffsetDeleteResponse(error_code=error.code)
    return OffsetDeleteResponse(topics=topics)


def _may_fetch(caller: Caller, request: OffsetFetchRequest) -> ErrorCode:
    """Authorize requests up to version 7, which contain a single group."""
    return ErrorCode.NONE if request.groups else caller.check(DESCRIBE, GROUP, request.group_id)


def _hide_offsets(caller: Caller, request: OffsetFetchRequest, response: Any) -> None:
    """Hide topics that the user may not see. They are omitted if all of a group's offsets were
    requested, and get an error if they were requested by name."""
    requested = {group.group_id: group.topics for group in request.groups}
    for group in (response, *response.groups):
        wants_all = requested.get(getattr(group, "group_id", ""), request.topics) is None
        visible = []
        # A topic without a name has an unknown id, and already has an error.
        for topic in group.topics:
            if topic.name and (code := caller.check(DESCRIBE, TOPIC, topic.name)):
                if wants_all:
                    continue
                for result in topic.partitions:
                    result.committed_offset = result.committed_leader_epoch = -1
                    result.metadata = ""
                    result.error_code = code
            visible.append(topic)
        group.topics = visible


APIS = (
    Api(
        ApiKey.OFFSET_COMMIT,
        commit,
        Rule(on_field(READ, GROUP, "group_id"), element_checks={"topics": on_topic(READ)}),
        is_change=True,
        is_divisible=True,
        role=Role.GROUP_COORDINATOR,
    ),
    Api(
        ApiKey.OFFSET_FETCH,
        fetch_offsets,
        Rule(_may_fetch, {"groups": on_field(DESCRIBE, GROUP, "group_id")}, _hide_offsets),
        is_divisible=True,
        costly_array="groups",
        merges_repetitions=True,
        role=Role.GROUP_COORDINATOR,
    ),
    Api(
        ApiKey.OFFSET_DELETE,
        with_confirmation(delete_offsets),
        Rule(on_field(DELETE, GROUP, "group_id"), element_checks={"topics": on_topic(READ)}),
        is_change=True,
        is_divisible=True,
        role=Role.GROUP_COORDINATOR,
    ),
)
