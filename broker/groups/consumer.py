"""The state machine of a consumer group that uses the new protocol (KIP-848). It does no I/O.

1. When the members, their subscriptions or the subscribed topics change, the group epoch goes up.
2. When the group epoch is ahead of the assignment epoch, the group computes a new *target
   assignment* (see `assignors`).
3. Each heartbeat moves one member a step towards its target. The member first revokes the
   partitions that it must give up. Once it confirms that, it receives its new partitions as their
   previous owners give them up.

The group as a whole never has to stop. A member owns a partition from the moment it is assigned
until the member confirms the revocation or is removed. Members that use the classic protocol can
belong to the same group. They take each step with a JoinGroup request, and their heartbeats return
REBALANCE_IN_PROGRESS when it is time to rejoin.

Source: Kafka's GroupMetadataManager and CurrentAssignmentBuilder.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from copy import copy
from dataclasses import dataclass, replace
from typing import Any
from uuid import UUID

from broker.coordination.memory import ENTRY_BYTES, PARTITION_BYTES
from broker.coordination.result import CoordinatorResult, DelayedResponses, RequestHandle
from broker.groups import topic_patterns
from broker.groups.assignors import ASSIGNORS, NO_PARTITIONS, Partitions, by_topic, metadata_hash
from broker.groups.consumer_records import (
    ASSIGNMENT,
    CURRENT,
    GROUP,
    MEMBER,
    TARGET,
    AssignmentValue,
    ClassicMemberMetadata,
    ClassicProtocol,
    CurrentAssignment,
    GroupValue,
    MemberState,
    MemberValue,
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
from broker.groups.target_assignment import AssignmentInputs, Subscription, TargetAssignments
from broker.groups.topic_patterns import ALL_TOPICS_VISIBLE, TopicPatterns, VisibleTopics
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NEVER_MS, TopicId, TopicIdPartition
from klamm.metadata.image import TopicsImage
from klamm.protocol import consumer_protocol
from klamm.protocol.messages.consumer_group_heartbeat import (
    Assignment,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from klamm.protocol.messages.join_group import JoinGroupRequest, JoinGroupResponse
from klamm.protocol.messages.sync_group import SyncGroupRequest, SyncGroupResponse

JOIN_EPOCH = 0
STATIC_LEAVE_EPOCH = -2
"""The epoch that a static member sends to leave temporarily, for up to its session timeout."""

LARGE_SIZE = 1_000
"""The group size (members plus partitions) above which assignments are rate-limited.

Computing an assignment blocks the event loop for a time that grows with the group's size.
"""
SIZE_PER_MS = 25
"""Limits how often a large group is reassigned, so that the broker has time for other work.

If the group's members and partitions add up to n, it gets a new assignment at most once every
`n / SIZE_PER_MS` milliseconds.
"""

DISTINCT_NAMES_MAX = 40_000
"""The maximum number of distinct topic names across all members, whether or not the topics exist.

