"""The records that store a consumer protocol group (KIP-848), in Kafka's formats.

    key                 value; null: deleted             Kafka's ConsumerGroup…
    3  group            its epoch                        MetadataValue
    5  group, member    its subscription and client      MemberMetadataValue
    6  group            the epoch of the assignment      TargetAssignmentMetadataValue
    7  group, member    its target assignment            TargetAssignmentMemberValue
    8  group, member    its current assignment           CurrentMemberAssignmentValue

Each value is a flexible struct of version 0. `ConsumerGroup` uses the values of types 3, 5 and 6 as
they are. For types 7 and 8, the partition lists are converted to sets.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, NamedTuple
from uuid import UUID

from broker.groups.assignors import NO_PARTITIONS, Partitions, by_topic
from klamm.common.ids import TopicIdPartition
from klamm.protocol.embedded import Embedded
from klamm.protocol.schema import (
    ZERO_UUID,
    Bytes,
    Int8,
    Int32,
    Int64,
    String,
    Uuid,
    array,
    wire,
)

GROUP = 3
MEMBER = 5
ASSIGNMENT = 6
TARGET = 7
CURRENT = 8


@dataclass(slots=True, kw_only=True)
class GroupValue:
    epoch: Int32 = 0
    metadata_hash: Int64 = wire("0+", default=0, tag=0)
    """Hash of the subscribed topics with their numbers of partitions."""


@dataclass(slots=True, kw_only=True)
class ClassicProtocol:
    name: String = ""
    metadata: Bytes = b""


@dataclass(slots=True, kw_only=True)
class ClassicMemberMetadata:
    """The protocol metadata with which a classic member joined."""

    session_timeout_ms: Int32 = 0
    supported_protocols: list[ClassicProtocol] = array()


@dataclass(slots=True, kw_only=True)
class MemberValue:
    """The metadata that a member reports about itself."""

    instance_id: String | None = None
    rack_id: String | None = None
    client_id: String = ""
    client_host: String = ""
    subscribed_topic_names: list[String] = array()
    subscribed_topic_regex: String | None = None
    rebalance_timeout_ms: Int32 = -1
    server_assignor: String | None = None
    classic_member_metadata: ClassicMemberMetadata | None = wire("0+", default=None, tag=0)
    """None for a member of the consumer protocol."""


@dataclass(slots=True, kw_only=True)
class AssignmentValue:
    assignment_epoch: Int32 = 0


@dataclass(slots=True, kw_only=True)
class TopicPartitions:
    topic_id: Uuid = ZERO_UUID
    partitions: list[Int32] = array()


@dataclass(slots=True, kw_only=True)
class OwnedPartitions:
    topic_id: Uuid = ZERO_UUID
    partitions: list[Int32] = array()
    assignment_epochs: list[Int32] = array(tag=0)
    """For each partition, the member epoch at which it was assigned (KIP-1251)."""


@dataclass(slots=True, kw_only=True)
class TargetValue:
    topic_partitions: list[TopicPartitions] = array()


@dataclass(slots=True, kw_only=True)
class CurrentValue:
    member_epoch: Int32 = 0
    previous_member_epoch: Int32 = 0
    state: Int8 = 0
    assigned_partitions: list[OwnedPartitions] = array()
    partitions_pending_revocation: list[OwnedPartitions] = array()


class MemberState(IntEnum):
    """How far a member has reconciled its assignment, with Kafka's numbers."""

    STABLE = 0
    UNREVOKED = 1
    """It has not confirmed yet that some partitions were revoked."""
    UNRELEASED = 2
    """It waits for partitions that other members have not given up yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CurrentAssignment:
    """The current assignment of a member."""

    epoch: int = 0
    """The member epoch: the epoch of the assignment that the member has reached."""
    previous_epoch: int = 0
    """The previous member epoch. The member may not have received the response with the current
    one."""
    state: MemberState = MemberState.STABLE
    assigned: Partitions = NO_PARTITIONS
    revoking: Partitions = NO_PARTITIONS
    """The partitions that it must give up, until it confirms that it has."""
    assignment_epochs: Mapping[TopicIdPartition, int] = field(default_factory=dict)
    """For each partition that it owns, the member epoch at which it was assigned."""


class _ConvertingCodec(NamedTuple):
    """The codec for a value that groups hold in a different form."""

    codec: Embedded[Any]
    from_record: Callable[[Any], object]
    to_record: Callable[[Any], object]

    def read(self, data: bytes) -> Any:
        return self.from_record(self.codec.read(data))

    def write(self, message: Any) -> bytes:
        return self.codec.write(self.to_record(message))


def _target_value(partitions: Partitions) -> TargetValue:
    topics = by_topic(partitions).items()
    return TargetValue(
        topic_partitions=[
            TopicPartitions(topic_id=topic_id, partitions=numbers) for topic_id, numbers in topics
        ]
    )


def _target(value: TargetValue) -> Partitions:
    return _to_partitions(value.topic_partitions)


def _current_value(member: CurrentAssignment) -> CurrentValue:
    return CurrentValue(
        member_epoch=member.epoch,
        previous_member_epoch=member.previous_epoch,
        state=member.state,
        assigned_partitions=_owned(member, member.assigned),
        partitions_pending_revocation=_owned(member, member.revoking),
    )


def _current(value: CurrentValue) -> CurrentAssignment:
    assigned = _to_partitions(value.assigned_partitions)
    revoking = _to_partitions(value.partitions_pending_revocation)
    # If the record does not say when the member got a partition, assume the present epoch.
    assignment_epochs = dict.fromkeys(assigned | revoking, value.member_epoch)
    for topic in (*value.assigned_partitions, *value.partitions_pending_revocation):
        for number, epoch in zip(topic.partitions, topic.assignment_epochs, strict=False):
            assignment_epochs[topic.topic_id, number] = epoch
    is_known = value.state in set(MemberState)
    return CurrentAssignment(
        epoch=value.member_epoch,
        previous_epoch=value.previous_member_epoch,
        state=MemberState(value.state) if is_known else MemberState.UNREVOKED,
        assigned=assigned,
        revoking=revoking,
        assignment_epochs=assignment_epochs,
    )


def _owned(member: CurrentAssignment, partitions: Partitions) -> list[OwnedPartitions]:
    return [
        OwnedPartitions(
            topic_id=topic_id,
            partitions=numbers,
            assignment_epochs=[member.assignment_epochs[topic_id, number] for number in numbers],
        )
        for topic_id, numbers in by_topic(partitions).items()
    ]


def _to_partitions(topics: Iterable[TopicPartitions | OwnedPartitions]) -> Partitions:
    return frozenset[tuple[UUID, int]](
        (topic.topic_id, number) for topic in topics for number in topic.partitions
    )


CODECS = {
    GROUP: Embedded(GroupValue, 0, is_flexible=True),
    MEMBER: Embedded(MemberValue, 0, is_flexible=True),
    ASSIGNMENT: Embedded(AssignmentValue, 0, is_flexible=True),
    TARGET: _ConvertingCodec(Embedded(TargetValue, 0, is_flexible=True), _target, _target_value),
    CURRENT: _ConvertingCodec(
        Embedded(CurrentValue, 0, is_flexible=True), _current, _current_value
    ),
}
"""Keyed by the version of the record's key."""
