"""Broker keys about share groups: the defaults and limits of the keys that each group can set.

Source: Kafka's ShareGroupConfig and GroupCoordinatorConfig; KIP-932, and KIP-1191 for records that
a group could not process.
"""

from klamm.config.keys import KeyFactory, KeyTable, Scope, table

_broker = KeyFactory(Scope.BROKER)

SHARE_KEYS: KeyTable = table(
    _broker.integer(
        "group.share.heartbeat.interval.ms",
        5_000,
        "The heartbeat interval of members of share groups (KIP-932). Members get new assignments "
        "in the heartbeat responses. `klamm up` sets 500.",
        low=1,
    ),
    _broker.integer(
        "group.share.min.heartbeat.interval.ms",
        5_000,
        "The minimum allowed value of a group's share.heartbeat.interval.ms. `klamm up` sets 1.",
        low=1,
    ),
    _broker.integer(
        "group.share.max.heartbeat.interval.ms",
        15_000,
        "The maximum allowed value of a group's share.heartbeat.interval.ms.",
        low=1,
    ),
    _broker.integer(
        "group.share.session.timeout.ms",
        45_000,
        "A member that sends no heartbeat for this long is removed from its share group.",
        low=1,
    ),
    _broker.integer(
        "group.share.min.session.timeout.ms",
        45_000,
        "The minimum allowed value of a group's share.session.timeout.ms. `klamm up` sets 1.",
        low=1,
    ),
    _broker.integer(
        "group.share.max.session.timeout.ms",
        60_000,
        "The maximum allowed value of a group's share.session.timeout.ms.",
        low=1,
    ),
    _broker.integer(
        "group.share.record.lock.duration.ms",
        30_000,
        "How long a member of a share group can hold a record before its lock expires and the "
        "record is delivered again.",
        low=1_000,
        high=3_600_000,
    ),
    _broker.integer(
        "group.share.min.record.lock.duration.ms",
        15_000,
        "The minimum allowed value of a group's share.record.lock.duration.ms. `klamm up` sets "
        "1000.",
        low=1_000,
        high=30_000,
    ),
    _broker.integer(
        "group.share.max.record.lock.duration.ms",
        60_000,
        "The maximum allowed value of a group's share.record.lock.duration.ms.",
        low=30_000,
        high=3_600_000,
    ),
    _broker.integer(
        "group.share.delivery.count.limit",
        5,
        "The maximum number of attempts to deliver a record to a share group.",
        low=2,
        high=10,
    ),
    _broker.integer(
        "group.share.min.delivery.count.limit",
        2,
        "The minimum allowed value of a group's share.delivery.count.limit.",
        low=2,
        high=5,
    ),
    _broker.integer(
        "group.share.max.delivery.count.limit",
        10,
        "The maximum allowed value of a group's share.delivery.count.limit.",
        low=5,
        high=25,
    ),
    _broker.integer(
        "group.share.partition.max.record.locks",
        2_000,
        "The maximum number of records of a partition that members of a share group can hold at "
        "the same time.",
        low=100,
        high=10_000,
    ),
    _broker.integer(
        "group.share.min.partition.max.record.locks",
        100,
        "The minimum allowed value of a group's share.partition.max.record.locks.",
        low=100,
        high=2_000,
    ),
    _broker.integer(
        "group.share.max.partition.max.record.locks",
        4_000,
        "The maximum allowed value of a group's share.partition.max.record.locks.",
        low=2_000,
        high=10_000,
    ),
    _broker.integer(
        "group.share.max.size",
        200,
        "The maximum number of members in a share group.",
        low=1,
        high=1_000,
    ),
    _broker.integer(
        "group.share.max.share.sessions",
        2_000,
        "The maximum number of share group members that can fetch from one broker.",
        low=1,
    ),
    _broker.flag(
        "errors.deadletterqueue.auto.create.topics.enable",
        False,
        "Whether the dead-letter topic of a share group is created if it does not exist "
        "(KIP-1191).",
    ),
    _broker.text(
        "errors.deadletterqueue.topic.name.prefix",
        "dlq.",
        "The required prefix for dead-letter topic names.",
    ),
)