An assignment sorts them, and ConsumerGroupDescribe authorizes them, in one step.
"""

INITIAL_ASSIGNMENT = CurrentAssignment()
NO_TOPICS = TopicsImage()

Change = tuple[int, str, object | None]
"""A (record type, member id or "", value) triple. A value of None deletes the record."""


@dataclass(slots=True)
class _LastAssignment:
    """In-memory details of the most recent target assignment computation."""

    topics: TopicsImage = NO_TOPICS
    visible_topics: VisibleTopics = ALL_TOPICS_VISIBLE
    """The topics that the requesting member was authorized to see when the target was computed."""
    is_up_to_date: bool = False
    not_before_ms: int = 0
    """The earliest time at which the assignment may be recomputed."""
    is_revoking: bool = False
    """Whether `revoke_all` is holding back new assignments until every partition is revoked."""


class ConsumerGroup(Group[MemberValue]):
    kind = "consumer"
    record_types = (GROUP, ASSIGNMENT, MEMBER, TARGET, CURRENT)
    protocol_type = consumer_protocol.PROTOCOL_TYPE

    def __init__(self, group_id: str) -> None:
        super().__init__(group_id)
        self.epoch = FIRST_EPOCH
        self.topics_hash = 0
        """A hash of the subscribed topics and their partition counts."""
        self.assignment_epoch = FIRST_EPOCH
        """The group epoch for which the target assignment was computed."""
        self.targets: dict[str, Partitions] = {}
        self.current_assignments: dict[str, CurrentAssignment] = {}
        self._owners: dict[TopicIdPartition, str] = {}

        # The remaining fields are kept only in memory.
        self._session_deadlines: dict[str, int] = {}
        """Each member's deadline for its next heartbeat."""
        self._revocation_deadlines: dict[str, int] = {}
        """Each member's deadline for confirming that it has revoked partitions."""
        self._last_assignment = _LastAssignment()
        self.patterns = TopicPatterns()
        self.target_calculator = TargetAssignments()

    # Persistence.

    def replay(self, key: GroupKey, value: Any) -> None:
        kind = key.record_type
        member_id = key.member_id
        if kind == GROUP:
            group = value or GroupValue(epoch=FIRST_EPOCH)
            self.epoch = group.epoch
            self.topics_hash = group.metadata_hash
        elif kind == ASSIGNMENT:
            self.assignment_epoch = FIRST_EPOCH if value is None else value.assignment_epoch
        elif kind == TARGET:
            _put(self.targets, member_id, value)
        elif kind == CURRENT:
            before = self.current_assignments.get(member_id, INITIAL_ASSIGNMENT)
            after = value or INITIAL_ASSIGNMENT
            for partition in (before.assigned | before.revoking) - after.assigned - after.revoking:
                if self._owners.get(partition) == member_id:
                    del self._owners[partition]
            self._owners |= dict.fromkeys(after.assigned | after.revoking, member_id)
            _put(self.current_assignments, member_id, value)
        elif kind == MEMBER:
            existing = self.members.get(member_id)
            if (
                existing
                and existing.instance_id
                and self.static_members.get(existing.instance_id) == member_id
            ):
                del self.static_members[existing.instance_id]
            if value is not None and value.instance_id is not None:
                self.static_members[value.instance_id] = member_id
            _put(self.members, member_id, value)
            if value is None:
                self._session_deadlines.pop(member_id, None)
                self._revocation_deadlines.pop(member_id, None)

    def tombstones(self) -> list[GroupRecord]:
        kinds = (CURRENT, TARGET, MEMBER)
        member_tombstones = [
            (kind, member_id, None) for member_id in self.members for kind in kinds
        ]
        return self._records([*member_tombstones, (ASSIGNMENT, "", None), (GROUP, "", None)])

    @property
    def has_only_classic_members(self) -> bool:
        members = self.members.values()
        return bool(members) and all(member.classic_member_metadata for member in members)

    def _records(self, changes: Iterable[Change]) -> list[GroupRecord]:
        value_by_key = {GroupKey(kind, self.group_id, name): value for kind, name, value in changes}
        return list(value_by_key.items())

    def with_changes(self, changes: Collection[Change]) -> "ConsumerGroup":
        """Return the group as it would be after `changes`, without modifying this object."""
        if not changes:
            return self
        group = copy(self)
        for name, value in vars(self).items():
            if isinstance(value, dict):
                setattr(group, name, dict(value))
        for record in self._records(changes):
            group.replay(*record)
        return group

    # Lookups.

    @property
    def state(self) -> GroupState:
        if not self.members:
            return GroupState.EMPTY
        if self.epoch > self.assignment_epoch:
            return GroupState.ASSIGNING
        is_done = all(
            current.state is MemberState.STABLE and current.epoch == self.assignment_epoch
            for current in self.current_assignments.values()
        )
        return GroupState.STABLE if is_done else GroupState.RECONCILING

    @property
    def size_bytes(self) -> int:
        return sum(
            ENTRY_BYTES
            + len(member.client_id)
            + len(member_id)
            + len(member.instance_id or "")
            + len(member.rack_id or "")
            + sum(len(topic) + PARTITION_BYTES for topic in member.subscribed_topic_names)
            + sum(len(protocol.metadata) for protocol in _protocols(member))
            + PARTITION_BYTES
            * len(self.current_assignments.get(member_id, INITIAL_ASSIGNMENT).assigned)
            for member_id, member in self.members.items()
        )

    @property
    def assignor(self) -> str:
        """The assignor that most members request. A tie goes to the default assignor."""
        members = self.members.values()
        votes = Counter(member.server_assignor for member in members if member.server_assignor)
        return max(ASSIGNORS, key=votes.__getitem__)

    def subscribed_among(self, topics: set[str]) -> set[str]:
        """Return those of `topics` that any member subscribes to, or all of them while a regular
        expression has yet to be matched, as after a load."""
        patterns = {member.subscribed_topic_regex for member in self.members.values()}
        patterns.discard(None)
        unmatched = patterns - self.patterns.matches(self._last_assignment.visible_topics).keys()
        if unmatched or (patterns and self.patterns.is_pending):
            return topics
        return topics & self._subscribed_names()

    # Requests of the consumer protocol.

    def consumer_heartbeat(
        self, request: ConsumerGroupHeartbeatRequest, client: Client, context: GroupContext
    ) -> CoordinatorResult[ConsumerGroupHeartbeatResponse]:
        """Handle a ConsumerGroupHeartbeat request that has already passed `validate`.

        Raises:
            ApiError: UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID, FENCED_MEMBER_EPOCH,
                UNRELEASED_INSTANCE_ID, GROUP_MAX_SIZE_REACHED, INVALID_REGULAR_EXPRESSION,
                INVALID_REQUEST.
        """
        member_id = request.member_id
        epoch = request.member_epoch
        if epoch < JOIN_EPOCH:
            response = ConsumerGroupHeartbeatResponse(member_id=member_id, member_epoch=epoch)
            return CoordinatorResult(self._leave(member_id, request.instance_id, epoch), response)
        owned = None
        if request.topic_partitions is not None:
            owned = _to_partitions(
                (topic.topic_id, topic.partitions) for topic in request.topic_partitions
            )
        if is_joining := epoch == JOIN_EPOCH:
            known_id, member = self._find_or_create_member(
                member_id, request.instance_id, client, context
            )
        else:
            known_id = member_id
            member = self.member(member_id, request.instance_id)
            _check_epoch(self._current(member_id), epoch, owned)
        self._check_pattern(known_id, request.subscribed_topic_regex)
        member = _apply_heartbeat(member, request)
        records, current = self._advance(
            member_id, known_id, member, owned, context, is_joining=is_joining
        )
        is_full_request = (
            request.rebalance_timeout_ms >= 0 and _has_subscription(request) and owned is not None
        )
        has_new_assignment = is_joining or current.assigned != self._current(member_id).assigned
        response = ConsumerGroupHeartbeatResponse(
            member_id=member_id,
            member_epoch=current.epoch,
            heartbeat_interval_ms=context.limits.heartbeat_interval_ms,
            assignment=_assignment(current.assigned)
            if is_full_request or has_new_assignment
            else None,
        )
        return CoordinatorResult(records, response)

    def _check_member(
        self,
        member_id: str,
        instance_id: str | None,
        epoch: int,
        context: GroupContext,
        partitions: Iterable[TopicIdPartition],
        is_classic_version: bool,
    ) -> None:
        """Check that a member may commit offsets with this epoch.

        The member may not have received its current epoch yet, so an older epoch can be accepted
        (KIP-1251). For example, a member whose epoch is now 6 may commit with epoch 5, but only for
        partitions that it has owned since epoch 5 or earlier.
        """
        member = self.member(member_id, None)
        current = self._current(member_id)
        is_classic = member.classic_member_metadata is not None
        if is_classic_version and not is_classic:
            why = "members using the consumer protocol require a newer version of OffsetCommit"
            raise ApiError(ErrorCode.UNSUPPORTED_VERSION, why)
        if epoch == current.epoch:
            return
        assignment_epochs = [current.assignment_epochs.get(partition) for partition in partitions]
        owned_all = bool(assignment_epochs) and all(
            assignment_epoch and assignment_epoch <= epoch for assignment_epoch in assignment_epochs
        )
        if not owned_all or not JOIN_EPOCH < epoch < current.epoch:
            code = ErrorCode.ILLEGAL_GENERATION if is_classic else ErrorCode.STALE_MEMBER_EPOCH
            raise ApiError(code, f"the member's epoch is {current.epoch}")

    def check_fetch(self, member_id: str, epoch: int) -> None:
        self.check_commit(member_id, None, epoch, GroupContext(0))

    # Requests of the classic protocol.

    def join(
        self,
        request: JoinGroupRequest,
        client: Client,
        handle: RequestHandle,
        context: GroupContext,
        *,
        new_id: str,
        version: int,
    ) -> CoordinatorResult[JoinGroupResponse]:
        """Handle a classic member's JoinGroup request, without waiting for other members."""
        protocols = [
            ClassicProtocol(name=protocol.name, metadata=bytes(protocol.metadata))
            for protocol in request.protocols
        ]
        subscription = None
        if protocols:
            subscription = consumer_protocol.subscription(protocols[0].metadata)
        common = {protocol.name for protocol in protocols}.intersection(
            *(
                {protocol.name for protocol in _protocols(member)}
                for member in self.members.values()
                if member.classic_member_metadata is not None
            )
        )
        if subscription is None or not common or request.protocol_type != self.protocol_type:
            raise ApiError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, "no protocol in common")
        member_id = request.member_id or new_id
        instance_id = request.group_instance_id
        if is_joining := not request.member_id:
            known_id, member = self._find_or_create_member(
                member_id, instance_id, client, context, may_replace=True
            )
        else:
            known_id = member_id
            member = self.member(member_id, instance_id)
        member = replace(
            member,
            rebalance_timeout_ms=max(request.rebalance_timeout_ms, request.session_timeout_ms),
            subscribed_topic_names=sorted(
                set(filter(context.visible_topics.is_visible, subscription.topics))
            ),
            subscribed_topic_regex=None,
            classic_member_metadata=ClassicMemberMetadata(
                session_timeout_ms=request.session_timeout_ms, supported_protocols=protocols
            ),
        )
        owned = to_id_partitions(subscription.owned_partitions, context.topics)
        records, current = self._advance(
            member_id, known_id, member, owned, context, is_joining=is_joining
        )
        response = JoinGroupResponse(
            generation_id=current.epoch,
            protocol_type=self.protocol_type,
            protocol_name=protocols[0].name,
            member_id=member_id,
        )
        return CoordinatorResult(records, response)

    def sync(
        self, request: SyncGroupRequest, handle: RequestHandle, context: GroupContext
    ) -> CoordinatorResult[SyncGroupResponse]:
        member_id = request.member_id
        member, current = self._classic_member(
            member_id, request.group_instance_id, request.generation_id, context
        )
        if self.epoch > current.epoch and current.state is not MemberState.UNREVOKED:
            raise ApiError(ErrorCode.REBALANCE_IN_PROGRESS, "the member's assignment has changed")
        name = next((protocol.name for protocol in _protocols(member)), "")
        if request.protocol_type not in (None, self.protocol_type) or (
            request.protocol_name not in (None, name)
        ):
            raise ApiError(
                ErrorCode.INCONSISTENT_GROUP_PROTOCOL, f"the member's protocol is {name}"
            )
        response = SyncGroupResponse(
            protocol_type=self.protocol_type,
            protocol_name=name,
            assignment=classic_assignment(member, current.assigned, context.topics),
        )
        return CoordinatorResult((), response)

    def heartbeat(
        self, member_id: str, instance_id: str | None, generation: int, context: GroupContext
    ) -> None:
        _, current = self._classic_member(member_id, instance_id, generation, context)
        has_free_partitions = current.state is MemberState.UNRELEASED and any(
            partition not in self._owners
            for partition in self.targets.get(member_id, NO_PARTITIONS) - current.assigned
        )
        if (
            current.epoch < self.epoch
            or current.state is MemberState.UNREVOKED
            or has_free_partitions
        ):
            raise ApiError(ErrorCode.REBALANCE_IN_PROGRESS, "the member's assignment has changed")

    def leave(
        self, member_id: str, instance_id: str | None, context: GroupContext
    ) -> CoordinatorResult[None]:
        if instance_id is not None and not member_id:
            member_id = self.static_members.get(instance_id, "")
        self.member(member_id, instance_id)
        return CoordinatorResult(self._remove([member_id]), None)

    def _classic_member(
        self, member_id: str, instance_id: str | None, generation: int, context: GroupContext
    ) -> tuple[MemberValue, CurrentAssignment]:
        member = self.member(member_id, instance_id)
        current = self._current(member_id)
        if member.classic_member_metadata is None:
            raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"{member_id} uses the consumer protocol")
        if generation != current.epoch:
            raise ApiError(
                ErrorCode.ILLEGAL_GENERATION, f"the current generation is {current.epoch}"
            )
        self._begin_session(member_id, member, context)
        return member, current

    def revoke_all(self, context: GroupContext) -> CoordinatorResult[None]:
        """Make the members revoke all partitions before they get a new assignment, for tests."""
        self._last_assignment.is_revoking = True
        epoch = self.epoch + 1
        changes: list[Change] = [
            (GROUP, "", GroupValue(epoch=epoch + 1, metadata_hash=self.topics_hash)),
            *((TARGET, member_id, NO_PARTITIONS) for member_id in self.members),
            (ASSIGNMENT, "", AssignmentValue(assignment_epoch=epoch)),
        ]
        return CoordinatorResult(self._records(changes), None)

    # Time.

    def resume(self, context: GroupContext) -> None:
        for member_id, member in self.members.items():
            self._begin_session(member_id, member, context)
            if self._current(member_id).revoking:
                self._revocation_deadlines[member_id] = context.now_ms + max(
                    member.rebalance_timeout_ms, 0
                )

    def _begin_session(self, member_id: str, member: MemberValue, context: GroupContext) -> None:
        classic = member.classic_member_metadata
        timeout_ms = context.limits.session_timeout_ms
        self._session_deadlines[member_id] = context.now_ms + (
            classic.session_timeout_ms if classic else timeout_ms
        )

    def _deadline_ms(self, member_id: str) -> int:
        session_deadlines = self._session_deadlines
        revocation_deadlines = self._revocation_deadlines
        return min(
            session_deadlines.get(member_id, NEVER_MS),
            revocation_deadlines.get(member_id, NEVER_MS),
        )

    @property
    def next_deadline_ms(self) -> int:
        return min(map(self._deadline_ms, self.members), default=NEVER_MS)

    def on_timer(self, context: GroupContext) -> CoordinatorResult[None]:
        expired_ids = [
            member_id
            for member_id in self.members
            if self._deadline_ms(member_id) <= context.now_ms
        ]
        return CoordinatorResult(
            self._remove(self._limit_to_one_batch(expired_ids)) if expired_ids else (), None
        )

    def on_written(self, code: ErrorCode, context: GroupContext) -> DelayedResponses:
        if code is not ErrorCode.NONE:  # The write failed, so undo the in-memory changes.
            self._last_assignment.is_up_to_date = False
            self._last_assignment.not_before_ms = 0
            for member_id in self._session_deadlines.keys() - self.members.keys():
                del self._session_deadlines[member_id]
        return ()

    # Decisions.

    def _current(self, member_id: str) -> CurrentAssignment:
        return self.current_assignments.get(member_id, INITIAL_ASSIGNMENT)

    @property
    def _epoch_bump(self) -> Change:
        return GROUP, "", GroupValue(epoch=self.epoch + 1, metadata_hash=self.topics_hash)

    def _check_pattern(self, known_id: str, pattern: str | None) -> None:
        """Check that a member may subscribe to this regular expression, in place of its old one.

        Raises:
            ApiError: INVALID_REGULAR_EXPRESSION if the group already has too many patterns.
        """
        if pattern:
            others = {
                member.subscribed_topic_regex
                for member_id, member in self.members.items()
                if member_id != known_id
            }
            others -= {pattern, None}
            if len(others) >= topic_patterns.PATTERNS_MAX:
                why = (
                    f"the group already has {len(others)} other regular expressions, which is the "
                    "maximum"
                )
                raise ApiError(ErrorCode.INVALID_REGULAR_EXPRESSION, why)

    def _check_names(self, known_id: str, member: MemberValue) -> None:
        """Check that a member's new subscription does not take the group above its limit.

        Raises:
            ApiError: INVALID_REQUEST.
        """
        others = (other for member_id, other in self.members.items() if member_id != known_id)
        names = set[str]().union(*(other.subscribed_topic_names for other in others))
        existing = self.members.get(known_id, MemberValue())
        count = len(names.union(member.subscribed_topic_names))
        if count > DISTINCT_NAMES_MAX and count > len(names.union(existing.subscribed_topic_names)):
            why = (
                f"the members of a group may name at most {DISTINCT_NAMES_MAX} different topics "
                f"together, got {count}"
            )
            raise ApiError(ErrorCode.INVALID_REQUEST, why)

    def _find_or_create_member(
        self,
        member_id: str,
        instance_id: str | None,
        client: Client,
        context: GroupContext,
        *,
        may_replace: bool = False,
    ) -> tuple[str, MemberValue]:
        """Find or create the member for a join request.

        Args:
            may_replace: Let a static member replace its previous process even if that has not
                left. In the classic protocol, static members do not announce that they are leaving.

        Returns:
            The id under which the group currently knows the member, and the member itself. The id
            differs from `member_id` if a static member has restarted.

        Raises:
            ApiError: The group is full, or the instance id is still in use.
        """
        known_id = member_id
        if instance_id is not None:
            known_id = self.static_members.get(instance_id, member_id)
        member = self.members.get(known_id)
        if member is None:
            if len(self.members) >= context.limits.consumer_size_max:
                size_max = context.limits.consumer_size_max
                why = f"the group is full: group.consumer.max.size is {size_max}"
                raise ApiError(ErrorCode.GROUP_MAX_SIZE_REACHED, why)
            member = MemberValue(instance_id=instance_id)
        has_left = may_replace or self._current(known_id).epoch == STATIC_LEAVE_EPOCH
        if known_id != member_id and not has_left:
            raise ApiError(
                ErrorCode.UNRELEASED_INSTANCE_ID,
                f"instance id {instance_id} still belongs to member {known_id}",
            )
        return known_id, replace(
            member,
            client_id=client.client_id,
            client_host=client.host,
            classic_member_metadata=None,
        )

    def _advance(
        self,
        member_id: str,
        known_id: str,
        member: MemberValue,
        owned: Partitions | None,
        context: GroupContext,
        *,
        is_joining: bool,
    ) -> tuple[list[GroupRecord], CurrentAssignment]:
        """Take a member one step towards its target assignment.

        Args:
            known_id: The member's id before this request (see `_find_or_create_member`).
            member: The member's metadata, updated from the request.
            owned: The partitions that the member reports owning, or None if they are unchanged.
            is_joining: Whether the member is joining, and so starts at epoch 0.

        Returns:
            The records to write, and the member's new current assignment.

        Raises:
            ApiError: As `_check_names`.
        """
        existing = self.members.get(known_id)
        names = member.subscribed_topic_names
        if names and (existing is None or names != existing.subscribed_topic_names):
            self._check_names(known_id, member)
        before = self._current(known_id)
        changes: list[Change] = []
        if is_joining:
            before = replace(before, epoch=0, previous_epoch=0, state=MemberState.STABLE)
            changes += [(kind, known_id, None) for kind in (MEMBER, TARGET, CURRENT)]
            changes.append((TARGET, member_id, self.targets.get(known_id, NO_PARTITIONS)))
            changes.append((CURRENT, member_id, before))
        if is_joining or (member is not existing and member != existing):
            changes.append((MEMBER, member_id, member))
            if existing is None or self._needs_assignment(existing, member, changes):
                changes.append(self._epoch_bump)
        group = self.with_changes(changes)
        assignment_changes = group.assign(context)
        group = group.with_changes(assignment_changes)
        changes = [*changes, *assignment_changes]
        after = group.reconcile(member_id, owned)
        self._begin_session(member_id, member, context)
        if after is not before:
            timeout_ms = max(member.rebalance_timeout_ms, 0) if after.revoking else NEVER_MS
            self._revocation_deadlines[member_id] = context.now_ms + timeout_ms
            changes.append((CURRENT, member_id, after))
        return self._records(changes), after

    def _needs_assignment(
        self, before: MemberValue, after: MemberValue, changes: Collection[Change]
    ) -> bool:
        """Whether a member's subscription or the group's assignor has changed (KAFKA-20434)."""
        if _subscription(after) != _subscription(before):
            return True
        requests_other_assignor = after.server_assignor != before.server_assignor
        return requests_other_assignor and self.with_changes(changes).assignor != self.assignor

    def assign(self, context: GroupContext) -> list[Change]:
        """Compute a new target assignment if topics, members or subscriptions have changed.

        For large groups, this is rate-limited (see LARGE_SIZE). A member whose heartbeat comes too
        soon receives the new assignment with a later heartbeat. So does one whose group's
        assignment is computed in a thread (see `target_assignment`).
        """
        last = self._last_assignment
        is_assigned = self.epoch == self.assignment_epoch
        has_same_metadata = (
            context.topics is last.topics
            and context.visible_topics.acls is last.visible_topics.acls
        )
        if (
            has_same_metadata and last.is_up_to_date and is_assigned
        ) or context.now_ms < last.not_before_ms:
            return []
        if last.is_revoking and self._owners:
            return []
        if not self._match_patterns(context.topics):
            return []
        last.is_revoking = False
        last.topics = context.topics
        last.visible_topics = context.visible_topics
        last.is_up_to_date = True
        names = sorted(self._subscribed_names())
        topic_ids = {
            name: topic_id for name in names if (topic_id := context.topics.by_name.get(name))
        }
        counts: dict[UUID, int] = {
            topic_id: len(context.topics.by_id[topic_id].partitions)
            for topic_id in topic_ids.values()
        }
        topics_hash = metadata_hash(counts)
        changes: list[Change] = []
        epoch = self.epoch
        if topics_hash != self.topics_hash:
            epoch += is_assigned
            changes.append((GROUP, "", GroupValue(epoch=epoch, metadata_hash=topics_hash)))
        if epoch == self.assignment_epoch:
            return changes
        size = len(self.members) + sum(counts.values())
        if size > LARGE_SIZE:
            last.not_before_ms = context.now_ms + size // SIZE_PER_MS
        targets = self.target_calculator.get(self._assignment_inputs(topic_ids, counts))
        if targets is None:
            last.is_up_to_date = False
            return changes
        changes += [
            (TARGET, member_id, target)
            for member_id, target in targets.items()
            if target != self.targets.get(member_id)
        ]
        return [*changes, (ASSIGNMENT, "", AssignmentValue(assignment_epoch=epoch))]

    def _assignment_inputs(
        self, topic_ids: Mapping[str, UUID], partition_counts: Mapping[UUID, int]
    ) -> AssignmentInputs:
        # Thousands of members may have the same subscription to thousands of topics.
        subscribers: dict[Subscription, dict[str, str | None]] = {}
        for member_id, member in self.members.items():
            subscribers.setdefault(_subscription(member), {})[member_id] = member.instance_id
        return AssignmentInputs(
            assignor=self.assignor,
            subscribers=subscribers,
            matches=self.patterns.matches(self._last_assignment.visible_topics),
            topic_ids=topic_ids,
            partition_counts=partition_counts,
            previous=dict(self.targets),
        )

    def _match_patterns(self, topics: TopicsImage) -> bool:
        """Match some more topics against the subscribed patterns, and return whether all are done.

        Until matching is complete, the assignment is postponed to a later heartbeat.
        """
        patterns = {member.subscribed_topic_regex for member in self.members.values()}
        self.patterns.update(set(filter(None, patterns)), topics.by_name)
        self.patterns.match_more()
        if self.patterns.is_pending:
            self._last_assignment.is_up_to_date = False
        return not self.patterns.is_pending

    def _subscribed_names(self) -> set[str]:
        """Return the names that any member subscribes to, by name or by a pattern."""
        members = self.members.values()
        matches = self.patterns.matches(self._last_assignment.visible_topics)
        patterns = matches.keys() & {member.subscribed_topic_regex for member in members}
        return set[str]().union(
            *(member.subscribed_topic_names for member in members),
            *(matches[pattern] for pattern in patterns),
        )

    def reconcile(self, member_id: str, owned: Partitions | None) -> CurrentAssignment:
        """Return the member's assignment after one step towards its target (see `_advance`)."""
        current = self._current(member_id)
        target = self.targets.get(member_id, NO_PARTITIONS)
        epoch = current.epoch
        if current.state is MemberState.STABLE and epoch == self.assignment_epoch:
            return current
        if current.state is MemberState.UNREVOKED:
            if owned is None or owned & current.revoking:
                return current
            epoch = min(epoch + 1, self.assignment_epoch)
        kept = current.assigned & target
        revoking = current.assigned - target
        if revoking and (owned is None or owned & revoking):
            return _next_assignment(current, MemberState.UNREVOKED, epoch, kept, revoking)
        allowed_owners = (None, member_id)
        free = {
            partition
            for partition in target - kept
            if self._owners.get(partition) in allowed_owners
        }
        is_done = kept | free == target
        state = MemberState.STABLE if is_done else MemberState.UNRELEASED
        return _next_assignment(current, state, self.assignment_epoch, kept | free, NO_PARTITIONS)

    def _leave(self, member_id: str, instance_id: str | None, epoch: int) -> list[GroupRecord]:
        self.member(member_id, instance_id)
        if epoch != STATIC_LEAVE_EPOCH:
            return self._remove([member_id])
        return self._records([(CURRENT, member_id, replace(self._current(member_id), epoch=epoch))])

    def _remove(self, member_ids: Collection[str]) -> list[GroupRecord]:
        kinds = (MEMBER, TARGET, CURRENT)
        tombstones = [(kind, member_id, None) for kind in kinds for member_id in member_ids]
        return self._records([*tombstones, self._epoch_bump])


