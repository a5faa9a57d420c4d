"""Resolves a group's timeouts and limits from its config overrides and the broker's bounds."""

from collections.abc import Mapping
from typing import NamedTuple

from broker.groups.group import GroupLimits
from klamm.config.broker import BrokerConfig
from klamm.config.group_keys import (
    GROUP_KEYS,
    HEARTBEAT_INTERVAL,
    SESSION_TIMEOUT,
    SHARE_DELIVERY_LIMIT,
    SHARE_HEARTBEAT_INTERVAL,
    SHARE_LOCK_DURATION,
    SHARE_LOCKS_MAX,
    SHARE_SESSION_TIMEOUT,
)


class _Bounds(NamedTuple):
    default: int
    minimum: int
    maximum: int


def limits_of(overrides: Mapping[str, str], config: BrokerConfig) -> GroupLimits:
    """Return the limits for a group with these config overrides."""
    values = values_of(overrides, config)
    return GroupLimits(
        initial_delay_ms=config.group_initial_rebalance_delay_ms,
        size_max=config.group_max_size,
        session_timeout_ms=values[SESSION_TIMEOUT],
        heartbeat_interval_ms=values[HEARTBEAT_INTERVAL],
        consumer_size_max=config.group_consumer_max_size,
        share_size_max=config.group_share_max_size,
        share_session_timeout_ms=values[SHARE_SESSION_TIMEOUT],
        share_heartbeat_interval_ms=values[SHARE_HEARTBEAT_INTERVAL],
    )


def values_of(overrides: Mapping[str, str], config: BrokerConfig) -> dict[str, int]:
    """Return the values of all numeric keys for a group with these config overrides. The broker's
    bounds may have changed since a value was set, so values are clamped to the current ones."""
    values = {}
    for name, bounds in _bounds_by_key(config).items():
        values[name] = bounds.default
        if name in overrides:
            value = GROUP_KEYS[name].parse_integer(overrides[name])
            values[name] = max(bounds.minimum, min(value, bounds.maximum))
    return values


def limit_violation(name: str, text: str, config: BrokerConfig) -> str | None:
    """Return why this broker rejects the value, or None if it accepts it."""
    bounds = _bounds_by_key(config).get(name)
    if bounds is None:
        return None
    try:
        value = GROUP_KEYS[name].parse_integer(text)
    except ValueError:
        return None  # The controller rejects it, and explains why.
    if bounds.minimum <= value <= bounds.maximum:
        return None
    return f"{name} must be in the range {bounds.minimum} to {bounds.maximum} inclusive."


def _bounds_by_key(config: BrokerConfig) -> Mapping[str, _Bounds]:
    return {
        SESSION_TIMEOUT: _Bounds(
            config.group_consumer_session_timeout_ms,
            config.group_consumer_min_session_timeout_ms,
            config.group_consumer_max_session_timeout_ms,
        ),
        HEARTBEAT_INTERVAL: _Bounds(
            config.group_consumer_heartbeat_interval_ms,
            config.group_consumer_min_heartbeat_interval_ms,
            config.group_consumer_max_heartbeat_interval_ms,
        ),
        SHARE_SESSION_TIMEOUT: _Bounds(
            config.group_share_session_timeout_ms,
            config.group_share_min_session_timeout_ms,
            config.group_share_max_session_timeout_ms,
        ),
        SHARE_HEARTBEAT_INTERVAL: _Bounds(
            config.group_share_heartbeat_interval_ms,
            config.group_share_min_heartbeat_interval_ms,
            config.group_share_max_heartbeat_interval_ms,
        ),
        SHARE_LOCK_DURATION: _Bounds(
            config.group_share_record_lock_duration_ms,
            config.group_share_min_record_lock_duration_ms,
            config.group_share_max_record_lock_duration_ms,
        ),
        SHARE_DELIVERY_LIMIT: _Bounds(
            config.group_share_delivery_count_limit,
            config.group_share_min_delivery_count_limit,
            config.group_share_max_delivery_count_limit,
        ),
        SHARE_LOCKS_MAX: _Bounds(
            config.group_share_partition_max_record_locks,
            config.group_share_min_partition_max_record_locks,
            config.group_share_max_partition_max_record_locks,
        ),
    }
