"""What a group coordinator must not forget, in a form that can be compared."""

from copy import deepcopy

from broker.groups.classic import ClassicGroup
from broker.groups.consumer import ConsumerGroup
from broker.groups.group_partition import AnyGroup, GroupEntry, GroupPartition

Parts = dict[str, object]


def stored_parts(group: AnyGroup) -> Parts:
    """Return the parts of a group that must survive, or nothing if they are those of a new group.

    A rejected join, for example, creates an empty group without storing it.
    """
    parts = _parts(group)
    is_new = parts == _parts(type(group)(group.group_id))
    return {} if is_new else deepcopy({"kind": group.kind, **parts})


def _parts(group: AnyGroup) -> Parts:
    if isinstance(group, ClassicGroup):
        return _classic_parts(group)
    common: Parts = {
        "epoch": group.epoch,
        "topics hash": group.topics_hash,
        "members": group.members,
    }
    if not isinstance(group, ConsumerGroup):
        return {**common, "deliveries": group.deliveries}
    return {
        **common,
        "static members": group.static_members,
        "assignment epoch": group.assignment_epoch,
        "targets": group.targets,
        "current assignments": group.current_assignments,
        "owners": group._owners,
    }


def _classic_parts(group: ClassicGroup) -> Parts:
    """As in Kafka, only the chosen one of a member's protocols is stored."""
    members = [
        (
            member.member_id,
            member.instance_id,
            member.client,
            member.session_timeout_ms,
            member.rebalance_timeout_ms,
            dict(member.protocols).get(group.protocol or ""),
            member.assignment,
        )
        for member in group.members.values()
    ]
    return {
        "protocol type": group.protocol_type,
        "protocol": group.protocol,
        "generation": group.generation,
        "leader": group.leader,
        "state since": group.state_since_ms,
        "members": members,
        "static members": group.static_members,
    }


def offset_parts(partition: GroupPartition, entry: GroupEntry) -> Parts:
    """Return a group's committed offsets, and those of open transactions in log order."""
    parts: Parts = {f"offset {place}": offset for place, offset in entry.offsets.items()}
    pending = partition._pending.for_group(entry.group.group_id)
    for key in {change.key for change in pending}:
        parts[f"pending {key[1:]}"] = [change for change in pending if change.key == key]
    return parts
