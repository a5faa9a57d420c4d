"""The state machine of a consumer group that uses the classic protocol. It does no I/O.

                   all have joined, or timeout                the leader's assignment is stored
    PreparingRebalance ───────────────▶ CompletingRebalance ───────────────▶ Stable
      ▲    ▲                                    │                               │
      │    └──────── join, leave, expiry ───────┴───────────────────────────────┘
    Empty (initially, and after the last member leaves)

JoinGroup and SyncGroup requests usually have to wait for other members. The caller passes a
*handle* with each request, which is an opaque object that identifies it. When the wait ends, the
result's `delayed_responses` pair each handle with its response.

Each rebalance starts a new *generation* of the group. The group is written to the log once per
generation, together with its assignments. New members are not stored before that, so they must
rejoin if the coordinator moves during a rebalance.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

from broker.coordination.memory import ENTRY_BYTES
from broker.coordination.result import CoordinatorResult, DelayedResponses, RequestHandle
from broker.groups.group import Client, Group, GroupContext, GroupKey, GroupRecord, GroupState
from broker.groups.group_records import CLASSIC_GROUP, ClassicGroupValue, ClassicMemberValue
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NEVER_MS
from klamm.protocol.consumer_protocol import assignment, encode_assignment, subscribed_topics
from klamm.protocol.messages.join_group import (
    JoinGroupRequest,
    JoinGroupResponse,
    JoinGroupResponseMember,
)
from klamm.protocol.messages.sync_group import SyncGroupRequest, SyncGroupResponse

ID_REQUIRED_VERSION = 4
"""The first JoinGroup version in which a new member must rejoin with an assigned id (KIP-394).

This way, a client that never receives the first response does not leave an orphaned member.
"""
SKIP_ASSIGNMENT_VERSION = 9
"""The first JoinGroup version that can tell a returning leader to skip assignment (KIP-814)."""

ELEMENTS_READ_MAX = 200_000
"""How many topics and partitions the coordinator reads from a group's subscriptions in one step.

Each member may send a megabyte, so parsing them all could take many seconds. A group with so many
elements is about as large as the default of `message.max.bytes` allows, or larger.
"""


@dataclass(slots=True, kw_only=True, eq=False)
class Member:
    """A member of the group."""

    member_id: str
    instance_id: str | None
    """The id of a static member, which can restart without causing a rebalance (KIP-345)."""
    client: Client
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocols: tuple[tuple[str, bytes], ...]
    """The (assignor name, metadata) pairs that the member supports, in order of preference."""
    assignment: bytes = b""
    pending_join: RequestHandle | None = None
    """The member's pending JoinGroup request."""
    pending_sync: RequestHandle | None = None
    """The member's pending SyncGroup request."""
    must_sync: bool = False
    """Whether the member has joined this generation but has not sent SyncGroup yet."""
    deadline_ms: int = NEVER_MS
    """When the member's session expires. It does not expire while a request is pending."""

    @property
    def metadata_bytes(self) -> int:
        return sum(len(name) + len(data) for name, data in self.protocols)

    def metadata(self, protocol: str | None) -> bytes:
        return next((data for name, data in self.protocols if name == protocol), b"")


