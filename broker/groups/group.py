"""The base class and shared types for all kinds of groups.

    kind       class            who assigns partitions
    classic    ClassicGroup     the leader of each generation, after all members have joined
    consumer   ConsumerGroup    the coordinator (KIP-848)
    share      ShareGroup       the coordinator; members can share a partition (KIP-932)

A group is a state machine without I/O. Given a request and the current time, it returns records to
write and a response. Persistent state changes only in `replay`, after the records are written,
except that a classic group updates its members and generation in memory first. Other state, such as
session deadlines, is lost when the coordinator moves to another broker.

To add a kind of group, subclass `Group`, add the class to `group_partition.AnyGroup`, and add its
record formats to `group_records.CODECS`.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, ClassVar, Generic, NamedTuple, TypeVar

from broker.coordination.result import CoordinatorResult, DelayedResponses
from broker.groups.topic_patterns import ALL_TOPICS_VISIBLE, VisibleTopics
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicIdPartition
from klamm.metadata.image import TopicsImage

FIRST_EPOCH = 1
"""The epoch of a new consumer group or share group, as in Kafka. Its first member gets epoch 2."""

REMOVED_CHARACTERS_MAX = 16_000
"""The maximum total length of the member ids and group ids in a batch that removes late members.
This keeps the batch far below the default `message.max.bytes`; an oversized batch would fail
forever."""


Member = TypeVar("Member")


class GroupState(StrEnum):
    """Kafka's names of the states."""

    EMPTY = "Empty"
    PREPARING = "PreparingRebalance"
    COMPLETING = "CompletingRebalance"
    STABLE = "Stable"
    DEAD = "Dead"
    ASSIGNING = "Assigning"
    """This state and the next exist only in the consumer protocol."""
    RECONCILING = "Reconciling"


class Client(NamedTuple):
    """The client id and address of a member."""

    client_id: str
    host: str


class GroupKey(NamedTuple):
    """The key of a record about a group, or about one of its members."""

    record_type: int
    group_id: str
    member_id: str = ""


GroupRecord = tuple[GroupKey, Any]
"""A key and its value. None deletes the key."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupLimits:
    """Kafka's `group.*` configs, as they apply to one group."""

    initial_delay_ms: int = 3_000
    """How long the first rebalance of an empty classic group waits for more members."""
    size_max: int = 2**31 - 1
    consumer_size_max: int = 2**31 - 1
    """This and the following are for the consumer protocol."""
    session_timeout_ms: int = 45_000
    heartbeat_interval_ms: int = 5_000
    share_size_max: int = 200
    """This and the following are for share groups."""
    share_session_timeout_ms: int = 45_000
    share_heartbeat_interval_ms: int = 5_000


class GroupContext(NamedTuple):
    """Everything that a decision depends on, besides the group and the request. Heartbeats and
    offset commits need only the time."""

    now_ms: int
    """Monotonic time."""
    wall_ms: int = 0
    """Milliseconds since the Unix epoch."""
    topics: TopicsImage = TopicsImage()
    limits: GroupLimits = GroupLimits()
    visible_topics: VisibleTopics = ALL_TOPICS_VISIBLE
    """The topics that the client may see."""


class Group(ABC, Generic[Member]):
    kind: ClassVar[str]
    """Kafka's name for this type of group."""
    record_types: ClassVar[tuple[int, ...]]
    """The record types that describe this kind of group. A tombstone for the first type deletes the
    group."""
    expires: ClassVar[bool] = True
    """Whether an empty group without committed offsets is deleted."""

    def __init__(self, group_id: str) -> None:
        self.group_id = group_id
        self.members: dict[str, Member] = {}
        """By member id."""
        self.static_members: dict[str, str] = {}
        """Member ids by instance id. A static member may restart within its session timeout without
        a rebalance (KIP-345)."""
        self.state_since_ms = 0
        """When the group entered its current state, in milliseconds since the Unix epoch, or 0 if
        unknown."""

    @abstractmethod
    def replay(self, key: GroupKey, value: Any) -> None:
        """Apply a record that was written."""

    @abstractmethod
    def tombstones(self) -> list[GroupRecord]:
        """Records that delete the group."""

    @abstractmethod
    def resume(self, context: GroupContext) -> None:
        """Restart the members' session timers after the group has been loaded or converted."""

    @property
    def has_only_classic_members(self) -> bool:
        """Whether the group has to be converted to the classic protocol."""
        return False

    # Events. They change nothing if they raise an ApiError.

    def on_written(self, code: ErrorCode, context: GroupContext) -> DelayedResponses:
        """Handle the outcome of a write. NONE means that all of the group's records are committed;
        otherwise the latest ones were not written, or may not be committed."""
        return ()

    def fail_waiting_requests(self, code: ErrorCode) -> DelayedResponses:
        """Answer all waiting requests, because the group was converted or has moved to another
        broker."""
        return ()

    @property
    @abstractmethod
    def next_deadline_ms(self) -> int:
        """The earliest time at which `on_timer` may have something to do."""

    @abstractmethod
    def on_timer(self, context: GroupContext) -> CoordinatorResult[None]:
        """Remove members that have been silent for too long, or have failed to join a rebalance."""

    def _limit_to_one_batch(self, expired_ids: Iterable[str]) -> list[str]:
        """Return as many of the late members as one batch can remove. The others remain due, so
        `on_timer` is called again."""
        member_ids = []
        characters = 0
        for member_id in expired_ids:
            member_ids.append(member_id)
            characters += len(self.group_id) + len(member_id)
            if characters >= REMOVED_CHARACTERS_MAX:
                break
        return member_ids

    # Offsets.

    def check_commit(
        self,
        member_id: str,
        instance_id: str | None,
        epoch: int,
        context: GroupContext,
        partitions: Iterable[TopicIdPartition] = (),
        *,
        in_transaction: bool = False,
        is_classic_version: bool = False,
    ) -> None:
        """Check whether a member may commit offsets for these partitions.

        In a transaction, a client may omit its member id, because the transaction coordinator has
        already fenced its predecessors.

        Args:
            epoch: The generation or member epoch of the client.
            is_classic_version: The request's version is for members of the classic protocol only.

        Raises:
            ApiError: The client may not commit offsets for this group.
        """
        if epoch < 0 and not self.members:
            return
        if epoch < 0 and not member_id and instance_id is None:
            if not in_transaction:
                why = "the group has members, and the client is not one of them"
                raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, why)
            return
        self._check_member(
            member_id,
            instance_id,
            epoch,
            context,
            partitions,
            is_classic_version=is_classic_version,
        )

    _check_member: Callable[..., None]
    """Checks a member with an id; see `check_commit`."""

    def check_fetch(self, member_id: str, epoch: int) -> None:
        """Check whether a member may fetch offsets.

        Raises:
            ApiError: The member is unknown, or its epoch is stale.
        """

    def member(self, member_id: str, instance_id: str | None) -> Member:
        """The member with this member id and instance id.

        Raises:
            ApiError: UNKNOWN_MEMBER_ID, or FENCED_INSTANCE_ID if another member has replaced it.
        """
        if instance_id is not None:
            current = self.static_members.get(instance_id)
            if current is None:
                raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"unknown instance id {instance_id}")
            if current != member_id:
                raise ApiError(
                    ErrorCode.FENCED_INSTANCE_ID,
                    f"instance id {instance_id} now belongs to member {current}",
                )
        member = self.members.get(member_id)
        if member is None:
            raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"unknown member {member_id!r}")
        return member
