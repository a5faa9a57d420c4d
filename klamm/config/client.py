"""Parses the client settings given with --bootstrap-server and --command-config."""

from collections.abc import Iterable

from klamm.common.errors import StartError
from klamm.config.listeners import SECURITY_PROTOCOLS, Listener, parse_bootstrap_servers
from klamm.config.security import LinkSecurity, login, tls_config
from klamm.config.security_keys import MECHANISMS
from klamm.config.settings import Problems, resolve
from klamm.config.sources import ConfigEntry, from_file

_NAME = "CLIENT"
_PASSWORD_MECHANISMS = MECHANISMS[:3]

_TRUSTSTORE_KEYS = "ssl.truststore.location, with ssl.truststore.type=PEM"
_KEYSTORE_KEYS = (
    "ssl.keystore.location, with ssl.keystore.type=PEM and key and certificate in one file"
)
_LOGIN = "sasl.jaas.config"
_LIBRDKAFKA_KEYS = {
    "ssl.ca.location": _TRUSTSTORE_KEYS,
    "ssl.certificate.location": _KEYSTORE_KEYS,
    "ssl.key.location": _KEYSTORE_KEYS,
    "sasl.mechanisms": "sasl.mechanism",
    "sasl.username": _LOGIN,
    "sasl.password": _LOGIN,
}
"""librdkafka's keys, and the corresponding Kafka keys."""


def bootstrap_addresses(text: str) -> list[tuple[str, int]]:
    """The hosts and ports in `bootstrap.servers`.

    Raises:
        StartError: It is invalid.
    """
    try:
        return parse_bootstrap_servers(text)
    except ValueError as error:
        raise StartError(f"Invalid url in bootstrap.servers: it {error}") from None


def client_security(name: str, text: str) -> LinkSecurity:
    """How to connect, from the text of a file. Raises the errors of `security_of`."""
    return security_of(name, from_file(name, text))


def security_of(name: str, entries: Iterable[ConfigEntry]) -> LinkSecurity:
    """Read `security.protocol`, `sasl.mechanism`, `sasl.jaas.config` and the ssl.* keys.

    Args:
        name: Where they were set, for error messages.
        entries: The settings. Other keys, which other tools may need, are ignored.

    Raises:
        StartError: A value is invalid, or cannot be used.
    """
    by_key = {entry.key: entry for entry in entries}
    for key, kafka_key in _LIBRDKAFKA_KEYS.items():
        if key in by_key:
            raise StartError(
                f"{name} is a librdkafka configuration. This command needs a configuration for "
                f"Kafka's Java tools, where {key} is {kafka_key}."
            )

    def one_of(key: str, default: str, allowed: tuple[str, ...]) -> str:
        found = by_key.get(key, ConfigEntry(key, default, "")).text.upper()
        if found not in allowed:
            raise StartError(f"{name}: {key} must be one of {', '.join(allowed)}, got {found}.")
        return found

    protocol = one_of("security.protocol", "PLAINTEXT", SECURITY_PROTOCOLS)
    security_entries = [
        value for key, value in by_key.items() if key.startswith(("ssl.", "sasl.jaas."))
    ]
    if protocol.startswith("SASL"):
        mechanism = one_of("sasl.mechanism", "", _PASSWORD_MECHANISMS)
        security_entries.append(
            ConfigEntry("sasl.mechanism.inter.broker.protocol", mechanism, name)
        )
    problems = Problems()
    settings = resolve(security_entries, problems)
    listener = Listener(name=_NAME, host="", port=0, security_protocol=protocol)
    found = login(settings, listener, Problems())
    if found is not None and not found.user:
        problems.add("sasl.jaas.config must contain a username and a password.")
    if problems.sentences:
        raise StartError(f"{name}: {' '.join(problems.sentences)}")
    tls = tls_config(settings, _NAME) if protocol.endswith("SSL") else None
    return LinkSecurity(tls=tls, login=found)
