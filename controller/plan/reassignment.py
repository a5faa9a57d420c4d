"""AlterPartitionReassignments: moves partitions to other brokers (KIP-455).

    request ──▶ old and new replicas ──new ones in the ISR──▶ only the new ones
                     └──────────────── cancelled ───────────▶ only the old ones

A reassignment completes as part of whichever change brings the required replicas into the ISR; see
`partition_leaders.change_to`. As in Kafka, completion is checked before the leader election. A
leader elected from outside the ISR therefore counts only from the partition's next change.
"""

from collections.abc import Sequence
from typing import NamedTuple

from controller.plan import conditions, partition_leaders, unclean_recovery
from controller.plan.assignment import Assignment, excluding
from controller.plan.decision import Decision
from controller.plan.topics import check_replicas
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId, Offset
from klamm.common.request_limits import REPLICAS_MAX
from klamm.metadata.image import PartitionImage


class Reassignment(NamedTuple):
    topic: str
    partition: int
    replicas: tuple[NodeId, ...] | None
    """The new replicas, the preferred leader first; None cancels the reassignment."""


class ReassignmentResult(NamedTuple):
    topic: str
    partition: int
    error: ErrorCode = ErrorCode.NONE
    message: str = ""


def alter(
    view: View,
    reassignments: Sequence[Reassignment],
    *,
    may_change_factor: bool = True,
    if_unchanged_since: Offset | None = None,
) -> Decision[tuple[ReassignmentResult, ...]]:
    """Start, change or cancel reassignments. Each partition gets its own result, in order.

    Args:
        may_change_factor: Whether the replication factor may change (KIP-860).
        if_unchanged_since: See `conditions`.
    """
    active = partition_leaders.active_brokers(view)
    changes = partition_leaders.Changes(view)
    results: list[ReassignmentResult] = []
    seen: set[tuple[str, int]] = set()
    altered_topics = conditions.AlteredTopics(if_unchanged_since)
    for name, number, replicas in reassignments:
        try:
            conditions.check(view, name, if_unchanged_since)
            if (name, number) in seen:
                raise ApiError(ErrorCode.INVALID_REQUEST, "duplicate partition in the request")
            seen.add((name, number))
            topic = view.image.topics.named(name)
            if topic is None:
                message = f"Unable to find a topic named {name}."
                raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, message)
            if not 0 <= number < len(topic.partitions):
                message = f"Unable to find partition {name}:{number}."
                raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, message)
            partition = topic.partitions[number]
            # During a failover, the ISR may still list inactive brokers. They must not count
            # towards completing the reassignment.
            isr = tuple(replica for replica in partition.isr if replica in active)
            if replicas is None:
                unclean = changes.rules(topic.topic_id).unclean
                assignment = _assignment_before(partition, active, unclean=unclean)
                isr = excluding(isr, partition.adding)
            else:
                check_replicas(view, number, replicas)
                assignment = Assignment.from_partition(partition).towards(replicas)
                _check_replica_count(partition, assignment)
                if not may_change_factor:
                    _check_factor(partition, replicas)
        except ApiError as error:
            results.append(ReassignmentResult(name, number, error.code, error.message))
            continue
        update = partition_leaders.Update(isr, assignment=assignment)
        changes.add(topic.topic_id, partition, update, active.__contains__)
        results.append(ReassignmentResult(name, number))
        altered_topics.add(name, has_new_values=assignment != Assignment.from_partition(partition))
    return Decision((*changes.records(), *altered_topics.records()), tuple(results))


def _assignment_before(
    partition: PartitionImage, active: frozenset[NodeId], *, unclean: bool
) -> Assignment:
    """Return the assignment to restore when a reassignment is cancelled.

    Raises:
        ApiError: No reassignment is in progress, or cancelling it would lose committed records.
    """
    if not partition.is_reassigning:
        raise ApiError(
            ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, "the partition is not being reassigned"
        )
    original = Assignment.from_partition(partition).original
    in_sync = [replica for replica in partition.isr if replica in active]
    complete = in_sync or (*partition.elr, *partition.isr)
    if unclean and active & set(original):
        return Assignment(original)
    awaited = excluding(partition.recovery.awaited, original)
    longest = unclean_recovery.longest_logs(partition)
    if not awaited and set(longest).isdisjoint(original):
        awaited = longest
    if awaited and not complete:
        raise ApiError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            f"after a power failure, the new replicas {list(awaited)} may have the only copies of "
            "committed records: wait until the partition has a leader, or elect one",
        )
    if complete and not set(complete) & set(original):
        raise ApiError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            f"only the new replicas {list(complete)} have all committed records, not the old ones "
            f"{list(original)}: complete the reassignment, or wait until an old replica is "
            "in sync",
        )
    return Assignment(original)


def _check_replica_count(partition: PartitionImage, assignment: Assignment) -> None:
    count = len(assignment.replicas)
    if count > max(REPLICAS_MAX, len(partition.replicas)):
        raise ApiError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            f"the partition would have {count} old and new replicas during the reassignment, but "
            f"the limit is {REPLICAS_MAX}: move fewer replicas at a time",
        )


def _check_factor(partition: PartitionImage, replicas: tuple[NodeId, ...]) -> None:
    count = len(Assignment.from_partition(partition).target)
    if len(replicas) != count:
        raise ApiError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            f"the request does not allow changing the replication factor from {count} to "
            f"{len(replicas)}",
        )
