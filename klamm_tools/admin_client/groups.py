"""Lists, describes and changes consumer groups, in the classic and in the consumer protocol.

Every function can raise the same errors as `KafkaClient.any`, and raises ApiError if the broker
rejects the request. If the group's coordinator is still loading, the function waits for it.
"""

import asyncio
import re
from collections.abc import Callable, Collection, Container, Iterable, Mapping
from typing import NamedTuple

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicPartition
from klamm.protocol import consumer_protocol
from klamm.protocol.api import Request, Response
from klamm.protocol.messages import consumer_group_describe, describe_groups
from klamm.protocol.messages.consumer_group_describe import ConsumerGroupDescribeRequest
from klamm.protocol.messages.delete_groups import DeleteGroupsRequest
from klamm.protocol.messages.describe_groups import DescribeGroupsRequest
from klamm.protocol.messages.list_groups import ListedGroup, ListGroupsRequest
from klamm.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from klamm.protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
)
from klamm.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
)
from klamm_tools.admin_client import offsets, records
from klamm_tools.admin_client.kafka_client import (
    RETRY_PAUSE_S,
    Coordinator,
    CoordinatorType,
    KafkaClient,
    Result,
    ResultT,
    by_partition,
    by_topic,
    check,
    error_in,
    error_of,
    value_of,
)
from klamm_tools.admin_client.offsets import Timestamp

DEAD = "Dead"
PREPARING_REBALANCE = "PreparingRebalance"
COMPLETING_REBALANCE = "CompletingRebalance"

LAST_VERSION_WITH_TOPIC_NAMES = 9
"""The last version of OffsetFetch and OffsetCommit that has topic names. Later ones have ids, which
a client would have to look up."""

_CONSUMER_PROTOCOL_MEMBER = 1
"""The type of members that use the consumer protocol (KIP-848)."""

_NO_SUCH_TOPIC = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.INVALID_TOPIC_EXCEPTION)

OFFSETS_OF_GROUPS_MAX = 200
"""The groups in one request that reads or deletes their offsets. Each may have thousands."""

MARKER_LAG_MAX = 10
"""A lag up to this size is checked for transaction markers, which takes a Fetch."""


class Member(NamedTuple):
    id: str
    instance_id: str | None
    client_id: str
    host: str
    partitions: list[TopicPartition]
    target: list[TopicPartition]
    """The partitions that the member will have. Only in the consumer protocol."""
    epoch: int | None = None
    """None in the classic protocol."""
    is_upgraded: bool | None = None
    """Whether it uses the consumer protocol. None: the broker does not say."""
    topics: tuple[str, ...] = ()
    """The subscribed topics. Brokers omit them while a classic group rebalances."""
    pattern: str = ""
    """A regular expression for more subscribed topics. Only in the consumer protocol."""


class Group(NamedTuple):
    name: str
    state: str
    """Stable, Empty, PreparingRebalance, CompletingRebalance, Assigning, Reconciling or Dead."""
    coordinator: Coordinator
    assignor: str
    members: list[Member]
    epoch: int | None = None
    """None in the classic protocol."""
    target_epoch: int | None = None


class CommittedOffset(NamedTuple):
    offset: int
    leader_epoch: int | None


class Position(NamedTuple):
    """The committed offset of a group in a partition, and the member that reads it."""

    topic: str
    partition: int
    committed: int | None
    leader_epoch: int | None
    """The leader epoch of the last consumed record, if the client committed it."""
    start: int | None
    end: int | None
    member: Member | None

    @property
    def lag(self) -> int | None:
        """As `unread`; None without a committed offset or a log."""
        return None if self.committed is None or self.end is None else self.unread

    @property
    def unread(self) -> int:
        """The number of records after the committed offset, or of all records if there is none.
        Deleted records are not counted, because no member can read them."""
        return max(0, (self.end or 0) - max(self.committed or 0, self.start or 0))


def snake_case(state: str) -> str:
    """Convert a group's state to the form that Klamm and librdkafka use, such as
    "preparing_rebalancing"."""
    return re.sub(r"\B(?=[A-Z])", "_", state).lower().replace("rebalance", "rebalancing")


async def list_groups(
    client: KafkaClient,
    states: Iterable[str] = (),
    types: Iterable[str] = (),
    *,
    protocols: Container[str] | None = (consumer_protocol.PROTOCOL_TYPE, ""),
) -> list[ListedGroup]:
    """List consumer groups by name, optionally only those in these states and of these types.
    `protocols` selects other protocol types, and None selects groups of all kinds."""
    request = ListGroupsRequest(states_filter=list(states), types_filter=list(types))
    while True:
        listed_groups = []
        try:
            for response in (await client.send_to_all(lambda _: request)).values():
                check(response)
                listed_groups += response.groups
        except ApiError as error:
            if error.code not in (
                ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
                ErrorCode.COORDINATOR_NOT_AVAILABLE,
            ):
                raise
            client.retry_reason = str(error)
        else:
            # A broker that is cut off from the controllers still lists the groups that it has lost.
            by_name = {
                group.group_id: group
                for group in listed_groups
                if protocols is None or group.protocol_type in protocols
            }
            return [by_name[name] for name in sorted(by_name)]
        await asyncio.sleep(RETRY_PAUSE_S)


