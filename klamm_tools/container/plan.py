"""Decides what a container runs. It does no I/O, and inspects the container through a `Machine`.

    KLAMM_BROKERS                     RunKlammUp: several nodes in this container
    process.roles                     NodePlan with these roles
    zookeeper.connect                 NodePlan: a broker, which asks there for its cluster
    variables or data of ZooKeeper    ZooKeeperPlan: a controller in its place
    other settings                    NodePlan with both roles: a cluster of one node
    no settings at all                UndecidedPlan: some images of ZooKeeper need none either

The first line that applies decides.
"""

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, replace

from klamm.common.errors import StartError
from klamm.config.combined_mode import has_mark
from klamm.config.listeners import parse_address
from klamm.config.load import META_PROPERTIES, Arguments
from klamm.config.sources import (
    ConfigEntry,
    from_environment,
    from_file,
    from_overrides,
    key_of_variable,
    variable_of_key,
)
from klamm_tools.container import credentials, ensemble, listeners
from klamm_tools.container.configuration import (
    KLAMM_VOLUME,
    Configuration,
    Machine,
    check_writable,
    choose_directory,
    invalid_setting,
    with_parents,
)
from klamm_tools.container.credentials import ScramUser
from klamm_tools.container.ensemble import Ensemble
from klamm_tools.container.membership import (
    CONTROLLERS_KEYS,
    Request,
    Response,
    controllers_settings,
)
from klamm_tools.container.own_password import OwnPassword

DEFAULT_CLUSTER_ID = "5L6g3nShT-eMCtK--X86sw"
"""The default of Apache's image."""

FILES = (
    "/mnt/shared/config/server.properties",
    "/bitnami/kafka/config/server.properties",
    "/opt/bitnami/kafka/config/server.properties",
)
IMAGE_CONFIG_FILE = "/opt/kafka/config/server.properties"
"""This file is part of the image, so it counts as one of FILES only if it is mounted."""
VOLUMES = {
    "/var/lib/kafka/data": with_parents("/var/lib/kafka/data", 1),
    "/bitnami/kafka/data": with_parents("/bitnami/kafka/data", 2),
    "/kafka/kafka-logs": with_parents("/kafka/kafka-logs", 1),
}
"""Other images' data directories, and the mount points for each."""

_ID_KEYS = ("node.id", "broker.id")
_COMMAND_VARIABLES = ("HOSTNAME_COMMAND", "PORT_COMMAND", "BROKER_ID_COMMAND", "RACK_COMMAND")
"""Variables of wurstmeister's image with shell commands."""


