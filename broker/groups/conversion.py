"""Converts a live group between protocols, so that members can upgrade one at a time (KIP-848).

    classic   ── the first member of the consumer protocol joins ──▶  consumer, with classic members
    classic   ◀── the last member of the consumer protocol leaves ──  consumer

Classic members see this as an ordinary rebalance.
"""

from broker.groups import consumer_records
from broker.groups.classic import ELEMENTS_READ_MAX, ClassicGroup, Member
from broker.groups.consumer import ConsumerGroup, classic_assignment, to_id_partitions
from broker.groups.consumer_records import (
    AssignmentValue,
    ClassicMemberMetadata,
    ClassicProtocol,
    CurrentAssignment,
    GroupValue,
    MemberValue,
)
from broker.groups.group import FIRST_EPOCH, Client, GroupContext, GroupKey, GroupRecord
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicIdPartition
from klamm.protocol.consumer_protocol import (
    PROTOCOL_TYPE,
    assignment,
    has_user_data,
    subscription,
)


def to_consumer(group: ClassicGroup, context: GroupContext) -> list[GroupRecord]:
    """Return the records that convert the group to the consumer protocol.

    Raises:
        ApiError: GROUP_ID_NOT_FOUND if it is not a consumer group (Kafka Connect's, for example),
            if its assignor gives members data that would be lost (as Kafka Streams' does), or if
            its subscriptions exceed ELEMENTS_READ_MAX.
    """
    epoch = group.generation if group.members else max(group.generation, FIRST_EPOCH)
    values: list[tuple[int, str, object]] = []
    claimed: set[TopicIdPartition] = set()
    elements = 0
    for member_id, member in group.members.items():
        member_subscription = subscription(member.protocols[0][1]) if member.protocols else None
        if member_subscription is None or group.protocol_type != PROTOCOL_TYPE:
            why = f"{group.group_id} is not a consumer group"
            raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, why)
        elements += len(member_subscription.topics)
        elements += sum(1 + len(topic.partitions) for topic in member_subscription.owned_partitions)
        if elements > ELEMENTS_READ_MAX:
            why = (
                f"cannot upgrade classic group {group.group_id}: its subscriptions may name at "
                f"most {ELEMENTS_READ_MAX} topics and partitions, got {elements} or more"
            )
            raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, why)
        if has_user_data(member.assignment):
            why = (
                f"Cannot upgrade classic group {group.group_id} to consumer group because an "
                "unsupported custom assignor is in use. Please refer to the documentation or "
                "switch to a default assignor before re-attempting the upgrade."
            )
            raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, why)
        # Their leader may have assigned a partition twice.
        assigned = to_id_partitions(assignment(member.assignment), context.topics) - claimed
        claimed |= assigned
        protocols = [ClassicProtocol(name=name, metadata=data) for name, data in member.protocols]
        value = MemberValue(
            instance_id=member.instance_id,
            client_id=member.client.client_id,
            client_host=member.client.host,
            subscribed_topic_names=sorted(set(member_subscription.topics)),
            rebalance_timeout_ms=member.rebalance_timeout_ms,
            classic_member_metadata=ClassicMemberMetadata(
                session_timeout_ms=member.session_timeout_ms, supported_protocols=protocols
            ),
        )
        assignment_epochs = dict.fromkeys(assigned, epoch)
        current = CurrentAssignment(
            epoch=epoch,
            previous_epoch=epoch,
            assigned=assigned,
            assignment_epochs=assignment_epochs,
        )
        values += (
            (consumer_records.MEMBER, member_id, value),
            (consumer_records.TARGET, member_id, assigned),
            (consumer_records.CURRENT, member_id, current),
        )
    values += (
        (consumer_records.GROUP, "", GroupValue(epoch=epoch)),
        (consumer_records.ASSIGNMENT, "", AssignmentValue(assignment_epoch=epoch)),
    )
    records = [(GroupKey(kind, group.group_id, name), value) for kind, name, value in values]
    return [*group.tombstones(), *records]


def to_classic(group: ConsumerGroup, context: GroupContext) -> list[GroupRecord]:
    """Return the records that convert a group of only classic members to the classic protocol. The
    members then rebalance, because the group has no leader.

    The generation is set to the epoch that the members know, so that they can commit offsets before
    they rejoin. The group epoch is already higher, because the last other member has left.
    """
    converted = ClassicGroup(group.group_id)
    converted.protocol_type = PROTOCOL_TYPE
    converted.generation = group.assignment_epoch
    for member_id, member in group.members.items():
        if (classic := member.classic_member_metadata) is not None:
            converted.members[member_id] = Member(
                member_id=member_id,
                instance_id=member.instance_id,
                client=Client(member.client_id, member.client_host),
                session_timeout_ms=classic.session_timeout_ms,
                rebalance_timeout_ms=member.rebalance_timeout_ms,
                protocols=tuple(
                    (protocol.name, protocol.metadata) for protocol in classic.supported_protocols
                ),
                assignment=classic_assignment(
                    member, group.current_assignments[member_id].assigned, context.topics
                ),
            )
    if converted.members:
        converted.protocol = converted.choose_protocol()
    return [*group.tombstones(), converted.record(context)]
