"""The state machine of a share group (KIP-932). It does no I/O.

    a member joins, leaves or subscribes; a topic changes  ─▶  the group epoch is raised
    a heartbeat with an earlier epoch                      ─▶  the member's partitions at this epoch

Members can share a partition, so no member has to revoke a partition before another receives it.
Assignments are computed from the members and topics, and are not stored.

The group also holds the delivery state that partition leaders save (see `broker/shares`).

Source: Kafka's GroupMetadataManager and ShareCoordinatorShard.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import Any, NoReturn
from uuid import UUID

from broker.coordination.memory import ENTRY_BYTES, PARTITION_BYTES
from broker.coordination.result import CoordinatorResult
from broker.groups.assignors import (
    NO_PARTITIONS,
    Partitions,
    assign_shared,
    by_topic,
    metadata_hash,
)
from broker.groups.group import (
    FIRST_EPOCH,
    Client,
    Group,
    GroupContext,
    GroupKey,
    GroupRecord,
    GroupState,
)
from broker.groups.share_records import (
    GROUP,
    MEMBER,
    SHARE_PARTITION_STATE,
    ShareGroupValue,
    ShareMemberValue,
    SharePartitionStateValue,
    key_of,
    partition_of,
)
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NEVER_MS, TopicId, TopicIdPartition
from klamm.metadata.image import TopicsImage
from klamm.protocol.messages.share_group_heartbeat import (
    Assignment,
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
    TopicPartitions,
)

JOIN_EPOCH = 0
LEAVE_EPOCH = -1

SUBSCRIBED_NAMES_MAX = 40_000
"""The maximum number of topic names across a group's distinct subscriptions, because a heartbeat
computes the assignment from them in one step. Identical subscriptions count only once."""

Members = Mapping[str, ShareMemberValue]


class ShareGroup(Group[ShareMemberValue]):
    kind = protocol_type = "share"
    record_types = (GROUP, MEMBER, SHARE_PARTITION_STATE)
    expires = False

    def __init__(self, group_id: str) -> None:
        super().__init__(group_id)
        self.epoch = FIRST_EPOCH
        self.topics_hash = 0
        self.deliveries: dict[TopicIdPartition, SharePartitionStateValue] = {}

        # The following is not stored.
        self._session_deadlines: dict[str, int] = {}
        """Each member's deadline for its next heartbeat."""
        self._topics: TopicsImage | None = None
        """The image of the topics against which `topics_hash` was last checked."""

    # What is stored.

    def replay(self, key: GroupKey, value: Any) -> None:
        if key.record_type == GROUP:
            group = value or ShareGroupValue(epoch=FIRST_EPOCH)
            self.epoch = group.epoch
            self.topics_hash = group.metadata_hash
            return
        table: dict[Any, Any] = self.members
        name: object = key.member_id
        if key.record_type == SHARE_PARTITION_STATE:
            table = self.deliveries
            name = partition_of(key.member_id)
        if value is not None:
            table[name] = value
        else:
            table.pop(name, None)
            self._session_deadlines.pop(key.member_id, None)

    def tombstones(self) -> list[GroupRecord]:
        return [
            *(self._record(MEMBER, member_id, None) for member_id in self.members),
            *(
                self._record(SHARE_PARTITION_STATE, key_of(partition), None)
                for partition in self.deliveries
            ),
            self._record(GROUP, "", None),
        ]

    def _record(self, kind: int, name: str, value: object) -> GroupRecord:
        return GroupKey(kind, self.group_id, name), value

    # Lookups.

    @property
    def state(self) -> GroupState:
        return GroupState.STABLE if self.members else GroupState.EMPTY

    @property
    def size_bytes(self) -> int:
        batches = sum(len(value.state_batches) for value in self.deliveries.values())
        return (len(self.deliveries) + batches) * PARTITION_BYTES + sum(
            ENTRY_BYTES
            + len(member_id)
            + len(member.rack_id or "")
            + sum(map(len, member.subscribed_topic_names))
            for member_id, member in self.members.items()
        )

    def subscribed_among(self, topics: set[str]) -> set[str]:
        """Return those of `topics` that any member subscribes to."""
        return topics & _subscribed_names(self.members)

    def assignment(self, topics: TopicsImage) -> dict[str, Partitions]:
        """The partitions of each member."""
        return _assignment(self.members, topics)

    # Members.

    def share_heartbeat(
        self, request: ShareGroupHeartbeatRequest, client: Client, context: GroupContext
    ) -> CoordinatorResult[ShareGroupHeartbeatResponse]:
        """ShareGroupHeartbeat: a member joins, continues or leaves. The request has passed
        `validate`.

        Raises:
            ApiError: UNKNOWN_MEMBER_ID, FENCED_MEMBER_EPOCH, GROUP_MAX_SIZE_REACHED,
                INVALID_REQUEST.
        """
        member_id = request.member_id
        epoch = request.member_epoch
        if epoch == LEAVE_EPOCH and member_id in self.members:
            leave_response = ShareGroupHeartbeatResponse(member_id=member_id, member_epoch=epoch)
            return CoordinatorResult(self._remove([member_id]), leave_response)
        existing = self.members.get(member_id)
        if existing is None:
            self._check_join(member_id, epoch, context)
        if epoch > self.epoch:
            why = f"the group epoch is {self.epoch}, not {epoch}: the member must rejoin"
            raise ApiError(ErrorCode.FENCED_MEMBER_EPOCH, why)
        before = existing or ShareMemberValue()
        names = request.subscribed_topic_names
        member = replace(
            before,
            rack_id=before.rack_id if request.rack_id is None else request.rack_id,
            client_id=client.client_id,
            client_host=client.host,
            subscribed_topic_names=(
                before.subscribed_topic_names if names is None else sorted(set(names))
            ),
        )
        members = self.members if member == existing else {**self.members, member_id: member}
        has_new_subscription = (
            existing is None or member.subscribed_topic_names != existing.subscribed_topic_names
        )
        if has_new_subscription:
            _check_subscriptions(members, self.members)
        records = [] if member == existing else [self._record(MEMBER, member_id, member)]
        if has_new_subscription or context.topics is not self._topics:
            records += self._refresh_topics(
                members, context.topics, has_new_subscription=has_new_subscription
            )
        self._session_deadlines[member_id] = (
            context.now_ms + context.limits.share_session_timeout_ms
        )
        group_epoch = next(
            (value.epoch for key, value in records if key.record_type == GROUP), self.epoch
        )
        response = ShareGroupHeartbeatResponse(
            member_id=member_id,
            member_epoch=group_epoch,
            heartbeat_interval_ms=context.limits.share_heartbeat_interval_ms,
        )
        if epoch != group_epoch or names is not None:
            partitions = _assignment(members, context.topics)[member_id]
            response.assignment = Assignment(
                topic_partitions=[
                    TopicPartitions(topic_id=topic_id, partitions=numbers)
                    for topic_id, numbers in by_topic(partitions).items()
                ]
            )
        return CoordinatorResult(records, response)

    def _check_join(self, member_id: str, epoch: int, context: GroupContext) -> None:
        if epoch != JOIN_EPOCH:
            why = f"Member {member_id} is not a member of group {self.group_id}."
            raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, why)
        if len(self.members) >= (size_max := context.limits.share_size_max):
            why = f"The share group has reached its maximum capacity of {size_max} members."
            raise ApiError(ErrorCode.GROUP_MAX_SIZE_REACHED, why)

    def _refresh_topics(
        self, members: Members, topics: TopicsImage, *, has_new_subscription: bool
    ) -> list[GroupRecord]:
        """Bump the epoch if subscriptions or topics have changed, and start reading any partitions
        that are new to the group. New partitions of a known topic are read from the beginning."""
        self._topics = topics
        counts = _partition_counts(members, topics)
        topics_hash = metadata_hash(counts)
        if not has_new_subscription and topics_hash == self.topics_hash:
            return []
        existing = {topic_id for topic_id, _ in self.deliveries}
        new_partition_records = [
            self._record(
                SHARE_PARTITION_STATE,
                key_of((topic_id, index)),
                SharePartitionStateValue(start_offset=0)
                if topic_id in existing
                else SharePartitionStateValue(),
            )
            for topic_id, count in counts.items()
            for index in range(count)
            if (topic_id, index) not in self.deliveries
        ]
        value = ShareGroupValue(epoch=self.epoch + 1, metadata_hash=topics_hash)
        return [*new_partition_records, self._record(GROUP, "", value)]

    def _remove(self, member_ids: Collection[str]) -> list[GroupRecord]:
        value = ShareGroupValue(epoch=self.epoch + 1, metadata_hash=self.topics_hash)
        tombstones = [self._record(MEMBER, member_id, None) for member_id in member_ids]
        return [*tombstones, self._record(GROUP, "", value)]

    # Deliveries.

    def read_deliveries(
        self, partition: TopicIdPartition, leader_epoch: int
    ) -> CoordinatorResult[SharePartitionStateValue]:
        """Return the stored delivery state to a partition leader that is starting to serve the
        group, or that does not know whether its last write was applied. This starts a new state
        epoch, so that earlier writes that are still in flight are rejected.

        Raises:
            ApiError: UNKNOWN_TOPIC_OR_PARTITION, FENCED_LEADER_EPOCH.
        """
        value = self._deliveries(partition, leader_epoch)
        value = replace(value, leader_epoch=leader_epoch, state_epoch=value.state_epoch + 1)
        return CoordinatorResult(
            [self._record(SHARE_PARTITION_STATE, key_of(partition), value)], value
        )

    def write_deliveries(
        self, partition: TopicIdPartition, value: SharePartitionStateValue
    ) -> CoordinatorResult[bool]:
        """Store the delivery state that a partition leader has sent.

        Raises:
            ApiError: As for `read_deliveries`, or FENCED_STATE_EPOCH if the state has since been
                altered or read again.
        """
        existing = self._deliveries(partition, value.leader_epoch)
        if value.state_epoch != existing.state_epoch:
            why = f"the state epoch is {existing.state_epoch}, not {value.state_epoch}"
            raise ApiError(ErrorCode.FENCED_STATE_EPOCH, why)
        return CoordinatorResult(
            [self._record(SHARE_PARTITION_STATE, key_of(partition), value)], response=True
        )

    def _deliveries(
        self, partition: TopicIdPartition, leader_epoch: int
    ) -> SharePartitionStateValue:
        value = self.deliveries.get(partition)
        if value is None:
            why = f"group {self.group_id} does not consume this partition"
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, why)
        if leader_epoch < value.leader_epoch:
            why = f"the group is served by the leader of epoch {value.leader_epoch}"
            raise ApiError(ErrorCode.FENCED_LEADER_EPOCH, why)
        return value

    def alter_offsets(self, offsets: Mapping[TopicIdPartition, int]) -> CoordinatorResult[bool]:
        """Make the group resume at these offsets.

        Raises:
            ApiError: NON_EMPTY_GROUP.
        """
        self.check_empty()
        records = []
        for partition, offset in offsets.items():
            existing = self.deliveries.get(partition, SharePartitionStateValue())
            value = SharePartitionStateValue(
                state_epoch=existing.state_epoch + 1,
                leader_epoch=existing.leader_epoch,
                start_offset=offset,
            )
            records.append(self._record(SHARE_PARTITION_STATE, key_of(partition), value))
        group = ShareGroupValue(epoch=self.epoch, metadata_hash=self.topics_hash)
        return CoordinatorResult([*records, self._record(GROUP, "", group)], response=True)

    def delete_topics(self, topic_ids: Collection[UUID]) -> CoordinatorResult[bool]:
        """Delete the delivery state of these topics."""
        partitions = [partition for partition in self.deliveries if partition[0] in topic_ids]
        records = [
            self._record(SHARE_PARTITION_STATE, key_of(partition), None) for partition in partitions
        ]
        return CoordinatorResult(records, response=True)

    def check_empty(self) -> None:
        """Check that the group has no members.

        Raises:
            ApiError: NON_EMPTY_GROUP.
        """
        if self.members:
            raise ApiError(ErrorCode.NON_EMPTY_GROUP, "The group is not empty.")

    # Time.

    def resume(self, context: GroupContext) -> None:
        deadline_ms = context.now_ms + context.limits.share_session_timeout_ms
        self._session_deadlines = dict.fromkeys(self.members, deadline_ms)

    @property
    def next_deadline_ms(self) -> int:
        return min(
            (self._session_deadlines.get(member_id, NEVER_MS) for member_id in self.members),
            default=NEVER_MS,
        )

    def on_timer(self, context: GroupContext) -> CoordinatorResult[None]:
        expired_ids = [
            member_id
            for member_id in self.members
            if self._session_deadlines.get(member_id, NEVER_MS) <= context.now_ms
        ]
        return CoordinatorResult(
            self._remove(self._limit_to_one_batch(expired_ids)) if expired_ids else (), None
        )

    # Requests for other kinds of groups.

    def join(self, *_: object, **__: object) -> NoReturn:
        raise ApiError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, f"{self.group_id} is a share group")

    def _raise_unknown_member(self, *_: object, **__: object) -> NoReturn:
        raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"Group {self.group_id} not found.")

    sync = heartbeat = leave = _raise_unknown_member

    def _raise_not_consumer_group(self, *_: object, **__: object) -> NoReturn:
        why = f"Group {self.group_id} is not a consumer group."
        raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, why)

    check_commit: Callable[..., None] = _raise_not_consumer_group


