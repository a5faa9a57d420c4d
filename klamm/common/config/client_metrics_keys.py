"""The config keys of client metrics subscriptions (KIP-714).

Brokers store and list subscriptions, but do not collect any metrics. They do not advertise the
telemetry APIs, so clients never send any metrics.
"""

import re
from collections.abc import Mapping

from klamm.common.config.keys import Definer, KeyTable, Scope, table
from klamm.common.errors import ApiError, ErrorCode

INTERVAL_MS = (100, 3_600_000)
"""The shortest and the longest interval."""

_MATCHED = {
    "client_instance_id",
    "client_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
}

_metrics = Definer(Scope.CLIENT_METRICS, effect=False)

CLIENT_METRICS_KEYS: KeyTable = table(
    _metrics.integer("interval.ms", 300_000, "The interval at which clients send metrics."),
    _metrics.members("metrics", "", "The metric name prefixes."),
    _metrics.members("match", "", "The clients to match, as NAME=PATTERN,…"),
)


def check(values: Mapping[str, str]) -> None:
    """Validate the keys of a subscription.

    Raises:
        ApiError: A request cannot set these values. The message is the same as Kafka's.
    """
    for name, text in values.items():
        key = CLIENT_METRICS_KEYS.get(name)
        if key is None:
            what = f"Unknown client metrics configuration: {name}"
            raise ApiError(ErrorCode.INVALID_REQUEST, what)
        if (why := key.violation(text)) is not None:
            raise ApiError(ErrorCode.INVALID_CONFIG, why)
        low, high = INTERVAL_MS
        if name == "interval.ms" and not low <= int(text) <= high:
            what = f"Invalid value {text} for {name}, interval must be between {low} and {high}"
            raise ApiError(ErrorCode.INVALID_REQUEST, f"{what} (1 hour)")
        if name == "match":
            for pattern in filter(None, text.split(",")):
                _check_pattern(pattern)


def _check_pattern(pattern: str) -> None:
    name, _, value = map(str.strip, pattern.partition("="))
    try:
        re.compile(value)
    except re.error:
        value = ""
    if name not in _MATCHED or not value:
        what = f"Illegal client matching pattern: {pattern}"
        raise ApiError(ErrorCode.INVALID_CONFIG, what)
