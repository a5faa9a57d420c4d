"""Converts Java client properties to their librdkafka equivalents.

Most keys have the same name in both. The tables here list the names, defaults and values that
differ between Apache Kafka 4.4 and librdkafka 2.3 or later. Two librdkafka defaults are kept
because they only affect speed: the operating system sizes the socket buffers, and consumers
prefetch.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, cast

from klamm.common.errors import StartError
from klamm.config.client import security_of
from klamm.config.durations import duration_ms
from klamm.config.security import LinkSecurity
from klamm.config.sources import ConfigEntry

if TYPE_CHECKING:
    from confluent_kafka import Message

Warn = Callable[[str, str], None]
"""Called with a setting that has no effect, and with the reason."""

BYTES_PER_KB = 1_024

PARTITIONER = "murmur2_random"
"""Hashes keys as Java's producer does. librdkafka's default, CRC32, chooses other partitions."""

BATCH_BYTES = 16_384
"""Java's `batch.size`. With librdkafka's default of 1 MB, a topic with a lower `max.message.bytes`
would reject whole batches of small records."""

BY_DURATION = "by_duration:"

_COMMON_DEFAULTS = {
    "connections.max.idle.ms": "540000",
    "reconnect.backoff.max.ms": "1000",
    "reconnect.backoff.ms": "50",
    "request.timeout.ms": "30000",
    "socket.connection.setup.timeout.ms": "10000",
    "socket.nagle.disable": "true",
}
_PRODUCER_DEFAULTS = {
    **_COMMON_DEFAULTS,
    "batch.size": str(BATCH_BYTES),
    "buffer.memory": "33554432",
    "delivery.timeout.ms": "120000",
    "max.in.flight.requests.per.connection": "5",
    "max.request.size": "1048576",
    "partitioner": PARTITIONER,
}
_CONSUMER_DEFAULTS = {
    "allow.auto.create.topics": "true",
    "check.crcs": "true",
    "isolation.level": "read_uncommitted",
    # Java's consumer fetches as soon as there is room. librdkafka would pause for a second.
    "fetch.queue.backoff.ms": "10",
}
"""Java's defaults, where librdkafka's differ."""

_RENAMED = {
    "buffer.memory": "queue.buffering.max.kbytes",
    "fetch.max.wait.ms": "fetch.wait.max.ms",
    "max.request.size": "message.max.bytes",
    # librdkafka's key with this name only limits the age of its cache.
    "metadata.max.age.ms": "topic.metadata.refresh.interval.ms",
    "receive.buffer.bytes": "socket.receive.buffer.bytes",
    "send.buffer.bytes": "socket.send.buffer.bytes",
}
_RANGES = {
    "batch.size": (1, 2**31 - 1),
    "compression.level": (-1, 12),
    "connections.max.idle.ms": (0, 2**31 - 1),
    "fetch.max.bytes": (1_000, 2_147_483_135),
    "fetch.wait.max.ms": (0, 300_000),
    "linger.ms": (0, 900_000),
    "max.partition.fetch.bytes": (1, 1_000_000_000),
    "max.poll.interval.ms": (1, 86_400_000),
    "message.max.bytes": (1_000, 1_000_000_000),
    "queue.buffering.max.kbytes": (1, 2**31 - 1),
    "request.timeout.ms": (1, 900_000),
    "retry.backoff.max.ms": (1, 300_000),
    "retry.backoff.ms": (1, 300_000),
    "socket.connection.setup.timeout.ms": (1_000, 2**31 - 1),
    "socket.receive.buffer.bytes": (0, 100_000_000),
    "socket.send.buffer.bytes": (0, 100_000_000),
    "socket.timeout.ms": (10, 300_000),
    "topic.metadata.refresh.interval.ms": (100, 3_600_000),
}
"""librdkafka's limits, where Java allows a wider range. Values are clamped: `batch.size=0` becomes
1, and the buffer size -1 becomes 0, which also leaves the size to the operating system."""

_CASE_INSENSITIVE = ("group.protocol", "metadata.recovery.strategy")
_ASSIGNORS = {
    "RangeAssignor": "range",
    "RoundRobinAssignor": "roundrobin",
    "CooperativeStickyAssignor": "cooperative-sticky",
}
_SECURITY_PREFIXES = ("security.protocol", "sasl.", "ssl.")
_SERIALIZERS = ("key.serializer", "value.serializer", "key.deserializer", "value.deserializer")
_BYTES_SERIALIZERS = (
    "StringSerializer",
    "StringDeserializer",
    "ByteArraySerializer",
    "ByteArrayDeserializer",
)
_CALLER_KEYS = (
    "bootstrap.servers",
    "exclude.internal.topics",
    "max.block.ms",
    "partitioner.class",
    "partitioner.ignore.keys",
)
"""Keys that are omitted, because the commands implement them."""

_SESSION_TIMEOUT_MS = "45000"
_TRANSACTION_TIMEOUT_MS = "60000"
_MESSAGE_BYTES = 1_000_000
"""librdkafka's default of `message.max.bytes`, which must not exceed `fetch.max.bytes`."""


