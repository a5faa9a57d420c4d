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

from broker.coordination.result import Answers, CoordinatorResult
from broker.groups.assignors import Partition
from broker.groups.topic_patterns import EVERYTHING, VisibleTopics
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.metadata.image import TopicsImage

FIRST_EPOCH = 1
"""That of a new consumer or share group, as in Kafka. So its first member gets epoch 2."""

REMOVED_CHARACTERS_MAX = 16_000
"""A batch that removes late members ends when their member ids and group ids reach this length.
That keeps it far below the default of `message.max.bytes`: a larger one would fail forever."""

NEVER_MS = 1 << 62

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
"""A key and its value; None deletes what the key stands for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupLimits:
    """Kafka's configs `group.*`, as they apply to one group."""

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


class Now(NamedTuple):
    """What a decision depends on besides the group and the request. For heartbeats and offsets, the
    time is enough."""

    ms: int
    """By a monotonic clock."""
    wall_ms: int = 0
    """Since 1970."""
    topics: TopicsImage = TopicsImage()
    limits: GroupLimits = GroupLimits()
    visible: VisibleTopics = EVERYTHING
    """The topics that the client may see."""


class Group(ABC, Generic[Member]):
    kind: ClassVar[str]
    """Kafka's name for this type of group."""
    record_types: ClassVar[tuple[int, ...]]
    """Types of the records that describe it. Deleting that of the first type deletes the group."""
    expires: ClassVar[bool] = True
    """Whether an empty group without committed offsets is deleted."""

    def __init__(self, group_id: str) -> None:
        self.group_id = group_id
        self.members: dict[str, Member] = {}
        """By member id."""
        self.static: dict[str, str] = {}
        """Member ids by instance id. A static member may restart within its session timeout without
        a rebalance (KIP-345)."""
        self.state_since_ms = 0
        """Since when the group is in its state, in milliseconds since 1970; 0: not known."""

    @abstractmethod
    def replay(self, key: GroupKey, value: Any) -> None:
        """Apply a record that was written."""

    @abstractmethod
    def tombstones(self) -> list[GroupRecord]:
        """Records that delete the group."""

    @abstractmethod
    def resume(self, now: Now) -> None:
        """The group was loaded or converted. Each member has its session timeout to send a
        heartbeat."""

    @property
    def has_only_classic_members(self) -> bool:
        """Whether the group has to be converted to the classic protocol."""
        return False

    # Events. They change nothing if they raise an ApiError.

    def on_written(self, code: ErrorCode, now: Now) -> Answers:
        """All records of the group are committed; or, with an error code, the last ones were not
        written, or may not be committed."""
        return ()

    def give_up(self, code: ErrorCode) -> Answers:
        """The group was converted, or another broker coordinates it: answer waiting requests."""
        return ()

    @property
    @abstractmethod
    def next_deadline_ms(self) -> int:
        """The earliest time at which `on_time` may have something to do."""

    @abstractmethod
    def on_time(self, now: Now) -> CoordinatorResult[None]:
        """Remove members that were silent for too long, or do not take part in a rebalance."""

    def _first_to_remove(self, late_ids: Iterable[str]) -> list[str]:
        """Return as many of the late members as one batch can remove. The others remain due, so
        `on_time` is called again."""
        member_ids = []
        characters = 0
        for member_id in late_ids:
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
        now: Now,
        partitions: Iterable[Partition] = (),
        *,
        in_transaction: bool = False,
        is_old: bool = False,
    ) -> None:
        """Check whether a member may commit offsets for these partitions.

        In a transaction, a client may leave out its member id: the transaction coordinator has
        fenced its predecessors.

        Args:
            epoch: The generation or member epoch of the client.
            is_old: The request's version is for members of the classic protocol only.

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
        self._check_member(member_id, instance_id, epoch, now, partitions, is_old=is_old)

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
            ApiError: UNKNOWN_MEMBER_ID, or FENCED_INSTANCE_ID: another took its place.
        """
        if instance_id is not None:
            current = self.static.get(instance_id)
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
