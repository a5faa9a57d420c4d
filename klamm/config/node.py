"""The configuration shared by brokers and controllers, and checks that span several keys."""

import re
import socket
from dataclasses import replace

from klamm.common.errors import StartError
from klamm.common.ids import NO_NODE, NodeId
from klamm.config.keys import field_name
from klamm.config.listeners import (
    Listener,
    QuorumVoter,
    format_address,
    is_loopback,
    parse_address,
    parse_addresses,
    parse_listeners,
    parse_protocol_map,
    parse_voters,
)
from klamm.config.settings import Problems, Setting, Settings
from klamm.config.topic import KAFKA_DEFAULTS, TopicConfig
from klamm.config.topic_keys import BROKER_SYNONYMS, COARSER_UNITS

CLUSTER_ID = re.compile(r"[A-Za-z0-9_-]{1,64}")


def setting_error(setting: Setting, sentence: str) -> str:
    """An error message about a key, with its value and where it was set."""
    if setting.text is None:
        return f"{setting.key.name} {sentence}."
    origin = setting.origin or "the default"
    return f"{setting.key.name}={setting.shown} ({origin}): {sentence}."


def node_id(settings: Settings, problems: Problems) -> NodeId:
    setting = settings["node.id"]
    if setting.text is None:
        problems.add("node.id is required: an integer that is unique in the cluster.")
    return NodeId(setting.value) if isinstance(setting.value, int) else NO_NODE


def cluster_id(settings: Settings, problems: Problems) -> str:
    text = settings.text("cluster.id")
    if not text:
        problems.add(
            "cluster.id is required: 1 to 64 characters from [A-Za-z0-9_-], the same on all "
            "nodes. Set CLUSTER_ID, or --override cluster.id=…; `kafka-storage random-uuid` "
            "generates one."
        )
    elif not CLUSTER_ID.fullmatch(text):
        problems.add(
            setting_error(settings["cluster.id"], "must be 1 to 64 characters from [A-Za-z0-9_-]")
        )
    return text


def required_roles(settings: Settings) -> tuple[str, ...]:
    """The roles that `kafka-server-start` runs.

    Raises:
        StartError: There are none.
    """
    roles = settings.members("process.roles")
    if not roles:
        raise StartError("process.roles must be broker, controller, or broker,controller.")
    return roles


def check_role(settings: Settings, role: str, problems: Problems) -> None:
    roles = settings.members("process.roles")
    if roles and role not in roles:
        sentence = f"but this process is a {role}"
        problems.add(setting_error(settings["process.roles"], sentence))


def voters(settings: Settings, problems: Problems) -> tuple[QuorumVoter, ...]:
    setting = settings["controller.quorum.voters"]
    try:
        return parse_voters(settings.members("controller.quorum.voters"))
    except ValueError as error:
        problems.add(setting_error(setting, str(error)))
        return ()


def bootstrap_servers(
    settings: Settings, voters: tuple[QuorumVoter, ...], problems: Problems
) -> tuple[str, ...]:
    """Addresses of some controllers; by default those of the voters."""
    key = "controller.quorum.bootstrap.servers"
    try:
        servers = parse_addresses(settings.members(key))
    except ValueError as error:
        problems.add(setting_error(settings[key], str(error)))
        return ()
    return servers or tuple(voter.address for voter in voters)


def loopback_controllers(settings: Settings) -> list[str]:
    """The hosts of the configured controllers, this node's first, if all of them are on loopback.
    Otherwise, the list is empty."""
    configured = voters(settings, Problems())
    own_id = node_id(settings, Problems())
    hosts = [voter.host for voter in sorted(configured, key=lambda voter: voter.voter_id != own_id)]
    servers = [parse_address(server)[0] for server in bootstrap_servers(settings, (), Problems())]
    return (hosts or servers) if all(map(is_loopback, hosts + servers)) else []


def _default_listener(settings: Settings, role: str) -> str:
    """If no other machine can be part of the cluster, none has to reach this node. The image always
    sets `listeners`."""
    hosts = [] if settings.members("advertised.listeners") else loopback_controllers(settings)
    if role == "controller":
        return f"CONTROLLER://{format_address(hosts[0] if hosts else '', 9093)}"
    return f"PLAINTEXT://{'localhost' if hosts else ''}:9092"


