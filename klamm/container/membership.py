"""What brokers and the containers in ZooKeeper's place tell each other on its ports. Pure.

    broker    ── Request: its cluster, chroot path and settings ──▶  any member
              ◀─ Response: the cluster, its controllers, a broker id
    member    ── Request: its State ──▶  each other member
              ◀─ Response: that member's State

A message is `klam`, like a four-letter command of ZooKeeper, and then one line of JSON.

A cluster begins when a broker with an empty directory asks, and every member has said that it
knows no cluster. The first member then draws a random cluster id. So a cluster that begins after
ZooKeeper's volume was lost has another id than the brokers' directories.
"""

import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field, fields, replace
from typing import Any, TypeVar

from klamm.common.config.controller_keys import CONTROLLER_KEYS
from klamm.common.config.node import CLUSTER_ID
from klamm.common.config.settings import Problems, resolve
from klamm.common.config.sources import Given
from klamm.common.errors import StartError

COMMAND = b"klam"
MESSAGE_BYTES_MAX = 16_384

FIRST_BROKER_ID = 1_001
"""The first id for brokers without broker.id, as with ZooKeeper."""

CONTROLLERS_KEYS = frozenset(
    {
        *(
            key
            for key in CONTROLLER_KEYS
            if not key.startswith(("klamm.quorum.", "klamm.liveness."))
        ),
        "num.partitions",
        "default.replication.factor",
        "min.insync.replicas",
        "unclean.leader.election.enable",
        "klamm.fast.failover.enable",
        "klamm.profile",
    }
)
"""Keys that controllers read. With ZooKeeper they are set on brokers, which pass them on."""


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """What a member stores, and shares with the others."""

    cluster_id: str = ""
    """Empty until the cluster has begun."""
    chroot: str = ""
    """The path in the brokers' zookeeper.connect."""
    settings: dict[str, str] = field(default_factory=dict)
    """The CONTROLLERS_KEYS of the broker that has started last."""
    version: int = 0
    """Grows with each change of `settings`; 0 until a broker has asked for a cluster."""
    ids_issued: int = 0
    """Grows with each generated broker id."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """Without `member` and `starts`, it only asks, and changes nothing."""

    member: State | None = None
    """The state of the member that sends it."""
    starts: bool = False
    """Whether a broker sends it at its start, with the following fields."""
    cluster_id: str = ""
    """Empty if the broker's directory is."""
    chroot: str = ""
    settings: dict[str, str] = field(default_factory=dict)
    needs_id: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Response:
    member: State | None = None
    """The state of the member that responds."""
    controllers: list[str] = field(default_factory=list)
    """host:port of all controllers; empty until the broker may start."""
    own_port: int = 0
    """The port of the responding member's controller."""
    is_empty: bool = False
    """Whether every member has just said that it knows no cluster."""
    silent: list[str] = field(default_factory=list)
    """The hosts of the members without which no cluster can begin."""
    is_confluents: bool = False
    broker_id: int = -1
    """A new id, if the request needs one."""


Message = TypeVar("Message", State, Request, Response)


def encode(message: State | Request | Response) -> bytes:
    return json.dumps(asdict(message)).encode() + b"\n"


def decode(kind: type[Message], data: bytes) -> Message:
    """Parse the result of `encode`, and ignore unknown fields. Raises: ValueError."""
    try:
        return _from_json(kind, json.loads(data))
    except RecursionError as error:
        raise ValueError("it is nested too deeply") from error


# Any: JSON.
def _from_json(kind: type[Message], values: Any) -> Message:
    if not isinstance(values, dict):
        raise ValueError("it is no JSON object")
    defaults = kind()
    known = {each.name: values[each.name] for each in fields(kind) if each.name in values}
    for name, value in known.items():
        if name == "member":
            known[name] = None if value is None else _from_json(State, value)
        elif type(value) is not type(getattr(defaults, name)):
            raise ValueError(f"its {name} has the wrong type")
    if known.get("cluster_id") and not CLUSTER_ID.fullmatch(known["cluster_id"]):
        raise ValueError("it has an invalid cluster id")
    _check_settings(known.get("settings", {}))
    return kind(**known)


def _check_settings(settings: dict[str, str]) -> None:
    """Raises: ValueError: A controller could not start with them."""
    if not all(key in CONTROLLERS_KEYS and isinstance(text, str) for key, text in settings.items()):
        raise ValueError("it has settings that are not for controllers")
    if settings:
        problems = Problems()
        resolve((Given(key, text, "a broker") for key, text in settings.items()), problems)
        if problems.sentences:
            raise ValueError(problems.sentences[0])


def merge(own: State, others: Iterable[State]) -> State:
    """A member's state after it has heard those of others. Other clusters are ignored."""

    def order(state: State) -> tuple[bool, int, list[tuple[str, str]]]:
        return bool(state.cluster_id), state.version, sorted(state.settings.items())

    for other in others:
        if not own.cluster_id or other.cluster_id == own.cluster_id:
            issued = max(own.ids_issued, other.ids_issued)
            own = replace(max(own, other, key=order), ids_issued=issued)
    return own


def is_admitted(state: State, request: Request) -> bool:
    """Whether a broker starts that belongs to this cluster, or may begin one."""
    if not request.starts or request.cluster_id not in ("", state.cluster_id):
        return False
    return not state.cluster_id or request.chroot == state.chroot


def with_broker(state: State, request: Request) -> State:
    """A member's state after a request."""
    if not is_admitted(state, request):
        return state
    if state.version and (request.settings, request.chroot) == (state.settings, state.chroot):
        return state
    return replace(
        state, chroot=request.chroot, settings=request.settings, version=state.version + 1
    )


def issue_id(state: State, index: int, members: int) -> tuple[State, int]:
    """The next state, and a new broker id. No two members issue the same one.

    Args:
        state: The member's state.
        index: Its position among the members, from 0.
        members: Their number.
    """
    broker_id = FIRST_BROKER_ID + state.ids_issued * members + index
    return replace(state, ids_issued=state.ids_issued + 1), broker_id


def check_response(request: Request, response: Response, connect: Given, directory: str) -> None:
    """Check that a broker has found its own cluster, or may still find it.

    Args:
        request: What the broker has sent.
        response: What it has got.
        connect: Its zookeeper.connect.
        directory: Its data directory.

    Raises:
        StartError: It has not.
    """
    state = response.member or State()
    is_other = state.cluster_id not in ("", request.cluster_id)
    if request.cluster_id and (response.is_empty or is_other):
        found = f"cluster {state.cluster_id}" if is_other else "no cluster"
        raise StartError(
            f"{directory} has data of cluster {request.cluster_id}, but {connect.text} has "
            f"{found}, so this broker stops and deletes nothing: give the ZooKeeper service its "
            "former volume back, or remove the brokers' data too (docker compose down -v) to begin "
            "anew."
        )
    if state.cluster_id and state.chroot != request.chroot:
        raise StartError(
            f"{connect.origin} has the path {request.chroot or '/'}, but the cluster there has "
            f"{state.chroot or '/'}: write that path, or give each cluster a ZooKeeper service of "
            "its own."
        )


def controllers_settings(given: Sequence[Given]) -> dict[str, str]:
    """The values of those CONTROLLERS_KEYS that are set."""
    return {each.key: each.text for each in given if each.key in CONTROLLERS_KEYS and each.text}
