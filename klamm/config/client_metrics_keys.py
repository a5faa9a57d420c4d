"""The config keys of client metrics subscriptions (KIP-714).

Brokers store and list subscriptions, but do not collect any metrics. They do not advertise the
telemetry APIs, so clients never send any metrics.
"""

import re
import warnings
from collections.abc import Mapping

from klamm.common.errors import ApiError, ErrorCode
from klamm.config.keys import KeyFactory, KeyTable, Scope, list_members, table

INTERVAL_MS = (100, 3_600_000)
"""The shortest and the longest interval."""

MATCH = "match"

PATTERNS_BYTES_MAX = 8_192
"""The maximum total size of the `match` values in one request. Checking a pattern means compiling
it, which takes some microseconds per byte, and the controller does that within one decision."""

_MATCH_SELECTORS = {
    "client_instance_id",
    "client_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
}

_metrics = KeyFactory(Scope.CLIENT_METRICS, effect=False)

CLIENT_METRICS_KEYS: KeyTable = table(
    _metrics.integer("interval.ms", 300_000, "The interval at which clients send metrics."),
    _metrics.members("metrics", "", "The metric name prefixes."),
    _metrics.members(MATCH, "", "The clients to match, as NAME=PATTERN,…"),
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
        if name == "interval.ms" and not low <= key.parse_integer(text) <= high:
            what = f"Invalid value {text} for {name}, interval must be between {low} and {high}"
            raise ApiError(ErrorCode.INVALID_REQUEST, f"{what} (1 hour)")
        if name == MATCH:
            for pattern in list_members(text):
                _check_pattern(pattern)


def _check_pattern(pattern: str) -> None:
    name, _, value = map(str.strip, pattern.partition("="))
    if name not in _MATCH_SELECTORS or not value or not _is_regular_expression(value):
        what = f"Illegal client matching pattern: {pattern}"
        raise ApiError(ErrorCode.INVALID_CONFIG, what)


def _is_regular_expression(text: str) -> bool:
    try:
        # Python visits every character of a range such as `[a-z]`. A range of bytes has at most 256
        # of them, whereas a single range of Unicode characters can take ten milliseconds.
        with warnings.catch_warnings(action="ignore"):
            re.compile(text.encode())
    except (re.error, ValueError, OverflowError, RecursionError):
        return False
    return True
