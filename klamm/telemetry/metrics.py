"""Defines all metrics. They mean the same as Kafka's, but follow Prometheus naming conventions.

Names include their base unit, and counters end in `_total`. Most labels have a small fixed set of
values, and the number of series for nodes, group lag and throttled clients is bounded. The second
argument of each definition is Kafka's name for the metric, or "" if Kafka has no equivalent.

    from klamm.telemetry import metrics
    metrics.RAFT_CURRENT_EPOCH.set(7)
    metrics.KAFKA_REQUESTS.labels("Fetch", "NONE").inc()

A process runs one node, so metrics are variables of this module.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.gc_collector import GCCollector
from prometheus_client.process_collector import ProcessCollector

from klamm.common import event_loop
from klamm.telemetry.kafka_names import KafkaNames

CONTENT_TYPE = CONTENT_TYPE_LATEST

CONTROLLER = CollectorRegistry()
"""The metrics of controllers."""
BROKER = CollectorRegistry()
"""The metrics of brokers."""
_BOTH = (CONTROLLER, BROKER)

_LATENCY_BUCKETS_S = (
    *(0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05),
    *(0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
)


@dataclass(frozen=True, slots=True)
class MetricDefinition:
    """A metric, for the table in the documentation and its test."""

    name: str
    kind: str
    """gauge, counter or histogram."""
    nodes: str
    """The nodes that have it: controllers, brokers or all."""
    kafka_name: str
    labels: tuple[str, ...]
    doc: str


TABLE: list[MetricDefinition] = []


def _declare(
    registries: Sequence[CollectorRegistry],
    metric: Gauge | Counter | Histogram,
    definition: MetricDefinition,
) -> None:
    TABLE.append(definition)
    for registry in registries:
        registry.register(metric)


def _nodes(registries: Sequence[CollectorRegistry]) -> str:
    if len(registries) > 1:
        return "all"
    return "controllers" if CONTROLLER in registries else "brokers"


def _gauge(
    registries: Sequence[CollectorRegistry], name: str, kafka: str, doc: str, *labels: str
) -> Gauge:
    metric = Gauge(name, doc, labels, registry=None)
    _declare(
        registries, metric, MetricDefinition(name, "gauge", _nodes(registries), kafka, labels, doc)
    )
    return metric


def _counter(
    registries: Sequence[CollectorRegistry], name: str, kafka: str, doc: str, *labels: str
) -> Counter:
    metric = Counter(name, doc, labels, registry=None)
    _declare(
        registries,
        metric,
        MetricDefinition(name, "counter", _nodes(registries), kafka, labels, doc),
    )
    return metric


def _histogram(
    registries: Sequence[CollectorRegistry], name: str, kafka: str, doc: str, *labels: str
) -> Histogram:
    metric = Histogram(name, doc, labels, registry=None, buckets=_LATENCY_BUCKETS_S)
    _declare(
        registries,
        metric,
        MetricDefinition(name, "histogram", _nodes(registries), kafka, labels, doc),
    )
    return metric


_C = (CONTROLLER,)
_B = (BROKER,)
_RAFT = "raft-metrics: "

# Quorum
RAFT_STATES = ("unattached", "follower", "prospective", "candidate", "leader", "resigned")
RAFT_CURRENT_STATE = _gauge(
    _C, "raft_current_state", _RAFT + "current-state", "1 for the current role.", "state"
)
RAFT_CURRENT_LEADER = _gauge(
    _C, "raft_current_leader", _RAFT + "current-leader", "Id of the leader, or -1."
)
RAFT_CURRENT_EPOCH = _gauge(
    _C, "raft_current_epoch", _RAFT + "current-epoch", "The current epoch of the quorum."
)
RAFT_CURRENT_VOTE = _gauge(
    _C,
    "raft_current_vote",
    _RAFT + "current-vote",
    "Id of the candidate that this voter voted for, or -1.",
)
RAFT_RECOVERING = _gauge(
    _C, "raft_recovering", "", "1 while this voter must not vote, because its log lost records."
)
RAFT_VOTER_LOST = _gauge(
    _C,
    "raft_voter_lost",
    "",
    "On the active controller, for each voter: 1 if it is not fetching with the directory id that "
    "the voter set lists, or has lost records.",
    "voter",
)
RAFT_LOG_DAMAGE = _counter(
    _C,
    "raft_log_damage_total",
    "",
    "Errors found in previously valid parts of the metadata log.",
)
RAFT_HIGH_WATERMARK = _gauge(
    _C, "raft_high_watermark", _RAFT + "high-watermark", "High watermark of the metadata log."
)
RAFT_LOG_END_OFFSET = _gauge(
    _C, "raft_log_end_offset", _RAFT + "log-end-offset", "End offset of the metadata log."
)
RAFT_LOG_END_EPOCH = _gauge(
    _C, "raft_log_end_epoch", _RAFT + "log-end-epoch", "Epoch of the log's last record."
)
RAFT_COMMIT_LATENCY = _histogram(
    _C,
    "raft_commit_latency_seconds",
    _RAFT + "commit-latency-avg, -max",
    "Time from append to commit.",
)
RAFT_ELECTION_LATENCY = _histogram(
    _C,
    "raft_election_latency_seconds",
    _RAFT + "election-latency-avg, -max",
    "Time from losing a leader to learning of the next one.",
)
RAFT_FSYNC = _histogram(_C, "raft_fsync_seconds", "", "Duration of an fsync of the metadata log.")
RAFT_APPEND_RECORDS = _counter(
    _C, "raft_append_records_total", _RAFT + "append-records-rate", "Records appended as leader."
)
RAFT_FETCH_RECORDS = _counter(
    _C, "raft_fetch_records_total", _RAFT + "fetch-records-rate", "Records fetched as follower."
)
_CHANNEL = "raft-channel-metrics: "
RAFT_REQUESTS = _counter(
    _C, "raft_requests_total", _CHANNEL + "request-total", "Requests sent to other controllers."
)
RAFT_RESPONSES = _counter(
    _C,
    "raft_responses_total",
    _CHANNEL + "response-total",
    "Responses received from other controllers.",
)
RAFT_SENT_BYTES = _counter(
    _C,
    "raft_sent_bytes_total",
    _CHANNEL + "outgoing-byte-total",
    "Bytes of the requests sent to other controllers.",
)
RAFT_RECEIVED_BYTES = _counter(
    _C,
    "raft_received_bytes_total",
    _CHANNEL + "incoming-byte-total",
    "Bytes of the responses received from other controllers.",
)

# Snapshots of the metadata log, written by this node
SNAPSHOT_BYTES = _gauge(
    _C,
    "controller_snapshot_latest_generated_bytes",
    "LatestSnapshotGeneratedBytes",
    "Size of the latest snapshot; 0 if there is none.",
)
SNAPSHOT_AGE = _gauge(
    _C,
    "controller_snapshot_latest_generated_age_seconds",
    "LatestSnapshotGeneratedAgeMs",
    "Time since this process last wrote a snapshot, or since it started.",
)
SNAPSHOT_ERRORS = _counter(
    _C, "controller_snapshot_errors_total", "", "Snapshots that could not be written."
)
SNAPSHOTS_LOADED = _gauge(
    _C,
    "controller_snapshots_loaded",
    "HandleLoadSnapshotCount",
    "Snapshots loaded since startup.",
)

# The active controller, and the cluster's metadata
CONTROLLER_ACTIVE = _gauge(
    _C, "controller_active", "ActiveControllerCount", "1 on the active controller."
)
CONTROLLER_NEW_ACTIVE = _counter(
    _C,
    "controller_new_active_total",
    "NewActiveControllersCount",
    "Number of times this node has seen a controller become active.",
)
CONTROLLER_LAST_APPLIED_OFFSET = _gauge(
    _C,
    "controller_last_applied_offset",
    "LastAppliedRecordOffset",
    "Offset of the last metadata record that was applied.",
)
CONTROLLER_LAST_COMMITTED_OFFSET = _gauge(
    _C,
    "controller_last_committed_offset",
    "LastCommittedRecordOffset",
    "Offset of the last metadata record that was committed.",
)
CONTROLLER_LAST_APPLIED_LAG = _gauge(
    _C,
    "controller_last_applied_lag_seconds",
    "LastAppliedRecordLagMs",
    "Age of the last applied record; 0 on the active controller.",
)
CONTROLLER_EVENT_QUEUE = _histogram(
    _C,
    "controller_event_queue_seconds",
    "EventQueueTimeMs",
    "Time that requests wait in the controller's queue.",
)
CONTROLLER_EVENT_PROCESSING = _histogram(
    _C,
    "controller_event_processing_seconds",
    "EventQueueProcessingTimeMs",
    "Time that the controller takes to process a request.",
)
CONTROLLER_BROKERS = _gauge(
    _C,
    "controller_brokers",
    "ActiveBrokerCount, FencedBrokerCount",
    "Registered brokers; state is active or fenced. Absent if no controller is active.",
    "state",
)
CONTROLLER_BROKER_FENCED = _gauge(
    _C,
    "controller_broker_fenced",
    "BrokerRegistrationState",
    "On the active controller, for each registered broker: 1 if it is fenced.",
    "broker",
)
CONTROLLER_TASK_FAILING = _gauge(
    _C,
    "controller_task_failing",
    "",
    "For each periodic task of the active controller: 1 while it keeps failing because of a bug.",
    "task",
)
CONTROLLER_DISK_FULL = _gauge(
    _C, "controller_disk_full", "", "1 while the disk has no room for the metadata log to grow."
)
CONTROLLER_EXPIRY_PAUSED = _gauge(
    _C, "controller_expiry_paused", "", "1 from a restore or recovery until retention is resumed."
)
CONTROLLER_HEARTBEATS_TIMED_OUT = _counter(
    _C,
    "controller_heartbeats_timed_out_total",
    "TimedOutBrokerHeartbeatCount",
    "Brokers fenced because their session timed out.",
)
CONTROLLER_SESSIONS_LOST = _counter(
    _C,
    "controller_sessions_lost_total",
    "",
    "Brokers fenced because their process exited or their pings stopped.",
)
CONTROLLER_CONNECTIONS = _gauge(
    _C, "controller_connections", "", "Open connections of nodes and clients to the gRPC port."
)
CONTROLLER_CONNECTIONS_MAX = _gauge(
    _C,
    "controller_connections_max",
    "",
    "The limit at which new connections to that port are closed.",
)
CONTROLLER_TOPICS = _gauge(
    _C,
    "controller_topics",
    "GlobalTopicCount",
    "Number of topics in the cluster. Absent if no controller is active.",
)
CONTROLLER_PARTITIONS = _gauge(
    _C,
    "controller_partitions",
    "GlobalPartitionCount",
    "Number of partitions across all topics. Absent if no controller is active.",
)
CONTROLLER_OFFLINE_PARTITIONS = _gauge(
    _C,
    "controller_offline_partitions",
    "OfflinePartitionsCount",
    "Partitions without a leader. Absent if no controller is active.",
)
CONTROLLER_UNCLEAN_ELECTIONS = _counter(
    _C,
    "controller_unclean_elections_total",
    "UncleanLeaderElectionsPerSec",
    "Unclean elections by this controller: the leader may lack committed records.",
)
CONTROLLER_PREFERRED_REPLICA_IMBALANCE = _gauge(
    _C,
    "controller_preferred_replica_imbalance",
    "PreferredReplicaImbalanceCount",
    "Partitions whose leader is not the preferred replica. Absent if no controller is active.",
)

# Brokers
BROKER_LEADERS = _gauge(_B, "broker_leaders", "LeaderCount", "Partitions led by this broker.")
BROKER_PARTITIONS = _gauge(
    _B, "broker_partitions", "PartitionCount", "Partitions with a replica on this broker."
)
BROKER_UNDER_REPLICATED = _gauge(
    _B,
    "broker_under_replicated_partitions",
    "UnderReplicatedPartitions",
    "Partitions led by this broker that have replicas out of sync.",
)
BROKER_REASSIGNING = _gauge(
    _B,
    "broker_reassigning_partitions",
    "ReassigningPartitions",
    "Partitions led by this broker that are being reassigned.",
)
BROKER_UNDER_MIN_ISR = _gauge(
    _B,
    "broker_under_min_isr_partitions",
    "UnderMinIsrPartitionCount",
    "Partitions led by this broker with fewer than min.insync.replicas in sync.",
)
BROKER_AT_MIN_ISR = _gauge(
    _B,
    "broker_at_min_isr_partitions",
    "AtMinIsrPartitionCount",
    "Partitions led by this broker with exactly min.insync.replicas in sync.",
)
BROKER_ISR_SHRINKS = _counter(
    _B, "broker_isr_shrinks_total", "IsrShrinksPerSec", "Followers removed from an ISR."
)
BROKER_ISR_EXPANDS = _counter(
    _B, "broker_isr_expands_total", "IsrExpandsPerSec", "Followers added to an ISR."
)
BROKER_BYTES_IN = _counter(
    _B, "broker_bytes_in_total", "BytesInPerSec", "Bytes produced to this broker."
)
BROKER_BYTES_OUT = _counter(
    _B, "broker_bytes_out_total", "BytesOutPerSec", "Bytes consumed from this broker."
)
BROKER_THROTTLED_BYTES = _counter(
    _B,
    "broker_replication_throttled_bytes_total",
    "LeaderReplication, FollowerReplication: byte-rate",
    "Bytes of records that were sent (leader) or fetched (follower) under a replication quota.",
    "side",
)
BROKER_MESSAGES_IN = _counter(
    _B, "broker_messages_in_total", "MessagesInPerSec", "Records produced to this broker."
)
BROKER_CONNECTIONS = _gauge(
    _B, "broker_connections", "connection-count", "Open client connections.", "listener"
)
BROKER_CONNECTIONS_REFUSED = _counter(
    _B,
    "broker_connections_refused_total",
    "",
    "Connections closed because of a limit or a malformed frame.",
    "reason",
)
BROKER_THROTTLED = _counter(
    _B,
    "broker_throttled_seconds_total",
    "throttle-time",
    "Time for which clients over their quota were throttled. Up to 100 clients get their own "
    "labels.",
    "quota",
    "user",
    "client_id",
)
METADATA_VERSION = _gauge(
    _BOTH,
    "klamm_metadata_version",
    "CurrentMetadataVersion",
    "Current level of metadata.version; 0 if none is set.",
)
BROKER_METADATA_LAST_APPLIED_OFFSET = _gauge(
    _B,
    "broker_metadata_last_applied_offset",
    "broker-metadata-metrics: last-applied-record-offset",
    "Last metadata offset that this broker has applied.",
)
BROKER_METADATA_LAST_APPLIED_LAG = _gauge(
    _B,
    "broker_metadata_last_applied_lag_seconds",
    "broker-metadata-metrics: last-applied-record-lag-ms",
    "Age of the last metadata record that this broker has applied. The active controller writes "
    "one at least every `metadata.max.idle.interval.ms`, so a greater age means that the broker's "
    "metadata is behind.",
)
GROUP_LAG = _gauge(
    _B,
    "kafka_consumergroup_lag",
    "",
    "A consumer group's lag: the records that it has not consumed yet. The group's coordinator "
    "updates it every 5 s.",
    "consumergroup",
    "topic",
    "partition",
)
BROKER_STRAY_PARTITIONS = _gauge(
    _B,
    "broker_stray_partitions",
    "",
    "Directories named `*-stray`, which may hold the only copy of some records. They must be "
    "removed manually.",
)
BROKER_UNREACHABLE_LEADERS = _gauge(
    _B,
    "broker_unreachable_leaders",
    "",
    "Leaders that this broker has been unable to fetch from for several seconds. The broker logs "
    "their addresses and the errors.",
)
BROKER_UNUSABLE_PARTITIONS = _gauge(
    _B,
    "broker_unusable_partitions",
    "OfflineReplicaCount",
    "Replicas that this broker does not serve, because it cannot open, create or write their logs.",
)
BROKER_COORDINATOR_MEMORY = _gauge(
    _B,
    "broker_coordinator_memory_bytes",
    "",
    "The estimated memory of the `group` coordinator and of the `transaction` coordinator. It is "
    "updated at least once a minute.",
    "coordinator",
)
BROKER_COORDINATOR_MEMORY_LIMIT = _gauge(
    _B,
    "broker_coordinator_memory_limit_bytes",
    "",
    "The value of `klamm.coordinator.memory.bytes`, which applies to each coordinator.",
)
BROKER_FAILED_UPKEEP = _gauge(
    _B,
    "broker_failed_upkeep_partitions",
    "uncleanable-partitions-count",
    "Replicas whose last compaction or retention failed with an unexpected error.",
)
BROKER_COORDINATOR_ERRORS = _counter(
    _B,
    "broker_coordinator_errors_total",
    "",
    "Unexpected errors while resuming or expiring a single group or transaction.",
)
BROKER_COMPACTION_AGE = _gauge(
    _B,
    "broker_compaction_last_round_age_seconds",
    "time-since-last-run-ms",
    "Time since compaction last finished checking all partitions; 0 if it is turned off.",
)
BROKER_CLOCK_AHEAD = _gauge(
    _B,
    "broker_clock_ahead_seconds",
    "",
    "For this broker and each voter that it hears: how far its clock is ahead of the time on which "
    "a majority of the voters agree. Negative if it is behind.",
    "node",
)
BROKER_EXPIRY_DELAY = _gauge(
    _B,
    "broker_expiry_delay_seconds",
    "",
    "How much longer data is kept because this broker's clock differs from the voters'. Until a "
    "majority has told its time, nothing expires, and this is the time since the start.",
)
BROKER_TOMBSTONES_HELD = _gauge(
    _B,
    "broker_tombstones_held_partitions",
    "",
    "Partitions led by this broker that keep tombstones or transaction markers beyond "
    "`delete.retention.ms`, because one of their replicas has not fetched them.",
)
BROKER_DAMAGED_PARTITIONS = _gauge(
    _B,
    "broker_damaged_partitions",
    "",
    "Replicas with damaged records that have not been copied again from another broker.",
)
BROKER_LATE_TRANSACTIONS = _gauge(
    _B,
    "broker_partitions_with_late_transactions",
    "PartitionsWithLateTransactionsCount",
    "Partitions that this broker leads in which a transaction has been open for longer than "
    "transaction.max.timeout.ms. Time before the broker started does not count.",
)
BROKER_LOG_DAMAGE = _counter(
    _B,
    "broker_log_damage_total",
    "",
    "Damage found in logs and checkpoint files, whether or not it was repaired.",
)
BROKER_FENCED = _gauge(_B, "broker_fenced", "BrokerState", "1 while this broker is fenced.")
BROKER_DISK_FULL = _gauge(
    _B, "broker_disk_full", "", "1 while this broker rejects writes because its disk is full."
)
KAFKA_REQUESTS = _counter(
    _B,
    "kafka_requests_total",
    "RequestsPerSec",
    "Completed requests, by the first error in the response, including partition-level errors.",
    "api",
    "error",
)
KAFKA_REQUEST_ERRORS = _counter(
    _B,
    "kafka_request_errors_total",
    "ErrorsPerSec",
    "Errors in responses: one for each partition, topic or group that failed, and one for a "
    "top-level error. Unlike Kafka's, it does not count NONE.",
    "api",
    "error",
)
KAFKA_REQUEST_TIME = _histogram(
    _B,
    "kafka_request_seconds",
    "RequestMetrics",
    "Time a request spends in each stage: queue, local, remote or send.",
    "api",
    "stage",
)

# All nodes
BUILD_INFO = _gauge(
    _BOTH,
    "klamm_build_info",
    "app-info: version, commit-id",
    "Always 1. `build` is a digest of the source code, which distinguishes commits with the same "
    "version. `klamm --version` prints both.",
    "version",
    "build",
)
READY = _gauge(_BOTH, "klamm_ready", "", "1 if `/readyz` responds with 200.")
DISK_FREE_BYTES = _gauge(
    _BOTH, "klamm_disk_free_bytes", "", "Free space of the file system with the data directory."
)
DISK_SIZE_BYTES = _gauge(
    _BOTH, "klamm_disk_size_bytes", "", "Size of the file system with the data directory."
)
CERTIFICATE_EXPIRY = _gauge(
    _BOTH,
    "klamm_certificate_expiry_seconds",
    "",
    "Time until the certificate in use, or one of its issuers, expires.",
    "listener",
)
EVENT_LOOP_LAG = _gauge(
    _BOTH,
    "klamm_event_loop_lag_seconds",
    "",
    "Event loop lag: how late the loop's last timer fired.",
)
_gauge(
    _BOTH,
    "klamm_event_loop_longest_step_seconds",
    "",
    "CPU time of the longest iteration of the event loop since the node started serving.",
).set_function(event_loop.longest_step_s)

for _registry in _BOTH:
    ProcessCollector(registry=_registry)
    GCCollector(registry=_registry)


def set_raft_state(state: str) -> None:
    """Set the current role of this voter, one of RAFT_STATES."""
    for raft_state in RAFT_STATES:
        RAFT_CURRENT_STATE.labels(raft_state).set(raft_state == state)


_kafka_names = KafkaNames()


class _Page(CollectorRegistry):
    """The metrics for one scrape."""

    def __init__(self, families: Iterable[Metric]) -> None:
        super().__init__()
        self._families = list(families)

    def collect(self) -> Iterator[Metric]:
        yield from self._families


def exposition(
    registry: CollectorRegistry, more: Iterable[Metric] = (), unknown: Iterable[Gauge] = ()
) -> bytes:
    """The current values in Prometheus' text format, also under Kafka's names.

    Args:
        registry: CONTROLLER or BROKER.
        more: Metrics that were created for this scrape only.
        unknown: Gauges to leave out. A value of NaN would spoil sums over all nodes.
    """
    omitted = {family.name for gauge in unknown for family in gauge.describe()}
    families = [family for family in registry.collect() if family.name not in omitted]
    return generate_latest(_Page((*families, *_kafka_names.of(families), *more)))
