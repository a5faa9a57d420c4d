"""The configuration and the topics of the cluster.

Whatever Kafka's defaults keep for days expires here within minutes. So a node that has no leak uses
a steady amount of everything once `WARM_UP_S` has passed. The resident size is the exception: see
`resources.RESIDENT`.
"""

from dataclasses import dataclass

STALL_S = 120.0
"""The run fails if a client makes no progress, or the cluster does not recover, for this long."""

ROUNDS_STALL_S = 3 * STALL_S
"""The same for a client that counts rounds of several waits, each with a deadline of its own."""

SESSION_TIMEOUT_MS = 20_000
"""Of all kinds of groups. If a member leaves while its coordinator moves, the group waits until its
session expires, and each further move restarts that time, as in Kafka. With the default of 45 s,
which is longer than the time between two faults, a healthy group could wait for `STALL_S`."""

RETENTION_S = 180
"""Longer than `STALL_S`, so that records do not expire before a reader is found to have stalled."""

WARM_UP_S = 240.0
"""Segments, groups and transactional ids have begun to expire after this time."""

COMPACTION_LAG_S = 30
"""A record supersedes no other until it is this old, and a tombstone stays at least this long."""

KIB = 1_024
MIB = 1_024 * KIB

OVERRIDES = {
    "min.insync.replicas": 2,
    "auto.create.topics.enable": "false",
    "log.roll.ms": 20_000,
    "log.retention.check.interval.ms": 5_000,
    "leader.imbalance.check.interval.seconds": 20,
    "group.initial.rebalance.delay.ms": 0,
    "group.consumer.session.timeout.ms": SESSION_TIMEOUT_MS,
    "group.share.session.timeout.ms": SESSION_TIMEOUT_MS,
    "offsets.topic.num.partitions": 3,
    "offsets.retention.minutes": 3,
    "offsets.retention.check.interval.ms": 10_000,
    "transaction.state.log.num.partitions": 3,
    "transactional.id.expiration.ms": RETENTION_S * 1_000,
    "transaction.remove.expired.transaction.cleanup.interval.ms": 10_000,
    "producer.id.expiration.ms": RETENTION_S * 1_000,
    "log.cleaner.delete.retention.ms": RETENTION_S * 1_000,
    "metadata.log.segment.bytes": 64 * KIB,
    "metadata.log.max.record.bytes.between.snapshots": 64 * KIB,
    "metadata.max.retention.bytes": 128 * KIB,
}

CLIENT_SETTINGS = {
    "log_level": 2,  # Faults cause errors all the time.
    # If a broker does not know a new topic yet, a member of a classic group may get none of its
    # partitions until the next refresh. By default that is five minutes later.
    "topic.metadata.refresh.interval.ms": 20_000,
}

PROTOCOL_SETTINGS: dict[str, dict[str, int | str]] = {
    "classic": {"group.protocol": "classic", "session.timeout.ms": SESSION_TIMEOUT_MS},
    "consumer": {"group.protocol": "consumer"},
}
"""Of a member of a consumer group."""

PARTITIONS = 3


@dataclass(frozen=True, slots=True)
class Topic:
    """A topic that exists for the whole run, with three replicas of each partition."""

    name: str
    record_bytes: int
    config: dict[str, int | str]


def _expiring(segment_bytes: int) -> dict[str, int | str]:
    return {
        "retention_ms": RETENTION_S * 1_000,
        "segment_bytes": segment_bytes,
    }


BULK = Topic("bulk", 16_000, _expiring(32 * MIB))
"""Nearly all bytes. A group with the classic protocol reads them."""
ORDERS = Topic("orders", 100, _expiring(MIB))
"""Read by a group with the consumer protocol, and by the pipeline."""
COPIES = Topic("copies", ORDERS.record_bytes, _expiring(MIB))
"""The pipeline copies `ORDERS` to this topic, in transactions."""
JOBS = Topic("jobs", 100, _expiring(MIB))
"""Read by a share group."""
ACCOUNTS = Topic(
    "accounts",
    100,
    {
        "cleanup_policy": "compact",
        "segment_ms": 10_000,
        "min_cleanable_dirty_ratio": "0.1",
        "min_compaction_lag_ms": COMPACTION_LAG_S * 1_000,
        "delete_retention_ms": COMPACTION_LAG_S * 1_000,
    },
)
"""Compacted."""

TOPICS = (BULK, ORDERS, COPIES, JOBS, ACCOUNTS)

RECORDS_PER_S = 50
"""Of each partition of the topics with small records."""
