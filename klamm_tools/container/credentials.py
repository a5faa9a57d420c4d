"""Translates other images' security variables and files into Kafka's security settings.

Sources: the script `configure` of Apache's and Confluent's images, `libkafka.sh` of Bitnami's, and
the syntax of JAAS files in `javax.security.auth.login.Configuration`.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from klamm.common.errors import StartError
from klamm.config.security_keys import AUTHORIZERS
from klamm_tools.container import listeners
from klamm_tools.container.configuration import Configuration, Machine

SECRETS = "/etc/kafka/secrets"
BITNAMI_CERTIFICATES = ("/bitnami/kafka/config/certs", "/opt/bitnami/kafka/config/certs")
BITNAMI_JAAS_FILES = (
    "/bitnami/kafka/config/kafka_jaas.conf",
    "/opt/bitnami/kafka/config/kafka_jaas.conf",
)

DEFAULT_PASSWORD = "bitnami"  # noqa: S105 - everybody knows it

_SCRAM = ("SCRAM-SHA-256", "SCRAM-SHA-512")
_MECHANISMS = {
    "PlainLoginModule": ("PLAIN",),
    "ScramLoginModule": _SCRAM,
    "OAuthBearerLoginModule": ("OAUTHBEARER",),
}
_QUOTED = r'"(?:\\.|[^"\\])*"'
_COMMENT = re.compile(rf"({_QUOTED})|//[^\n]*|/\*.*?\*/", re.DOTALL)
_SECTION = re.compile(rf'([\w.-]+)\s*\{{((?:{_QUOTED}|[^"}}])*)\}}')
_MODULE = re.compile(rf'([\w.$]+)\s(?:{_QUOTED}|[^";])*;')
_JAAS_OPTION = re.compile(r"-Djava\.security\.auth\.login\.config=+[\"']?([^\s\"']+)")


@dataclass(frozen=True, slots=True)
class ScramUser:
    """A user that has to exist before the broker starts."""

    mechanism: str
    name: str
    password: str = field(repr=False)


def translate(
    config: Configuration,
    environment: Mapping[str, str],
    machine: Machine,
    *,
    is_bitnami: bool,
    own_password: Callable[[], str],
) -> tuple[ScramUser, ...]:
    """Replace the keys of other images in `config`, whose `listeners` must be complete.

    `own_password` is asked for the brokers' password if the file has passwords only for clients.

    Raises:
        StartError: A file is missing, or is not what its variable promises.
    """
    _translate_confluent_stores(config, machine)
    option = _JAAS_OPTION.search(environment.get("KAFKA_OPTS", ""))
    if path := option[1] if option else next(filter(machine.exists, BITNAMI_JAAS_FILES), ""):
        _translate_jaas_file(config, path, machine)
    authorizer = config.get("authorizer.class.name")
    if authorizer is not None and authorizer.text == "kafka.security.auth.SimpleAclAuthorizer":
        config.set(authorizer.key, AUTHORIZERS[0], authorizer.origin)  # Its name until Kafka 2.4.
    if not is_bitnami:
        return ()
    _translate_bitnami_stores(config, machine)
    return _translate_bitnami_users(config, own_password)


def _translate_confluent_stores(config: Configuration, machine: Machine) -> None:
    """KAFKA_SSL_…_FILENAME names a store, and KAFKA_SSL_…_CREDENTIALS a file with its password."""
    for store in ("keystore", "truststore", "key"):
        for suffix, key in (("filename", "location"), ("credentials", "password")):
            if (entry := config.pop(f"ssl.{store}.{suffix}")) is None:
                continue
            path = f"{SECRETS}/{entry.text}"
            if not machine.exists(path):
                raise StartError(
                    f"{entry.origin} must be the name of a file in {SECRETS}: mount that file, or "
                    f"set KAFKA_SSL_{store.upper()}_{key.upper()} instead."
                )
            text = path if key == "location" else (machine.read(path) or "").rstrip("\r\n")
            config.set(f"ssl.{store}.{key}", text, entry.origin)


def _sasl_listeners(config: Configuration) -> list[str]:
    protocols = listeners.protocols(config)
    return [name.lower() for name, protocol in protocols.items() if protocol.startswith("SASL")]


def _has_jaas(config: Configuration) -> bool:
    return any(entry.key.endswith("sasl.jaas.config") for entry in config.entries)


def _set_jaas(config: Configuration, listener: str, mechanism: str, text: str, origin: str) -> None:
    """As in Kafka, a key for the listener has precedence. Variables spell `_` as `__` or as `.`."""
    key = f"listener.name.{listener}.{mechanism.lower()}.sasl.jaas.config"
    if config.get(key, key.replace("_", ".")) is None:
        config.set(key, text, origin)


def _translate_jaas_file(config: Configuration, path: str, machine: Machine) -> None:
    """Each SASL listener gets the login modules of the section `LISTENER.KafkaServer`, or else of
    `KafkaServer`. Other sections are for clients and for ZooKeeper."""
    if not (names := _sasl_listeners(config)):
        return
    if (text := machine.read(path)) is None:
        raise StartError(f"KAFKA_OPTS refers to the JAAS file {path}: mount the file at that path.")
    sections = dict(_SECTION.findall(_COMMENT.sub(lambda match: match[1] or " ", text)))
    for name in names:
        section = sections.get(f"{name}.KafkaServer", sections.get("KafkaServer", ""))
        modules = list(_MODULE.finditer(section))
        if not modules and not _has_jaas(config):
            raise StartError(
                f"The JAAS file {path} has no login module for {name.upper()}: add KafkaServer {{ "
                '….PlainLoginModule required user_NAME="PASSWORD"; };'
            )
        for module in modules:
            for mechanism in _MECHANISMS.get(module[1].rpartition(".")[2], ()):
                _set_jaas(config, name, mechanism, module[0], path)


def _translate_bitnami_stores(config: Configuration, machine: Machine) -> None:
    store_type = config.pop("tls.type")
    client_auth = config.pop("tls.client.auth")
    password = config.pop("certificate.password")
    truststore = config.pop("tls.truststore.file")
    for name in listeners.protocols(config):
        # KAFKA_TLS_<LISTENER>_CLIENT_AUTH. Only this one applies to a SASL_SSL listener.
        if entry := config.pop(f"tls.{name.lower().replace('_', '.')}.client.auth"):
            key = f"listener.name.{name.lower()}.ssl.client.auth"
            config.set_default(key, entry.text, entry.origin)
    has_tls = any(protocol.endswith("SSL") for protocol in listeners.protocols(config).values())
    keystore_keys = ("ssl.keystore.location", "ssl.keystore.key")
    if not has_tls or any(entry.key.endswith(keystore_keys) for entry in config.entries):
        return
    suffix = "pem" if store_type is not None and store_type.text.upper() == "PEM" else "jks"
    certificate_dirs = [
        directory
        for directory in BITNAMI_CERTIFICATES
        if machine.exists(f"{directory}/kafka.keystore.{suffix}")
    ]
    if not certificate_dirs:
        raise StartError(
            f"A listener uses TLS: mount kafka.keystore.{suffix} in {BITNAMI_CERTIFICATES[1]}, or "
            "set KAFKA_CFG_SSL_KEYSTORE_LOCATION."
        )
    keystore = f"{certificate_dirs[0]}/kafka.keystore"
    if suffix == "pem":
        for key, path in (("key", f"{keystore}.key"), ("certificate.chain", f"{keystore}.pem")):
            if (text := machine.read(path)) is None:
                raise StartError(f"KAFKA_TLS_TYPE is PEM: mount the private key as {path}.")
            config.set(f"ssl.keystore.{key}", text, path)
    else:
        config.set("ssl.keystore.location", f"{keystore}.jks")
    truststore_path = (
        truststore.text if truststore else f"{certificate_dirs[0]}/kafka.truststore.{suffix}"
    )
    config.set_default("ssl.truststore.location", truststore_path)
    if client_auth is not None:
        config.set_default("ssl.client.auth", client_auth.text, client_auth.origin)
    config.set_default("ssl.client.auth", "required")
    if password is not None:
        for store in ("keystore", "truststore", "key"):
            config.set_default(f"ssl.{store}.password", password.text, password.origin)


def _translate_bitnami_users(
    config: Configuration, own_password: Callable[[], str]
) -> tuple[ScramUser, ...]:
    """The users of KAFKA_CLIENT_USERS and KAFKA_INTER_BROKER_USER, for PLAIN and for SCRAM."""

    def pop(key: str, default: str) -> str:
        entry = config.pop(key)
        return default if entry is None else entry.text

    has_other_users = _has_jaas(config) and config.get("client.users") is None
    has_only_client_passwords = bool(config.get("client.passwords")) and not config.get(
        "inter.broker.password"
    )
    names = re.split("[,; ]+", pop("client.users", "user"))
    passwords = re.split("[,; ]+", pop("client.passwords", DEFAULT_PASSWORD))
    broker_user = pop("inter.broker.user", "user")
    broker_password = pop("inter.broker.password", DEFAULT_PASSWORD)
    sasl_listeners = _sasl_listeners(config)
    if sasl_listeners:
        config.set_default("sasl.enabled.mechanisms", ",".join(("PLAIN", *_SCRAM)))
    if not sasl_listeners or has_other_users:
        return ()
    if len(names) != len(passwords):
        raise StartError(
            "KAFKA_CLIENT_USERS and KAFKA_CLIENT_PASSWORDS differ in length: give one password "
            "per user, separated by commas."
        )
    inter_broker_listener = config.text(
        "inter.broker.listener.name", "security.inter.broker.protocol"
    ).lower()
    inter_broker_listener = inter_broker_listener or next(iter(listeners.protocols(config))).lower()
    clients = dict(zip(names, passwords, strict=True))
    if has_only_client_passwords and inter_broker_listener in sasl_listeners:
        broker_password = clients.get(broker_user) or own_password()
    all_users = (
        {broker_user: broker_password, **clients}
        if inter_broker_listener in sasl_listeners
        else clients
    )
    for listener in sasl_listeners:
        users = all_users if listener == inter_broker_listener else clients
        options = {"username": broker_user, "password": broker_password}
        options |= {f"user_{name}": password for name, password in users.items()}
        quoted = {key: re.sub(r'["\\]', r"\\\g<0>", text) for key, text in options.items()}
        words = " ".join(f'{key}="{text}"' for key, text in quoted.items())
        for mechanism in ("PLAIN", *_SCRAM):
            _set_jaas(
                config, listener, mechanism, f"LoginModule required {words};", "KAFKA_CLIENT_USERS"
            )
    enabled = [name for name in _SCRAM if name in config.members("sasl.enabled.mechanisms")]
    return tuple(ScramUser(name, *user) for name in enabled for user in all_users.items())
