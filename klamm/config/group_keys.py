"""The per-group config keys, which override the broker's settings in this order:

    set on the group  ▶  broker key: `group.` and the same name, if there is one  ▶  Kafka's default

Source: Kafka's GroupConfig. Its remaining keys are for streams groups, which Klamm does not
support.
"""

from collections.abc import Callable, Mapping

from klamm.config.durations import duration_ms
from klamm.config.keys import ConfigKey, KeyFactory, KeyTable, Scope, table

_group = KeyFactory(Scope.GROUP)
_inert = KeyFactory(Scope.GROUP, effect=False)

SESSION_TIMEOUT = "consumer.session.timeout.ms"
HEARTBEAT_INTERVAL = "consumer.heartbeat.interval.ms"

SHARE_SESSION_TIMEOUT = "share.session.timeout.ms"
SHARE_HEARTBEAT_INTERVAL = "share.heartbeat.interval.ms"
SHARE_LOCK_DURATION = "share.record.lock.duration.ms"
SHARE_DELIVERY_LIMIT = "share.delivery.count.limit"
SHARE_LOCKS_MAX = "share.partition.max.record.locks"
SHARE_OFFSET_RESET = "share.auto.offset.reset"
SHARE_ISOLATION = "share.isolation.level"
SHARE_RENEW = "share.renew.acknowledge.enable"
DEAD_LETTER_TOPIC = "errors.deadletterqueue.topic.name"
DEAD_LETTER_COPY = "errors.deadletterqueue.copy.record.enable"

_SESSIONS = (
    (SESSION_TIMEOUT, HEARTBEAT_INTERVAL),
    (SHARE_SESSION_TIMEOUT, SHARE_HEARTBEAT_INTERVAL),
)

GROUP_KEYS: KeyTable = table(
    _group.integer(
        SESSION_TIMEOUT,
        45_000,
        "A member that sends no heartbeat for this long is removed from its group (consumer "
        "protocol, KIP-848).",
        low=1,
    ),
    _group.integer(
        HEARTBEAT_INTERVAL,
        5_000,
        "The heartbeat interval of members in the consumer protocol.",
        low=1,
    ),
    _inert.integer(
        "consumer.assignment.interval.ms",
        1_000,
        "The minimum time between two assignments. Klamm never waits.",
    ),
    _group.integer(
        SHARE_SESSION_TIMEOUT,
        45_000,
        "A member that sends no heartbeat for this long is removed from its share group (KIP-932).",
        low=1,
    ),
    _group.integer(
        SHARE_HEARTBEAT_INTERVAL,
        5_000,
        "The heartbeat interval of members of the share group.",
        low=1,
    ),
    _group.integer(
        SHARE_LOCK_DURATION,
        30_000,
        "How long a member of the share group can hold a record before its lock expires and the "
        "record is delivered again.",
        low=1_000,
    ),
    _group.integer(
        SHARE_DELIVERY_LIMIT,
        5,
        "The maximum number of attempts to deliver a record to the share group.",
        low=2,
    ),
    _group.integer(
        SHARE_LOCKS_MAX,
        2_000,
        "The maximum number of records of a partition that members of the share group can hold at "
        "the same time.",
        low=100,
    ),
    _group.text(
        SHARE_OFFSET_RESET,
        "latest",
        "Where the share group starts in a partition: earliest, latest, or "
        "by_duration:DURATION. For example, by_duration:PT1H starts with the records of the last "
        "hour.",
    ),
    _group.text(
        SHARE_ISOLATION,
        "read_uncommitted",
        "Whether the share group receives transactional records only after they are committed.",
        allowed=("read_committed", "read_uncommitted"),
    ),
    _group.flag(
        SHARE_RENEW,
        True,
        "Whether members of the share group can renew their record locks (KIP-1222).",
    ),
    _inert.integer(
        "share.assignment.interval.ms",
        1_000,
        "The minimum time between two assignments. Klamm never waits.",
    ),
    _group.text(
        DEAD_LETTER_TOPIC,
        "",
        "The dead-letter topic, for records that the share group could not process (KIP-1191). If "
        "empty, the group has no dead-letter topic.",
    ),
    _group.flag(
        DEAD_LETTER_COPY,
        False,
        "Whether the key and value of a failed record are copied to the dead-letter topic. "
        "Otherwise, the dead-letter record only has headers that point to the original.",
    ),
)


def broker_key(name: str) -> str:
    """Return the broker key that supplies a group key's default, if there is one."""
    return f"group.{name}"


def violations(overrides: Mapping[str, str]) -> dict[str, str]:
    """The invalid keys of a request to configure a group, with a message for each."""
    found = {}
    for name, value in overrides.items():
        key = GROUP_KEYS.get(name)
        why = f"Unknown group config name: {name}" if key is None else _violation(key, value)
        if why is not None:
            found[name] = why
    return found or conflicts(overrides)


def conflicts(overrides: Mapping[str, str]) -> dict[str, str]:
    """The keys of a group whose values contradict each other, with a message for each."""
    found = {}
    for session, heartbeat in _SESSIONS:
        try:
            session_ms = GROUP_KEYS[session].parse_integer(overrides[session])
            heartbeat_ms = GROUP_KEYS[heartbeat].parse_integer(overrides[heartbeat])
        except (KeyError, ValueError):
            continue  # An invalid value must not prevent changes to the other key.
        if session_ms <= heartbeat_ms:
            found[session] = found[heartbeat] = f"{session} must be greater than {heartbeat}"
    return found


def offset_reset(text: str) -> str | int:
    """The meaning of share.auto.offset.reset: `earliest`, `latest`, or a duration in ms.

    Raises:
        ValueError: It has another value.
    """
    if text in ("earliest", "latest"):
        return text
    strategy, _, duration = text.partition(":")
    if strategy != "by_duration" or (before_ms := duration_ms(duration)) < 0:
        raise ValueError(f"{text} is not a valid strategy")
    return before_ms


def _violation(key: ConfigKey, text: str) -> str | None:
    if (why := key.violation(text)) is not None:
        return why
    return _RULES[key.name](key.parse_string(text)) if key.name in _RULES else None


def _offset_reset_violation(text: str) -> str | None:
    try:
        offset_reset(text)
    except ValueError:
        what = f"Invalid value `{text}` for configuration {SHARE_OFFSET_RESET}."
        return (
            f"Invalid value {text} for configuration {SHARE_OFFSET_RESET}: {what} The value must "
            "be either 'earliest', 'latest' or of the format 'by_duration:<PnDTnHnMn.nS>'."
        )
    return None


def _dead_letter_violation(text: str) -> str | None:
    is_internal = text.startswith("__")
    return f"{DEAD_LETTER_TOPIC}: DLQ topic name must not start with '__'" if is_internal else None


_RULES: Mapping[str, Callable[[str], str | None]] = {
    SHARE_OFFSET_RESET: _offset_reset_violation,
    DEAD_LETTER_TOPIC: _dead_letter_violation,
}
"""Why a value is invalid, beyond its type and range, in Kafka's words."""