async def describe(client: KafkaClient, name: str) -> Group:
    """The state and the members of a group.

    Raises:
        ApiError: The group does not exist (GROUP_ID_NOT_FOUND).
    """
    return value_of((await describe_all(client, [name]))[name])


async def describe_all(client: KafkaClient, names: Collection[str]) -> dict[str, Group | ApiError]:
    """As `describe`, with a result or an error for each group."""
    groups: dict[str, Group | ApiError] = {}
    for part in client.job.parts(names, "describing groups"):
        groups |= await _describe(client, part)
    return groups


async def _describe(client: KafkaClient, names: list[str]) -> dict[str, Group | ApiError]:
    groups: dict[str, Group | ApiError] = {}
    results = await _send_all(
        client,
        [name for name in names if name],  # Only a classic group can have an empty id.
        lambda batch: ConsumerGroupDescribeRequest(group_ids=batch),
        lambda response, _: {group.group_id: group for group in response.groups},
    )
    for name, group in results.items():
        if not isinstance(group, ApiError):
            groups[name] = Group(
                name,
                group.group_state,
                await client.coordinator(CoordinatorType.GROUP, name),
                group.assignor_name,
                [_member(member) for member in group.members],
                group.group_epoch,
                group.assignment_epoch,
            )
        elif group.code not in (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNSUPPORTED_VERSION):
            groups[name] = group
    classic_results = await _send_all(
        client,
        [name for name in names if name not in groups],
        lambda batch: DescribeGroupsRequest(groups=batch),
        lambda response, _: {group.group_id: group for group in response.groups},
    )
    for name, classic in classic_results.items():
        if isinstance(classic, ApiError):
            groups[name] = classic
        else:
            groups[name] = Group(
                name,
                classic.group_state,
                await client.coordinator(CoordinatorType.GROUP, name),
                classic.protocol_data,
                [_classic_member(member) for member in classic.members],
            )
    return groups


def _member(member: consumer_group_describe.Member) -> Member:
    def partitions_of(assignment: consumer_group_describe.Assignment) -> list[TopicPartition]:
        return [
            TopicPartition(topic.topic_name, partition)
            for topic in assignment.topic_partitions
            for partition in topic.partitions
        ]

    return Member(
        member.member_id,
        member.instance_id,
        member.client_id,
        member.client_host,
        partitions_of(member.assignment),
        partitions_of(member.target_assignment),
        member.member_epoch,
        None if member.member_type < 0 else member.member_type == _CONSUMER_PROTOCOL_MEMBER,
        tuple(member.subscribed_topic_names),
        member.subscribed_topic_regex or "",
    )


def _classic_member(described_member: describe_groups.DescribedGroupMember) -> Member:
    assigned = consumer_protocol.assignment(bytes(described_member.member_assignment))
    partitions = [
        TopicPartition(topic.topic, partition)
        for topic in assigned
        for partition in topic.partitions
    ]
    member = Member(
        described_member.member_id,
        described_member.group_instance_id,
        described_member.client_id,
        described_member.client_host,
        partitions,
        [],
    )
    subscription = consumer_protocol.subscription(bytes(described_member.member_metadata))
    return member._replace(topics=tuple(subscription.topics if subscription else ()))


async def fetch_offsets(client: KafkaClient, name: str) -> dict[TopicPartition, CommittedOffset]:
    """The committed offsets of a group; none if there is no such group."""
    return value_of((await fetch_all_offsets(client, [name]))[name])


async def fetch_all_offsets(
    client: KafkaClient, names: Collection[str]
) -> dict[str, dict[TopicPartition, CommittedOffset] | ApiError]:
    """As `fetch_offsets`, with a result or an error for each group."""

    def request(batch: list[str]) -> OffsetFetchRequest:
        requested = [OffsetFetchRequestGroup(group_id=name) for name in batch]
        return OffsetFetchRequest(group_id=batch[0], groups=requested)

    return {
        name: result if isinstance(result, ApiError) else _committed_offsets(result)
        for part in client.job.parts(names, "reading the offsets of groups", OFFSETS_OF_GROUPS_MAX)
        for name, result in (await _send_all(client, part, request, _offsets_by_group)).items()
    }