def producer_settings(entries: Iterable[ConfigEntry], warn: Warn) -> dict[str, Any]:
    """Convert a `KafkaProducer` configuration. As in Java, the producer is idempotent unless other
    settings rule that out.

    Raises:
        StartError: A value is invalid, or a certificate cannot be read.
    """
    properties, security = _split_security(entries, warn)
    return {**producer_settings_of(properties, warn), **security}


def producer_settings_of(properties: Mapping[str, str], warn: Warn | None = None) -> dict[str, Any]:
    """Like `producer_settings`, for properties that do not concern the connection.

    Raises:
        StartError.
    """
    settings = {**_PRODUCER_DEFAULTS, **properties}
    is_idempotent = settings.get("acks", "all") in ("all", "-1") and settings.get("retries") != "0"
    settings.setdefault("enable.idempotence", str(is_idempotent).lower())
    settings["buffer.memory"] = str(_integer(settings, "buffer.memory") // BYTES_PER_KB)
    settings.setdefault("socket.timeout.ms", settings["request.timeout.ms"])
    for codec in ("gzip", "lz4", "zstd"):
        level = settings.pop(f"compression.{codec}.level", None)
        if level is not None and settings.get("compression.type") == codec:
            settings["compression.level"] = level
        elif level is not None and warn is not None:
            warn(f"compression.{codec}.level", f"compression.type is not {codec}")
    if "transactional.id" in settings:
        # librdkafka refuses timeouts that are longer than that of the transaction.
        settings.setdefault("transaction.timeout.ms", _TRANSACTION_TIMEOUT_MS)
        for key in ("delivery.timeout.ms", "socket.timeout.ms"):
            settings[key] = str(
                min(_integer(settings, key), _integer(settings, "transaction.timeout.ms"))
            )
    return _convert(settings)


def consumer_settings(entries: Iterable[ConfigEntry], warn: Warn) -> dict[str, Any]:
    """Convert a configuration for `KafkaConsumer`. For `auto.offset.reset=by_duration:…` the result
    has `earliest`, and the caller must seek: see `reset_duration_ms`.

    Raises the errors of `producer_settings`.
    """
    settings = {**_CONSUMER_DEFAULTS, **share_consumer_settings(entries, warn)}
    if settings.get("group.protocol", "classic") == "classic":
        settings.pop("group.protocol", None)  # Old versions of librdkafka lack the key.
        key = "partition.assignment.strategy"
        settings[key] = _assignors(settings.get(key, "RangeAssignor"), warn)
        session = {"session.timeout.ms": _SESSION_TIMEOUT_MS, **settings}
        key = "max.poll.interval.ms"
        if key in settings and _integer(settings, key) < _integer(session, "session.timeout.ms"):
            warn(key, "librdkafka requires it to be at least session.timeout.ms")
            settings[key] = session["session.timeout.ms"]
    if settings.pop("max.poll.records", None) is not None:
        warn("max.poll.records", "this command uses librdkafka, which does not support it")
    reset = settings.get("auto.offset.reset", "latest")
    if reset_duration_ms(reset) is not None:
        reset = "earliest"
    settings["auto.offset.reset"] = "error" if reset == "none" else reset
    settings.setdefault("fetch.error.backoff.ms", settings.get("retry.backoff.ms", "100"))
    return settings


def share_consumer_settings(entries: Iterable[ConfigEntry], warn: Warn) -> dict[str, Any]:
    """Like `consumer_settings`, for `KafkaShareConsumer`. librdkafka's share consumer cannot create
    topics."""
    properties, security = _split_security(entries, warn)
    settings = {**_COMMON_DEFAULTS, **properties}
    settings["socket.timeout.ms"] = settings.pop("request.timeout.ms")
    if "fetch.max.bytes" in settings:
        limit = min(_integer(settings, "fetch.max.bytes"), _MESSAGE_BYTES)
        settings.setdefault("message.max.bytes", str(limit))
    return {**_convert(settings), **security}


def reset_duration_ms(reset: str) -> int | None:
    """The duration in a value of `auto.offset.reset` such as `by_duration:PT1H` (KIP-1106); None
    for other values.

    Raises:
        StartError: The duration is invalid.
    """
    if not reset.startswith(BY_DURATION):
        return None
    try:
        length_ms = duration_ms(reset.removeprefix(BY_DURATION))
    except ValueError:
        length_ms = -1
    if length_ms < 0:
        raise StartError(f"auto.offset.reset must look like {BY_DURATION}PT1H30M, got {reset}")
    return length_ms


def _assignors(classes: str, warn: Warn) -> str:
    """librdkafka's names for a list of Java's assignors. Its own names are accepted, too."""
    names: list[str] = []
    for text in map(str.strip, classes.split(",")):
        name = _ASSIGNORS.get(text.rpartition(".")[2], text)
        if name not in _ASSIGNORS.values():
            raise StartError(
                f"partition.assignment.strategy supports only {', '.join(_ASSIGNORS)}, got {text}"
            )
        if names and name != names[0] and "cooperative-sticky" in (name, names[0]):
            warn(text, "librdkafka cannot combine cooperative assignors with others")
        else:
            names.append(name)
    return ",".join(names)


def _split_security(
    entries: Iterable[ConfigEntry], warn: Warn
) -> tuple[dict[str, str], dict[str, str]]:
    """Split properties into those to convert, and librdkafka's security settings."""
    all_entries = list(entries)
    security_entries = [entry for entry in all_entries if entry.key.startswith(_SECURITY_PREFIXES)]
    properties = {
        entry.key: entry.text.strip()
        for entry in all_entries
        if entry not in security_entries and entry.key not in _CALLER_KEYS
    }
    for key in _SERIALIZERS:
        if not properties.pop(key, _BYTES_SERIALIZERS[0]).endswith(_BYTES_SERIALIZERS):
            warn(key, "this command exchanges raw bytes with its client")
    return properties, security_settings(security_of("--command-config", security_entries))


def _convert(properties: Mapping[str, str]) -> dict[str, str]:
    settings = {}
    for key, text in properties.items():
        name = _RENAMED.get(key, key)
        if name in _RANGES:
            least, most = _RANGES[name]
            settings[name] = str(min(max(_integer(properties, key), least), most))
        else:
            settings[name] = text.lower() if name in _CASE_INSENSITIVE else text
    return settings


def _integer(properties: Mapping[str, str], key: str) -> int:
    try:
        return int(properties[key])
    except ValueError:
        raise StartError(f"{key} must be an integer, got {properties[key]!r}") from None


def security_settings(security: LinkSecurity) -> dict[str, str]:
    """How to connect, in librdkafka's names.

    Raises:
        StartError: A certificate cannot be read, or the installed librdkafka is too old to log in.
    """
    tls = security.tls
    login = security.login
    settings = {"security.protocol": security.protocol}
    if tls is not None:
        from klamm.security.tls import load, needs_intermediates

        material = load(tls)
        if needs_intermediates(material):
            _require((2, 8, 0), "A certificate from an intermediate authority")
        settings |= {
            "ssl.ca.pem": material.authorities.decode(),
            "ssl.certificate.pem": material.certificates.decode(),
            "ssl.key.pem": material.key.decode(),
            "ssl.endpoint.identification.algorithm": "https" if tls.checks_hosts else "none",
        }
    if login is not None:
        if login.mechanism.startswith("SCRAM"):
            _require((2, 6, 1), "SCRAM")
        settings |= {
            "sasl.mechanism": login.mechanism,
            "sasl.username": login.user,
            "sasl.password": login.password,
        }
    return {key: text for key, text in settings.items() if text}


def _require(version: tuple[int, int, int], feature: str) -> None:
    """An older librdkafka would only say that no broker responds."""
    from confluent_kafka import libversion

    name, number = libversion()
    if tuple(number.to_bytes(4)[:3]) < version:
        needed = ".".join(map(str, version))
        raise StartError(
            f"{feature} needs confluent-kafka {needed} or later, but its library is {name}: run "
            f"`pip install 'confluent-kafka>={needed}'`."
        )


def headers_of(message: "Message") -> list[tuple[str, bytes | None]] | None:
    """Return a consumed record's headers, or None if one of their names is not UTF-8.

    confluent-kafka offers no way to read any of the headers in that case.
    """
    try:
        # The message class declares wider types, because producers may pass text and dictionaries.
        return cast("list[tuple[str, bytes | None]]", message.headers() or [])
    except (UnicodeDecodeError, SystemError):  # Its C code turns the former into the latter.
        return None