class ClassicGroup(Group[Member]):
    kind = "classic"
    record_types = (CLASSIC_GROUP,)

    def __init__(self, group_id: str) -> None:
        """Create an empty group. `members` is kept in the order in which they joined."""
        super().__init__(group_id)
        self.state = GroupState.EMPTY
        self.protocol_type: str | None = None
        self.protocol: str | None = None
        self.generation = 0
        self.leader: str | None = None
        self._pending_members: dict[str, int] = {}
        """The expiry time of each member id that was issued but not yet used (KIP-394)."""
        self._phase_end_ms = NEVER_MS
        """When the rebalance stops waiting for missing JoinGroup or SyncGroup requests."""
        self._extension_ms = 0
        """How much longer the initial rebalance may be extended while members keep joining."""
        self._has_grown = False
        """Whether a member has joined since the initial rebalance began or was last extended."""
        self._assigns_nothing = False
        """Whether the next generation gets an empty assignment (see `revoke_all`)."""
        self._records: list[GroupRecord] = []
        """The records collected so far for the current operation's result."""
        self._delayed_responses: list[
            tuple[RequestHandle, JoinGroupResponse | SyncGroupResponse]
        ] = []

    def _take_result(self) -> CoordinatorResult[None]:
        result = CoordinatorResult(self._records, None, self._delayed_responses)
        self._records = []
        self._delayed_responses = []
        return result

    # Persistence.

    def replay(self, key: GroupKey, value: ClassicGroupValue | None) -> None:
        if value is None:
            return  # The group was deleted. A new object is created if it comes back.
        self.protocol_type = value.protocol_type or None
        self.protocol = value.protocol
        self.generation = value.generation
        self.leader = value.leader
        self.state_since_ms = value.current_state_timestamp
        previous_members = self.members
        self.members = {}
        self.static_members = {}
        for stored in value.members:
            member = previous_members.get(stored.member_id) or _restore_member(
                stored, value.protocol or ""
            )
            member.assignment = stored.assignment
            self.members[member.member_id] = member
            if member.instance_id is not None:
                self.static_members[member.instance_id] = member.member_id
        self.state = GroupState.STABLE if self.members else GroupState.EMPTY
        self._phase_end_ms = NEVER_MS

    def tombstones(self) -> list[GroupRecord]:
        return [(GroupKey(CLASSIC_GROUP, self.group_id), None)]

    def record(
        self, context: GroupContext, assignments: Mapping[str, bytes] | None = None
    ) -> GroupRecord:
        """Build the record that stores this group, by default with its current assignments."""
        members = [
            ClassicMemberValue(
                member_id=member.member_id,
                group_instance_id=member.instance_id,
                client_id=member.client.client_id,
                client_host=member.client.host,
                rebalance_timeout=member.rebalance_timeout_ms,
                session_timeout=member.session_timeout_ms,
                subscription=member.metadata(self.protocol),
                assignment=member.assignment
                if assignments is None
                else assignments.get(member.member_id, b""),
            )
            for member in self.members.values()
        ]
        value = ClassicGroupValue(
            protocol_type=self.protocol_type or "",
            generation=self.generation,
            protocol=self.protocol,
            leader=self.leader,
            current_state_timestamp=context.wall_ms,
            members=members,
        )
        return GroupKey(CLASSIC_GROUP, self.group_id), value

    def resume(self, context: GroupContext) -> None:
        """Restart the members' session timers after the group has been loaded.

        A group with members but no leader was just converted from the consumer protocol, so it also
        starts a rebalance.
        """
        for member in self.members.values():
            self._extend_session(member, context)
        if self.members and self.leader is None:
            self._begin_rebalance(context)

    # Requests.

    def join(
        self,
        request: JoinGroupRequest,
        client: Client,
        handle: RequestHandle,
        context: GroupContext,
        *,
        new_id: str,
        version: int,
    ) -> CoordinatorResult[JoinGroupResponse | None]:
        """Handle JoinGroup, with which a consumer asks to join the next generation.

        Args:
            new_id: The member id to assign if the consumer does not have one.
            version: The request's API version.

        Raises:
            ApiError: The consumer may not join: the group is full, the protocols do not match, or
                the member id is unknown or fenced.
        """
        member_id = request.member_id
        instance_id = request.group_instance_id
        is_new = not member_id or member_id in self._pending_members
        if is_new and instance_id not in self.static_members:
            self._check_size(member_id, context)
        self._check_join_protocols(request)
        if not is_new:
            self._rejoin(self.member(member_id, instance_id), request, handle, context)
            return self._take_result()
        replaced_id = self.static_members.get(instance_id) if instance_id is not None else None
        if not member_id and instance_id is None and version >= ID_REQUIRED_VERSION:
            self._pending_members[new_id] = context.now_ms + request.session_timeout_ms
            self._delayed_responses.append(
                (handle, join_error_response(ErrorCode.MEMBER_ID_REQUIRED, new_id))
            )
            return self._take_result()
        self._pending_members.pop(member_id, None)
        if replaced_id is not None:
            member = self.members[replaced_id]
            response = self._replace_static_member(
                member, new_id, request, client, handle, version, context
            )
            result = self._take_result()
            return CoordinatorResult(result.records, response, result.delayed_responses)
        member = Member(
            member_id=member_id or new_id,
            instance_id=instance_id,
            client=client,
            session_timeout_ms=request.session_timeout_ms,
            rebalance_timeout_ms=_rebalance_timeout_ms(request),
            protocols=_protocols(request),
            pending_join=handle,
        )
        self.members[member.member_id] = member
        if instance_id is not None:
            self.static_members[instance_id] = member.member_id
        self.protocol_type = request.protocol_type
        self._has_grown = True
        self._rebalance(context)
        return self._take_result()

    def sync(
        self, request: SyncGroupRequest, handle: RequestHandle, context: GroupContext
    ) -> CoordinatorResult[SyncGroupResponse | None]:
        """Handle SyncGroup, with which a member asks for its assignment.

        The group leader's request carries the assignments for all members. `on_written` sends the
        responses once those assignments are stored.

        Raises:
            ApiError: The member is not in this generation, or has to join again.
        """
        member = self.member(request.member_id, request.group_instance_id)
        self._check_generation(request.generation_id)
        self._check_sync_protocol(request)
        if self.state is GroupState.PREPARING:
            raise ApiError(ErrorCode.REBALANCE_IN_PROGRESS, "the group is preparing to rebalance")
        self._extend_session(member, context)
        self._fail_sync(member, ErrorCode.REBALANCE_IN_PROGRESS)
        member.pending_sync = handle
        member.must_sync = False
        if self.state is GroupState.COMPLETING and member.member_id == self.leader:
            assignments = {sent.member_id: sent.assignment for sent in request.assignments}
            if self._assigns_nothing:
                assignments = dict.fromkeys(self.members, encode_assignment(()))
                self._assigns_nothing = False
            self._records.append(self.record(context, assignments))
        return self._take_result()

    def on_written(self, code: ErrorCode, context: GroupContext) -> DelayedResponses:
        """Send waiting members their assignments, or rebalance again if the write failed."""
        waiting = [member for member in self.members.values() if member.pending_sync is not None]
        if code is not ErrorCode.NONE and waiting:
            for member in waiting:
                self._fail_sync(member, code)
            self._rebalance(context)
        elif self.state is GroupState.STABLE:
            for member in waiting:
                response = SyncGroupResponse(
                    protocol_type=self.protocol_type,
                    protocol_name=self.protocol,
                    assignment=member.assignment,
                )
                self._delayed_responses.append((member.pending_sync, response))
                member.pending_sync = None
                self._extend_session(member, context)
        return self._take_result().delayed_responses

    def heartbeat(
        self, member_id: str, instance_id: str | None, generation: int, context: GroupContext
    ) -> None:
        """Handle Heartbeat by extending the member's session.

        Raises:
            ApiError: The member is not in this generation, or has to join again.
        """
        member = self.member(member_id, instance_id)
        self._check_generation(generation)
        self._extend_session(member, context)
        if self.state is GroupState.PREPARING:
            raise ApiError(ErrorCode.REBALANCE_IN_PROGRESS, "the group is preparing to rebalance")

    def _check_member(
        self,
        member_id: str,
        instance_id: str | None,
        epoch: int,
        context: GroupContext,
        *_: object,
        **__: object,
    ) -> None:
        member = self.member(member_id, instance_id)
        self._check_generation(epoch)
        if self.state is GroupState.COMPLETING:
            raise ApiError(ErrorCode.REBALANCE_IN_PROGRESS, "the group is completing a rebalance")
        self._extend_session(member, context)

    def leave(
        self, member_id: str, instance_id: str | None, context: GroupContext
    ) -> CoordinatorResult[None]:
        """Handle LeaveGroup by removing the member and rebalancing.

        Raises:
            ApiError: There is no such member.
        """
        if member_id in self._pending_members:
            del self._pending_members[member_id]
            self._complete_if_all_joined(context)
            return self._take_result()
        if instance_id is not None and not member_id:
            member_id = self.static_members.get(instance_id, "")
        self._remove([self.member(member_id, instance_id)], context)
        return self._take_result()

    def revoke_all(self, context: GroupContext) -> CoordinatorResult[None]:
        """Force a rebalance that revokes all partitions, for tests. The group must have members.

        In a normal rebalance, members with a cooperative assignor (KIP-429) keep their partitions.
        To make them revoke everything, the group first gives them an empty assignment. They join
        again once they have revoked their partitions.
        """
        self._assigns_nothing = "cooperative" in (self.protocol or "") and any(
            assignment(member.assignment) for member in self.members.values()
        )
        self._rebalance(context)
        return self._take_result()

    # Time.

    @property
    def next_deadline_ms(self) -> int:
        """The earliest time at which `on_timer` may have something to do."""
        return min(
            self._phase_end_ms,
            min(self._pending_members.values(), default=NEVER_MS),
            min((_deadline_ms(member) for member in self.members.values()), default=NEVER_MS),
        )

    def on_timer(self, context: GroupContext) -> CoordinatorResult[None]:
        expired_ids = [
            member_id
            for member_id, deadline_ms in self._pending_members.items()
            if deadline_ms <= context.now_ms
        ]
        for member_id in expired_ids:
            del self._pending_members[member_id]
        expired_members = [
            member for member in self.members.values() if _deadline_ms(member) <= context.now_ms
        ]
        if expired_members:
            self._remove(expired_members, context)
        elif expired_ids:
            self._complete_if_all_joined(context)
        if self._phase_end_ms <= context.now_ms:
            self._end_phase(context)
        return self._take_result()

    def _end_phase(self, context: GroupContext) -> None:
        if self.state is GroupState.COMPLETING:
            self._phase_end_ms = NEVER_MS
            self._remove([member for member in self.members.values() if member.must_sync], context)
        elif self._has_grown and self._extension_ms > 0:
            delay_ms = min(context.limits.initial_delay_ms, self._extension_ms)
            self._extension_ms -= delay_ms
            self._has_grown = False
            self._phase_end_ms = context.now_ms + delay_ms
        else:
            self._complete_join(context)

    # Lookups.

    @property
    def size_bytes(self) -> int:
        """The estimated memory used by the members and by the pending member ids."""
        members_bytes = sum(
            ENTRY_BYTES
            + len(member.client.client_id)
            + len(member.member_id)
            + len(member.instance_id or "")
            + member.metadata_bytes
            + len(member.assignment)
            for member in self.members.values()
        )
        return members_bytes + ENTRY_BYTES * len(self._pending_members)

    def added_bytes(self, request: SyncGroupRequest) -> int:
        """How much memory the assignments in this request would add."""
        if self.state is not GroupState.COMPLETING or request.member_id != self.leader:
            return 0
        sent_bytes = sum(len(sent.assignment) for sent in request.assignments)
        return max(0, sent_bytes - sum(len(member.assignment) for member in self.members.values()))

    def subscribed_among(self, topics: set[str]) -> set[str]:
        """Return those of `topics` that any member subscribes to, or all of them if a member has a
        subscription that cannot be parsed, or the subscriptions exceed ELEMENTS_READ_MAX."""
        subscribed: set[str] = set()
        count = 0
        for metadata in {member.metadata(self.protocol) for member in self.members.values()}:
            names = subscribed_topics(metadata)
            count += len(names or ())
            if names is None or count > ELEMENTS_READ_MAX:
                return topics
            subscribed |= topics.intersection(names)
        return subscribed

    def fail_waiting_requests(self, code: ErrorCode) -> DelayedResponses:
        self.state = GroupState.DEAD
        for member in self.members.values():
            self._fail_join(member, code)
            self._fail_sync(member, code)
        return self._take_result().delayed_responses

    # Internals.

    def _rejoin(
        self,
        member: Member,
        request: JoinGroupRequest,
        handle: RequestHandle,
        context: GroupContext,
    ) -> None:
        has_same_protocols = member.protocols == _protocols(request)
        is_generation_current = self.state is GroupState.COMPLETING or (
            self.state is GroupState.STABLE and member.member_id != self.leader
        )
        if (
            has_same_protocols and is_generation_current
        ):  # A retry, probably because the response was lost.
            self._extend_session(member, context)
            self._delayed_responses.append((handle, self._join_response(member)))
            return
        self._update_member(member, request)
        self._fail_join(member, ErrorCode.REBALANCE_IN_PROGRESS)
        member.pending_join = handle
        self._rebalance(context)

    def _replace_static_member(
        self,
        member: Member,
        new_id: str,
        request: JoinGroupRequest,
        client: Client,
        handle: RequestHandle,
        version: int,
        context: GroupContext,
    ) -> JoinGroupResponse | None:
        """Give a restarted static member a new member id, and keep its assignment.

        Returns the response, unless the member has to wait for a rebalance. It must not be sent
        before the new id is committed, or the next coordinator could fence the member.
        """
        old_id = member.member_id
        was_leader = member.member_id == self.leader
        self._fail_join(member, ErrorCode.FENCED_INSTANCE_ID)
        self._fail_sync(member, ErrorCode.FENCED_INSTANCE_ID)
        member.member_id = new_id
        member.client = client
        self._update_member(member, request)
        self.members = {member.member_id: member for member in self.members.values()}
        self.static_members[request.group_instance_id or ""] = new_id
        if was_leader:
            self.leader = new_id
        if self.state is GroupState.STABLE and self.choose_protocol() == self.protocol:
            self._extend_session(member, context)
            response = self._join_response(member)
            if was_leader and version >= SKIP_ASSIGNMENT_VERSION:
                response.skip_assignment = True
            elif was_leader:  # Hide its leadership, or it would compute a new assignment.
                response.leader = old_id
                response.members = []
            self._records.append(self.record(context))
            return response
        member.pending_join = handle
        self._rebalance(context)
        return None

    def _update_member(self, member: Member, request: JoinGroupRequest) -> None:
        member.protocols = _protocols(request)
        member.session_timeout_ms = request.session_timeout_ms
        member.rebalance_timeout_ms = _rebalance_timeout_ms(request)

    def _check_size(self, member_id: str, context: GroupContext) -> None:
        other_count = (
            len(self.members) + len(self._pending_members) - (member_id in self._pending_members)
        )
        if other_count >= context.limits.size_max:
            raise ApiError(
                ErrorCode.GROUP_MAX_SIZE_REACHED,
                f"the group is full: group.max.size is {context.limits.size_max}",
            )

    def _check_join_protocols(self, request: JoinGroupRequest) -> None:
        """Check that the joining member shares an assignor with every current member.

        A member that rejoins is also compared with its own previous list of assignors. As in Kafka,
        switching assignors therefore takes two steps: first add the new assignor to every member's
        list, and then remove the old one.
        """
        common = set(dict(_protocols(request)))
        for member in self.members.values():
            common &= set(dict(member.protocols))
        has_same_type = not self.members or request.protocol_type == self.protocol_type
        if not request.protocol_type or not common or not has_same_type:
            raise ApiError(
                ErrorCode.INCONSISTENT_GROUP_PROTOCOL,
                "no protocol in common with the other members",
            )

    def _check_generation(self, generation: int) -> None:
        if generation != self.generation:
            raise ApiError(
                ErrorCode.ILLEGAL_GENERATION, f"the current generation is {self.generation}"
            )

    def _check_sync_protocol(self, request: SyncGroupRequest) -> None:
        for sent, current in (
            (request.protocol_type, self.protocol_type),
            (request.protocol_name, self.protocol),
        ):
            if sent is not None and sent != current:
                raise ApiError(
                    ErrorCode.INCONSISTENT_GROUP_PROTOCOL, f"expected {current}, got {sent}"
                )

    def _extend_session(self, member: Member, context: GroupContext) -> None:
        member.deadline_ms = context.now_ms + member.session_timeout_ms

    def _rebalance(self, context: GroupContext) -> None:
        """Begin a rebalance, unless one is in progress: all members have to join again."""
        if self.state is not GroupState.PREPARING:
            self._begin_rebalance(context)
            if self._phase_end_ms <= context.now_ms:
                self._complete_join(context)
                return
        self._complete_if_all_joined(context)

    def _begin_rebalance(self, context: GroupContext) -> None:
        for member in self.members.values():
            self._fail_sync(member, ErrorCode.REBALANCE_IN_PROGRESS)
        longest_ms = max(member.rebalance_timeout_ms for member in self.members.values())
        self._phase_end_ms = context.now_ms + longest_ms
        self._extension_ms = 0
        if self.state is GroupState.EMPTY:
            delay_ms = min(context.limits.initial_delay_ms, longest_ms)
            self._phase_end_ms = context.now_ms + delay_ms
            self._extension_ms = longest_ms - delay_ms
            self._has_grown = False
        self.state = GroupState.PREPARING

    def _complete_if_all_joined(self, context: GroupContext) -> None:
        if (
            self.state is not GroupState.PREPARING
            or self._extension_ms > 0
            or self._pending_members
        ):
            return
        if all(member.pending_join is not None for member in self.members.values()):
            self._complete_join(context)

    def _complete_join(self, context: GroupContext) -> None:
        """Begin the next generation with the members that have joined, and with static members."""
        absent = [
            candidate
            for candidate in self.members.values()
            if candidate.pending_join is None and candidate.instance_id is None
        ]
        for member in absent:
            self._drop_member(member)
        joined = [member for member in self.members.values() if member.pending_join is not None]
        if self.members and not joined:
            longest_ms = max(member.rebalance_timeout_ms for member in self.members.values())
            self._phase_end_ms = context.now_ms + longest_ms
            return
        self._phase_end_ms = NEVER_MS
        self._extension_ms = 0
        self.generation += 1
        if not self.members:
            self.protocol = self.leader = None
            self._assigns_nothing = False
            self.state = GroupState.EMPTY
            self._records.append(self.record(context))
            return
        if self.leader not in {member.member_id for member in joined}:
            self.leader = joined[0].member_id
        self.protocol = self.choose_protocol()
        self.state = GroupState.COMPLETING
        self._phase_end_ms = context.now_ms + max(member.rebalance_timeout_ms for member in joined)
        for member in joined:
            handle = member.pending_join
            member.pending_join = None
            member.must_sync = True
            self._extend_session(member, context)
            self._delayed_responses.append((handle, self._join_response(member)))

    def choose_protocol(self) -> str:
        """Choose an assignor. Each member votes for its favourite among those that all support."""
        common = set(dict(next(iter(self.members.values())).protocols))
        for member in self.members.values():
            common &= set(dict(member.protocols))
        votes = Counter(
            next(name for name, _ in member.protocols if name in common)
            for member in self.members.values()
        )
        return votes.most_common(1)[0][0]

    def _remove(self, members: list[Member], context: GroupContext) -> None:
        for member in members:
            self._drop_member(member)
        if not members:
            return
        if self.members:
            self._rebalance(context)
        elif self.state is not GroupState.PREPARING or not self._pending_members:
            self._complete_join(context)

    def _drop_member(self, member: Member) -> None:
        self._fail_join(member, ErrorCode.UNKNOWN_MEMBER_ID)
        self._fail_sync(member, ErrorCode.UNKNOWN_MEMBER_ID)
        del self.members[member.member_id]
        if member.instance_id is not None:
            del self.static_members[member.instance_id]

    def _fail_join(self, member: Member, error: ErrorCode) -> None:
        if member.pending_join is not None:
            self._delayed_responses.append(
                (member.pending_join, join_error_response(error, member.member_id))
            )
            member.pending_join = None

    def _fail_sync(self, member: Member, error: ErrorCode) -> None:
        if member.pending_sync is not None:
            self._delayed_responses.append(
                (member.pending_sync, SyncGroupResponse(error_code=error))
            )
            member.pending_sync = None

    def _join_response(self, member: Member) -> JoinGroupResponse:
        is_leader = member.member_id == self.leader
        return JoinGroupResponse(
            generation_id=self.generation,
            protocol_type=self.protocol_type,
            protocol_name=self.protocol,
            leader=self.leader or "",
            member_id=member.member_id,
            members=[
                JoinGroupResponseMember(
                    member_id=member.member_id,
                    group_instance_id=member.instance_id,
                    metadata=member.metadata(self.protocol),
                )
                for member in (self.members.values() if is_leader else ())
            ],
        )