@dataclass(frozen=True, slots=True)
class RunKlammUp:
    command: tuple[str, ...]
    directory: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ZooKeeperConnect:
    """How a broker asks for its cluster."""

    entry: ConfigEntry
    """Its zookeeper.connect."""
    addresses: tuple[tuple[str, int], ...]
    request: Request
    is_confluents: bool
    """Whether the broker's variables show that they are meant for Confluent's image."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodePlan:
    settings: tuple[ConfigEntry, ...]
    """Later ones override earlier ones. With `connect`, `settings_for_cluster` completes them."""
    directory: str
    format_arguments: tuple[str, ...] = ()
    """If there are any, `kafka-storage format` has to run with them first."""
    scram_users: tuple[ScramUser, ...] = ()
    password_file: str | None = None
    """Set if the brokers' password is a random one; see `own_password`."""
    connect: ZooKeeperConnect | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ZooKeeperPlan:
    ensemble: Ensemble
    settings: tuple[ConfigEntry, ...]
    """The container's own settings for the controller."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UndecidedPlan:
    """Runs `node` until a broker asks on ZooKeeper's port, provided that `node` has no topics by
    then."""

    node: NodePlan
    zookeeper: ZooKeeperPlan


Plan = RunKlammUp | NodePlan | ZooKeeperPlan | UndecidedPlan


def plan(arguments: Arguments, environment: Mapping[str, str], machine: Machine) -> Plan:
    """What the container has to run.

    Args:
        arguments: The command line of `kafka-server-start`.
        environment: The container's variables.
        machine: The container.

    Raises:
        StartError: A variable or a file is invalid or unsupported. The message names it, and says
            what to write instead. The values of Kafka's own keys are not checked here.
    """
    if environment.get("KLAMM_BROKERS") and arguments == Arguments():
        return _plan_local_cluster(environment)
    config, roles_in_file = _read_settings(arguments, environment, machine)
    roles = config.get("process.roles")
    connect = config.get("zookeeper.connect")
    is_zookeeper = ensemble.is_configured(environment, machine)
    # Kafka's own file has roles. A variable or an --override is closer to what the user wants.
    if connect is not None and (roles is None or roles_in_file):
        # Both services may have the same env_file.
        if is_zookeeper and any(
            machine.resolves_to_self(host) for host, _ in zookeeper_addresses(connect)
        ):
            return plan_zookeeper(None, environment, machine)
        return _plan_node(config, environment, machine, connect)
    if roles is None and is_zookeeper:
        return plan_zookeeper(None, environment, machine)
    if any(not entry.key.startswith("klamm.http.") for entry in config.entries):
        return _plan_node(config, environment, machine, None)
    zookeeper_ensemble = ensemble.find(environment, None, machine)
    if machine.exists(zookeeper_ensemble.directory):
        return plan_zookeeper(None, environment, machine)
    zookeeper = ZooKeeperPlan(ensemble=zookeeper_ensemble, settings=tuple(config.entries))
    return UndecidedPlan(node=_plan_node(config, environment, machine, None), zookeeper=zookeeper)


def plan_zookeeper(
    file: str | None, environment: Mapping[str, str], machine: Machine
) -> ZooKeeperPlan:
    """As `plan`, for a container that starts ZooKeeper by name, possibly with its `file`."""
    zookeeper_ensemble = ensemble.find(environment, file, machine)
    check_writable(zookeeper_ensemble.directory, machine)
    controller_entries = (
        entry
        for entry in from_environment(environment)
        if entry.key in CONTROLLERS_KEYS or entry.key.startswith(("klamm.http.", "klamm.log."))
    )
    return ZooKeeperPlan(ensemble=zookeeper_ensemble, settings=tuple(controller_entries))


def settings_for_cluster(
    node: NodePlan, response: Response, address: str
) -> tuple[ConfigEntry, ...]:
    """The settings of a broker that has found its cluster.

    Args:
        node: A plan with `connect`.
        response: The response from ZooKeeper's port, with controllers.
        address: host:port of the responding controller, with the host of zookeeper.connect.
    """
    assert node.connect is not None, "the broker has asked"
    config = Configuration(node.settings)
    origin = node.connect.entry.origin
    config.set("cluster.id", response.cluster_id, origin)
    config.set_default("klamm.zookeeper.compatibility", "true")
    config.set_default("node.id", str(response.broker_id), origin)
    servers = dict.fromkeys((address, *response.controllers))
    config.set("controller.quorum.bootstrap.servers", ",".join(servers), origin)
    if not (node.connect.is_confluents or response.is_confluents):
        _default_to_no_rebalance_delay(config)
    return tuple(config.entries)


def node_environment(
    environment: Mapping[str, str], settings: tuple[ConfigEntry, ...]
) -> dict[str, str]:
    """The variables with which a node's process has these settings, and no others."""
    others = {name: text for name, text in environment.items() if key_of_variable(name) is None}
    return others | {variable_of_key(entry.key): entry.text for entry in settings}


def _plan_local_cluster(environment: Mapping[str, str]) -> RunKlammUp:
    options = {
        "dir": f"{environment.get('KAFKA_LOG_DIRS') or KLAMM_VOLUME}/cluster",
        "base-port": str(listeners.CLIENT_PORT),
        "topics": environment.get("KAFKA_CREATE_TOPICS", ""),
        "advertised-host": environment.get("KLAMM_ADVERTISED_HOST") or "localhost",
    }
    for option, name in (("brokers", "KLAMM_BROKERS"), ("controllers", "KLAMM_CONTROLLERS")):
        options[option] = environment.get(name) or "3"
        if not options[option].isdecimal():
            raise StartError(f"{name} must be a number, such as 3, got {options[option]!r}.")
    http = "--http-listen=0.0.0.0:9099" if environment.get("KLAMM_HTTP_TOKEN") else "--no-http"
    words = (f"--{name}={text}" for name, text in options.items())
    return RunKlammUp(("klamm", "up", *words, http, "--announce-brokers"), options["dir"])


