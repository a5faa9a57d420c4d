"""Derives a node's listeners the same way as other images' startup scripts.

Malformed listeners are passed through unchanged, so that the node's config validation reports them.
"""

import re
from itertools import count

from klamm_tools.container.configuration import DEFAULT_ORIGIN, Configuration, invalid_setting

CLIENT_PORT = 9092
CONTROLLER_PORT = 9093

_LISTENER = re.compile(r"([^:]+)://.*:(\d+)")


def ports(config: Configuration, key: str) -> dict[str, int]:
    """The port of each listener in `listeners` or `advertised.listeners`, by upper-case name."""
    matches = map(_LISTENER.fullmatch, config.members(key))
    return {match[1].upper(): int(match[2]) for match in matches if match}


def protocols(config: Configuration) -> dict[str, str]:
    """The security protocol of each listener, by upper-case name."""
    pairs = (member.partition(":") for member in config.members("listener.security.protocol.map"))
    mapped = {name.upper(): protocol for name, _, protocol in pairs}
    return {name: mapped.get(name, name) for name in ports(config, "listeners")}


def controller_name(config: Configuration) -> str:
    return (config.members("controller.listener.names") or ["CONTROLLER"])[0].upper()


def translate_host_and_port(config: Configuration) -> None:
    """Replace the keys that Kafka 3.0 has removed, which wurstmeister's image uses."""
    host = config.pop("host.name")
    port = config.pop("port")
    advertised_host = config.pop("advertised.host.name")
    advertised_port = config.pop("advertised.port")
    for entry in (port, advertised_port):
        if entry is not None and not entry.text.isdecimal():
            raise invalid_setting(entry, f"must be a port, such as {CLIENT_PORT}")
    first = host or port or advertised_host or advertised_port
    if first is not None and config.get("advertised.listeners") is None:
        bound = f"{host.text if host else ''}:{port.text if port else CLIENT_PORT}"
        config.set_default("listeners", f"PLAINTEXT://{bound}", first.origin)
    bound_port = ports(config, "listeners").get("PLAINTEXT")
    if bound_port is not None and (first := advertised_host or advertised_port):
        name = advertised_host.text if advertised_host else ""
        address = f"{name}:{advertised_port.text if advertised_port else bound_port}"
        config.set_default("advertised.listeners", f"PLAINTEXT://{address}", first.origin)


def derive(config: Configuration, *, keeps_default_port: bool) -> bool:
    """If `listeners` is not set, listen on the port of each advertised listener, as Confluent's and
    Apache's images do. Returns whether it did so.

    Args:
        config: Gets `listeners`.
        keeps_default_port: If only PLAINTEXT is advertised, listen on 9092, whatever port is
            published for it. Kafka itself and Bitnami's image do that.

    Raises:
        StartError: Two advertised listeners have the same port.
    """
    advertised = config.get("advertised.listeners")
    by_name = ports(config, "advertised.listeners")
    if config.get("listeners") is not None:
        return False
    if advertised is None or not by_name or (keeps_default_port and list(by_name) == ["PLAINTEXT"]):
        config.set("listeners", f"PLAINTEXT://:{CLIENT_PORT}")
        return False
    if len(set(by_name.values())) < len(by_name):
        raise invalid_setting(advertised, "give each listener its own port, or set KAFKA_LISTENERS")
    bound = ",".join(f"{name}://:{port}" for name, port in by_name.items())
    config.set("listeners", bound, f"derived from {advertised.origin}")
    return True


def add_controller_listener(config: Configuration) -> int:
    """Add a listener for the controller if there is none: on its port as a voter, or else on the
    first free one from 9093. Returns the port."""
    name = controller_name(config)
    used_ports = ports(config, "listeners")
    if name in used_ports:
        return used_ports[name]
    voter_pattern = re.escape(config.text("node.id", "broker.id")) + r"@.*:(\d+)"
    voters = (
        re.fullmatch(voter_pattern, voter) for voter in config.members("controller.quorum.voters")
    )
    free_port = next(port for port in count(CONTROLLER_PORT) if port not in used_ports.values())
    port = next((int(voter[1]) for voter in voters if voter), free_port)
    entry = config.get("listeners")
    bound = ",".join([*config.members("listeners"), f"{name}://:{port}"])
    config.set("listeners", bound, DEFAULT_ORIGIN if entry is None else entry.origin)
    return port
