"""Converts the configuration of Kafka's Java clients to that of librdkafka.

Most keys have the same names.
"""

from collections.abc import Iterable
from typing import Any

from klamm.common.config.client import security_of
from klamm.common.config.security import LinkSecurity
from klamm.common.config.sources import Given

BYTES_A_KB = 1_024

PARTITIONER = "murmur2_random"
"""Hashes keys as Java's producer does. librdkafka's default, CRC32, chooses other partitions."""

_RENAMED = {
    "buffer.memory": "queue.buffering.max.kbytes",
    "fetch.max.wait.ms": "fetch.wait.max.ms",
    "max.block.ms": "topic.metadata.propagation.max.ms",
    "max.request.size": "message.max.bytes",
    "receive.buffer.bytes": "socket.receive.buffer.bytes",
    "send.buffer.bytes": "socket.send.buffer.bytes",
}
_OF_SECURITY = ("security.protocol", "sasl.", "ssl.")
_OVERRIDDEN = ("bootstrap.servers", "key.", "value.")
"""Kafka's console tools set these themselves: the brokers, serializers and deserializers."""

_PRODUCER_DEFAULTS = {
    "delivery.timeout.ms": "120000",
    "message.max.bytes": "1048576",
    "partitioner": PARTITIONER,
}
"""The defaults of Java's producer."""


def producer_settings(given: Iterable[Given]) -> dict[str, Any]:
    """Convert a configuration for `KafkaProducer`. As there, the producer is idempotent unless
    other settings exclude that.

    Raises:
        StartError: A security setting is invalid, or a certificate cannot be read.
    """
    settings = _convert(given)
    memory = settings.get("queue.buffering.max.kbytes")
    if memory is not None and memory.isdecimal():
        settings["queue.buffering.max.kbytes"] = max(int(memory) // BYTES_A_KB, 1)
    is_idempotent = settings.get("acks", "all") in ("all", "-1") and settings.get("retries") != "0"
    return {**_PRODUCER_DEFAULTS, "enable.idempotence": is_idempotent, **settings}


def consumer_settings(given: Iterable[Given]) -> dict[str, Any]:
    """Convert a configuration for `KafkaConsumer`. Raises the errors of `producer_settings`."""
    return {"allow.auto.create.topics": True, **share_consumer_settings(given)}


def share_consumer_settings(given: Iterable[Given]) -> dict[str, Any]:
    """The same for `KafkaShareConsumer`. librdkafka's cannot create topics."""
    settings = _convert(given)
    if "request.timeout.ms" in settings:
        settings["socket.timeout.ms"] = settings.pop("request.timeout.ms")
    if "group.protocol" in settings:
        settings["group.protocol"] = settings["group.protocol"].lower()
    return settings


def _convert(given: Iterable[Given]) -> dict[str, Any]:
    rows = [row for row in given if not row.key.startswith(_OVERRIDDEN)]
    of_security = [row for row in rows if row.key.startswith(_OF_SECURITY)]
    return {
        **security_settings(security_of("--command-config", of_security)),
        **{_RENAMED.get(row.key, row.key): row.text for row in rows if row not in of_security},
    }


def security_settings(security: LinkSecurity) -> dict[str, str]:
    """How to connect, in librdkafka's names. Raises: StartError: A certificate cannot be read."""
    tls, login = security.tls, security.login
    settings = {"security.protocol": security.protocol}
    if tls is not None:
        from klamm.common.security.tls import load

        material = load(tls)
        settings |= {
            "ssl.ca.pem": material.authorities.decode(),
            "ssl.certificate.pem": material.certificates.decode(),
            "ssl.key.pem": material.key.decode(),
            "ssl.endpoint.identification.algorithm": "https" if tls.checks_hosts else "none",
        }
    if login is not None:
        settings |= {
            "sasl.mechanism": login.mechanism,
            "sasl.username": login.user,
            "sasl.password": login.password,
        }
    return {key: text for key, text in settings.items() if text}