def validate(request: ShareGroupHeartbeatRequest) -> None:
    """Check a heartbeat's fields.

    Raises:
        ApiError: INVALID_REQUEST.
    """
    why = None
    if not request.member_id.strip():
        why = "MemberId can't be empty."
    elif not request.group_id.strip():
        why = "GroupId can't be empty."
    elif request.rack_id is not None and not request.rack_id.strip():
        why = "RackId can't be empty."
    elif request.member_epoch == JOIN_EPOCH and not request.subscribed_topic_names:
        why = "SubscribedTopicNames must be set in first request."
    elif request.member_epoch < LEAVE_EPOCH:
        why = "MemberEpoch is invalid."
    if why is not None:
        raise ApiError(ErrorCode.INVALID_REQUEST, why)


def _check_subscriptions(after: Members, before: Members) -> None:
    """Check that a change does not take a group's subscriptions above their limit.

    Raises:
        ApiError: INVALID_REQUEST.
    """
    count = _count_names(after)
    if count > SUBSCRIBED_NAMES_MAX and count > _count_names(before):
        why = (
            f"the different subscriptions of a share group may name at most {SUBSCRIBED_NAMES_MAX} "
            f"topics together, got {count}"
        )
        raise ApiError(ErrorCode.INVALID_REQUEST, why)


def _count_names(members: Members) -> int:
    return sum(map(len, {tuple(member.subscribed_topic_names) for member in members.values()}))


def _subscribed_names(members: Members) -> set[str]:
    return set[str]().union(*(member.subscribed_topic_names for member in members.values()))


def _partition_counts(members: Members, topics: TopicsImage) -> dict[UUID, int]:
    """The numbers of partitions of all subscribed topics."""
    ids = filter(None, map(topics.by_name.get, sorted(_subscribed_names(members))))
    return {topic_id: len(topics.by_id[TopicId(topic_id)].partitions) for topic_id in ids}


def _assignment(members: Members, topics: TopicsImage) -> dict[str, Partitions]:
    # Hundreds of members may have the same subscription to thousands of topics.
    ids_by_subscription: dict[tuple[str, ...], frozenset[UUID]] = {}
    subscribed = {}
    for member_id, member in members.items():
        names = tuple(member.subscribed_topic_names)
        if names not in ids_by_subscription:
            ids_by_subscription[names] = frozenset(filter(None, map(topics.by_name.get, names)))
        subscribed[member_id] = ids_by_subscription[names]
    return dict.fromkeys(members, NO_PARTITIONS) | assign_shared(
        subscribed, _partition_counts(members, topics)
    )
