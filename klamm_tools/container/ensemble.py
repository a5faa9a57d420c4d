"""Derives the list of controllers from environment variables and files meant for ZooKeeper.

    Confluent's image    ZOOKEEPER_SERVER_ID=1  ZOOKEEPER_SERVERS=a:2888:3888;b:2888:3888
    the official image   ZOO_MY_ID=1            ZOO_SERVERS=server.1=a:2888:3888;2181 server.2=…
    Bitnami's image      ZOO_SERVER_ID=1        ZOO_SERVERS=a:2888:3888,b:2888:3888
    zoo.cfg              DATA_DIR/myid          server.1=a:2888:3888

A controller listens on the first port of its entry. The second port is not used.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from klamm.common.errors import StartError
from klamm.config.listeners import PORT_MAX, format_address
from klamm.config.sources import ConfigEntry, from_file
from klamm_tools.container.configuration import (
    Configuration,
    Machine,
    choose_directory,
    with_parents,
)

CLIENT_PORT = 2181
QUORUM_PORT = 2888

NODE_ID_OFFSET = 3_000
"""A controller's node.id is its ZooKeeper id plus this, as in Kafka's migration guide. With
ZooKeeper, broker.id is at most 1,000 by default, and generated ids start at 1,001."""

SUBDIRECTORY = "klamm-controller"
"""In ZooKeeper's data directory, whose own files are left alone."""

FILES = ("/conf/zoo.cfg", "/opt/bitnami/zookeeper/conf/zoo.cfg", "/bitnami/zookeeper/conf/zoo.cfg")
VOLUMES = {
    "/var/lib/zookeeper/data": with_parents("/var/lib/zookeeper/data", 1),
    "/bitnami/zookeeper/data": with_parents("/bitnami/zookeeper/data", 2),
    **{
        directory: (directory,)
        for directory in (
            "/data",
            "/opt/zookeeper/data",
            "/opt/zookeeper-3.4.6/data",
            "/opt/zookeeper-3.4.13/data",
        )
    },
}
"""The ZooKeeper images' data directories, and the mount points for each."""

_ZOOKEEPER_VARIABLES = re.compile(
    "ZOOKEEPER_((SECURE_)?CLIENT_PORT|SERVER_ID|SERVERS|TICK_TIME)|ZOO_.+|ALLOW_ANONYMOUS_LOGIN"
)
_KEYS = {
    "ZOOKEEPER_CLIENT_PORT": "clientPort",
    "ZOO_PORT": "clientPort",
    "ZOO_PORT_NUMBER": "clientPort",
    "ZOOKEEPER_SECURE_CLIENT_PORT": "secureClientPort",
    "ZOOKEEPER_DATA_DIR": "dataDir",
    "ZOO_DATA_DIR": "dataDir",
    "ZOOKEEPER_SERVER_ID": "myid",
    "ZOO_SERVER_ID": "myid",
    "ZOO_MY_ID": "myid",
}
_SERVER = re.compile(
    r"(?P<host>\[.+\]|[^:;]+):(?P<quorum>\d+):(?P<election>\d+)(:participant)?(::(?P<id>\d+))?"
    r"(;(.+:)?(?P<client>\d+))?"
)
_WILDCARD_HOSTS = ("0.0.0.0", "::")  # noqa: S104 - compared, not bound


@dataclass(frozen=True, slots=True)
class Member:
    """A server of the ensemble."""

    node_id: int
    host: str
    quorum_port: int = QUORUM_PORT

    @property
    def controller(self) -> str:
        """host:port of its controller."""
        return format_address(self.host, self.quorum_port)


@dataclass(frozen=True, slots=True, kw_only=True)
class Ensemble:
    """What a container needs to know to take the place of a ZooKeeper server."""

    local_member: Member
    members: tuple[Member, ...]
    """Including `local_member`, ordered by id."""
    client_port: int
    directory: str
    is_confluents: bool
    """Whether the variables are those of Confluent's image."""


def is_configured(environment: Mapping[str, str], machine: Machine) -> bool:
    """Whether the container has variables or files that are meant for a ZooKeeper server."""
    return any(map(_ZOOKEEPER_VARIABLES.fullmatch, environment)) or any(map(machine.exists, FILES))


