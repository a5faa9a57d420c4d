"""Checks a node's configuration with the code that the node runs when it starts.

It reads the keys and certificates that the configuration names. It never looks at the data
directories or the network, so it is safe beside a running node.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import NamedTuple

from klamm.common.errors import StartError
from klamm.config import load, node, security
from klamm.config.broker import BrokerConfig
from klamm.config.controller import ControllerConfig
from klamm.config.listeners import PORT_MAX
from klamm.config.security import TlsConfig
from klamm.config.settings import ConfigError, Problems, Settings, resolve
from klamm.config.sources import ConfigEntry
from klamm.rpc.transport import Transport
from klamm.security import certificates
from klamm.security.principals import rules_of

NO_CLUSTER_ID = (
    "cluster.id is not set, so the node starts only if `kafka-storage format` or an earlier start "
    "has stored one in its data directory"
)


class Verdict(NamedTuple):
    roles: tuple[str, ...]
    problems: tuple[str, ...]
    """Why the node would refuse to start. Empty if it accepts the configuration."""
    warnings: tuple[str, ...]


def check(arguments: load.Arguments, environment: Mapping[str, str]) -> Verdict:
    """Return what a node with these arguments and variables would say about its configuration."""
    problems = Problems()
    warnings: list[str] = []
    roles: tuple[str, ...] = ()
    with _collected_in(problems):
        entries = load.read_sources(arguments, environment)
        if not load.has_cluster_id(entries):
            warnings.append(NO_CLUSTER_ID)
            entries = (*entries, ConfigEntry(load.CLUSTER_ID, "stored", "the data directory"))
        settings = resolve(entries, problems)
        if ignored := settings.ineffective():
            warnings.append(f"some configuration keys have no effect: {', '.join(ignored)}")
        warnings += security.warnings(settings)
        roles = node.required_roles(settings)
        for role in roles:
            with _collected_in(problems):
                _CHECKS[role](entries)
        if roles and not problems.sentences:
            _check_own_ports(entries, settings, roles, problems)
    return Verdict(roles, tuple(problems.sentences), tuple(warnings))


def _check_controller(entries: tuple[ConfigEntry, ...]) -> None:
    config = ControllerConfig.from_sources(entries)
    Transport(config.tls)
    if config.tls is not None:
        rules_of(config.tls)
    _check_port(config.http_tls)


def _check_broker(entries: tuple[ConfigEntry, ...]) -> None:
    config = BrokerConfig.from_sources(entries)
    Transport(config.controller_tls)
    for listener in config.security.values():
        _check_port(listener.tls)
        if listener.tls is not None:
            rules_of(listener.tls)
    _check_port(config.http_tls)


_CHECKS = {"controller": _check_controller, "broker": _check_broker}


def _check_own_ports(
    entries: tuple[ConfigEntry, ...], settings: Settings, roles: tuple[str, ...], problems: Problems
) -> None:
    """Find the clashes that the node would only notice when it opens its ports."""
    kind = BrokerConfig if "broker" in roles else ControllerConfig
    first = kind.from_sources(entries).http_port
    if not first:
        return
    ports = range(first, first + len(roles))  # With both roles, the controller takes the next one.
    if ports[-1] > PORT_MAX:
        problems.add(
            f"klamm.http.port must be below {PORT_MAX}, because the controller takes the next port"
        )
    for listener in settings.members("listeners"):
        if listener.rpartition(":")[2] in map(str, ports):
            problems.add(f"klamm.http.port={first} needs the port of the listener {listener}")


def _check_port(tls: TlsConfig | None) -> None:
    if tls is not None:
        certificates.of(tls).server_context()


@contextmanager
def _collected_in(problems: Problems) -> Iterator[None]:
    """End the block if the node would refuse to start, and add its reasons to `problems`."""
    try:
        yield
    except StartError as error:
        for sentence in error.sentences if isinstance(error, ConfigError) else (str(error),):
            problems.add(sentence)
