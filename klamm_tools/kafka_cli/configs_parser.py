"""Parses the options of `kafka-configs`, which select the entities and what to do with them."""

import re
import socket
from argparse import Namespace
from collections.abc import Sequence
from typing import NamedTuple

from klamm.metadata import topic_names
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import ToolParser, is_set

TOPICS = "topics"
BROKERS = "brokers"
LOGGERS = "broker-loggers"
GROUPS = "groups"
CLIENT_METRICS = "client-metrics"
USERS = "users"
CLIENTS = "clients"
IPS = "ips"

TYPES = (LOGGERS, TOPICS, CLIENTS, USERS, BROKERS, IPS, CLIENT_METRICS, GROUPS)
QUOTA_TYPES = {USERS: "user", CLIENTS: "client-id", IPS: "ip"}
"""The entity types that have quotas, with their names in the protocol."""

DEFAULT = ""
"""The entity name that stands for all entities without configs of their own."""

NAMED_ENTITY_OPTIONS = {
    "topic": TOPICS,
    "client": CLIENTS,
    "user": USERS,
    "broker": BROKERS,
    "broker-logger": LOGGERS,
    "ip": IPS,
    "client-metrics": CLIENT_METRICS,
    "group": GROUPS,
}
DEFAULT_ENTITY_OPTIONS = {
    "client-defaults": CLIENTS,
    "user-defaults": USERS,
    "broker-defaults": BROKERS,
    "ip-defaults": IPS,
}
"""The short options, with the type that they stand for. The first ones have a name."""

CHANGES = ("add-config", "add-config-file", "delete-config")
"""The options that say what to --alter."""


class Entities(NamedTuple):
    """What the options select: a name for each entity type, or no name to select all."""

    types: list[str]
    names: list[str]

    @property
    def quota_entity(self) -> dict[str, str | None]:
        """As an entity of `klamm_tools.admin_client.quotas`."""
        return {
            QUOTA_TYPES[kind]: None if name == DEFAULT else name
            for kind, name in zip(self.types, self.names, strict=False)
        }


def _parser() -> ToolParser:
    parser = ToolParser(
        "kafka-configs",
        "Show and change configs of topics, brokers and groups, quotas, and users' passwords.",
    )
    parser.add_connection()
    add = parser.add_argument
    add("--bootstrap-controller", metavar="HOST:PORT,…", help="Klamm's controllers, for --alter.")
    add("--describe", action="store_true", help="Show configs.")
    add("--alter", action="store_true", help="Change configs.")
    add("--all", action="store_true", help="Include defaults and static configs.")
    add("--entity-type", action="append", metavar="TYPE", help=f"One of {', '.join(TYPES)}.")
    add(
        "--entity-name",
        action="append",
        dest="names",
        metavar="NAME",
        help="The name of the entity, such as a topic or a user.",
    )
    add(
        "--entity-default",
        action="append_const",
        dest="names",
        const=DEFAULT,
        help="Instead of --entity-name: the default for all entities of the type.",
    )
    for option, kind in NAMED_ENTITY_OPTIONS.items():
        add(f"--{option}", metavar="NAME", help=f"Short for --entity-type {kind} --entity-name.")
    for option, kind in DEFAULT_ENTITY_OPTIONS.items():
        help_text = f"Short for --entity-type {kind} --entity-default."
        add(f"--{option}", action="store_true", help=help_text)
    add(
        "--add-config",
        metavar="KEY=VALUE,…",
        help="Set configs. [A,B] is a value with a comma. A user's password is "
        "SCRAM-SHA-256=[password=…] or SCRAM-SHA-512=[iterations=8192,password=…]",
    )
    add(
        "--add-config-file",
        metavar="FILE",
        help="Set the configs in this file, which has one KEY=VALUE per line.",
    )
    add("--delete-config", metavar="KEY,…", help="Reset configs to their defaults.")
    return parser


def parse(arguments: Sequence[str]) -> tuple[Namespace, Entities]:
    """Parse the command line. Returns the options, and the entities that they select.

    Raises:
        ToolError: The options cannot be combined, or a name is invalid.
    """
    parser = _parser()
    options = parser.parse(arguments)
    if options.alter == options.describe:
        parser.fail("Command must include exactly one action: --describe, --alter")
    parser.forbid(options, "describe", "add-config", "delete-config")
    entities = _entities(options)
    _check_options(options, entities)
    parser.warn_without(options, {"all": ("describe",), "add-config-file": ("alter",)})
    if options.all and options.describe and entities.types[0] in QUOTA_TYPES:
        command.no_effect("--all", f"{entities.types[0]} have no defaults or static configs")
    return options, entities


