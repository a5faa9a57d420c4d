"""Resolves each of a node's config keys to a value and a source, collecting all errors.

ConfigEntry… ──▶ resolve ──▶ Settings   ──▶ BrokerConfig, ControllerConfig
                    │                           │
                    └─────── Problems ◀─────────┘   ──▶ one StartError
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from difflib import get_close_matches

from klamm.common.errors import StartError
from klamm.config.broker_keys import BROKER_KEYS
from klamm.config.controller_keys import CONTROLLER_KEYS, FAST_TIMERS
from klamm.config.kafka_keys import INERT_KEYS
from klamm.config.keys import ConfigKey, KeyTable, Kind, Value, table
from klamm.config.node_keys import NODE_KEYS
from klamm.config.security_keys import MECHANISMS, SECURITY_KEYS
from klamm.config.share_keys import SHARE_KEYS
from klamm.config.sources import ConfigEntry

ALL_KEYS: KeyTable = table(
    *NODE_KEYS.values(),
    *CONTROLLER_KEYS.values(),
    *BROKER_KEYS.values(),
    *SHARE_KEYS.values(),
    *SECURITY_KEYS.values(),
    *INERT_KEYS.values(),
)
"""All keys that a node accepts. Brokers and controllers can share a file."""

_REFUSED_PREFIXES = {
    "ssl.engine.": "Klamm uses OpenSSL for TLS",
    "sasl.client.callback.": "Klamm does not support callbacks",
    "sasl.login.callback.": "Klamm does not support callbacks",
    "sasl.kerberos.": "Klamm does not support GSSAPI yet",
    "authorizer.": "Klamm does not support this authorizer yet",
    "listener.name.": "only security keys can be set per listener",
    "zookeeper.": "Klamm does not use ZooKeeper",
    "create.topic.policy.": "Klamm does not support policies yet",
    "alter.config.policy.": "Klamm does not support policies yet",
    "client.quota.callback.": "Klamm does not support quota callbacks",
    "cordoned.log.dirs": "Klamm does not support cordoned.log.dirs: all brokers get new replicas",
    "remote.log.storage.system.enable": "Klamm does not support tiered storage yet",
}
"""Unknown keys that Klamm rejects, because ignoring them could be unsafe. They are ignored if they
are empty or `false`."""

_SUGGESTION_SIMILARITY = 0.75
"""The similarity at which a known key is suggested."""

_MISSPELLING_SIMILARITY = 0.89
"""The similarity at which a key counts as misspelt. Variables for clients and plugins, such as
KAFKA_SASL_MECHANISM, are less similar."""

HIDDEN = "[hidden]"
"""Replaces passwords."""

LISTENER_PREFIX = "listener.name."

OLD_NAMES = {"broker.id": "node.id"}
"""Kafka accepts both names."""

_FROM_A_PROVIDER = re.compile(r"\$\{[^}:]+:.+\}")
"""KIP-297: ${env:NAME}."""


class ConfigError(StartError):
    """A node's configuration is invalid. `sentences` has one message for each problem."""

    def __init__(self, node: str, sentences: Sequence[str]) -> None:
        count = len(sentences)
        head = f"{node} cannot start: {count} problem{'s' * (count > 1)} in its configuration."
        super().__init__("\n".join([head, *(f"  {sentence}" for sentence in sentences)]))
        self.sentences = tuple(sentences)


@dataclass(slots=True)
class Problems:
    """Messages about invalid settings, in the order in which they were found."""

    sentences: list[str] = field(default_factory=list)

    def add(self, sentence: str) -> None:
        if sentence not in self.sentences:
            self.sentences.append(sentence)

    def raise_if_any(self, node: str) -> None:
        """Refuse to start `node` if its configuration has problems.

        Raises:
            ConfigError: There are problems. The message has all of them.
        """
        if self.sentences:
            raise ConfigError(node, self.sentences)


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """The current value of a key."""

    key: ConfigKey
    value: Value | None
    """The parsed value; None if it is unset and has no default."""
    text: str | None
    """The value as it was set."""
    origin: str
    """Where it was set; empty for a default."""

    @property
    def is_default(self) -> bool:
        return not self.origin

    @property
    def shown(self) -> str | None:
        """The value for others to see, without passwords."""
        return HIDDEN if self.text and self.key.kind is Kind.PASSWORD else self.text


@dataclass(frozen=True, slots=True)
class Settings:
    """All keys by name. The typed configurations and DescribeConfigs use them."""

    by_key: Mapping[str, Setting]
    unknown: tuple[str, ...] = ()
    """Keys that resemble no known one. They may be for plugins, and are ignored as in Kafka."""
    by_listener: Mapping[str, Setting] = field(default_factory=dict)
    """The keys of single listeners, in lower case and without `listener.name.`."""

    def __getitem__(self, key: str) -> Setting:
        return self.by_key[key]

    def integer(self, key: str) -> int:
        value = self.by_key[key].value
        assert isinstance(value, int), f"{key} is a whole number with a default"
        return value

    def flag(self, key: str) -> bool:
        value = self.by_key[key].value
        assert isinstance(value, bool), f"{key} is a boolean with a default"
        return value

    def text(self, key: str) -> str:
        """The value of a STRING; empty if it is unset."""
        value = self.by_key[key].value
        assert value is None or isinstance(value, str), f"{key} is a text"
        return value or ""

    def members(self, key: str) -> tuple[str, ...]:
        """The members of a LIST; empty if it is unset."""
        value = self.by_key[key].value
        assert value is None or isinstance(value, tuple), f"{key} is a list"
        return value or ()

    def of_listener(self, listener: str, key: str, mechanism: str = "") -> Setting:
        """The setting for a listener, or for a SASL mechanism of it."""
        for name in (f"{listener}.{mechanism}.{key}", f"{listener}.{key}"):
            if (found := self.by_listener.get(name.lower())) is not None:
                return found
        return self.by_key[key]

    def ineffective(self) -> tuple[str, ...]:
        """Keys that are set, but have no effect."""
        known = (
            name
            for name, setting in self.by_key.items()
            if not setting.is_default and not setting.key.effect
        )
        return (*known, *self.unknown)