def find(environment: Mapping[str, str], file: str | None, machine: Machine) -> Ensemble:
    """Read the variables, and the file with ZooKeeper's configuration, which overrides them.

    Args:
        environment: The container's variables.
        file: The file; None stands for the one of FILES that exists, if any.
        machine: The container.

    Raises:
        StartError: A variable or the file is invalid or unsupported.
    """
    file = file or next(filter(machine.exists, FILES), None)
    text = "" if file is None else machine.read(file)
    if text is None:
        raise StartError(
            f"The file {file} does not exist: specify a file with clientPort={CLIENT_PORT}."
        )
    config = Configuration((*_from_variables(environment), *from_file(file or "", text)))
    if (secure := config.get("secureClientPort")) and config.get("clientPort") is None:
        raise _invalid_entry(
            secure,
            f"Klamm does not support TLS on this port: set the client port {CLIENT_PORT} instead",
        )
    directory = config.text("dataDir") or choose_directory(
        VOLUMES, lambda candidate: machine.exists(f"{candidate}/{SUBDIRECTORY}"), machine
    )
    if (myid := machine.read(f"{directory}/myid")) is not None:
        config.set_default("myid", myid.strip(), f"{directory}/myid")
    local_member, members, client_port = _members(config, machine.hostname)
    return Ensemble(
        local_member=local_member,
        members=members,
        client_port=_number(config.get("clientPort"), client_port),
        directory=f"{directory}/{SUBDIRECTORY}",
        is_confluents="ZOOKEEPER_CLIENT_PORT" in environment,
    )


def _from_variables(environment: Mapping[str, str]) -> Iterator[ConfigEntry]:
    """The variables as keys of zoo.cfg."""
    for name, key in _KEYS.items():
        if environment.get(name):
            yield ConfigEntry(key, environment[name].strip(), name)
    for name, separator in (("ZOOKEEPER_SERVERS", r"[;\s]+"), ("ZOO_SERVERS", r"[,\s]+")):
        entries = filter(None, re.split(separator, environment.get(name, "")))
        for number, entry in enumerate(entries, start=1):
            key, _, server = entry.rpartition("=")
            yield ConfigEntry(key or f"server.{number}", server, name)
    for entry in environment.get("ZOO_CFG_EXTRA", "").split():
        key, _, text = entry.partition("=")
        yield ConfigEntry(key, text, "ZOO_CFG_EXTRA")


def _members(config: Configuration, hostname: str) -> tuple[Member, tuple[Member, ...], int]:
    """This server, all servers, and the client port of this server's entry."""
    myid = config.get("myid")
    own_id = NODE_ID_OFFSET + _number(myid, 1)
    servers = [entry for entry in config.entries if entry.key.startswith("server.")]
    members = dict[int, Member]()
    client_port = CLIENT_PORT
    for entry in servers:
        match = _SERVER.fullmatch(entry.text)
        number = entry.key.removeprefix("server.")
        ports = ("quorum", "election", "client")
        if (
            match is None
            or not number.isdecimal()
            or any(int(match[port_name] or 0) > PORT_MAX for port_name in ports)
        ):
            raise _invalid_entry(
                entry, "specify each server as HOST:2888:3888; observers are not supported"
            )
        node_id = NODE_ID_OFFSET + int(match["id"] or number)
        host = match["host"].strip("[]")
        if node_id == own_id or len(servers) == 1:
            client_port = int(match["client"] or CLIENT_PORT)
            # Brokers have to reach it, too, so a single server's `localhost` will not do.
            host = hostname if host in _WILDCARD_HOSTS or len(servers) == 1 else host
        members[node_id] = Member(node_id, host, int(match["quorum"]))
    if len(members) <= 1:
        local_member = next(iter(members.values()), Member(own_id, hostname))
        return local_member, (local_member,), client_port
    if myid is None or own_id not in members:
        ids = ", ".join(str(node_id - NODE_ID_OFFSET) for node_id in sorted(members))
        variable = "ZOOKEEPER_SERVER_ID" if "KEEPER" in servers[0].origin else "ZOO_MY_ID"
        raise StartError(
            f"{servers[0].origin} lists several servers: set "
            f"{myid.origin if myid else variable} to this server's id, one of {ids}."
        )
    return members[own_id], tuple(members[node_id] for node_id in sorted(members)), client_port


def _number(entry: ConfigEntry | None, default: int) -> int:
    if entry is None:
        return default
    if not (entry.text.isdecimal() and int(entry.text) <= PORT_MAX):
        raise _invalid_entry(entry, f"use a number between 0 and {PORT_MAX}, such as {default}")
    return int(entry.text)


def _invalid_entry(entry: ConfigEntry, sentence: str) -> StartError:
    return StartError(f"{entry.origin} is {entry.text!r}: {sentence}.")
