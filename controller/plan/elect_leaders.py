"""ElectLeaders: elections on request (KIP-183, KIP-460).

    PREFERRED   the first replica becomes leader, if it is in the ISR
    UNCLEAN     any replica becomes leader, if there is none; records that it lacks are lost

`balance` runs preferred elections automatically (`auto.leader.rebalance.enable`).
"""

from collections import Counter
from collections.abc import Collection, Iterator
from enum import IntEnum
from itertools import islice
from typing import NamedTuple

from controller.plan import partition_leaders
from controller.plan.decision import Decision
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_NODE, NodeId
from klamm.common.request_limits import PARTITIONS_MAX
from klamm.metadata.image import PartitionImage

BALANCE_ELECTIONS_MAX = 1_000
"""Maximum number of leaders that `balance` moves in one decision. Kafka uses the same value."""


class ElectionType(IntEnum):
    """The kind of election requested. The values match Kafka's."""

    PREFERRED = 0
    UNCLEAN = 1


class ElectionResult(NamedTuple):
    topic: str
    partition: int
    error: ErrorCode = ErrorCode.NONE
    message: str = ""
    leader: NodeId = NO_NODE


def elect(
    view: View, kind: ElectionType, requested: tuple[tuple[str, int], ...] | None
) -> Decision[tuple[ElectionResult, ...]]:
    """Elect leaders. Returns one result for each partition, in the order of the request.

    Args:
        requested: The (topic, partition) pairs, or None for every partition that needs an election.

    Raises:
        ApiError: POLICY_VIOLATION: `requested` is None, and too many partitions need an election.
    """
    active = partition_leaders.active_brokers(view)
    changes = partition_leaders.Changes(view)
    results: list[ElectionResult] = []
    for name, number in (
        _all_needing_election(view, kind) if requested is None else dict.fromkeys(requested)
    ):
        topic = view.image.topics.named(name)
        try:
            if topic is None:
                raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"No such topic as {name}")
            if not 0 <= number < len(topic.partitions):
                message = f"No such partition as {name}-{number}"
                raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, message)
            partition = topic.partitions[number]
            if kind is ElectionType.PREFERRED:
                candidates = _preferred_leader(partition, active)
            else:
                candidates = _unclean_candidates(partition, active)
        except ApiError as error:
            results.append(ElectionResult(name, number, error.code, error.message))
            continue
        rules = changes.rules(topic.topic_id)
        if kind is ElectionType.UNCLEAN:
            rules = rules._replace(unclean=True)
        update = partition_leaders.Update(partition.isr)
        change = changes.add(topic.topic_id, partition, update, candidates.__contains__, rules)
        assert change is not None, "the leader changes"
        assert change.leader is not None, "the leader changes"
        results.append(ElectionResult(name, number, leader=change.leader))
    return Decision(changes.records(), tuple(results))


def balance(view: View, percentage: int, excluded: Collection[NodeId] = ()) -> Decision[int]:
    """Move leadership back to preferred replicas. The result is the number of partitions moved.

    Args:
        percentage: `leader.imbalance.per.broker.percentage`. A broker gets its partitions back only
            if other brokers lead more than this percentage of them.
        excluded: Brokers that must not be elected.
    """
    active = partition_leaders.active_brokers(view).difference(excluded)
    topics = view.image.topics.by_id.values()
    movable = [
        partition.replicas[0]
        for topic in topics
        for partition in topic.partitions
        if partition.leader != partition.replicas[0] and partition.replicas[0] in partition.isr
    ]
    imbalance_counts = Counter(movable)
    preferred_counts = Counter[NodeId]()
    if movable and percentage:
        preferred_counts.update(
            [partition.replicas[0] for topic in topics for partition in topic.partitions]
        )
    imbalanced_brokers = {
        broker
        for broker in imbalance_counts
        if broker in active
        and 100 * imbalance_counts[broker] > percentage * preferred_counts[broker]
    }
    requested = (
        (name, partition.partition)
        for name, partition in (
            _needing_election(view, ElectionType.PREFERRED) if imbalanced_brokers else ()
        )
        if partition.replicas[0] in imbalanced_brokers and partition.replicas[0] in partition.isr
    )
    elected = elect(view, ElectionType.PREFERRED, tuple(islice(requested, BALANCE_ELECTIONS_MAX)))
    return Decision(elected.records, len(elected.results))


def _needing_election(view: View, kind: ElectionType) -> Iterator[tuple[str, PartitionImage]]:
    """The partitions that need an election of this kind, each with the name of its topic."""
    is_preferred = kind is ElectionType.PREFERRED
    for topic in view.image.topics.by_id.values():  # Not sorted, to save time.
        for partition in topic.partitions:
            if partition.leader != partition.replicas[0] and (
                is_preferred or partition.leader == NO_NODE
            ):
                yield topic.name, partition


def _all_needing_election(view: View, kind: ElectionType) -> list[tuple[str, int]]:
    found = [
        (name, partition.partition)
        for name, partition in islice(_needing_election(view, kind), PARTITIONS_MAX + 1)
    ]
    if len(found) > PARTITIONS_MAX:
        raise ApiError(
            ErrorCode.POLICY_VIOLATION,
            f"more than {PARTITIONS_MAX} partitions need an election, which exceeds the limit per "
            "request: list specific partitions",
        )
    return sorted(found)


def _preferred_leader(partition: PartitionImage, active: frozenset[NodeId]) -> frozenset[NodeId]:
    """Return a set that contains just the preferred replica, if it can be elected.

    Raises:
        ApiError: The preferred replica leads already, or is not in the ISR.
    """
    preferred = partition.replicas[0]
    if partition.leader == preferred:
        raise ApiError(ErrorCode.ELECTION_NOT_NEEDED, f"broker {preferred} is already the leader")
    if preferred not in active or preferred not in partition.isr:
        why = f"broker {preferred} is not active or not in sync"
        raise ApiError(ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, why)
    return frozenset({preferred})


def _unclean_candidates(partition: PartitionImage, active: frozenset[NodeId]) -> frozenset[NodeId]:
    """Return the brokers that an unclean election may choose from.

    Raises:
        ApiError: The partition has a leader, or no replica is on an active broker.
    """
    if partition.leader != NO_NODE:
        raise ApiError(ErrorCode.ELECTION_NOT_NEEDED, f"broker {partition.leader} is the leader")
    if not active & set(partition.replicas):
        why = f"no replica is on an active broker: start one of {list(partition.replicas)}"
        raise ApiError(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, why)
    return active
