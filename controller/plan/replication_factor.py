"""ChangeReplicationFactor: gives all partitions of a topic the same number of replicas.

    topic, factor ──klamm.metadata.moves──▶ new replicas ──reassignment──▶ records

The planner is that of `klamm reassign`, so both choose the same brokers.
"""

from collections.abc import Mapping

from controller.plan import conditions, reassignment
from controller.plan.assignment import Assignment
from controller.plan.decision import Decision
from controller.plan.reassignment import Reassignment
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_NODE, NodeId, Offset
from klamm.metadata import moves
from klamm.metadata.image import PartitionImage, TopicImage

PLAN_PARTITIONS_MAX = 1_000
PLAN_STEPS_MAX = 200_000
"""These limit the work of planning, which blocks the event loop. See `_plan_steps`."""


def change(
    view: View,
    name: str,
    factor: int,
    replica_counts: Mapping[NodeId, int],
    *,
    validate_only: bool = False,
    if_unchanged_since: Offset | None = None,
) -> Decision[tuple[Reassignment, ...]]:
    """Start all the reassignments that the new factor takes, or none, and return them.

    Args:
        replica_counts: The number of replicas on each broker, which breaks ties between brokers.
        if_unchanged_since: See `conditions`.

    Raises:
        ApiError: UNKNOWN_TOPIC_OR_PARTITION, INVALID_UPDATE_VERSION, INVALID_REPLICATION_FACTOR,
            POLICY_VIOLATION, or the error of the first reassignment that was rejected.
    """
    conditions.check(view, name, if_unchanged_since)
    topic = view.image.topics.named(name)
    if topic is None:
        raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"topic {name!r} does not exist")
    _check_size(topic, factor, len(view.image.brokers))
    reassignments = _plan(view, topic, factor, replica_counts)
    records, results = reassignment.alter(
        view, reassignments, if_unchanged_since=if_unchanged_since
    )
    for result in results:
        if result.error is not ErrorCode.NONE:
            raise ApiError(result.error, f"{name}-{result.partition}: {result.message}")
    if not reassignments:
        altered_topics = conditions.AlteredTopics(if_unchanged_since)
        altered_topics.add(name, has_new_values=False)
        records = altered_topics.records()
    return Decision(() if validate_only else records, reassignments)


def _plan(
    view: View, topic: TopicImage, factor: int, replica_counts: Mapping[NodeId, int]
) -> tuple[Reassignment, ...]:
    partitions = [_partition(topic.name, partition) for partition in topic.partitions]
    brokers = [
        moves.Broker(
            broker_id, broker.rack or "", replica_counts.get(broker_id, 0), not broker.fenced
        )
        for broker_id, broker in view.image.brokers.items()
    ]
    try:
        planned = moves.plan(partitions, brokers, moves.Constraints(factor=factor))
    except moves.TooFewBrokersError as error:
        raise ApiError(ErrorCode.INVALID_REPLICATION_FACTOR, error.shortage) from None
    # Requesting the same replicas again completes a reassignment that only waits for that.
    targets = {
        partition.number: partition.replicas
        for partition in partitions
        if partition.is_ready_to_complete
    }
    targets |= {partition.number: replicas for partition, replicas in planned}
    return tuple(
        Reassignment(topic.name, number, tuple(map(NodeId, replicas)))
        for number, replicas in sorted(targets.items())
    )


def _partition(topic: str, partition: PartitionImage) -> moves.Partition:
    return moves.Partition(
        topic,
        partition.partition,
        Assignment.from_partition(partition).target,
        isr=partition.isr,
        adding=partition.adding,
        removing=partition.removing,
        has_leader=partition.leader != NO_NODE,
    )


def _check_size(topic: TopicImage, factor: int, broker_count: int) -> None:
    if factor > broker_count:
        raise ApiError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            f"replication_factor must be at most {broker_count}, the number of registered brokers, "
            f"got {factor}",
        )
    advice = "use `klamm reassign --replication-factor`, which plans outside the controller"
    if len(topic.partitions) > PLAN_PARTITIONS_MAX:
        raise ApiError(
            ErrorCode.POLICY_VIOLATION,
            f"topic {topic.name!r} has {len(topic.partitions)} partitions, but the limit for this "
            f"call is {PLAN_PARTITIONS_MAX}: {advice}",
        )
    steps = sum(_plan_steps(partition, factor, broker_count) for partition in topic.partitions)
    if steps > PLAN_STEPS_MAX:
        raise ApiError(
            ErrorCode.POLICY_VIOLATION,
            f"planning the change of topic {topic.name!r} would take {steps} steps, but the limit "
            f"is {PLAN_STEPS_MAX}: {advice}",
        )


def _plan_steps(partition: PartitionImage, factor: int, broker_count: int) -> int:
    """Estimate the work for one partition. For each replica that it adds or removes, and once more
    to check the result, the planner compares each broker with each replica."""
    count = len(partition.replicas) - len(partition.removing)
    return (abs(factor - count) + 1) * broker_count * max(factor, count)
