"""Keys of Apache Kafka 4.4 that are accepted, but have no effect in Klamm.

Accepting them lets existing configuration files work unchanged, and a node logs which of them are
set. Unsupported security keys are not listed here, because ignoring them would be unsafe.
`settings` rejects them instead.

Source: the names, types and defaults of Kafka's `AbstractKafkaConfig.CONFIG_DEF`.
"""

from klamm.config.keys import ConfigKey, KeyTable, Kind, Scope, table

_ROWS = """
add.partitions.to.txn.retry.backoff.max.ms int 100
add.partitions.to.txn.retry.backoff.ms int 20
alter.log.dirs.replication.quota.window.num int 11
alter.log.dirs.replication.quota.window.size.seconds int 1
background.threads int 10
config.providers list
controlled.shutdown.max.retries int
controlled.shutdown.retry.backoff.ms long
controller.performance.always.log.threshold.ms long
controller.performance.sample.period.ms long
controller.quorum.fetch.max.bytes int 1048576
controller.quorum.fetch.snapshot.max.bytes int 1048576
controller.socket.timeout.ms int 30000
delegation.token.expiry.check.interval.ms long 3600000
delegation.token.expiry.time.ms long 86400000
delegation.token.max.lifetime.ms long 604800000
delegation.token.secret.key password
delete.records.purgatory.purge.interval.requests int 1
early.start.listeners list
fetch.purgatory.purge.interval.requests int 1000
follower.fetch.last.tiered.offset.enable boolean false
group.consumer.assignment.interval.ms int 1000
group.consumer.assignor.offload.enable boolean
group.consumer.assignors list uniform,range
group.consumer.max.assignment.interval.ms int 15000
group.consumer.migration.policy string bidirectional
group.consumer.min.assignment.interval.ms int 0
group.consumer.regex.refresh.interval.ms int
group.coordinator.append.linger.ms int -1
group.coordinator.background.threads int 2
group.coordinator.cached.buffer.max.bytes int 1048588
group.coordinator.rebalance.protocols list classic,consumer,streams
group.coordinator.threads int 4
group.share.assignment.interval.ms int 1000
group.share.assignor.offload.enable boolean
group.share.assignors list simple
group.share.dlq.manager.class.name string
group.share.initialize.retry.interval.ms int
group.share.max.assignment.interval.ms int 15000
group.share.min.assignment.interval.ms int 0
group.share.persister.class.name string
group.streams.acceptable.recovery.lag long
group.streams.assignment.interval.ms int 1000
group.streams.assignor.offload.enable boolean
group.streams.assignors list sticky
group.streams.heartbeat.interval.ms int 5000
group.streams.initial.rebalance.delay.ms int 3000
group.streams.max.assignment.interval.ms int 15000
group.streams.max.heartbeat.interval.ms int 15000
group.streams.max.session.timeout.ms int 60000
group.streams.max.size int 2147483647
group.streams.max.standby.replicas int 2
group.streams.max.warmup.replicas int
group.streams.min.assignment.interval.ms int 0
group.streams.min.heartbeat.interval.ms int 5000
group.streams.min.session.timeout.ms int 45000
group.streams.min.task.offset.interval.ms int
group.streams.num.standby.replicas int 0
group.streams.num.warmup.replicas int
group.streams.rack.aware.assignment.tags list
group.streams.session.timeout.ms int 45000
group.streams.task.offset.interval.ms int
group.streams.topology.description.plugin.class string
inter.broker.protocol.version string
internal.metadata.delete.delay.millis long
internal.metadata.log.segment.bytes int
internal.metadata.max.batch.size.in.bytes int
kafka.metrics.polling.interval.secs int 10
kafka.metrics.reporters list
log.cleaner.io.buffer.load.factor double 0.9
log.cleaner.io.buffer.size int 524288
log.cleaner.io.max.bytes.per.second double 1.7976931348623157E308
log.cleaner.threads int 1
log.dir.failure.timeout.ms long 30000
log.flush.scheduler.interval.ms long 9223372036854775807
log.flush.start.offset.checkpoint.interval.ms int 60000
log.initial.task.delay.ms long
log.message.format.version string
max.request.partition.size.limit int 2000
metric.reporters list org.apache.kafka.common.metrics.JmxReporter
metrics.num.samples int 2
metrics.recording.level string INFO
metrics.sample.window.ms long 30000
num.io.threads int 8
num.network.threads int 3
num.recovery.threads.per.data.dir int 2
num.replica.alter.log.dirs.threads int
num.replica.fetchers int 1
offsets.load.buffer.size int 5242880
offsets.topic.compression.codec int 0
principal.builder.class string
producer.id.expiration.check.interval.ms int
producer.purgatory.purge.interval.requests int 1000
remote.fetch.max.wait.ms int 500
remote.list.offsets.request.timeout.ms long 30000
remote.log.index.file.cache.total.size.bytes long 1073741824
remote.log.manager.copier.thread.pool.size int 10
remote.log.manager.copy.max.bytes.per.second long 9223372036854775807
remote.log.manager.copy.quota.window.num int 11
remote.log.manager.copy.quota.window.size.seconds int 1
remote.log.manager.expiration.thread.pool.size int 10
remote.log.manager.fetch.max.bytes.per.second long 9223372036854775807
remote.log.manager.fetch.quota.window.num int 11
remote.log.manager.fetch.quota.window.size.seconds int 1
remote.log.manager.follower.thread.pool.size int 2
remote.log.manager.task.interval.ms long 30000
remote.log.manager.thread.pool.size int 2
remote.log.metadata.custom.metadata.max.bytes int 128
remote.log.metadata.manager.class.name string
remote.log.metadata.manager.class.path string
remote.log.metadata.manager.impl.prefix string rlmm.config.
remote.log.metadata.manager.listener.name string
remote.log.reader.max.pending.tasks int 100
remote.log.reader.threads int 10
remote.log.storage.manager.class.name string
remote.log.storage.manager.class.path string
remote.log.storage.manager.impl.prefix string rsm.config.
replica.socket.receive.buffer.bytes int 65536
replication.quota.window.num int 11
replication.quota.window.size.seconds int 1
request.timeout.ms int 30000
sasl.kerberos.kinit.cmd string /usr/bin/kinit
sasl.kerberos.min.time.before.relogin long 60000
sasl.kerberos.ticket.renew.jitter double 0.05
sasl.kerberos.ticket.renew.window.factor double 0.8
sasl.login.class string
sasl.login.connect.timeout.ms int
sasl.login.read.timeout.ms int
sasl.login.refresh.buffer.seconds int 300
sasl.login.refresh.min.period.seconds int 60
sasl.login.refresh.window.factor double 0.8
sasl.login.refresh.window.jitter double 0.05
sasl.login.retry.backoff.max.ms long 10000
sasl.login.retry.backoff.ms long 100
sasl.mechanism.controller.protocol string GSSAPI
sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms long 10000
sasl.oauthbearer.jwks.endpoint.retry.backoff.ms long 100
sasl.oauthbearer.scope.claim.name string scope
sasl.server.callback.handler.class string
security.providers string
ssl.allow.dn.changes boolean false
ssl.allow.san.changes boolean false
ssl.keymanager.algorithm string SunX509
ssl.protocol string TLSv1.3
ssl.provider string
ssl.secure.random.implementation string
ssl.trustmanager.algorithm string PKIX
server.max.startup.time.ms long
share.coordinator.append.linger.ms int -1
share.coordinator.cached.buffer.max.bytes int 1048588
share.coordinator.cold.partition.snapshot.interval.ms int
share.coordinator.load.buffer.size int 5242880
share.coordinator.snapshot.update.records.per.snapshot int 500
share.coordinator.state.topic.compression.codec int 0
share.coordinator.state.topic.min.isr int 2
share.coordinator.state.topic.num.partitions int 50
share.coordinator.state.topic.prune.interval.ms int
share.coordinator.state.topic.replication.factor int 3
share.coordinator.state.topic.segment.bytes int 104857600
share.coordinator.threads int 1
share.coordinator.write.timeout.ms int 5000
share.fetch.purgatory.purge.interval.requests int 1000
socket.connection.setup.timeout.max.ms long 30000
socket.connection.setup.timeout.ms long 10000
telemetry.max.bytes int 1048576
transaction.state.log.load.buffer.size int 5242880
transaction.two.phase.commit.enable boolean false
unclean.leader.election.interval.ms long
unstable.api.versions.enable boolean
unstable.feature.versions.enable boolean
"""
"""Name, type, and the default if there is one. Lists are empty by default."""

REMOVED_KEYS = frozenset(
    {
        "controlled.shutdown.max.retries",
        "controlled.shutdown.retry.backoff.ms",
        "inter.broker.protocol.version",
        "log.message.format.version",
    }
)
"""The keys above that Kafka 4.0 removed. Older configuration files still set them."""


def _key(line: str) -> ConfigKey:
    name, kind, *default = line.split()
    return ConfigKey(
        name=name,
        kind=Kind(kind),
        default=default[0] if default else "" if kind == "list" else None,
        doc="Accepted for compatibility with Kafka; currently has no effect.",
        scope=Scope.BROKER,
        effect=False,
    )


INERT_KEYS: KeyTable = table(
    *(_key(line) for line in _ROWS.strip().splitlines()),
)