def validate(request: ConsumerGroupHeartbeatRequest) -> None:
    """Check a heartbeat's fields.

    Raises:
        ApiError: INVALID_REQUEST, UNSUPPORTED_ASSIGNOR, INVALID_REGULAR_EXPRESSION.
    """
    why = None
    epoch = request.member_epoch
    if not request.member_id.strip():
        why = "MemberId can't be empty."
    elif request.instance_id is not None and not request.instance_id.strip():
        why = "InstanceId can't be empty."
    elif request.rack_id is not None and not request.rack_id.strip():
        why = "RackId can't be empty."
    elif epoch < STATIC_LEAVE_EPOCH:
        why = "MemberEpoch is invalid."
    elif epoch == STATIC_LEAVE_EPOCH and request.instance_id is None:
        why = "InstanceId can't be null."
    elif epoch == JOIN_EPOCH and request.rebalance_timeout_ms == -1:
        why = "RebalanceTimeoutMs must be provided in first request."
    elif epoch == JOIN_EPOCH and (request.topic_partitions is None or request.topic_partitions):
        why = "TopicPartitions must be empty when (re-)joining."
    elif epoch == JOIN_EPOCH and not _has_subscription(request):
        why = "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null."
    if why is not None:
        raise ApiError(ErrorCode.INVALID_REQUEST, why)
    if request.server_assignor is not None and request.server_assignor not in ASSIGNORS:
        supported = ", ".join(ASSIGNORS)
        raise ApiError(
            ErrorCode.UNSUPPORTED_ASSIGNOR,
            f"ServerAssignor {request.server_assignor} is not supported, only {supported}",
        )
    if request.subscribed_topic_regex:
        topic_patterns.compile_and_check(request.subscribed_topic_regex)