def _restore_member(stored: ClassicMemberValue, protocol: str) -> Member:
    return Member(
        member_id=stored.member_id,
        instance_id=stored.group_instance_id,
        client=Client(stored.client_id, stored.client_host),
        rebalance_timeout_ms=max(stored.rebalance_timeout, 0) or stored.session_timeout,
        session_timeout_ms=stored.session_timeout,
        protocols=((protocol, stored.subscription),),
    )


def join_error_response(code: ErrorCode, member_id: str) -> JoinGroupResponse:
    # Versions that do not allow null send "" instead (`is_null_empty` in JoinGroupResponse).
    return JoinGroupResponse(error_code=code, protocol_name=None, member_id=member_id)


def _deadline_ms(member: Member) -> int:
    is_waiting = member.pending_join is not None or member.pending_sync is not None
    return NEVER_MS if is_waiting else member.deadline_ms


def _protocols(request: JoinGroupRequest) -> tuple[tuple[str, bytes], ...]:
    return tuple((protocol.name, bytes(protocol.metadata)) for protocol in request.protocols)


def _rebalance_timeout_ms(request: JoinGroupRequest) -> int:
    """Return the rebalance timeout. JoinGroup v0 has none, and uses the session timeout."""
    return max(request.rebalance_timeout_ms, 0) or request.session_timeout_ms
