"""Assesses a cluster's health for `klamm status` and the web console, without doing any I/O.

`Health` answers three questions: can metadata change, can records be written, and how many more
failures can the cluster survive? The answers come from the controllers' descriptions alone; nothing
is written to find out. `health_wording` turns them into sentences.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import TYPE_CHECKING

from klamm.quorum_status.periodic_task import FAILOVER_TASKS
from klamm.quorum_status.status import (
    ControllerState,
    ControllerStatus,
    QuorumState,
    QuorumStatus,
    majority_of,
)
from klamm_tools.admin_client.min_insync import min_insync

if TYPE_CHECKING:  # Generated code takes a tenth of a second to import.
    from klamm.v1.metadata_pb2 import Broker, DescribeClusterResponse, Topic


class Answer(StrEnum):
    """Whether something works. The values appear in JSON."""

    YES = "yes"
    PARTLY = "partly"
    NO = "no"
    UNKNOWN = "unknown"


class Severity(StrEnum):
    """How serious a finding is, which decides its colour. The values appear in JSON."""

    OK = "ok"
    WARNING = "warning"
    """Everything works, but redundancy is reduced or absent, or a minor task keeps failing."""
    OUTAGE = "outage"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class Metadata:
    """Whether the quorum can commit metadata changes."""

    answer: Answer
    severity: Severity
    bring_back: tuple[str, ...] = ()
    """During an outage, the names of the voters that are down, paused or unreachable."""
    voters_needed: int = 0
    """How many more voters must be present for a majority."""
    failing_tasks: tuple[str, ...] = ()
    """The names of the active controller's periodic tasks that keep failing."""

    @property
    def handles_failures(self) -> bool:
        """Whether the quorum removes dead brokers from the ISRs, so that those can be trusted."""
        return self.answer is Answer.YES and FAILOVER_TASKS.isdisjoint(self.failing_tasks)


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionStates:
    """The number of partitions in each state, including those of internal topics."""

    total: int
    rejecting: int
    """Partitions that reject `acks=all` writes: `offline` plus `under_min_isr`."""
    offline: int
    under_min_isr: int
    at_min_isr: int
    under_replicated: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Writes:
    """Whether the partitions accept `acks=all` writes."""

    answer: Answer
    severity: Severity
    partitions: PartitionStates | None = None
    """None if the answer is UNKNOWN."""
    bring_back: tuple[str, ...] = ()
    """The names of the inactive brokers that the rejecting partitions need."""
    out_of_sync: tuple[str, ...] = ()
    """The names of the active brokers whose replicas of those partitions are not in sync."""
    unresponsive: tuple[str, ...] = ()
    """The names of the brokers that have stopped responding, but are not fenced yet."""
    stuck: tuple[str, ...] = ()
    """The names of the brokers that lead partitions, but whose metadata is stuck."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tolerance:
    """How many more nodes may fail, whichever they are, without causing an outage."""

    severity: Severity
    controllers: int | None = None
    """None if unknown."""
    brokers: int | None = None
    """None if unknown."""
    bring_back: tuple[str, ...] = ()
    """The names of the missing nodes that the other two answers do not mention. A broker counts
    only if it has replicas, or if there are no partitions yet."""
    unregistered_brokers: tuple[int, ...] = ()
    """The ids of the brokers that have replicas, but are not registered."""
    unneeded_brokers: tuple[int, ...] = ()
    """The ids of the inactive brokers without replicas, whose return would help no partition."""
    disconnected_voters: tuple[str, ...] = ()
    """The names of the voters that respond, but do not fetch from the active controller. They are
    running, so they are not in `bring_back`."""
    displaced_voters: tuple[int, ...] = ()
    """The ids of the missing voters at whose addresses other controllers respond. They should be
    removed, so they are not in `bring_back`."""
    fragile_topics: tuple[str, ...] = ()
    """The names of the topics that cannot spare a replica even when all are in sync. Listed only
    while no replica is out of sync, and only among the topics that were assessed."""
    unlisted_fragile_partitions: int = 0
    """The number of such partitions in the topics that were not assessed."""


@dataclass(frozen=True, slots=True)
class Health:
    """The verdict on a cluster."""

    metadata: Metadata
    writes: Writes
    tolerance: Tolerance


def assess(
    quorum: QuorumStatus, cluster: "DescribeClusterResponse | None", topics: "Iterable[Topic]" = ()
) -> Health:
    """Answer the three questions.

    Args:
        quorum: The state of the quorum.
        cluster: A current description of the cluster, or None if there is none. It is ignored
            while dead brokers are not being removed from the ISRs.
        topics: Some or all of its topics. They matter only if `has_fragile_topics`.
    """
    metadata = _assess_metadata(quorum)
    unresponsive: tuple[str, ...] = ()
    stuck: tuple[str, ...] = ()
    if cluster is not None and metadata.handles_failures:
        writes = _assess_writes(cluster)
        unresponsive = _broker_names(unresponsive_brokers(quorum, cluster))
        leaders = {broker.broker_id for broker in cluster.brokers if broker.leader_count}
        stuck = _broker_names(stuck_brokers(quorum, cluster) & leaders)
        # The ISRs still include those brokers, so they can prove an outage, but not its absence.
        if not (unresponsive or stuck) or writes.answer is not Answer.YES:
            writes = replace(writes, unresponsive=unresponsive, stuck=stuck)
            return Health(metadata, writes, _assess_tolerance(quorum, cluster, writes, topics))
    writes = Writes(
        answer=Answer.UNKNOWN, severity=Severity.UNKNOWN, unresponsive=unresponsive, stuck=stuck
    )
    if metadata.answer is Answer.NO:
        tolerance = Tolerance(severity=Severity.WARNING, controllers=0, brokers=0)
    else:
        tolerance = Tolerance(severity=Severity.UNKNOWN, controllers=quorum.can_lose)
    return Health(metadata, writes, tolerance)


def has_fragile_topics(cluster: "DescribeClusterResponse") -> bool:
    """Whether some partitions have no replica to spare, although all replicas are in sync."""
    at_min_isr = cluster.writable_partition_counts.get(0, 0)
    return at_min_isr > 0 and not cluster.under_replicated_partition_count


def unresponsive_brokers(quorum: QuorumStatus, cluster: "DescribeClusterResponse") -> set[int]:
    """Return the ids of the brokers that have stopped responding, but are not fenced yet."""
    description = quorum.leader_description
    reported = () if description is None else description.responder_unresponsive_broker_ids
    # A broker may have been fenced since the quorum was described.
    return _unfenced_brokers(cluster).intersection(reported)


def stuck_brokers(quorum: QuorumStatus, cluster: "DescribeClusterResponse") -> set[int]:
    """Return the ids of the unfenced brokers that respond, but have stopped following the metadata
    log."""
    description = quorum.leader_description
    reported = () if description is None else description.responder_stuck_broker_ids
    return _unfenced_brokers(cluster).intersection(reported) - unresponsive_brokers(quorum, cluster)


def broker_state(broker: "Broker") -> str:
    """Return the name that all tools show for a broker's state, such as `active` or `fenced`."""
    from klamm.v1.metadata_pb2 import BrokerState

    return BrokerState.Name(broker.state).removeprefix("BROKER_STATE_").lower()