def resolve(entries: Iterable[ConfigEntry], problems: Problems) -> Settings:
    """The last value of each key, or its default. Invalid values are added to `problems`."""
    last: dict[str, ConfigEntry] = {}
    by_listener: dict[str, Setting] = {}
    unknown: dict[str, None] = {}
    for entry in entries:
        name = OLD_NAMES.get(entry.key, entry.key)
        if _FROM_A_PROVIDER.search(entry.text):
            shown = _shown(entry)
            problems.add(
                f"{entry.key}={shown} ({entry.origin}): "
                f"Klamm does not support config providers yet."
            )
        if name in ALL_KEYS:
            if entry.key != name and name in last and last[name].text != entry.text:
                other = f"{name} is {last[name].text}"
                problems.add(f"{entry.key}={entry.text} ({entry.origin}): {other}.")
            last[name] = entry
        elif (key := _key_of_listener(name)) is not None:
            setting = _parse(key, entry, problems)
            by_listener[name.removeprefix(LISTENER_PREFIX).lower()] = setting
        elif (why := _refusal(entry)) is not None:
            problems.add(f"{entry.key}={_shown(entry)} ({entry.origin}): {why}")
        else:
            unknown[entry.key] = None
    parsed = {name: _parse(key, last.get(name), problems) for name, key in ALL_KEYS.items()}
    if parsed["klamm.profile"].value == "fast":
        for name, text in FAST_TIMERS.items():
            if parsed[name].is_default:
                key = ALL_KEYS[name]
                parsed[name] = Setting(key=key, value=key.parse(text), text=text, origin="")
    return Settings(parsed, tuple(unknown), by_listener)


def _key_of_listener(name: str) -> ConfigKey | None:
    """The key that `listener.name.NAME[.MECHANISM].KEY` sets for a listener, with that whole
    name."""
    if not name.startswith(LISTENER_PREFIX):
        return None
    _, dot, rest = name.removeprefix(LISTENER_PREFIX).partition(".")
    while dot:
        mechanism, _, key = rest.partition(".")
        key = key if mechanism.upper() in MECHANISMS else rest
        if (found := SECURITY_KEYS.get(key) or INERT_KEYS.get(key)) is not None:
            return replace(found, name=name)
        _, dot, rest = rest.partition(".")  # The names of listeners may contain dots.
    return None


def _shown(entry: ConfigEntry) -> str:
    """Return the value, unless it may be a secret. A misspelt key may have been meant to hold a
    password."""
    secret = ("password", "jaas", "secret", "keystore.key")
    is_secret = any(word in entry.key for word in secret)
    similar_kinds = (ALL_KEYS[similar_key].kind for similar_key in _similar_keys(entry.key))
    return HIDDEN if is_secret or Kind.PASSWORD in similar_kinds else entry.text


def _similar_keys(name: str, cutoff: float = _SUGGESTION_SIMILARITY) -> list[str]:
    return get_close_matches(name, ALL_KEYS, n=2, cutoff=cutoff)


def _parse(key: ConfigKey, entry: ConfigEntry | None, problems: Problems) -> Setting:
    if entry is not None and entry.text == "" and key.default is None:
        entry = None  # In compose files, an empty variable means that the key is unset.
    if entry is not None:
        try:
            value = key.parse(entry.text)
            return Setting(key=key, value=value, text=entry.text, origin=entry.origin)
        except ValueError:
            problems.add(f"{key.name}={_shown(entry)} ({entry.origin}): must be {key.allows()}.")
            return Setting(key=key, value=None, text=entry.text, origin=entry.origin)
    value_or_none = None if key.default is None else key.parse(key.default)
    return Setting(key=key, value=value_or_none, text=key.default, origin="")


def reason_to_refuse(name: str, text: str) -> str | None:
    """Why an unknown key cannot be ignored; None if it can."""
    for prefix, reason in _REFUSED_PREFIXES.items():
        if name.startswith(prefix) and text.lower() not in ("", "false"):
            return f"{reason}."
    return None


def _refusal(entry: ConfigEntry) -> str | None:
    """Why an unknown key prevents the start; None if it is ignored."""
    if entry.key.startswith(tuple(_REFUSED_PREFIXES)):
        return reason_to_refuse(entry.key, entry.text)
    # --override options are meant for this node, whereas files and environments may be shared with
    # others.
    if not entry.origin.startswith("--override") and not _similar_keys(
        entry.key, _MISSPELLING_SIMILARITY
    ):
        return None
    similar = _similar_keys(entry.key)
    return f"unknown key. Did you mean {' or '.join(similar)}?" if similar else "unknown key."
