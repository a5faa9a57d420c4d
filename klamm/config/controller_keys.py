"""The config keys that only controllers read. The quorum timeouts correspond to Kafka's."""

from klamm.config.keys import KeyFactory, KeyTable, Scope, table

_controller = KeyFactory(Scope.CONTROLLER)
_inert = KeyFactory(Scope.CONTROLLER, effect=False)

CONTROLLER_KEYS: KeyTable = table(
    _controller.integer(
        "controller.quorum.election.timeout.ms",
        1_000,
        "The election timeout is a random time between this value and twice this value.",
        low=10,
    ),
    _controller.integer(
        "controller.quorum.fetch.timeout.ms",
        2_000,
        "A follower that cannot fetch from the leader for this long starts an election. A leader "
        "that does not hear from a majority for 1.5 times as long resigns.",
        low=10,
    ),
    _controller.integer(
        "controller.quorum.election.backoff.max.ms",
        1_000,
        "The maximum backoff after a lost election.",
    ),
    _inert.integer(
        "controller.quorum.append.linger.ms",
        25,
        "In Kafka, the time to wait for more records before an append. Klamm flushes records "
        "immediately, and batches those that arrive during a flush.",
    ),
    _controller.flag(
        "controller.quorum.auto.join.enable",
        False,
        "Whether a controller asks to become a voter once it has copied the log (KIP-853). A "
        "controller with a new disk replaces the voter with the same id once that voter has gone "
        "silent. A disk that was removed from the voter set does not rejoin.",
    ),
    _controller.flag(
        "klamm.quorum.begin.alone",
        False,
        "Whether a controller that is the only configured voter creates a new cluster if its "
        "directory is empty. By default, it does so only in a directory formatted with "
        "`kafka-storage format`: the cluster may have grown since, and its first node may have "
        "lost its disk.",
    ),
    _controller.integer(
        "broker.session.timeout.ms",
        9_000,
        "A broker that sends no heartbeat for this long is fenced.",
        low=10,
    ),
    _controller.integer(
        "klamm.liveness.port",
        9_193,
        "A second port on the controller listener's host, used for pings with brokers; 0 picks a "
        "free port. If this key is not set, a free port is also picked on localhost and, with a "
        "warning, when the default port is in use. If a broker cannot reach this port, the loss "
        "of its machine is detected only after broker.session.timeout.ms.",
        high=65_535,
    ),
    _controller.integer(
        "metadata.max.idle.interval.ms",
        500,
        "The interval at which an idle leader writes a NoOp record; 0 disables it. Raising it "
        "saves little CPU time: after 700 ms without a record, each broker keeps asking the "
        "standby controllers for a new leader.",
    ),
    _controller.integer(
        "metadata.log.segment.bytes",
        1_073_741_824,
        "The segment size of the metadata log. Only whole segments can be deleted, so it may be "
        "at most a quarter of metadata.max.retention.bytes; up to 1 MiB is always allowed.",
        low=1_024,
    ),
    _inert.integer(
        "metadata.log.segment.min.bytes", 8_388_608, "The minimum segment size.", low=14
    ),
    _inert.long(
        "metadata.log.segment.ms", 604_800_000, "A new segment is rolled after this time.", low=1
    ),
    _controller.long(
        "metadata.max.retention.bytes",
        104_857_600,
        "The maximum size of the metadata log and its snapshots. Above this size, the oldest "
        "snapshots are deleted, together with the log before the oldest remaining snapshot. The "
        "newest snapshot is kept. -1 means no limit.",
        low=-1,
    ),
    _controller.long(
        "metadata.max.retention.ms",
        604_800_000,
        "Snapshots are deleted if their last record is older than this, except for the newest "
        "one. -1 means no limit.",
        low=-1,
    ),
    _controller.long(
        "metadata.log.max.record.bytes.between.snapshots",
        20_971_520,
        "A snapshot is written when this many bytes have been committed since the last snapshot. "
        "It is written earlier if these bytes exceed both 256 KiB and a quarter of the last "
        "snapshot's size.",
        low=1,
    ),
    _controller.long(
        "metadata.log.max.snapshot.interval.ms",
        3_600_000,
        "A snapshot is written after this time if records have been committed since the last "
        "snapshot; 0 disables these periodic snapshots.",
    ),
    _controller.flag("delete.topic.enable", True, "Whether topics can be deleted."),
    _controller.integer(
        "controller.quota.window.num",
        11,
        "The number of windows over which a client can accumulate unused controller_mutation_rate.",
        low=1,
    ),
    _controller.integer(
        "controller.quota.window.size.seconds",
        1,
        "The length of each of the controller.quota.window.num windows.",
        low=1,
    ),
    _controller.flag(
        "auto.leader.rebalance.enable",
        True,
        "Whether preferred replicas become leaders again when they are in sync.",
    ),
    _controller.long(
        "leader.imbalance.check.interval.seconds",
        300,
        "The interval at which the controller checks whether to move leadership back to preferred "
        "replicas.",
        low=1,
    ),
    _controller.integer(
        "leader.imbalance.per.broker.percentage",
        0,
        "Leadership is moved back to a broker if other brokers lead more than this percentage of "
        "the partitions for which it is the preferred replica. With 0, all of them return, as in "
        "KRaft.",
    ),
)

FAST_TIMERS: dict[str, str] = {
    "controller.quorum.election.timeout.ms": "300",
    "controller.quorum.fetch.timeout.ms": "600",
    "controller.quorum.election.backoff.max.ms": "100",
    "controller.quorum.request.timeout.ms": "500",
    "broker.session.timeout.ms": "2000",
    "broker.heartbeat.interval.ms": "300",
    "replica.lag.time.max.ms": "2000",
    "replica.fetch.backoff.ms": "50",
    "leader.imbalance.check.interval.seconds": "30",
}
"""Defaults with klamm.profile=fast. They do not replace values that are set."""
