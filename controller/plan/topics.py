"""Decides topic creation and deletion.

Each topic succeeds or fails independently, and all the changes are written in one atomic batch.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from uuid import UUID

from controller.plan import conditions, placement
from controller.plan.decision import Charge, Decision, RandRange, no_quota
from controller.plan.partition_leaders import active_brokers
from controller.plan.placement import UsableBroker
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_NODE, NodeId, Offset, TopicId
from klamm.common.request_limits import PARTITIONS_MAX, TOTAL_REPLICAS_MAX
from klamm.config.topic import violations
from klamm.metadata import replication, topic_names
from klamm.metadata.image import TopicImage
from klamm.metadata.records import (
    ConfigRecord,
    MetadataRecord,
    PartitionImage,
    PartitionRecord,
    RemoveTopicRecord,
    ResourceType,
    TopicRecord,
)

USE_DEFAULT = -1


@dataclass(frozen=True, slots=True, kw_only=True)
class NewTopic:
    name: str
    num_partitions: int = USE_DEFAULT
    replication_factor: int = USE_DEFAULT
    configs: Mapping[str, str | None] = field(default_factory=dict)
    assignments: tuple[tuple[int, tuple[NodeId, ...]], ...] = ()
    """The replicas that the client has chosen, as (partition, replicas). If any are given, the
    number of partitions and the replication factor must be USE_DEFAULT."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Defaults:
    """The number of partitions and the replication factor of topics that ask for USE_DEFAULT."""

    num_partitions: int = 1
    replication_factor: int | None = None
    """None if it is not set; see `replication.replication_factor`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateResult:
    name: str
    error: ErrorCode = ErrorCode.NONE
    message: str = ""
    topic_id: TopicId | None = None
    num_partitions: int = -1
    replication_factor: int = -1
    configs: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteResult:
    name: str = ""
    topic_id: TopicId | None = None
    error: ErrorCode = ErrorCode.NONE
    message: str = ""


@dataclass(slots=True)
class RequestSize:
    """Counts the partitions and replicas that one request has placed, to limit its work.

    Placement is the expensive part, so it counts even if a quota then rejects the topic.
    """

    partitions: int = 0
    replicas: int = 0

    def check(self, partitions: int, replication_factor: int) -> None:
        """Check that this request may create this many more partitions.

        Raises:
            ApiError: POLICY_VIOLATION: a per-request limit would be exceeded.
        """
        for what, before, more, limit in (
            ("partitions", self.partitions, partitions, PARTITIONS_MAX),
            ("replicas", self.replicas, partitions * replication_factor, TOTAL_REPLICAS_MAX),
        ):
            if before + more > limit:
                raise ApiError(
                    ErrorCode.POLICY_VIOLATION,
                    f"{more} new {what} would exceed the limit of {limit} {what} per request; "
                    "create one topic at a time, or fewer partitions",
                )

    def add(self, replicas: list[tuple[NodeId, ...]]) -> None:
        self.partitions += len(replicas)
        self.replicas += len(replicas) * len(replicas[0])


def create(
    view: View,
    new_topics: tuple[NewTopic, ...],
    defaults: Defaults,
    randrange: RandRange,
    new_id: Callable[[], UUID],
    charge: Charge = no_quota,
    *,
    validate_only: bool = False,
) -> Decision[tuple[CreateResult, ...]]:
    """Create topics, each of which succeeds or fails independently.

    Args:
        randrange: Source of random numbers, for the placement of replicas.
        new_id: Makes a topic id that was never used.
        charge: See `Charge`. As in Kafka, it is called even with `validate_only`.
        validate_only: Return the same results, but write nothing.
    """
    request_counts = Counter(topic.name for topic in new_topics)
    records: list[MetadataRecord] = []
    results: list[CreateResult] = []
    new_names: dict[str, str] = {}
    size = RequestSize()
    usable = usable_brokers(view)
    active = active_brokers(view)
    for topic in new_topics:
        try:
            if request_counts[topic.name] > 1:
                raise ApiError(
                    ErrorCode.INVALID_REQUEST, f"duplicate topic {topic.name!r} in the request"
                )
            _check_name(view, topic.name, new_names)
            _check_configs(topic)
            replicas = _replicas(view, usable, topic, defaults, size, randrange)
            size.add(replicas)
            charge(len(replicas))
        except ApiError as error:
            results.append(CreateResult(name=topic.name, error=error.code, message=error.message))
            continue
        new_names[topic_names.collision_key(topic.name)] = topic.name
        topic_id = TopicId(new_id())
        records += _records(active, topic, topic_id, replicas)
        results.append(_create_result(topic, topic_id, replicas))
    return Decision(() if validate_only else tuple(records), tuple(results))


def delete(
    view: View,
    requested: tuple[str | TopicId, ...],
    charge: Charge = no_quota,
    *,
    delete_topic_enable: bool,
    if_unchanged_since: Offset | None = None,
) -> Decision[tuple[DeleteResult, ...]]:
    """Delete topics by name or id. Each topic succeeds or fails independently.

    For `if_unchanged_since`, see `conditions`.
    """
    request_counts = Counter(requested)
    records: list[MetadataRecord] = []
    results: list[DeleteResult] = []
    deleted_ids: set[TopicId] = set()
    for request in requested:
        topic = _find(view, request)
        if topic is None:
            results.append(_unknown(request))
            continue
        try:
            conditions.check(view, topic.name, if_unchanged_since)
            if not delete_topic_enable:
                raise ApiError(ErrorCode.TOPIC_DELETION_DISABLED, "delete.topic.enable is false")
            if request_counts[request] > 1 or topic.topic_id in deleted_ids:
                raise ApiError(ErrorCode.INVALID_REQUEST, "duplicate topic in the request")
            charge(len(topic.partitions))
        except ApiError as error:
            results.append(_delete_result(topic, error.code, error.message))
            continue
        deleted_ids.add(topic.topic_id)
        records.append(RemoveTopicRecord(topic_id=topic.topic_id))
        results.append(_delete_result(topic))
    return Decision(tuple(records), tuple(results))


# ── names and configs ────────────────────────────────────────────────────────────────────────


def _check_name(view: View, name: str, new_names: Mapping[str, str]) -> None:
    """Validate a new topic's name.

    `new_names` holds the topics created earlier in the same request, by collision key.
    """
    violation = topic_names.violation(name)
    if violation is not None:
        raise ApiError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"Topic name is invalid: {violation}")
    if name == topic_names.METADATA_TOPIC:
        why = f"{name} is reserved for the metadata log"
        raise ApiError(ErrorCode.INVALID_TOPIC_EXCEPTION, why)
    if name in view.image.topics.by_name:
        raise ApiError(ErrorCode.TOPIC_ALREADY_EXISTS, f"Topic '{name}' already exists.")
    key = topic_names.collision_key(name)
    other = view.collisions.get(key) or new_names.get(key)
    if other is not None:
        raise ApiError(
            ErrorCode.INVALID_TOPIC_EXCEPTION,
            f"Topic '{name}' collides with existing topic: {other}",
        )


def _check_configs(topic: NewTopic) -> None:
    errors = violations(topic.configs)
    if errors:
        raise ApiError(ErrorCode.INVALID_CONFIG, "; ".join(errors[key] for key in sorted(errors)))


# ── replicas ─────────────────────────────────────────────────────────────────────────────────


def _replicas(
    view: View,
    usable: list[UsableBroker],
    topic: NewTopic,
    defaults: Defaults,
    size: RequestSize,
    randrange: RandRange,
) -> list[tuple[NodeId, ...]]:
    if topic.assignments:
        replicas = _assigned(view, topic)
        size.check(len(replicas), len(replicas[0]))
        return replicas
    partitions, factor = _counts(view, topic, defaults)
    # Cap the factor, because `place` has a clearer error for one that is too high.
    size.check(partitions, min(factor, len(usable)))
    return placement.place(usable, partitions, factor, randrange)


def _counts(view: View, topic: NewTopic, defaults: Defaults) -> tuple[int, int]:
    partitions = topic.num_partitions
    factor = topic.replication_factor
    if partitions == 0 or partitions < USE_DEFAULT:
        raise ApiError(
            ErrorCode.INVALID_PARTITIONS,
            f"the number of partitions must be positive, or -1 for the default, got {partitions}",
        )
    if factor == 0 or factor < USE_DEFAULT:
        raise ApiError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            f"the replication factor must be positive, or -1 for the default, got {factor}",
        )
    if partitions == USE_DEFAULT:
        partitions = defaults.num_partitions
    if factor == USE_DEFAULT:
        factor = replication.replication_factor(defaults.replication_factor, view.image)
    return partitions, factor


def usable_brokers(view: View) -> list[UsableBroker]:
    """Return the brokers that can take new replicas, which are all registered brokers.

    A broker that has finished shutting down is fenced, and is treated like any other fenced broker.
    """
    return [
        UsableBroker(
            broker_id=broker_id,
            rack=broker.rack,
            fenced=not broker.active,
            is_stopping=broker.in_controlled_shutdown and not broker.fenced,
        )
        for broker_id, broker in sorted(view.image.brokers.items())
    ]


def _assigned(view: View, topic: NewTopic) -> list[tuple[NodeId, ...]]:
    if topic.num_partitions != USE_DEFAULT or topic.replication_factor != USE_DEFAULT:
        raise ApiError(
            ErrorCode.INVALID_REQUEST,
            "with a manual assignment, the number of partitions and the replication factor must "
            "be -1",
        )
    by_number = dict(topic.assignments)
    if sorted(number for number, _ in topic.assignments) != list(range(len(by_number))):
        raise ApiError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            "the partitions in a manual assignment must be numbered consecutively from 0",
        )
    replicas = [by_number[number] for number in range(len(by_number))]
    for number, brokers in enumerate(replicas):
        check_assigned(view, number, brokers, len(replicas[0]))
    return replicas


def check_assigned(
    view: View, number: int, brokers: tuple[NodeId, ...], replication_factor: int
) -> None:
    """Check the replicas that a client has chosen for a new partition.

    Raises:
        ApiError: INVALID_REPLICA_ASSIGNMENT.
    """
    check_replicas(view, number, brokers)
    problem = None
    if len(brokers) != replication_factor:
        problem = f"has {len(brokers)} replicas, but partition 0 has {replication_factor}"
    elif not any(view.image.brokers[broker].active for broker in brokers):
        problem = f"has no replica on an active broker: {list(brokers)}"
    if problem is not None:
        raise ApiError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, f"partition {number} {problem}")


def check_replicas(view: View, number: int, brokers: tuple[NodeId, ...]) -> None:
    """Check that these brokers exist and can be a partition's replicas.

    Raises:
        ApiError: INVALID_REPLICA_ASSIGNMENT.
    """
    problem = None
    unknown = next((broker for broker in brokers if broker not in view.image.brokers), None)
    if not brokers:
        problem = "has no replicas"
    elif len(set(brokers)) != len(brokers):
        problem = f"lists a broker twice: {list(brokers)}"
    elif unknown is not None:
        raise ApiError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            f"The manual partition assignment includes broker {unknown}, but no such broker is "
            "registered.",
        )
    if problem is not None:
        raise ApiError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, f"partition {number} {problem}")


# ── records and results ──────────────────────────────────────────────────────────────────────


def _records(
    active: frozenset[NodeId],
    topic: NewTopic,
    topic_id: TopicId,
    replicas: list[tuple[NodeId, ...]],
) -> list[MetadataRecord]:
    partitions = tuple(
        new_partition(active, number, brokers) for number, brokers in enumerate(replicas)
    )
    return [
        TopicRecord(topic_id=topic_id, name=topic.name),
        *(
            ConfigRecord(
                resource_type=ResourceType.TOPIC,
                resource_name=topic.name,
                key=key,
                value=topic.configs[key],
            )
            for key in sorted(topic.configs)
        ),
        PartitionRecord(topic_id=topic_id, partitions=partitions),
    ]


def new_partition(
    active: frozenset[NodeId], number: int, replicas: tuple[NodeId, ...]
) -> PartitionImage:
    """Build a new partition whose ISR is its active replicas, with the first of them as leader."""
    isr = replicas if active.issuperset(replicas) else tuple(filter(active.__contains__, replicas))
    return PartitionImage(number, replicas, isr, leader=isr[0] if isr else NO_NODE)


def _create_result(
    topic: NewTopic, topic_id: TopicId, replicas: list[tuple[NodeId, ...]]
) -> CreateResult:
    return CreateResult(
        name=topic.name,
        topic_id=topic_id,
        num_partitions=len(replicas),
        replication_factor=len(replicas[0]),
        configs={key: value for key, value in topic.configs.items() if value is not None},
    )


def _find(view: View, reference: str | TopicId) -> TopicImage | None:
    if isinstance(reference, str):
        return view.image.topics.named(reference)
    return view.image.topics.by_id.get(reference)


def _unknown(reference: str | TopicId) -> DeleteResult:
    if isinstance(reference, str):
        return DeleteResult(
            name=reference,
            error=ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
            message=f"Topic {reference!r} does not exist.",
        )
    return DeleteResult(
        topic_id=reference,
        error=ErrorCode.UNKNOWN_TOPIC_ID,
        message="unknown topic id",
    )


def _delete_result(
    topic: TopicImage, error: ErrorCode = ErrorCode.NONE, message: str = ""
) -> DeleteResult:
    return DeleteResult(name=topic.name, topic_id=topic.topic_id, error=error, message=message)
