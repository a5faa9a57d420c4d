"""The messages that a broker exchanges with a container that stands in for ZooKeeper.

They are sent on ZooKeeper's client port. Each message is `klam`, in the style of ZooKeeper's
four-letter commands, followed by one line of JSON. They are unauthenticated, so no request can
change a cluster once it has a broker.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, fields
from typing import TypeVar

from klamm.common.errors import StartError
from klamm.config.controller_keys import CONTROLLER_KEYS
from klamm.config.dynamic_keys import MIN_INSYNC, UNCLEAN_ELECTION
from klamm.config.settings import Problems, resolve
from klamm.config.sources import ConfigEntry

COMMAND = b"klam"
MESSAGE_BYTES_MAX = 16_384

FIRST_BROKER_KEYS = frozenset({MIN_INSYNC, UNCLEAN_ELECTION})
"""The first broker's values for these keys become the cluster-wide defaults, as if set with
`kafka-configs`."""

CONTROLLERS_KEYS = frozenset(
    {*CONTROLLER_KEYS, *FIRST_BROKER_KEYS, "klamm.fast.failover.enable", "klamm.profile"}
)
"""Keys that Klamm's controllers read, but that ZooKeeper-era files set on the brokers."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    starts: bool = False
    """Whether the broker is starting. If not, it is only asking for the cluster id."""
    cluster_id: str = ""
    """Empty if the broker's directory is empty."""
    chroot: str = ""
    """The path in its zookeeper.connect."""
    settings: dict[str, str] = field(default_factory=dict)
    """Its CONTROLLERS_KEYS."""
    needs_id: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Response:
    cluster_id: str = ""
    refusal: str = ""
    """Why the broker must stop, and what to do."""
    controllers: list[str] = field(default_factory=list)
    """host:port of all controllers; empty until the broker may start."""
    own_port: int = 0
    """The port of the responding container's controller."""
    settings: dict[str, str] = field(default_factory=dict)
    """The CONTROLLERS_KEYS that this controller has for the broker."""
    is_confluents: bool = False
    broker_id: int = -1
    """A new id, if the request needs one."""


Message = TypeVar("Message", Request, Response)


def encode(message: Request | Response) -> bytes:
    return json.dumps(asdict(message)).encode() + b"\n"


def decode(kind: type[Message], data: bytes) -> Message:
    """Parse the result of `encode`, and ignore unknown fields.

    Raises:
        ValueError.
    """
    try:
        values = json.loads(data)
        defaults = kind()
    except RecursionError as error:
        raise ValueError("it is nested too deeply") from error
    if not isinstance(values, dict):
        raise ValueError("it is not a JSON object")
    known = {
        attribute.name: values[attribute.name]
        for attribute in fields(kind)
        if attribute.name in values
    }
    for name, value in known.items():
        if type(value) is not type(getattr(defaults, name)):
            raise ValueError(f"its {name} has the wrong type")
    if not all(isinstance(text, str) for text in known.get("settings", {}).values()):
        raise ValueError("its settings have the wrong type")
    return kind(**known)


def check_response(
    request: Request, response: Response, connect: ConfigEntry, directory: str
) -> None:
    """Check that a broker has found its own cluster, or may still find it.

    Args:
        request: What the broker sent.
        response: What it received.
        connect: Its zookeeper.connect.
        directory: Its data directory.

    Raises:
        StartError: The broker's cluster is not there.
    """
    if request.cluster_id not in ("", response.cluster_id):
        raise StartError(
            f"{directory} holds data from cluster {request.cluster_id}, but {connect.text} serves "
            f"cluster {response.cluster_id}, so this broker is shutting down without deleting "
            "anything: restore the ZooKeeper service's original volume, or remove the brokers' "
            "data too (docker compose down -v) to start over."
        )
    if response.refusal:
        raise StartError(f"{connect.text} ({connect.origin}) {response.refusal}.")


def controllers_settings(entries: Sequence[ConfigEntry]) -> dict[str, str]:
    """The values of those CONTROLLERS_KEYS that are set."""
    return {
        entry.key: entry.text for entry in entries if entry.key in CONTROLLERS_KEYS and entry.text
    }


def ineffective_keys(
    broker_settings: Mapping[str, str], controller_settings: Mapping[str, str]
) -> list[str]:
    """The keys that a broker sets to different values from its controller's."""
    broker, controller = (
        resolve((ConfigEntry(key, text, "") for key, text in settings.items()), Problems())
        for settings in (broker_settings, controller_settings)
    )
    return sorted(key for key in broker_settings if broker[key].value != controller[key].value)
