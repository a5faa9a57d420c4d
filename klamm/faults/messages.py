"""Defines and encodes the messages between the `FaultService` and a broker.

Each message is one line of JSON: its fields, and `type`, the name of its class.

    broker                                        service
      ── Hello ─────────────────────────────────────▶   first of all
      ◀── AdvanceTime (if time was added), SetFaults ─   before the broker serves clients

      ◀── a Command: SetFaults, AdvanceTime, Look, … ─   at any time
      ── Done ──────────────────────────────────────▶   when the command is carried out

      ── Matched ───────────────────────────────────▶   a request matches a fault
      ◀── Proceed ────────────────────────────────────   when the request may continue

      ── RecordedRequest, ReadStart ────────────────▶   if SetFaults asks for them
"""

import json
from dataclasses import asdict, dataclass, field, fields, is_dataclass
from typing import Any, get_args, get_origin

from klamm.faults import recorded
from klamm.faults.added_time import AddedTime
from klamm.faults.fault import Fault

LINE_BYTES_MAX = 8 * 1024 * 1024
"""The size limit of an encoded message. All faults in force fit into it."""


@dataclass(frozen=True, slots=True)
class SetFaults:
    """Replaces a broker's faults, and what it reports. The defaults switch everything off."""

    number: int = 0
    """Identifies the command in `Done`."""
    faults: dict[int, Fault] = field(default_factory=dict)
    """The faults in force, by their numbers."""
    cut: tuple[str, ...] = ()
    """The callers that get no responses: names of brokers, or "clients"."""
    is_recording: bool = False
    """Whether the broker sends a `RecordedRequest` for each request of a client."""
    notices_reads: bool = False
    """Whether the broker sends a `ReadStart` when a client begins to read a partition."""
    watches_sessions: bool = False
    """Whether the broker tracks the connections of group members and transactional producers."""


@dataclass(frozen=True, slots=True)
class AdvanceTime:
    """A test has advanced time, so the broker does the work that is now due, such as retention and
    expiry."""

    number: int
    """Identifies the command in `Done`."""
    stored: AddedTime
    """All time that was added to the age of stored data."""
    clients: AddedTime
    """All time that was added to the sessions, locks and transactions of clients."""
    by_ms: int | None
    """The milliseconds that this command adds to `stored`. None for a broker that has just
    started."""


@dataclass(frozen=True, slots=True)
class Look:
    """Asks for the records that were delivered to a share group but are not finished yet."""

    number: int
    """Identifies the command in `Done`."""
    group: str


@dataclass(frozen=True, slots=True)
class EndSessions:
    """An application has exited. The broker removes the group members and aborts the transactions
    whose connections are closed, as it would after their timeouts."""

    number: int
    """Identifies the command in `Done`."""


@dataclass(frozen=True, slots=True)
class Rebalance:
    """Revokes all partitions from the members of consumer groups, and then assigns them again."""

    number: int
    """Identifies the command in `Done`."""
    group: str
    """The group's id. Empty for all groups, except those of a test's own consumers."""
    expels: bool
    """Whether the members are removed from the group, as after their session timeout."""
    fetched: tuple[str, ...] = ()
    """The topics of a Fetch response that is waiting for `Done`. Only groups that subscribe to one
    of them are affected, and `Done` is sent just before their next heartbeat is answered."""
    written: tuple[str, ...] = ()
    """The topics of a Produce request that is waiting for `Done`. Only groups that subscribe to
    some other topic are affected, and `Done` is sent just after their next heartbeat is
    answered."""


CLIENT_REACTION_S = 0.05
"""Enough time for a client to receive a response and start acting on it."""


@dataclass(frozen=True, slots=True)
class Proceed:
    """The response to `Matched`. It is sent after the fault's delay, or when the test releases the
    request."""

    number: int
    """The number of the `Matched` message."""
    happens: bool
    """Whether the fault affects the request."""


@dataclass(frozen=True, slots=True)
class Hello:
    """A broker's first message."""

    node: str
    """The broker's name, such as "broker-1"."""


@dataclass(frozen=True, slots=True)
class Done:
    """The broker has carried out a command."""

    number: int
    """The command's number."""
    records: tuple[recorded.SharedRecords, ...] = ()
    """The result of `Look`."""
    members: int = 0
    """The result of `Rebalance`: how many members it has affected."""


@dataclass(frozen=True, slots=True)
class Matched:
    """A client's request matches a fault. The request waits for `Proceed`."""

    number: int
    """Identifies this message in `Proceed`."""
    fault: int
    """The fault's number in `SetFaults`."""
    affected: list[recorded.AffectedPartition]
    """The records or committed offsets that the request would write."""
    group: str = ""
    """The request's group id, if it has one."""
    fetched: tuple[str, ...] = ()
    """The topics of the records in the response to a Fetch."""


Command = SetFaults | AdvanceTime | Look | EndSessions | Rebalance
ToBroker = Command | Proceed
ToService = Hello | Done | Matched | recorded.RecordedRequest | recorded.ReadStart

_TYPES = {kind.__name__: kind for kind in get_args(ToBroker | ToService)}


def encode(message: ToBroker | ToService) -> bytes:
    """The message as a line of JSON, with its line break."""
    return json.dumps({"type": type(message).__name__, **asdict(message)}).encode() + b"\n"


# Any: the caller knows the direction, and declares the result as `ToBroker` or `ToService`.
def decode(line: bytes) -> Any:
    """The inverse of `encode`.

    Raises:
        ValueError, KeyError, TypeError, AttributeError: The line is not a message.
    """
    values = json.loads(line)
    return _build(_TYPES[values.pop("type")], values)


def _build(kind: Any, value: Any) -> Any:
    """Convert a value from JSON to the type `kind`. All items of a tuple have the same type."""
    origin = get_origin(kind)
    inner = get_args(kind)
    if isinstance(kind, type) and is_dataclass(kind):
        return kind(**{each.name: _build(each.type, value[each.name]) for each in fields(kind)})
    if origin is dict:
        return {inner[0](key): _build(inner[1], item) for key, item in value.items()}
    return origin(_build(inner[0], item) for item in value) if origin in (list, tuple) else value