def _entities(options: Namespace) -> Entities:
    """The entities that the options select.

    Raises:
        ToolError: They cannot be combined.
    """
    named_options = [option for option in NAMED_ENTITY_OPTIONS if is_set(options, option)]
    default_options = [option for option in DEFAULT_ENTITY_OPTIONS if is_set(options, option)]
    types = [
        *(options.entity_type or ()),
        *(NAMED_ENTITY_OPTIONS[option] for option in named_options),
        *(DEFAULT_ENTITY_OPTIONS[option] for option in default_options),
    ]
    names = [
        *(options.names or ()),
        *(getattr(options, option.replace("-", "_")) for option in named_options),
        *(DEFAULT for _ in default_options),
    ]
    repeated = [kind for position, kind in enumerate(types) if kind in types[:position]]
    if repeated:
        raise ToolError(f"Duplicate entity type(s) specified: {','.join(repeated)}")
    if not (options.bootstrap_server or options.bootstrap_controller):
        raise ToolError("Either --bootstrap-server or --bootstrap-controller must be specified.")
    for kind in types:
        if kind not in TYPES:
            raise ToolError(
                f"Invalid entity type {kind}, the entity type must be one of {', '.join(TYPES)} "
                "with a --bootstrap-server or --bootstrap-controller argument"
            )
    if not types:
        raise ToolError("At least one entity type must be specified")
    if len(types) > 1 and set(types) != {USERS, CLIENTS}:
        raise ToolError(f"Only '{USERS}' and '{CLIENTS}' entity types may be specified together")
    if (options.names or options.entity_type) and (named_options or default_options):
        raise ToolError(
            "--entity-{type,name,default} should not be used in conjunction with specific entity "
            "flags"
        )
    return Entities(types, names)


def _check_options(options: Namespace, entities: Entities) -> None:
    """Check that the options fit the entities.

    Raises:
        ToolError: A name or an option is missing, or wrong.
    """
    entity_type = entities.types[0]
    listed = ",".join(entities.types)
    named = [name for name in entities.names if name != DEFAULT]
    has_default = entity_type in (BROKERS, *QUOTA_TYPES)
    if options.bootstrap_controller:
        if options.bootstrap_server:
            raise ToolError(
                "Only one of --bootstrap-server or --bootstrap-controller can be specified"
            )
        if options.describe or entity_type == LOGGERS or entity_type in QUOTA_TYPES:
            raise ToolError(
                "Klamm's kafka-configs supports --bootstrap-controller only with --alter of "
                "topics, brokers, groups and client-metrics: use --bootstrap-server"
            )
    for name in named:
        if entity_type in (BROKERS, LOGGERS) and not re.fullmatch(r"[+-]?\d+", name):
            raise ToolError(
                f"The entity name for {entity_type} must be a valid integer broker id, but it is: "
                f"{name}"
            )
        if entity_type == TOPICS and options.describe and (why := topic_names.violation(name)):
            raise ToolError(f"Topic name is invalid: {why}")
        if entity_type == IPS and not _is_host(name):
            raise ToolError(
                f"The entity name for {entity_type} must be a valid IP or resolvable host, but it "
                f"is: {name}"
            )
    if options.describe:
        if not has_default and DEFAULT in entities.names:
            raise ToolError(f"--entity-default must not be specified with --describe of {listed}")
        if entity_type == LOGGERS and not named:
            raise ToolError(f"An entity name must be specified with --describe of {listed}")
        return
    if has_default and not entities.names:
        raise ToolError(
            "An entity-name or default entity must be specified with --alter of users, clients, "
            "brokers or ips"
        )
    if not has_default and not named:
        raise ToolError(f"An entity name must be specified with --alter of {listed}")
    if options.add_config is not None and options.add_config_file is not None:
        raise ToolError("Only one of --add-config or --add-config-file must be specified")
    if not any(is_set(options, option) for option in CHANGES):
        raise ToolError(
            "At least one of --add-config, --add-config-file, or --delete-config must be specified "
            "with --alter"
        )
    if len(entities.types) != len(entities.names):
        raise ToolError("An entity name must be specified for every entity type")


def _is_host(name: str) -> bool:
    try:
        socket.getaddrinfo(name, None)
    except OSError:
        return False
    return True
