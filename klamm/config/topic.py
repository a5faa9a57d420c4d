"""A topic's typed configuration. Values take precedence in this order:

    topic's own keys  ▶  broker's static keys (log.retention.ms, …)  ▶  Kafka's defaults

`TopicConfig.effective` returns the result. `violations` checks a request's keys before any of them
is written.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, fields
from typing import Any

from klamm.common.frozen import replace
from klamm.config.keys import ConfigKey, Value, field_name
from klamm.config.throttles import REPLICAS_KEYS, ThrottledReplicas
from klamm.config.topic_keys import TOPIC_KEYS

_COMPACTION_LAGS = ("min.compaction.lag.ms", "max.compaction.lag.ms")


@dataclass(frozen=True, kw_only=True)
class TopicConfig:
    """The configuration of a topic. Fields have the names of the keys, with `_` for `.`.

    The class has no slots, so that copies are cheap (klamm/common/frozen.py). One request may set
    different keys for a thousand topics.
    """

    cleanup_policy: tuple[str, ...]
    compression_type: str
    compression_gzip_level: int
    compression_lz4_level: int
    compression_zstd_level: int
    delete_retention_ms: int
    file_delete_delay_ms: int
    flush_messages: int
    flush_ms: int
    index_interval_bytes: int
    max_compaction_lag_ms: int
    max_message_bytes: int
    message_timestamp_type: str
    message_timestamp_before_max_ms: int
    message_timestamp_after_max_ms: int
    min_cleanable_dirty_ratio: float
    min_compaction_lag_ms: int
    min_insync_replicas: int | None
    """None if it is not set; see `klamm.metadata.replication.min_insync`."""
    preallocate: bool
    retention_bytes: int
    retention_ms: int
    segment_bytes: int
    internal_segment_bytes: int | None
    segment_index_bytes: int
    segment_jitter_ms: int
    segment_ms: int
    unclean_leader_election_enable: bool
    leader_replication_throttled_replicas: str
    """Not parsed, because the list can be long and is rarely needed. See `ThrottledReplicas`."""
    follower_replication_throttled_replicas: str
    max_decompressed_message_bytes: int
    errors_deadletterqueue_group_enable: bool
    remote_storage_enable: bool
    remote_log_copy_disable: bool
    remote_log_delete_on_disable: bool
    remote_copy_lag_ms: int
    remote_copy_lag_bytes: int
    local_retention_ms: int
    local_retention_bytes: int

    @staticmethod
    def effective(
        overrides: Mapping[str, str], defaults: "TopicConfig | None" = None
    ) -> "TopicConfig":
        """The configuration of a topic with these `overrides`, on nodes with these `defaults`.

        Unknown keys and values are ignored. They were checked when they were set, perhaps by a
        newer node, and the topic must remain available.
        """
        values: dict[str, Any] = {}
        for name, text in overrides.items():
            key = TOPIC_KEYS.get(name)
            if key is not None:
                with suppress(ValueError):
                    values[field_name(name)] = _field_value(key, text)
        return replace(KAFKA_DEFAULTS if defaults is None else defaults, **values)

    @property
    def segment_size(self) -> int:
        """The maximum size of a segment."""
        return self.internal_segment_bytes or self.segment_bytes

    def text_of(self, key: str) -> str | None:
        """The value of a key as text; None if it is unset and has no default."""
        value = getattr(self, field_name(key))
        return None if value is None else value_text(value)


def _field_value(key: ConfigKey, text: str) -> Value:
    return text if key.name in REPLICAS_KEYS else key.parse(text)


def value_text(value: Value) -> str:
    """A value in Kafka's format: booleans in lower case, lists with commas."""
    match value:
        case bool():
            return str(value).lower()
        case tuple():
            return ",".join(value)
    return str(value)


def violations(overrides: Mapping[str, str | None]) -> dict[str, str]:
    """The invalid keys of a request to configure a topic, with a message for each.

    A value of None is Kafka's null, which is invalid for all topic keys.
    """
    found: dict[str, str] = {}
    for name, value in overrides.items():
        if sentence := _violation(name, value):
            found[name] = sentence
    return found or conflicts(overrides)


def conflicts(overrides: Mapping[str, str | None]) -> dict[str, str]:
    """The keys of a topic whose values contradict each other, with a message for each."""
    least, most = _COMPACTION_LAGS
    if least not in overrides or most not in overrides:
        return {}
    try:
        least_ms = TOPIC_KEYS[least].parse_integer(overrides[least] or "")
        most_ms = TOPIC_KEYS[most].parse_integer(overrides[most] or "")
    except ValueError:
        return {}  # An invalid value must not prevent changes to the other key.
    if least_ms <= most_ms:
        return {}
    conflict = f"conflict topic config setting {least} ({least_ms}) > {most} ({most_ms})"
    return dict.fromkeys(_COMPACTION_LAGS, conflict)


def _violation(name: str, value: str | None) -> str | None:
    key = TOPIC_KEYS.get(name)
    if key is None:
        return f"Unknown topic config name: {name}"
    if value is None:
        return f"Null value not supported for : {name}"
    return value_violation(key, value)


def value_violation(key: ConfigKey, text: str) -> str | None:
    """Return why a request cannot set a topic key, or its cluster-wide default, to this value. None
    if it can."""
    if (why := key.violation(text)) is not None:
        return why
    invalid = f"Invalid value {text} for configuration {key.name}"
    if key.name == "remote.storage.enable" and key.parse(text):
        return _NO_TIERED_STORAGE
    if key.name == "compression.gzip.level" and key.parse(text) == 0:
        return f"{invalid}: Value must be between 1 and 9 or equal to -1"
    if key.name in REPLICAS_KEYS and not ThrottledReplicas.is_valid(text):
        return f"{invalid}: {_REPLICAS_FORMAT}"
    return None


_NO_TIERED_STORAGE = (
    "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with "
    "remote log storage."
)
_REPLICAS_FORMAT = (
    "must be the literal '*' or a list of replicas in the following format: "
    "[partitionId]:[brokerId],[partitionId]:[brokerId],..."
)


def _kafka_defaults() -> TopicConfig:
    values: dict[str, Any] = {}
    for name, key in TOPIC_KEYS.items():
        values[field_name(name)] = None if key.default is None else _field_value(key, key.default)
    assert set(values) == {field.name for field in fields(TopicConfig)}, "table and fields differ"
    return TopicConfig(**values)


KAFKA_DEFAULTS = _kafka_defaults()
"""Kafka's defaults."""