def to_id_partitions(
    named_partitions: Iterable[consumer_protocol.TopicPartitions], topics: TopicsImage
) -> Partitions:
    """Convert a classic member's partitions from topic names to ids, skipping unknown topics."""
    ids = ((topics.by_name.get(topic.topic), topic.partitions) for topic in named_partitions)
    return _to_partitions((topic_id, numbers) for topic_id, numbers in ids if topic_id is not None)


def classic_assignment(member: MemberValue, partitions: Partitions, topics: TopicsImage) -> bytes:
    """Encode an assignment in the format that a classic member expects."""
    named_partitions = [
        consumer_protocol.TopicPartitions(
            topic=topics.by_id[TopicId(topic_id)].name, partitions=numbers
        )
        for topic_id, numbers in by_topic(partitions).items()
        if topic_id in topics.by_id
    ]
    subscription_metadata = next((protocol.metadata for protocol in _protocols(member)), b"")
    return consumer_protocol.encode_assignment(named_partitions, subscription_metadata)


def _to_partitions(topics: Iterable[tuple[UUID, Iterable[int]]]) -> Partitions:
    return frozenset((topic_id, number) for topic_id, numbers in topics for number in numbers)


def _put(values: dict[str, Any], name: str, value: Any | None) -> None:
    if value is None:
        values.pop(name, None)
    else:
        values[name] = value