def _read_settings(
    arguments: Arguments, environment: Mapping[str, str], machine: Machine
) -> tuple[Configuration, bool]:
    """All settings, and whether only a file has roles while zookeeper.connect overrides it."""
    files = list(filter(machine.exists, FILES))
    if any(map(machine.is_mounted, with_parents(IMAGE_CONFIG_FILE, 1))) and machine.exists(
        IMAGE_CONFIG_FILE
    ):
        files.append(IMAGE_CONFIG_FILE)
    file = str(arguments.file) if arguments.file else (*files, "")[0]
    text = machine.read(file) if file else ""
    if text is None:
        raise StartError(
            f"The file {file} does not exist: mount it, or start the container without it."
        )
    outputs = {
        name: _command_output(name, environment, machine)
        for name in _COMMAND_VARIABLES
        if environment.get(name)
    }
    variables = from_environment(environment)
    for name, output in outputs.items():
        variables = tuple(
            replace(entry, text=entry.text.replace(f"_{{{name}}}", output)) for entry in variables
        )
    overrides = Configuration((*variables, *from_overrides(arguments.overrides)))
    for name, key in (("BROKER_ID_COMMAND", "broker.id"), ("RACK_COMMAND", "broker.rack")):
        if name in outputs:
            overrides.set_default(key, outputs[name], name)
    if "HOSTNAME_COMMAND" in outputs and overrides.get("listeners") is None:
        overrides.set_default(
            "advertised.host.name", outputs["HOSTNAME_COMMAND"], "HOSTNAME_COMMAND"
        )
    config = Configuration(from_file(file, text))
    if overrides.get(*_ID_KEYS) is not None:
        config.pop(*_ID_KEYS)
    config.entries += overrides.entries
    return config, overrides.get("process.roles") is None and overrides.get(
        "zookeeper.connect"
    ) is not None


def _command_output(name: str, environment: Mapping[str, str], machine: Machine) -> str:
    output = machine.output(environment[name])
    if not output:
        raise StartError(
            f"{name} fails or prints nothing in Klamm's image: put its result directly in the "
            "KAFKA_ variables instead."
        )
    return output


def _plan_node(
    config: Configuration,
    environment: Mapping[str, str],
    machine: Machine,
    connect: ConfigEntry | None,
) -> NodePlan:
    is_bitnami = any(name.startswith(("KAFKA_CFG_", "ALLOW_PLAINTEXT_")) for name in environment)
    is_wurstmeister = config.get("advertised.host.name") is not None
    is_standalone = connect is None and config.get("process.roles") is None
    if (tls := config.get("zookeeper.ssl.client.enable")) and connect and tls.text == "true":
        raise invalid_setting(
            tls,
            "Klamm does not support TLS on this port: remove the setting and use ZooKeeper's "
            "plaintext client port",
        )
    config.remove(lambda key: key.startswith("zookeeper."))
    listeners.translate_host_and_port(config)
    if connect is not None:
        config.set("process.roles", "broker", connect.origin)
    config.set_default("process.roles", "broker,controller")
    roles = config.members("process.roles")
    if is_standalone and config.get(*_ID_KEYS) is None:
        config.set("node.id", "1")
    if is_standalone and listeners.ports(config, "listeners").keys() <= {"PLAINTEXT", "CONTROLLER"}:
        port = listeners.ports(config, "listeners").get("PLAINTEXT", listeners.CLIENT_PORT)
        config.set_default("advertised.listeners", f"PLAINTEXT://localhost:{port}")
    is_derived = "broker" in roles and listeners.derive(
        config, keeps_default_port=is_bitnami or is_standalone
    )
    if "controller" in roles:
        port = listeners.add_controller_listener(config)
        if is_standalone and config.get("controller.quorum.voters") is None:
            config.set_default("controller.quorum.bootstrap.servers", f"localhost:{port}")
    directory, meta_properties = _choose_storage(config, machine)
    password = OwnPassword(config, directory, machine)
    users = credentials.translate(
        config, environment, machine, is_bitnami=is_bitnami, own_password=password.get
    )
    if is_standalone or is_bitnami or is_wurstmeister:
        _default_to_no_rebalance_delay(config)
    if connect is None:
        _choose_cluster_id(config, meta_properties)
        if (
            roles == ["controller"] and meta_properties is None
        ):  # Other images format an empty directory.
            config.set_default("klamm.quorum.begin.alone", "true")
        arguments = () if meta_properties else _format_arguments(environment)
        return NodePlan(
            settings=tuple(config.entries),
            directory=directory,
            format_arguments=arguments,
            scram_users=users,
            password_file=password.random_file,
        )
    request = _request(config, connect, meta_properties)
    zookeeper = ZooKeeperConnect(
        entry=connect,
        addresses=zookeeper_addresses(connect),
        request=request,
        is_confluents=is_derived,
    )
    return NodePlan(
        settings=tuple(config.entries), directory=directory, scram_users=users, connect=zookeeper
    )


