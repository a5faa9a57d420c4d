"""Collects settings from a properties file, the environment and --override arguments.

Each setting becomes a `ConfigEntry`, which remembers its source for error messages. Environment
variables are named as in Apache's container image: `KAFKA_` followed by the key in capitals, with
`_` for `.`, `__` for `_`, and `___` for `-`. These are also recognized:

- Bitnami's `KAFKA_CFG_…` and `KAFKA_KRAFT_CLUSTER_ID`;
- `KLAMM_…` for Klamm's own keys, so `KLAMM_HTTP_PORT` sets `klamm.http.port`;
- wurstmeister's `KAFKA_CREATE_TOPICS`, which sets `klamm.create.topics`.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from klamm.config.properties import read_properties

_OTHER_NAMES = {
    **dict.fromkeys(("CLUSTER_ID", "KAFKA_CLUSTER_ID", "KAFKA_KRAFT_CLUSTER_ID"), "cluster.id"),
    "KAFKA_CREATE_TOPICS": "klamm.create.topics",
}

_NOT_SETTINGS = re.compile(
    # Variables of Apache's and Bitnami's images for the JVM and their scripts.
    "KAFKA_(HEAP_OPTS|OPTS|JVM_PERFORMANCE_OPTS|GC_LOG_OPTS|JMX_.*|LOG4J_.*|TOOLS_LOG4J_.*|DEBUG.*"
    "|HOME|BASE_DIR|VERSION|CONF_.*|CONFIG_(?!PROVIDERS).*|ENABLE_KRAFT|DAEMON_.*|VOLUME_DIR|MOUNTED_CONF_DIR)"
    # Variables that Kubernetes sets in each pod for services named kafka, kafka-1, klamm, …
    r"|.+_SERVICE_(HOST|PORT.*)|.+_PORT_\d+_(TCP|UDP).*"
    # Variables of Klamm that are not configuration keys.
    "|KLAMM_ADVERTISED_HOST|KLAMM_COMMAND_CONFIG|KLAMM_STATE_DIR|KLAMM_GRPC_PROXY"
)
_SERVICE_ADDRESS = re.compile(r"(tcp|udp)://.*")
"""Also set by Kubernetes: KAFKA_PORT=tcp://10.0.0.1:9092."""


@dataclass(frozen=True, slots=True)
class ConfigEntry:
    """A key that was set, before its value is checked."""

    key: str
    text: str
    origin: str
    """Where it was set: `server.properties:12`, `KAFKA_NODE_ID in the environment`, or
    `--override`."""


def from_file(name: str, text: str) -> tuple[ConfigEntry, ...]:
    return tuple(
        ConfigEntry(entry.key, entry.value.strip(), f"{name}:{entry.line}")
        for entry in read_properties(text)
    )


def from_environment(environment: Mapping[str, str]) -> tuple[ConfigEntry, ...]:
    """Ordered by name, so that error messages are always the same."""
    entries: list[ConfigEntry] = []
    for name in sorted(environment):
        key = key_of_variable(name)
        if key is not None and not _SERVICE_ADDRESS.fullmatch(environment[name]):
            entries.append(ConfigEntry(key, environment[name], f"{name} in the environment"))
    return tuple(entries)


def key_of_variable(name: str) -> str | None:
    """The key that an environment variable sets; None if it sets none."""
    if name in _OTHER_NAMES:
        return _OTHER_NAMES[name]
    if _NOT_SETTINGS.fullmatch(name):
        return None
    if name.startswith("KLAMM_"):
        return _key_spelling(name)
    if name.startswith("KAFKA_"):
        return _key_spelling(name.removeprefix("KAFKA_").removeprefix("CFG_"))
    return None


def variable_of_key(key: str) -> str:
    """The environment variable for a key, as in Apache's image."""
    spelt = key.replace("_", "__").replace("-", "___").replace(".", "_")
    return f"KAFKA_{spelt.upper()}"


def _key_spelling(name: str) -> str:
    spelt = {"": "", "_": ".", "__": "_", "___": "-"}
    return re.sub("_{1,3}", lambda match: spelt[match.group()], name).lower()


def from_overrides(overrides: Sequence[str]) -> tuple[ConfigEntry, ...]:
    """Parse `--override key=value`. Without `=`, the key has no value."""
    entries: list[ConfigEntry] = []
    for override in overrides:
        key, equals, text = override.partition("=")
        origin = "--override" if equals else "--override without ="
        entries.append(ConfigEntry(key.strip(), text.strip(), origin))
    return tuple(entries)