def _protocols(member: MemberValue) -> list[ClassicProtocol]:
    classic = member.classic_member_metadata
    return [] if classic is None else classic.supported_protocols


def _subscription(member: MemberValue) -> Subscription:
    return Subscription(tuple(member.subscribed_topic_names), member.subscribed_topic_regex)


def _has_subscription(request: ConsumerGroupHeartbeatRequest) -> bool:
    return request.subscribed_topic_names is not None or request.subscribed_topic_regex is not None


def _apply_heartbeat(member: MemberValue, request: ConsumerGroupHeartbeatRequest) -> MemberValue:
    """Return the member updated from its heartbeat, in which a null field means "unchanged"."""
    names = request.subscribed_topic_names
    regex = request.subscribed_topic_regex
    sent: dict[str, Any] = {
        "rack_id": request.rack_id,
        "server_assignor": request.server_assignor,
        "rebalance_timeout_ms": max(request.rebalance_timeout_ms, -1),
        "subscribed_topic_names": None if names is None else sorted(set(names)),
        "subscribed_topic_regex": regex,
    }
    changes = {name: value for name, value in sent.items() if value not in (None, -1)}
    if regex == "":
        changes["subscribed_topic_regex"] = None
    return replace(member, **changes) if changes else member


def _next_assignment(
    before: CurrentAssignment,
    state: MemberState,
    epoch: int,
    assigned: Partitions,
    revoking: Partitions,
) -> CurrentAssignment:
    """Return a member's next assignment state, or `before` itself if nothing changes."""
    new_fields = state, epoch, assigned, revoking
    if new_fields == (before.state, before.epoch, before.assigned, before.revoking):
        return before
    return CurrentAssignment(
        epoch=epoch,
        previous_epoch=before.previous_epoch if epoch == before.epoch else before.epoch,
        state=state,
        assigned=assigned,
        revoking=revoking,
        assignment_epochs={
            partition: before.assignment_epochs.get(partition, epoch)
            for partition in assigned | revoking
        },
    )


def _check_epoch(current: CurrentAssignment, epoch: int, owned: Partitions | None) -> None:
    """Raise FENCED_MEMBER_EPOCH unless a heartbeat carries the member's epoch.

    The member's previous epoch is also accepted, because the response with the new epoch may have
    been lost. In that case, the member must not own any partitions outside its assignment.
    """
    missed_response = (
        epoch == current.previous_epoch and owned is not None and owned <= current.assigned
    )
    if epoch != current.epoch and not missed_response:
        raise ApiError(
            ErrorCode.FENCED_MEMBER_EPOCH,
            f"the member epoch is {current.epoch}, not {epoch}: the member must rejoin",
        )


def _assignment(partitions: Partitions) -> Assignment:
    return Assignment(
        topic_partitions=[
            TopicPartitions(topic_id=topic_id, partitions=numbers)
            for topic_id, numbers in by_topic(partitions).items()
        ]
    )