def _default_to_no_rebalance_delay(config: Configuration) -> None:
    """Follow the server.properties that Kafka comes with.

    Bitnami's and wurstmeister's images begin with that file; Confluent's and Apache's begin with an
    empty one. The file also gives the internal topics one replica, which Klamm does not need for a
    single broker, and which would risk the offsets of a larger cluster.
    """
    config.set_default("group.initial.rebalance.delay.ms", "0")


def _choose_storage(config: Configuration, machine: Machine) -> tuple[str, Configuration | None]:
    """The data directory, and its meta.properties if it is formatted. Sets `log.dirs`."""

    def meta_files(directory: str) -> list[str]:
        paths = (f"{directory}/{role}{META_PROPERTIES}" for role in ("", "broker/", "controller/"))
        existing = filter(machine.exists, paths)
        return [path for path in existing if not has_mark(machine.read(path) or "")]

    if config.get("log.dirs") is None and config.get("log.dir") is None:
        config.set(
            "log.dirs",
            choose_directory(VOLUMES, lambda candidate: bool(meta_files(candidate)), machine),
        )
    directory = (*config.members("log.dirs"), config.text("log.dir"))[0]
    check_writable(directory, machine)
    if not (files := meta_files(directory)):
        return directory, None
    text = machine.read(files[0]) or ""
    if text.startswith("#"):  # Java begins the file with the date.
        raise StartError(
            f"{directory} holds data from Apache Kafka, which Klamm cannot import: mount an empty "
            "volume there, or remove this one (docker compose down -v)."
        )
    return directory, Configuration(from_file(files[0], text))


def _choose_cluster_id(config: Configuration, meta_properties: Configuration | None) -> None:
    """As in Apache's image, CLUSTER_ID is for an empty directory, and a file has precedence."""
    ids = [entry for entry in config.entries if entry.key == "cluster.id" and entry.text]
    preferred = [entry for entry in ids if not entry.origin.startswith("CLUSTER_ID ")]
    if not preferred and meta_properties is not None:
        preferred = [entry for entry in meta_properties.entries if entry.key == "cluster.id"]
    if chosen := preferred or ids:
        # Kafka accepts the padding of base64.
        config.set("cluster.id", chosen[-1].text.rstrip("="), chosen[-1].origin)
    config.set_default("cluster.id", DEFAULT_CLUSTER_ID)


def _format_arguments(environment: Mapping[str, str]) -> tuple[str, ...]:
    try:
        return tuple(shlex.split(environment.get("STORAGE_FORMAT_ARGS", "")))
    except ValueError as error:
        raise StartError(
            "STORAGE_FORMAT_ARGS has an unclosed quote: it must contain options for "
            "`kafka-storage format`, such as --standalone."
        ) from error


def _request(
    config: Configuration, connect: ConfigEntry, meta_properties: Configuration | None
) -> Request:
    """Build a broker's request to ZooKeeper's port, and remove the settings that the response
    decides."""
    config.pop("cluster.id", "controller.quorum.voters", "controller.quorum.bootstrap.servers")
    # With ZooKeeper, this is the name of an ordinary listener.
    if config.get("controller.listener.names") is None and "CONTROLLER" in listeners.protocols(
        config
    ):
        config.set("controller.listener.names", "ZOOKEEPER")
    if config.text(*_ID_KEYS) == "-1":
        config.pop(*_ID_KEYS)
    if id_entry := config.pop(*_ID_KEYS) or (meta_properties and meta_properties.get("node.id")):
        config.set("node.id", id_entry.text, id_entry.origin)
    _, slash, path = connect.text.partition("/")
    return Request(
        starts=True,
        cluster_id="" if meta_properties is None else meta_properties.text("cluster.id"),
        chroot=(slash + path).rstrip("/"),
        settings=controllers_settings(config.entries),
        needs_id=not id_entry,
    )


def zookeeper_addresses(connect: ConfigEntry) -> tuple[tuple[str, int], ...]:
    """The servers of zookeeper.connect, HOST[:PORT],…[/CHROOT].

    Raises:
        StartError.
    """
    servers = [server.strip() for server in connect.text.partition("/")[0].split(",")]
    try:
        return tuple(
            parse_address(
                server if re.search(r":[^\]]*$", server) else f"{server}:{ensemble.CLIENT_PORT}"
            )
            for server in servers
        )
    except ValueError as error:
        raise invalid_setting(
            connect, "list the ZooKeeper services as HOST:PORT,…, such as zookeeper:2181"
        ) from error
