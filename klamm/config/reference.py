"""Generates docs/reference/configuration.md from the tables of keys, or JSON."""

from typing import Any

from klamm.config.client_metrics_keys import CLIENT_METRICS_KEYS
from klamm.config.dynamic_keys import DYNAMIC_KEYS
from klamm.config.group_keys import GROUP_KEYS
from klamm.config.keys import ConfigKey, KeyTable, Kind, Scope
from klamm.config.restore_keys import RESTORE_KEYS
from klamm.config.settings import ALL_KEYS
from klamm.config.sources import variable_of_key
from klamm.config.throttles import THROTTLES
from klamm.config.topic_keys import TOPIC_KEYS

_HEAD = """\
# Configuration

Klamm uses the same key names and types as Kafka, and the same defaults except for
[safer replication](../explanation/replication-defaults.md). Its own keys start with `klamm.`.

A node reads these sources; later ones override earlier ones:

1. the [`.properties` file](command-line.md#files-and-pipes) on its command line,
2. environment variables: `KAFKA_` and the key in capitals, with `_` for `.`, `__` for `_`, and
   `___` for `-`. `KAFKA_CFG_…` and `CLUSTER_ID` also work,
3. `--override KEY=VALUE`.

A node with misspelled keys or invalid values refuses to start, and reports all of them at once.
[`klamm config check FILE`](command-line.md#klamm-config-check-file) does so without
starting the node.
Brokers and controllers can share a file: they ignore each other's keys.

This page is generated from the tables in `klamm/config` by `make docs`.
"""

_DYNAMIC = """\
## Reconfigure running brokers

`kafka-configs --alter --entity-type brokers` changes keys without a restart: for one broker with
`--entity-name ID`, for all brokers with `--entity-default`. A new value takes effect immediately,
and survives restarts until it is deleted. A value for one broker overrides the value for all
brokers, which overrides the broker's file.

"""

_SECTIONS = (
    ("Every node", Scope.NODE, "Read by controllers and brokers."),
    ("Controllers", Scope.CONTROLLER, "Read by controllers."),
    ("Brokers", Scope.BROKER, "Read by brokers."),
)


def reference_markdown() -> str:
    """The page as Markdown."""
    sections = [_HEAD]
    for title, scope, sentence in _SECTIONS:
        keys = [key for key in ALL_KEYS.values() if key.scope is scope and key.effect]
        sections.append(f"## {title}\n\n{sentence}\n\n{_markdown_table(keys)}")
    effective = [key for key in TOPIC_KEYS.values() if key.effect]
    sections.append(
        "## Topics\n\nPer-topic keys (`klamm topics create -c KEY=VALUE`). They override the "
        f"nodes' defaults.\n\n{_markdown_table(effective)}"
    )
    sections.append(
        "## Groups\n\nPer-group keys (`kafka-configs --alter --group NAME --add-config "
        "KEY=VALUE`). They override the brokers' defaults, within their "
        f"limits.\n\n{_markdown_table([key for key in GROUP_KEYS.values() if key.effect])}"
    )
    sections.append(_DYNAMIC + _dynamic_keys())
    sections.append(
        "## Keys that have no effect\n\n"
        "Klamm accepts these Kafka keys so that existing files work, but ignores them. A node logs "
        "which of them are set.\n\n"
        f"On nodes: {_names(ALL_KEYS)}.\n\nOn topics: {_names(TOPIC_KEYS)}.\n\n"
        f"On groups: {_names(GROUP_KEYS)}.\n\n"
        "On client metrics subscriptions, which no broker collects: "
        f"{_names(CLIENT_METRICS_KEYS)}. The patterns in `match` are checked as Python's regular "
        "expressions over bytes, so escapes such as `\\u00e9` and `\\p{L}` are rejected.\n"
    )
    return "\n".join(sections)


def _dynamic_keys() -> str:
    """The keys that can be changed while brokers run."""
    keys = [ALL_KEYS[name] for name in sorted(DYNAMIC_KEYS) if name in ALL_KEYS]
    with_effect = ", ".join(f"`{key.name}`" for key in keys if key.effect)
    others = ", ".join(f"`{key.name}`" for key in (*keys, *THROTTLES.values()) if not key.effect)
    rates = _markdown_table([key for key in THROTTLES.values() if key.effect])
    return (
        f"These keys can be changed: {with_effect}.\n\n"
        "The rates of [replication quotas](../how-to/manage-partitions.md#throttle-a-move) can be "
        f"set only in this way:\n\n{rates}\n"
        "A [restore or recovery](../how-to/back-up-and-recover.md#resume-retention) sets these "
        f"keys, which you can only delete:\n\n{_markdown_table(list(RESTORE_KEYS.values()))}\n"
        "`min.insync.replicas` can be set only for all brokers. Its value in a file counts only on "
        "the controllers, and only when the cluster is first started. "
        "`unclean.leader.election.enable` has an effect only if it is set for all brokers.\n\n"
        f"These keys are accepted and shown, but have no effect: {others}.\n\n"
        "Keys that Klamm does not know have no effect either. Klamm rejects changes to keys that "
        "it reads only at startup, including `listeners` and all the TLS and SASL keys that Kafka "
        "can change. To renew a certificate, overwrite its file, which Klamm then reloads.\n"
    )


def reference_json() -> list[dict[str, Any]]:
    """The same content for programs."""
    node = [_key_json(key) for key in ALL_KEYS.values()]
    return node + [_key_json(key) for key in (*TOPIC_KEYS.values(), *GROUP_KEYS.values())]


def _markdown_table(keys: list[ConfigKey]) -> str:
    rows = ["| key | type | default | allowed | description |", "|---|---|---|---|---|"]
    rows += [
        f"| `{key.name}` | {key.kind.value} | {_default(key)} | {_allowed(key)} | {key.doc} |"
        for key in keys
    ]
    return "\n".join(rows) + "\n"


def _default(key: ConfigKey) -> str:
    return "" if key.default is None else f"`{key.default}`"


def _allowed(key: ConfigKey) -> str:
    free = key.kind in {Kind.STRING, Kind.LIST} and not key.allowed
    return "" if free else key.allows()


def _names(table: KeyTable) -> str:
    return ", ".join(f"`{key.name}`" for key in table.values() if not key.effect)


def _key_json(key: ConfigKey) -> dict[str, Any]:
    return {
        "name": key.name,
        "scope": key.scope.value,
        "type": key.kind.value,
        "default": key.default,
        "allowed": key.allows(),
        "environment": variable_of_key(key.name) if key.name in ALL_KEYS else None,
        "effect": key.effect,
        "doc": key.doc,
    }
