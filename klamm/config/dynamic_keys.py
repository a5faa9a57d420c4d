"""The broker keys that can be changed at runtime (KIP-226). Their order of precedence is:

    topic's own keys  ▶  set for this broker  ▶  set for all brokers  ▶  the broker's file

Apart from Klamm's own, the names come from Kafka's `DynamicBrokerConfig`. Keys that Klamm reads
only at startup, such as `listeners`, cannot be changed. As in Kafka, unknown keys are accepted.

`min.insync.replicas` cannot be set per broker, because eligible leader replicas require the same
value everywhere (KIP-966). If the first controller's file sets it, it becomes the cluster-wide
value when the cluster is created. Otherwise the files have no effect on it.
`unclean.leader.election.enable` only takes effect cluster-wide, because the controllers elect the
leaders.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from ipaddress import ip_address

from klamm.config.keys import (
    VALUE_BYTES_MAX,
    ConfigKey,
    Kind,
    Value,
    field_name,
    size_violation,
)
from klamm.config.restore_keys import RESTORE_KEYS
from klamm.config.settings import (
    ALL_KEYS,
    HIDDEN,
    LISTENER_PREFIX,
    OLD_NAMES,
    Settings,
    reason_to_refuse,
)
from klamm.config.throttles import THROTTLES
from klamm.config.topic import TopicConfig, value_violation
from klamm.config.topic_keys import BROKER_SYNONYMS

MIN_INSYNC = "min.insync.replicas"
UNCLEAN_ELECTION = "unclean.leader.election.enable"
OVERRIDES = "max.connections.per.ip.overrides"

OVERRIDES_BYTES_MAX = 64 * 1024
"""The maximum total size of the values of OVERRIDES in one request, since addresses are slow to
parse."""

_CLUSTER_WIDE = """
background.threads config.providers errors.deadletterqueue.auto.create.topics.enable
errors.deadletterqueue.topic.name.prefix follower.fetch.last.tiered.offset.enable
group.consumer.assignment.interval.ms group.consumer.assignor.offload.enable
group.coordinator.cached.buffer.max.bytes group.share.assignment.interval.ms
group.share.assignor.offload.enable group.streams.assignment.interval.ms
group.streams.assignor.offload.enable log.cleaner.backoff.ms log.cleaner.dedupe.buffer.size
log.cleaner.io.buffer.load.factor log.cleaner.io.buffer.size log.cleaner.io.max.bytes.per.second
log.cleaner.threads max.connection.creation.rate max.connections max.connections.per.ip
max.connections.per.ip.overrides metric.reporters num.io.threads num.network.threads
num.recovery.threads.per.data.dir num.replica.fetchers producer.id.expiration.ms
remote.fetch.max.wait.ms remote.list.offsets.request.timeout.ms
remote.log.index.file.cache.total.size.bytes remote.log.manager.copier.thread.pool.size
remote.log.manager.copy.max.bytes.per.second remote.log.manager.expiration.thread.pool.size
remote.log.manager.fetch.max.bytes.per.second remote.log.manager.follower.thread.pool.size
remote.log.reader.threads share.coordinator.cached.buffer.max.bytes
transaction.partition.verification.enable klamm.coordinator.memory.bytes
"""

_PER_BROKER = """
principal.builder.class sasl.kerberos.kinit.cmd
sasl.kerberos.min.time.before.relogin sasl.kerberos.ticket.renew.jitter
sasl.kerberos.ticket.renew.window.factor sasl.login.refresh.buffer.seconds
sasl.login.refresh.min.period.seconds sasl.login.refresh.window.factor
sasl.login.refresh.window.jitter ssl.keymanager.algorithm ssl.protocol ssl.provider
ssl.secure.random.implementation ssl.trustmanager.algorithm
"""

PER_BROKER = frozenset(_PER_BROKER.split())
"""Keys that can be set only for single brokers."""

DYNAMIC_KEYS = frozenset({*_CLUSTER_WIDE.split(), *BROKER_SYNONYMS.values(), *PER_BROKER})
"""All keys from configuration files that can be changed at runtime."""

KEY_BYTES_MAX = 1_024
"""The longest name of an unknown key that a request can set."""

_TOPIC_KEYS = {broker_key: key for key, broker_key in BROKER_SYNONYMS.items()}


def key_of(name: str) -> ConfigKey | None:
    """The definition of a broker key; None if it is unknown."""
    return ALL_KEYS.get(name) or THROTTLES.get(name) or RESTORE_KEYS.get(name)


def is_sensitive(key: ConfigKey | None) -> bool:
    """Whether a key's value must be hidden. An unknown key (None) might hold a plugin's
    password."""
    return key is None or key.kind is Kind.PASSWORD


def redacted(name: str, text: str) -> str:
    """The value of a broker key, or a placeholder if it is sensitive."""
    return HIDDEN if is_sensitive(key_of(name)) else text


def has_effect(name: str) -> bool:
    """Whether Klamm uses the broker key."""
    key = key_of(name)
    return key is not None and key.effect


def is_dynamic(name: str) -> bool:
    """Whether the broker key can be changed while brokers run. Unknown ones can, too."""
    is_known = name in ALL_KEYS or name in OLD_NAMES or name.startswith(LISTENER_PREFIX)
    return name in DYNAMIC_KEYS or not is_known


def with_overrides(defaults: TopicConfig, *overrides: Mapping[str, str]) -> TopicConfig:
    """The topic configuration after changes at run time.

    Args:
        defaults: From the broker's file.
        overrides: The changed keys; later ones override earlier ones.
    """
    for setting in overrides:
        topic_keys = {_TOPIC_KEYS[key]: text for key, text in setting.items() if key in _TOPIC_KEYS}
        if topic_keys:
            defaults = TopicConfig.effective(topic_keys, defaults)
    return defaults


def violation(values: Mapping[str, str], *, for_all: bool) -> str | None:
    """Return why a request cannot set these values on one broker, or `for_all` brokers, in Kafka's
    words. None if it can."""
    read_only = [name for name in values if not is_dynamic(name) or name in RESTORE_KEYS]
    if read_only:
        return f"Cannot update these configs dynamically: [{', '.join(read_only)}]"
    for name, text in values.items():
        key = key_of(name)
        why = _unknown_key_violation(name, text) if key is None else value_violation(key, text)
        if why is None and name in _PARSERS:
            try:
                _PARSERS[name](text)
            except ValueError as error:
                why = f"Error parsing configuration property '{name}': {error}"
        if why is not None:
            return why
    per_broker = [name for name in values if name in PER_BROKER]
    if for_all and per_broker:
        return (
            "Cannot update these configs at default cluster level, broker id must be specified: "
            f"[{', '.join(per_broker)}]"
        )
    return None


def _unknown_key_violation(name: str, text: str) -> str | None:
    return (
        size_violation("A config name", name, KEY_BYTES_MAX)
        or size_violation(name, text, VALUE_BYTES_MAX)
        or reason_to_refuse(name, text)
    )


def lockouts(values: Mapping[str, str]) -> list[str]:
    """Return why these configs would keep every client from connecting to a broker, even to change
    them. Empty if some client can."""

    def is_zero(name: str) -> bool:
        try:
            return name in values and ALL_KEYS[name].parse(values[name]) == 0
        except ValueError:
            return False  # Brokers ignore it.

    found = []
    if is_zero("max.connections"):
        found.append("max.connections must be positive, got 0: no client would be able to connect.")
    if is_zero("max.connections.per.ip") and not _allows_an_address(values.get(OVERRIDES, "")):
        found.append(
            "max.connections.per.ip can be set to zero only if max.connections.per.ip.overrides "
            "property is set, and allows an address to connect."
        )
    return found


@lru_cache(maxsize=2)
def _allows_an_address(overrides: str) -> bool:
    """Cached, because a change checks the old and new cluster-wide value for each broker."""
    try:
        return any(connections_by_address(overrides).values())
    except ValueError:
        return False


def connections_by_address(text: str) -> Mapping[str, int]:
    """Parse max.connections.per.ip.overrides: the limits, by normalized IP address.

    Raises:
        ValueError: A part of it is invalid. The message says which.
    """
    found = {}
    for part in filter(None, map(str.strip, text.split(","))):
        address, _, count = part.rpartition(":")
        try:
            if not count.isdecimal():
                raise ValueError(count)
            found[str(ip_address(address.strip("[]")))] = int(count)
        except ValueError:
            raise ValueError(f"must be a list of ADDRESS:CONNECTIONS, got {part!r}") from None
    return found


_PARSERS: Mapping[str, Callable[[str], Mapping[str, int]]] = {OVERRIDES: connections_by_address}


@dataclass(slots=True)
class DynamicConfig:
    """The current values of the keys that can be changed at runtime, except for topic defaults.
    Fields are named after the keys, with `_` for `.` and without `klamm.`."""

    settings: Settings
    """The settings from the broker's file."""
    coordinator_memory_bytes: int = field(init=False)
    errors_deadletterqueue_auto_create_topics_enable: bool = field(init=False)
    errors_deadletterqueue_topic_name_prefix: str = field(init=False)
    log_cleaner_backoff_ms: int = field(init=False)
    log_cleaner_dedupe_buffer_size: int = field(init=False)
    max_connections: int = field(init=False)
    max_connections_per_ip: int = field(init=False)
    max_connections_per_ip_overrides: Mapping[str, int] = field(init=False)
    """The limits, by normalized IP address."""
    max_connection_creation_rate: int = field(init=False)
    producer_id_expiration_ms: int = field(init=False)
    transaction_partition_verification_enable: bool = field(init=False)

    def __post_init__(self) -> None:
        self.update()

    def update(self, *overrides: Mapping[str, str]) -> list[str]:
        """Apply the dynamic values in `overrides`, where later ones override earlier ones. All
        other keys get their values from the file.

        Returns:
            The keys whose values are invalid. They are ignored, because another version accepted
            them.
        """
        ignored = []
        for name in _BROKER_KEYS:
            parse: Callable[[str], Value | Mapping[str, int]]
            parse = _PARSERS.get(name, ALL_KEYS[name].parse)
            value = parse(self.settings[name].text or "")
            for setting in overrides:
                if name in setting:
                    try:
                        value = parse(setting[name])
                    except ValueError:
                        ignored.append(name)
            setattr(self, field_name(name), value)
        return ignored


_BROKER_KEYS = tuple(name for name in ALL_KEYS if field_name(name) in DynamicConfig.__slots__)
"""The keys of `DynamicConfig`."""
