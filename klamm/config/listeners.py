"""Parses the config values that list listeners and voters, such as:

    listeners                       PLAINTEXT://:19092,PLAINTEXT_HOST://0.0.0.0:9092,V6://[::1]:9093
    listener.security.protocol.map  PLAINTEXT_HOST:PLAINTEXT,…
    controller.quorum.voters        1@controller-1:9093,2@controller-2:9093

Invalid input raises ValueError. Its message is meant to follow the key's name, as in "listeners
must be …".
"""

import re
from dataclasses import dataclass
from ipaddress import IPv6Address, ip_address

from klamm.common.ids import NodeId

PORT_MAX = 65_535
ENDPOINT_CHARACTERS_MAX = 255
"""Maximum length of a host name (the DNS limit), a listener name or a security protocol."""
SECURITY_PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")

_LISTENER = re.compile(r"([A-Za-z0-9_.-]+)://(\[[0-9A-Fa-f:.%]+\]|[^:/\[\]@,\s]*):(-?\d+)")
_ADDRESS = re.compile(r"(\[[0-9A-Fa-f:.%]+\]|[^:/\[\]@,\s]+):(\d+)")
_VOTER = re.compile(r"(\d+)@(.+)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Listener:
    name: str
    host: str
    """Without brackets; empty stands for all interfaces."""
    port: int
    """0 stands for any free port."""
    security_protocol: str = "PLAINTEXT"

    def __str__(self) -> str:
        return f"{self.name}://{format_address(self.host, self.port)}"


@dataclass(frozen=True, slots=True, kw_only=True)
class QuorumVoter:
    voter_id: NodeId
    host: str
    port: int

    @property
    def address(self) -> str:
        return format_address(self.host, self.port)

    def __str__(self) -> str:
        return f"{self.voter_id}@{self.address}"


def format_address(host: str, port: int) -> str:
    """`host:port`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_host(host: str) -> bool:
    """Whether `host` has the form of a host name or an IP address. Never raises."""
    return host.isprintable() and _ADDRESS.fullmatch(format_address(host, 0)) is not None


def is_loopback(host: str) -> bool:
    """Whether only this machine can reach a listener on `host`."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def parse_address(text: str) -> tuple[str, int]:
    """Parse `host:port`."""
    match = _ADDRESS.fullmatch(text.strip())
    if match is None:
        raise ValueError(f"must be HOST:PORT, got {text!r}")
    return match.group(1).strip("[]"), _port(match.group(2), text)


def parse_addresses(texts: tuple[str, ...]) -> tuple[str, ...]:
    """Parse a list of `host:port`. Returns them in a uniform format."""
    return tuple(format_address(*parse_address(text)) for text in texts)


def parse_bootstrap_servers(text: str) -> list[tuple[str, int]]:
    """Parse the addresses that a command connects to, as Kafka parses `bootstrap.servers`:
    `host:port,…`. A listener's name before an address (`INTERNAL://host:port`) is ignored, and
    `:port` stands for this machine."""
    addresses = []
    for server in map(str.strip, text.split(",")):
        if not server:
            raise ValueError(f"must be HOST:PORT,… with no empty address, got {text!r}")
        address = server.rpartition("://")[2]
        is_local = address.startswith(":") and address[1:].isdecimal()
        addresses.append(parse_address(f"localhost{address}" if is_local else address))
    return addresses


def parse_protocol_map(texts: tuple[str, ...]) -> dict[str, str]:
    """Parse `NAME:PROTOCOL,…`. Returns the protocol of each name, with names in upper case."""
    by_name: dict[str, str] = {}
    for text in texts:
        name, colon, protocol = text.partition(":")
        if not colon or not name or protocol not in SECURITY_PROTOCOLS:
            allowed = ", ".join(SECURITY_PROTOCOLS)
            raise ValueError(
                f"must be NAME:PROTOCOL, where PROTOCOL is one of {allowed}, got {text!r}"
            )
        by_name[name.upper()] = protocol
    return by_name


def parse_listeners(
    texts: tuple[str, ...],
    protocols: dict[str, str],
    controller_names: tuple[str, ...],
    *,
    are_bound: bool = True,
) -> tuple[Listener, ...]:
    """Parse `NAME://HOST:PORT,…`, and look up the security protocol of each listener.

    A controller listener without a protocol is PLAINTEXT, as in Kafka. Listeners that are only
    advertised may have the same address, for instance that of a load balancer.
    """
    listeners = tuple(_listener(text, protocols, controller_names) for text in texts)
    names = [listener.name for listener in listeners]
    if duplicates := sorted({name for name in names if names.count(name) > 1}):
        raise ValueError(f"must list each listener once, but lists {', '.join(duplicates)} twice")
    ports = [(listener.host, listener.port) for listener in listeners if listener.port != 0]
    if are_bound and len(set(ports)) != len(ports):
        raise ValueError("must use a different port for each listener")
    return listeners


def _listener(text: str, protocols: dict[str, str], controller_names: tuple[str, ...]) -> Listener:
    match = _LISTENER.fullmatch(text.strip())
    if match is None:
        raise ValueError(f"must be a list of NAME://HOST:PORT, got {text!r}")
    name = match.group(1).upper()
    _check_length(name, "listener names")
    _check_length(match.group(2), "host names")
    protocol = protocols.get(name, "PLAINTEXT" if name in controller_names else "")
    if not protocol:
        raise ValueError(
            f"includes {name}, which has no protocol in listener.security.protocol.map"
        )
    return Listener(
        name=name,
        host=match.group(2).strip("[]"),
        port=_port(match.group(3), text),
        security_protocol=protocol,
    )


def normalize_address(host: str) -> str:
    """An IP address in a uniform format: without a zone, and IPv4 addresses not mapped to IPv6."""
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return host
    mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return str(mapped or address)


def parse_voters(texts: tuple[str, ...]) -> tuple[QuorumVoter, ...]:
    """Parse `ID@HOST:PORT,…`. Returns the voters ordered by id."""
    voters = tuple(_voter(text) for text in texts)
    ids = [voter.voter_id for voter in voters]
    if duplicates := sorted({node_id for node_id in ids if ids.count(node_id) > 1}):
        raise ValueError(
            f"must list each voter once, but lists {', '.join(map(str, duplicates))} twice"
        )
    return tuple(sorted(voters, key=lambda voter: voter.voter_id))


def _voter(text: str) -> QuorumVoter:
    match = _VOTER.fullmatch(text.strip())
    if match is None:
        raise ValueError(f"must be a list of ID@HOST:PORT, got {text!r}")
    try:
        host, port = parse_address(match.group(2))
    except ValueError:
        raise ValueError(f"must be a list of ID@HOST:PORT, got {text!r}") from None
    _check_length(host, "host names")
    return QuorumVoter(voter_id=NodeId(int(match.group(1))), host=host, port=port)


def _check_length(text: str, what: str) -> None:
    """Endpoints are written to the metadata log, whose readers reject longer names."""
    if len(text) > ENDPOINT_CHARACTERS_MAX:
        raise ValueError(
            f"must use {what} of at most {ENDPOINT_CHARACTERS_MAX} characters, got {len(text)}"
        )


def _port(text: str, whole: str) -> int:
    port = int(text)
    if not 0 <= port <= PORT_MAX:
        raise ValueError(f"must use ports between 0 and {PORT_MAX}, got {whole!r}")
    return port