def _assess_metadata(quorum: QuorumStatus) -> Metadata:
    if quorum.state is QuorumState.LEADER:
        failing = quorum.failing_tasks
        severity = Severity.WARNING if failing else Severity.OK
        if not FAILOVER_TASKS.isdisjoint(failing):
            severity = Severity.OUTAGE
        return Metadata(answer=Answer.YES, severity=severity, failing_tasks=failing)
    if quorum.state in (QuorumState.NO_RESPONSE, QuorumState.UNCONFIRMED_LEADER):
        return Metadata(answer=Answer.UNKNOWN, severity=Severity.UNKNOWN)
    present = (ControllerState.LEADERLESS, ControllerState.UNCONFIRMED)
    present_count = sum(voter.state in present for voter in quorum.voters)
    return Metadata(
        answer=Answer.NO,
        severity=Severity.OUTAGE,
        bring_back=tuple(voter.name for voter in quorum.voters if voter.is_absent),
        voters_needed=max(0, majority_of(len(quorum.voters)) - present_count),
    )


def _assess_writes(cluster: "DescribeClusterResponse") -> Writes:
    partitions = PartitionStates(
        total=cluster.partition_count,
        rejecting=cluster.offline_partition_count + cluster.under_min_isr_partition_count,
        offline=cluster.offline_partition_count,
        under_min_isr=cluster.under_min_isr_partition_count,
        at_min_isr=cluster.writable_partition_counts.get(0, 0),
        under_replicated=cluster.under_replicated_partition_count,
    )
    active = _active_brokers(cluster)
    if active and not partitions.rejecting:
        return Writes(answer=Answer.YES, severity=Severity.OK, partitions=partitions)
    missing = set(cluster.missing_broker_ids) or {broker.broker_id for broker in cluster.brokers}
    return Writes(
        answer=Answer.PARTLY if active and partitions.rejecting < partitions.total else Answer.NO,
        severity=Severity.OUTAGE,
        partitions=partitions,
        bring_back=_broker_names(missing - active),
        out_of_sync=_broker_names(missing & active),
    )


