"""CreatePartitions, which adds partitions to a topic without moving existing ones (KIP-195)."""

from collections import Counter
from dataclasses import dataclass

from controller.plan import conditions, placement
from controller.plan.assignment import Assignment
from controller.plan.decision import Charge, Decision, RandRange, no_quota
from controller.plan.partition_leaders import active_brokers
from controller.plan.topics import (
    RequestSize,
    check_assigned,
    new_partition,
    usable_brokers,
)
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import EPOCH_JUMP, NodeId, Offset
from klamm.metadata.image import PartitionImage, TopicImage
from klamm.metadata.records import MetadataRecord, PartitionRecord

COORDINATORS_TOPICS = {
    "__consumer_offsets": "groups would no longer find their offsets",
    "__transaction_state": "producers would no longer find their transactions",
}
"""The topics whose partition count is fixed, with the reason. The coordinator for a group or
transactional id is chosen by hashing the id modulo the partition count."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MorePartitions:
    name: str
    num_partitions: int
    """The new total number of partitions."""
    assignments: tuple[tuple[NodeId, ...], ...] = ()
    """The replicas of each new partition. If empty, the controller chooses them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CreatePartitionsResult:
    name: str
    error: ErrorCode = ErrorCode.NONE
    message: str = ""


def create(
    view: View,
    requested: tuple[MorePartitions, ...],
    randrange: RandRange,
    charge: Charge = no_quota,
    *,
    validate_only: bool = False,
    if_unchanged_since: Offset | None = None,
) -> Decision[tuple[CreatePartitionsResult, ...]]:
    """Add partitions to topics, each of which succeeds or fails independently.

    For `if_unchanged_since`, see `conditions`.
    """
    name_counts = Counter(request.name for request in requested)
    records: list[MetadataRecord] = []
    results: list[CreatePartitionsResult] = []
    size = RequestSize()
    usable = usable_brokers(view)
    active = active_brokers(view)
    altered_topics = conditions.AlteredTopics(if_unchanged_since)
    for request in requested:
        try:
            conditions.check(view, request.name, if_unchanged_since)
            if name_counts[request.name] > 1:
                raise ApiError(
                    ErrorCode.INVALID_REQUEST, f"duplicate topic {request.name!r} in the request"
                )
            topic = view.image.topics.named(request.name)
            if topic is None:
                raise ApiError(
                    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"topic {request.name!r} does not exist"
                )
            replicas = _replicas(view, usable, topic, request, size, randrange)
            size.add(replicas)
            charge(len(replicas))
        except ApiError as error:
            results.append(
                CreatePartitionsResult(name=request.name, error=error.code, message=error.message)
            )
            continue
        existing_count = len(topic.partitions)
        new = (
            _with_restored_epoch(new_partition(active, number, assignment), topic)
            for number, assignment in enumerate(replicas, existing_count)
        )
        records.append(PartitionRecord(topic_id=topic.topic_id, partitions=tuple(new)))
        results.append(CreatePartitionsResult(name=request.name))
        altered_topics.add(request.name, has_new_values=True)
    records += altered_topics.records()
    return Decision(() if validate_only else tuple(records), tuple(results))


def _with_restored_epoch(new: PartitionImage, topic: TopicImage) -> PartitionImage:
    """Start a new partition at a high leader epoch if its topic was restored from a backup.

    The same partition may have been added before, after the backup was taken, and brokers may still
    have that log. If the epochs matched, they would mistake it for the start of the new log.
    Marking the epoch as unclean tells them to discard the old records.
    """
    epoch = topic.partitions[0].leader_epoch
    return new if epoch < EPOCH_JUMP else new._replace(leader_epoch=epoch, unclean_epoch=epoch)


def _replicas(
    view: View,
    usable: list[placement.UsableBroker],
    topic: TopicImage,
    request: MorePartitions,
    size: RequestSize,
    randrange: RandRange,
) -> list[tuple[NodeId, ...]]:
    existing_count = len(topic.partitions)
    added_count = request.num_partitions - len(topic.partitions)
    if topic.name in COORDINATORS_TOPICS:
        raise ApiError(
            ErrorCode.INVALID_PARTITIONS,
            f"cannot add partitions to {topic.name}: {COORDINATORS_TOPICS[topic.name]}",
        )
    if added_count <= 0:
        raise ApiError(
            ErrorCode.INVALID_PARTITIONS,
            f"The topic {topic.name} currently has {existing_count} partition(s); "
            f"{request.num_partitions} would not be an increase.",
        )
    factor = len(Assignment.from_partition(topic.partitions[0]).target)
    size.check(added_count, factor)
    if not request.assignments:
        return placement.place(usable, added_count, factor, randrange)
    if len(request.assignments) != added_count:
        raise ApiError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            f"{added_count} partitions are being added, but {len(request.assignments)} assignments "
            "were given",
        )
    for number, brokers in enumerate(request.assignments, existing_count):
        check_assigned(view, number, brokers, factor)
    return list(request.assignments)