def _committed_offsets(
    group: OffsetFetchResponse | OffsetFetchResponseGroup,
) -> dict[TopicPartition, CommittedOffset] | ApiError:
    committed_offsets = {}
    for topic in group.topics:
        for partition in topic.partitions:
            if error := error_in(partition):
                return error
            if partition.committed_offset >= 0:
                epoch = partition.committed_leader_epoch
                topic_partition = TopicPartition(topic.name, partition.partition_index)
                committed_offsets[topic_partition] = CommittedOffset(
                    partition.committed_offset, None if epoch < 0 else epoch
                )
    return committed_offsets


async def progress(
    client: KafkaClient, name: str, *, waits: bool = True
) -> tuple[Group, list[Position]]:
    """Return a group, and a position for each of its committed or assigned partitions. With
    `waits`, wait for leaderless partitions; otherwise they have no start or end offset. Neither do
    partitions that do not exist.

    Raises:
        ApiError: GROUP_ID_NOT_FOUND, or an error in one of the partitions.
    """
    return value_of((await progress_of_all(client, [name], waits=waits))[name])


async def progress_of_all(
    client: KafkaClient, names: Collection[str], *, waits: bool = True
) -> dict[str, tuple[Group, list[Position]] | ApiError]:
    """As `progress`, with a result or an error for each group. Each partition is looked up once."""
    groups = await describe_all(client, names)
    found = {name: group for name, group in groups.items() if isinstance(group, Group)}
    committed = await fetch_all_offsets(client, found)
    partitions = {partition for group in found.values() for partition in _owners(group)}
    partitions.update(*(known for known in committed.values() if not isinstance(known, ApiError)))
    existing, topic_errors = await _existing_partitions(client, partitions)
    starts = await offsets.find_with_errors(client, existing, Timestamp.EARLIEST, waits=waits)
    ends = await offsets.find_with_errors(client, existing, Timestamp.LATEST, waits=waits)

    def progress_of(name: str) -> tuple[Group, list[Position]]:
        group = value_of(groups[name])
        committed_offsets = value_of(committed[name])
        # Brokers before Kafka 4.0 describe every group.
        if group.state == DEAD and not committed_offsets:
            raise error_of(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {name} not found.")
        owners = _owners(group)
        positions = []
        for partition in sorted({*committed_offsets, *owners}):
            if partition.topic in topic_errors:
                raise topic_errors[partition.topic]
            offset, epoch = committed_offsets.get(partition, (None, None))
            start = value_of(starts[partition]) if partition in starts else None
            end = value_of(ends[partition]) if partition in ends else None
            positions.append(Position(*partition, offset, epoch, start, end, owners.get(partition)))
        return group, positions

    results: dict[str, tuple[Group, list[Position]] | ApiError] = {}
    for name in names:
        try:
            results[name] = progress_of(name)
        except ApiError as error:
            results[name] = error
    return results


def _owners(group: Group) -> dict[TopicPartition, Member]:
    return {partition: member for member in group.members for partition in member.partitions}


async def _existing_partitions(
    client: KafkaClient, partitions: Collection[TopicPartition]
) -> tuple[set[TopicPartition], dict[str | None, ApiError]]:
    """Return those of these partitions that exist, and the errors of topics that cannot be
    described for another reason. The leader of a classic group can assign anything, and the
    assignment stays for a while after a topic is deleted."""
    if not partitions:
        return set(), {}
    topics = (await client.metadata(by_topic(partitions))).topics
    errors = {
        topic.name: error_of(topic.error_code)
        for topic in topics
        if topic.error_code and topic.error_code not in _NO_SUCH_TOPIC
    }
    return by_partition(topics).keys() & partitions, errors


async def backlog(client: KafkaClient, name: str) -> tuple[Group, int]:
    """A group, and the number of records that it has left to read in `topics_to_read`, and in other
    partitions with a committed offset. Raises the errors of `progress`."""
    group, positions = await progress(client, name)
    topics = [topic for topic in (await client.metadata()).topics if not topic.is_internal]
    topic_names = topics_to_read(
        group,
        committed={position.topic for position in positions if position.committed is not None},
        existing={str(topic.name) for topic in topics},
    )
    uncommitted_partitions = by_partition(
        topic for topic in topics if topic.name in topic_names
    ).keys() - {(position.topic, position.partition) for position in positions}
    starts = await offsets.find(client, uncommitted_partitions, Timestamp.EARLIEST)
    ends = await offsets.find(client, uncommitted_partitions, Timestamp.LATEST)
    unread = sum(ends[partition] - starts[partition] for partition in uncommitted_partitions)
    for position in positions:
        unread += 0 if await _has_only_markers(client, position) else position.unread
    return group, unread


async def _has_only_markers(client: KafkaClient, position: Position) -> bool:
    """Whether only transaction markers follow a committed offset. Most consumers never commit past
    such a marker, because they never see it."""
    if position.committed is None or not 0 < position.unread <= MARKER_LAG_MAX:
        return False
    start = {position.partition: position.committed}
    visible_records, ends = await records.read(client, position.topic, start, 1)
    return not visible_records and ends[position.partition] >= (position.end or 0)


def topics_to_read(group: Group, *, committed: set[str], existing: set[str]) -> set[str]:
    """The existing topics that a group reads, or all of them if that is unknown.

    It is unknown while a classic group rebalances, and for a group with no members or offsets, such
    as between its first member's first two JoinGroup requests.

    Args:
        committed: The topics in which the group has committed offsets.
        existing: All topics except the internal ones.
    """
    if not group.members:
        return committed & existing if committed else existing
    if group.state in (PREPARING_REBALANCE, COMPLETING_REBALANCE):
        return existing
    names = {topic for member in group.members for topic in member.topics}
    for pattern in {member.pattern for member in group.members} - {""}:
        import re2  # Here, so that other commands start sooner.

        names.update(filter(re2.compile(pattern).fullmatch, existing))
    return names & existing


async def commit(client: KafkaClient, name: str, new_offsets: Mapping[TopicPartition, int]) -> None:
    """Commit these offsets for a group, which must have no members. It need not exist."""
    topics = [
        OffsetCommitRequestTopic(
            name=topic,
            partitions=[
                OffsetCommitRequestPartition(
                    partition_index=partition,
                    committed_offset=new_offsets[TopicPartition(topic, partition)],
                    committed_metadata="",
                )
                for partition in partitions
            ],
        )
        for topic, partitions in by_topic(new_offsets).items()
    ]
    if topics:
        request = OffsetCommitRequest(group_id=name, topics=topics)
        await _send(client, name, request, _first_failed_partition)


async def delete(client: KafkaClient, name: str) -> None:
    """Delete a group with its offsets. It must have no members."""
    if errors := await delete_all(client, [name]):
        raise errors[name]


async def delete_all(client: KafkaClient, names: Iterable[str]) -> dict[str, ApiError]:
    """As `delete`. Returns the errors of the groups that were not deleted."""
    errors: dict[str, ApiError] = {}
    for part in client.job.parts(names, "deleting groups", OFFSETS_OF_GROUPS_MAX):
        results = await client.send_to_coordinators(
            CoordinatorType.GROUP,
            part,
            lambda batch: DeleteGroupsRequest(groups_names=batch),
            lambda response, _: {result.group_id: result for result in response.results},
            on_result=client.job.record,
        )
        for name in part:
            if isinstance(error := results[name], ApiError):
                errors[name] = error
                client.job.record(name, error)
    return errors


async def delete_offsets(
    client: KafkaClient, name: str, partitions: Collection[TopicPartition]
) -> dict[TopicPartition, ApiError | None]:
    """Delete committed offsets, and return the error of each partition that has one."""
    topics = [
        OffsetDeleteRequestTopic(
            name=topic,
            partitions=[OffsetDeleteRequestPartition(partition_index=index) for index in indexes],
        )
        for topic, indexes in by_topic(partitions).items()
    ]
    request = OffsetDeleteRequest(group_id=name, topics=topics)
    result = await _send(client, name, request, lambda response: response)
    return {
        partition: error_of(partition_response.error_code)
        if partition_response.error_code
        else None
        for partition, partition_response in by_partition(result.topics).items()
    }


async def _send(
    client: KafkaClient,
    name: str,
    request: Request[Response],
    result_of: Callable[[Response], ResultT],
) -> ResultT:
    """Send a request to the group's coordinator (see `KafkaClient.send_to_coordinator`)."""
    coordinator_type = CoordinatorType.GROUP
    return await client.send_to_coordinator(
        coordinator_type, name, request, result_of, version_max=LAST_VERSION_WITH_TOPIC_NAMES
    )


async def _send_all(
    client: KafkaClient,
    names: Collection[str],
    request: Callable[[list[str]], Request[Response]],
    results_of: Callable[[Response, list[str]], Mapping[str, ResultT]],
) -> dict[str, ResultT | ApiError]:
    """See `KafkaClient.send_to_coordinators`."""
    return await client.send_to_coordinators(
        CoordinatorType.GROUP, names, request, results_of, version_max=LAST_VERSION_WITH_TOPIC_NAMES
    )


def _offsets_by_group(
    response: OffsetFetchResponse, names: list[str]
) -> Mapping[str, OffsetFetchResponse | OffsetFetchResponseGroup]:
    """Up to version 7, the response itself is about the first group. From 8 on, it has `groups`."""
    return {group.group_id: group for group in response.groups} or {names[0]: response}


def _first_failed_partition(response: OffsetCommitResponse) -> Result:
    """Return a partition with an error, if there is one."""
    results = list(by_partition(response.topics).values())
    return next((result for result in results if result.error_code), results[0])