def _assess_tolerance(
    quorum: QuorumStatus,
    cluster: "DescribeClusterResponse",
    writes: Writes,
    topics: "Iterable[Topic]",
) -> Tolerance:
    active = _active_brokers(cluster)
    brokers = 0
    if writes.answer is Answer.YES:
        brokers = min(cluster.writable_partition_counts, default=len(active) - 1)
    absent = [
        voter.name
        for voter in quorum.voters
        if voter.is_absent or voter.state is ControllerState.LEADERLESS
    ]
    disconnected = [voter.name for voter in quorum.voters if voter.name in absent and voter.view]
    inactive = {broker.broker_id for broker in cluster.brokers} - active
    unneeded = inactive & _brokers_without_replicas(cluster) if cluster.partition_count else set()
    absent += _broker_names((inactive - unneeded).union(cluster.unregistered_replica_counts))
    displaced = _displaced_voters(quorum)
    mentioned = {*writes.bring_back, *disconnected, *(voter.name for voter in displaced)}
    fragile: dict[str, int] = {}
    unlisted_count = 0
    if has_fragile_topics(cluster):
        fragile = _fragile_partition_counts(topics)
        # The topics may have been described later than the cluster.
        unlisted_count = max(0, cluster.writable_partition_counts[0] - sum(fragile.values()))
    is_incomplete = absent or inactive or cluster.under_replicated_partition_count
    if is_incomplete or 0 in (quorum.can_lose, brokers):
        severity = Severity.WARNING
    elif quorum.can_lose is None:
        severity = Severity.UNKNOWN
    else:
        severity = Severity.OK if quorum.healthy_count == len(quorum.voters) else Severity.WARNING
    return Tolerance(
        severity=severity,
        controllers=quorum.can_lose,
        brokers=brokers,
        bring_back=tuple(name for name in absent if name not in mentioned),
        unregistered_brokers=tuple(sorted(cluster.unregistered_replica_counts)),
        unneeded_brokers=tuple(sorted(unneeded)),
        disconnected_voters=tuple(disconnected),
        displaced_voters=tuple(voter.id for voter in displaced),
        fragile_topics=tuple(fragile),
        unlisted_fragile_partitions=unlisted_count,
    )


def _displaced_voters(quorum: QuorumStatus) -> list[ControllerStatus]:
    views = quorum.survey.views
    advertised = {view.voters.get(view.id) for view in views}
    taken = {view.address for view in views} | advertised
    return [voter for voter in quorum.voters if voter.view is None and voter.address in taken]


def _fragile_partition_counts(topics: "Iterable[Topic]") -> Counter[str]:
    return Counter(
        topic.name
        for topic in topics
        for partition in topic.partitions
        if len(partition.replicas) <= min_insync(topic, partition)
    )


def _brokers_without_replicas(cluster: "DescribeClusterResponse") -> set[int]:
    return {broker.broker_id for broker in cluster.brokers if not broker.replica_count}


def _active_brokers(cluster: "DescribeClusterResponse") -> set[int]:
    from klamm.v1.metadata_pb2 import BROKER_STATE_ACTIVE

    return {broker.broker_id for broker in cluster.brokers if broker.state == BROKER_STATE_ACTIVE}


def _unfenced_brokers(cluster: "DescribeClusterResponse") -> set[int]:
    from klamm.v1.metadata_pb2 import BROKER_STATE_FENCED

    return {broker.broker_id for broker in cluster.brokers if broker.state != BROKER_STATE_FENCED}


def _broker_names(broker_ids: set[int]) -> tuple[str, ...]:
    return tuple(f"broker-{broker_id}" for broker_id in sorted(broker_ids))
