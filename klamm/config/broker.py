"""A broker's configuration, with types and validation."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields
from typing import Any

from klamm.common.ids import NodeId
from klamm.config import initial_topics, node
from klamm.config.dynamic_keys import DynamicConfig, connections_by_address, lockouts
from klamm.config.initial_topics import InitialTopic
from klamm.config.listeners import Listener, QuorumVoter
from klamm.config.security import (
    AuthorizerConfig,
    LinkSecurity,
    ListenerSecurity,
    TlsConfig,
    authorizer,
    controller_tls,
    http_tls,
    listener_security,
    login,
)
from klamm.config.settings import Problems, Settings, resolve
from klamm.config.sources import ConfigEntry
from klamm.config.topic import TopicConfig


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerConfig:
    """A broker's configuration. Unless noted, each field holds the value of the key with the same
    name.

    Create it with `BrokerConfig.from_sources`; in tests, with `BrokerConfig.for_tests`.
    """

    node_id: NodeId
    cluster_id: str
    broker_rack: str | None
    listeners: tuple[Listener, ...]
    """The addresses to listen on. Never empty."""
    advertised_listeners: tuple[Listener, ...]
    """The addresses for clients and other brokers, with the same names. A port of 0 is to be
    replaced by the actual port."""
    inter_broker_listener_name: str
    """The name of one of these listeners."""
    security: Mapping[str, ListenerSecurity]
    """The security of each listener, by name."""
    inter_broker_security: LinkSecurity
    """How this broker connects to other brokers."""
    controller_tls: TlsConfig | None
    """How this broker connects to controllers, or None for plaintext."""
    authorizer: AuthorizerConfig | None
    """None if everyone may do everything."""
    controller_quorum_voters: tuple[QuorumVoter, ...]
    controller_quorum_bootstrap_servers: tuple[str, ...]
    """host:port of some controllers; never empty."""
    controller_quorum_request_timeout_ms: int
    controller_quorum_retry_backoff_ms: int
    controller_quorum_retry_backoff_max_ms: int
    log_dirs: tuple[str, ...]
    """Only the first one is used."""

    broker_heartbeat_interval_ms: int
    fast_failover_enable: bool
    initial_broker_registration_timeout_ms: int
    controlled_shutdown_enable: bool
    controlled_shutdown_timeout_ms: int
    auto_create_topics_enable: bool
    create_topics: tuple[InitialTopic, ...]
    create_topics_min_brokers: int
    zookeeper_compatibility: bool
    num_partitions: int
    default_replication_factor: int | None

    socket_request_max_bytes: int
    socket_listen_backlog_size: int
    socket_send_buffer_bytes: int
    socket_receive_buffer_bytes: int
    quota_window_num: int
    quota_window_size_seconds: int
    connections_max_idle_ms: int
    queued_max_requests: int
    queued_max_request_bytes: int
    fetch_max_bytes: int
    faults_socket: str | None
    """None if faults cannot be injected."""
    max_incremental_fetch_session_cache_slots: int

    offsets_topic_num_partitions: int
    offsets_topic_replication_factor: int | None
    offsets_topic_segment_bytes: int
    offsets_commit_timeout_ms: int
    offset_metadata_max_bytes: int
    offsets_retention_minutes: int
    offsets_retention_check_interval_ms: int
    group_initial_rebalance_delay_ms: int
    group_min_session_timeout_ms: int
    group_max_session_timeout_ms: int
    group_max_size: int
    group_consumer_heartbeat_interval_ms: int
    group_consumer_session_timeout_ms: int
    group_consumer_min_heartbeat_interval_ms: int
    group_consumer_max_heartbeat_interval_ms: int
    group_consumer_min_session_timeout_ms: int
    group_consumer_max_session_timeout_ms: int
    group_consumer_max_size: int
    group_share_heartbeat_interval_ms: int
    group_share_min_heartbeat_interval_ms: int
    group_share_max_heartbeat_interval_ms: int
    group_share_session_timeout_ms: int
    group_share_min_session_timeout_ms: int
    group_share_max_session_timeout_ms: int
    group_share_record_lock_duration_ms: int
    group_share_min_record_lock_duration_ms: int
    group_share_max_record_lock_duration_ms: int
    group_share_delivery_count_limit: int
    group_share_min_delivery_count_limit: int
    group_share_max_delivery_count_limit: int
    group_share_partition_max_record_locks: int
    group_share_min_partition_max_record_locks: int
    group_share_max_partition_max_record_locks: int
    group_share_max_size: int
    group_share_max_share_sessions: int

    transaction_state_log_num_partitions: int
    transaction_state_log_replication_factor: int | None
    transaction_state_log_min_isr: int | None
    transaction_state_log_segment_bytes: int
    transaction_max_timeout_ms: int
    transaction_abort_timed_out_transaction_cleanup_interval_ms: int
    transactional_id_expiration_ms: int
    transaction_remove_expired_transaction_cleanup_interval_ms: int

    log_retention_check_interval_ms: int
    log_reserved_bytes: int
    replica_selector_class: str | None
    replica_lag_time_max_ms: int
    replica_fetch_wait_max_ms: int
    replica_fetch_min_bytes: int
    replica_fetch_max_bytes: int
    replica_fetch_response_max_bytes: int
    replica_fetch_backoff_ms: int
    replica_socket_timeout_ms: int
    replica_high_watermark_checkpoint_interval_ms: int
    log_flush_offset_checkpoint_interval_ms: int
    log_cleaner_enable: bool

    topic_defaults: TopicConfig
    """The configuration of topics without overrides; see `TopicConfig.effective`."""
    http_host: str
    http_port: int
    http_tls: TlsConfig | None
    """None for plaintext."""
    log_format: str
    log_level: str
    settings: Settings
    """All keys with their sources, for DescribeConfigs."""
    dynamic: DynamicConfig
    """The only part that changes while the broker runs."""

    @staticmethod
    def from_sources(entries: Iterable[ConfigEntry]) -> "BrokerConfig":
        """Validate the configuration.

        Raises:
            StartError: It is invalid. The message has all problems.
        """
        problems = Problems()
        settings = resolve(entries, problems)
        node.check_role(settings, "broker", problems)
        node_id = node.node_id(settings, problems)
        cluster_id = node.cluster_id(settings, problems)
        voters = node.voters(settings, problems)
        servers = _bootstrap_servers(settings, voters, problems)
        bound, advertised = node.listeners(settings, "broker", problems)
        inter_broker_name = _inter_broker_name(settings, bound, advertised, problems)
        security = {
            listener.name: listener_security(settings, listener, problems) for listener in bound
        }
        inter_broker_listener = next(
            (listener for listener in bound if listener.name == inter_broker_name), None
        )
        names = tuple(field.name for field in fields(BrokerConfig))
        values: dict[str, Any] = {
            **node.plain_values(settings, names),
            "node_id": node_id,
            "cluster_id": cluster_id,
            "listeners": bound,
            "advertised_listeners": advertised,
            "inter_broker_listener_name": inter_broker_name,
            "security": security,
            "inter_broker_security": inter_broker_listener
            and LinkSecurity(
                tls=security[inter_broker_listener.name].tls,
                login=login(settings, inter_broker_listener, problems),
            ),
            "controller_tls": controller_tls(settings, problems),
            "http_tls": http_tls(settings, problems),
            "authorizer": authorizer(settings),
            "controller_quorum_voters": voters,
            "controller_quorum_bootstrap_servers": servers,
            "log_dirs": node.log_dirs(settings),
            "create_topics": _create_topics(settings, problems),
            "topic_defaults": node.topic_defaults(settings),
            "settings": settings,
        }
        _check_overrides(settings, problems)
        problems.raise_if_any("The broker")
        return BrokerConfig(**values, dynamic=DynamicConfig(settings))

    @staticmethod
    def for_tests(**keys: str) -> "BrokerConfig":
        """Build a valid configuration with these keys, writing `_` for `.`:
        `for_tests(num_partitions="3")`."""
        return BrokerConfig.from_sources(_example(_EXAMPLE, keys))


_EXAMPLE = {
    "node.id": "1",
    "cluster.id": "test-cluster",
    "listeners": "PLAINTEXT://127.0.0.1:0",
    "controller.quorum.voters": "1@127.0.0.1:9093",
}


def _example(base: dict[str, str], keys: dict[str, str]) -> tuple[ConfigEntry, ...]:
    texts = {**base, **{key.replace("_", "."): text for key, text in keys.items()}}
    return tuple(ConfigEntry(key, text, "the test") for key, text in texts.items())


def _bootstrap_servers(
    settings: Settings, voters: tuple[QuorumVoter, ...], problems: Problems
) -> tuple[str, ...]:
    servers = node.bootstrap_servers(settings, voters, problems)
    keys = ("controller.quorum.voters", "controller.quorum.bootstrap.servers")
    if not servers and all(settings[key].text is None for key in keys):
        problems.add(
            "controller.quorum.voters (ID@HOST:PORT,…) or controller.quorum.bootstrap.servers "
            "(HOST:PORT,…) is required to find the controllers."
        )
    return servers


def _check_overrides(settings: Settings, problems: Problems) -> None:
    setting = settings["max.connections.per.ip.overrides"]
    try:
        connections_by_address(setting.text or "")
    except ValueError as error:
        problems.add(node.setting_error(setting, str(error)))
    names = ("max.connections.per.ip", "max.connections.per.ip.overrides")
    for lockout in lockouts({name: settings[name].text or "" for name in names}):
        problems.add(lockout)


def _create_topics(settings: Settings, problems: Problems) -> tuple[InitialTopic, ...]:
    setting = settings[initial_topics.KEY]
    try:
        return initial_topics.parse_topics(settings.text(setting.key.name))
    except ValueError as error:
        problems.add(node.setting_error(setting, str(error)))
        return ()


def _inter_broker_name(
    settings: Settings,
    bound: tuple[Listener, ...],
    advertised: tuple[Listener, ...],
    problems: Problems,
) -> str:
    """The name of the listener that brokers use to connect to each other."""
    setting = settings["inter.broker.listener.name"]
    if setting.value is None:
        protocol = settings["security.inter.broker.protocol"]
        candidates = [
            listener for listener in bound if protocol.value in (None, listener.security_protocol)
        ]
        if bound and not candidates:
            problems.add(node.setting_error(protocol, "no listener uses this protocol"))
        return candidates[0].name if candidates else ""
    name = settings.text("inter.broker.listener.name").upper()
    for key, listeners in (("listeners", bound), ("advertised.listeners", advertised)):
        if listeners and name not in {listener.name for listener in listeners}:
            problems.add(node.setting_error(setting, f"is not in {key}"))
            break
    return name
