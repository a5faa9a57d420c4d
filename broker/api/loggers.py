"""Exposes this broker's logger levels as BROKER_LOGGER configs (KIP-412).

Changes are not persisted. After a restart, the broker uses `klamm.log.level` again.
"""

from collections.abc import Iterable

from broker.api.config_entries import Entries, Source
from klamm.common.errors import ApiError, ErrorCode
from klamm.protocol.messages.describe_configs import DescribeConfigsResourceResult
from klamm.protocol.messages.incremental_alter_configs import AlterableConfig
from klamm.telemetry.logs import LEVELS, ROOT, levels, set_level

BROKER_LOGGER = 8
"""Kafka's config resource type."""

_OPERATIONS = ("SET", "DELETE", "APPEND", "SUBTRACT")


def describe(keys: Iterable[str] | None) -> Entries:
    """The effective level of each logger, or of those in `keys`."""
    current_levels = levels()
    return [
        DescribeConfigsResourceResult(
            name=name, value=current_levels[name], config_source=Source.BROKER_LOGGER
        )
        for name in (current_levels if keys is None else keys)
        if name in current_levels
    ]


def alter(configs: list[AlterableConfig], *, validate_only: bool) -> None:
    """Set logger levels, or remove them so that a logger inherits its parent's level.

    Raises:
        ApiError: One of the changes is invalid, so none was made.
    """
    current_levels = levels()
    for config in configs:
        _check_change(config, current_levels)
    for config in () if validate_only else configs:
        set_level(config.name, None if _operation(config) == "DELETE" else config.value)


def _operation(config: AlterableConfig) -> str:
    number = config.config_operation
    return _OPERATIONS[number] if 0 <= number < len(_OPERATIONS) else f"Unknown type {number}"


def _check_change(config: AlterableConfig, current_levels: Iterable[str]) -> None:
    name = config.name
    operation = _operation(config)
    if operation not in ("SET", "DELETE"):
        why = f"{operation} operation is not allowed for the BROKER_LOGGER resource"
        raise ApiError(ErrorCode.INVALID_REQUEST, why)
    if name not in current_levels:
        raise ApiError(ErrorCode.INVALID_CONFIG, f"Logger {name} does not exist!")
    if operation == "DELETE" and name == ROOT:
        why = "Removing the log level of the root logger is not allowed"
        raise ApiError(ErrorCode.INVALID_REQUEST, why)
    if operation == "SET" and config.value not in LEVELS:
        raise ApiError(
            ErrorCode.INVALID_CONFIG,
            f"Cannot set the log level of {name} to {config.value} as it is not a supported log "
            f"level. Valid log levels are {', '.join(sorted(LEVELS))}",
        )