def listeners(
    settings: Settings, role: str, problems: Problems
) -> tuple[tuple[Listener, ...], tuple[Listener, ...]]:
    """The addresses on which a controller or broker listens, and those that it advertises.

    Both may have the same file, and ignore each other's listeners.
    """
    default = _default_listener(settings, role)
    controller_names = tuple(
        member.upper() for member in settings.members("controller.listener.names")
    )
    protocols = protocol_map(settings, problems)

    def parse(key: str, texts: tuple[str, ...]) -> tuple[Listener, ...]:
        try:
            are_bound = key == "listeners"
            return parse_listeners(texts, protocols, controller_names, are_bound=are_bound)
        except ValueError as error:
            problems.add(setting_error(settings[key], str(error)))
            return ()

    def own(listeners: tuple[Listener, ...]) -> tuple[Listener, ...]:
        is_controller = role == "controller"
        return tuple(
            listener
            for listener in listeners
            if (listener.name in controller_names) == is_controller
        )

    all_listeners = parse("listeners", settings.members("listeners") or (default,))
    bound = own(all_listeners)
    if all_listeners and not bound:
        names = ", ".join(controller_names)
        sentence = (
            f"has no controller listener ({names})"
            if role == "controller"
            else f"has only controller listeners ({names})"
        )
        problems.add(setting_error(settings["listeners"], sentence))
    advertised = parse("advertised.listeners", settings.members("advertised.listeners"))
    _check_advertised(settings, all_listeners, advertised, problems)
    return bound, tuple(_reachable(listener) for listener in own(advertised) or bound)


def protocol_map(settings: Settings, problems: Problems) -> dict[str, str]:
    """The security protocol of each listener name. Names are in upper case."""
    key = "listener.security.protocol.map"
    try:
        return parse_protocol_map(settings.members(key))
    except ValueError as error:
        problems.add(setting_error(settings[key], str(error)))
        return {}


def _reachable(listener: Listener) -> Listener:
    """As in Kafka, the machine's name is advertised for an empty host."""
    if listener.host in {"", "0.0.0.0", "::"}:  # noqa: S104 - compared, not bound
        return replace(listener, host=socket.gethostname())
    return listener


def _check_advertised(
    settings: Settings,
    bound: tuple[Listener, ...],
    advertised: tuple[Listener, ...],
    problems: Problems,
) -> None:
    setting = settings["advertised.listeners"]
    names = {listener.name for listener in bound}
    controller_names = {member.upper() for member in settings.members("controller.listener.names")}
    for listener in advertised:
        if listener.host in {"0.0.0.0", "::"}:  # noqa: S104 - compared, not bound
            problems.add(
                setting_error(setting, f"other nodes and clients cannot connect to {listener}")
            )
        if names and listener.name not in names | controller_names:
            problems.add(setting_error(setting, f"{listener.name} is not in listeners"))


def log_dirs(settings: Settings) -> tuple[str, ...]:
    return settings.members("log.dirs") or (settings.text("log.dir"),)


def log_dir_key(path: str) -> str:
    """The key with which to configure one data directory. `log.dirs` is the usual one, but it is a
    list, so a comma would split the path."""
    return "log.dir" if "," in path else "log.dirs"


def data_directories(settings: Settings) -> dict[str, str]:
    """The data directory of each role in process.roles. If there are two, they must differ."""
    roles = settings.members("process.roles")
    base = log_dirs(settings)[0]
    directories = {role: f"{base}/{role}" if len(roles) > 1 else base for role in roles}
    if "controller" in roles and (metadata_dir := settings.text("metadata.log.dir")):
        directories["controller"] = metadata_dir
    return directories


def topic_defaults(settings: Settings) -> TopicConfig:
    """The configuration of topics without overrides."""
    overrides: dict[str, str] = {}
    for key, broker_key in BROKER_SYNONYMS.items():
        for coarser_key, unit_ms in reversed(COARSER_UNITS.get(key, ())):
            value = settings[coarser_key].value
            if isinstance(value, int) and not settings[coarser_key].is_default:
                overrides[key] = str(value * unit_ms if value >= 0 else value)
        setting = settings[broker_key]
        if not setting.is_default and setting.text is not None:
            overrides[key] = setting.text
    return TopicConfig.effective(overrides, KAFKA_DEFAULTS)


def plain_values(settings: Settings, names: tuple[str, ...]) -> dict[str, object]:
    """Fields of the configuration classes that have the value of the key with the same name."""
    return {
        field_name(key): setting.value
        for key, setting in settings.by_key.items()
        if field_name(key) in names
    }
