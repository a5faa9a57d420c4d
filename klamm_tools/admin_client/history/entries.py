"""The types that make up a cluster's history.

A *subject* has *fields*, and each field has a *value*. For example, the subject
`Partition("orders", 0)` has the field `Attribute.ISR` with the value `(1, 3)`. A *decision* is the
group of metadata records that the active controller wrote for one request.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple
from uuid import UUID

from klamm.metadata.access import AccessControlEntry, Permission, ScramMechanism
from klamm.metadata.records import LogEnd, QuotaEntity, ResourceType
from klamm.quorum_status.events import ElectionCause
from klamm_tools.admin_client.history.node_events import NodeEvent
from klamm_tools.admin_client.history.outages import Notice

INTERNAL = "__"
"""The name prefix of internal topics."""


@dataclass(frozen=True, slots=True)
class Topic:
    name: str


@dataclass(frozen=True, slots=True)
class Partition:
    topic: str
    index: int


@dataclass(frozen=True, slots=True)
class Broker:
    id: int


@dataclass(frozen=True, slots=True)
class Controller:
    id: int


@dataclass(frozen=True, slots=True)
class User:
    name: str


@dataclass(frozen=True, slots=True)
class AclPrincipal:
    name: str


@dataclass(frozen=True, slots=True)
class QuotaOwner:
    entity: QuotaEntity


@dataclass(frozen=True, slots=True)
class ConfigResource:
    """A resource with configs that is neither a topic nor a broker, such as a group."""

    type: ResourceType
    name: str


class Cluster(Enum):
    """The subjects that exist once per cluster."""

    IDENTITY = auto()
    QUORUM = auto()
    FEATURES = auto()
    BROKER_DEFAULTS = auto()


class Attribute(Enum):
    """The built-in fields of subjects."""

    LEADER = auto()
    """For a partition, the value is a broker id or NO_NODE. For the quorum, a `Controller`."""
    ISR = auto()
    REPLICAS = auto()
    VOTERS = auto()
    PARTITION_COUNT = auto()
    """Deleting a topic removes this field."""
    STATE = auto()
    UID = auto()
    NEXT_PRODUCER_ID = auto()


@dataclass(frozen=True, slots=True)
class LogEndOf:
    """The field for the log end that a replica reported while its partition had no leader."""

    broker: Broker


class BrokerState(Enum):
    REGISTERED = auto()
    ACTIVE = auto()
    CONTROLLED_SHUTDOWN = auto()
    FENCED = auto()
    UNREGISTERED = auto()


Requester = Broker | Controller | User
Subject = Topic | Partition | Requester | AclPrincipal | QuotaOwner | ConfigResource | Cluster

Field = Attribute | LogEndOf | AccessControlEntry | ScramMechanism | str
"""A string is Kafka's key for a config, a quota or a feature, such as `retention.ms`."""

Value = Controller | BrokerState | LogEnd | Permission | UUID | tuple[int, ...] | int | float | str
"""A tuple holds node ids, and a string is a config value."""


class Change(NamedTuple):
    """A change to one field. `before` is None if the field was unset or unknown, and `after` is
    None if the field was removed."""

    subject: Subject
    field: Field
    before: Value | None
    after: Value | None

    @property
    def is_internal(self) -> bool:
        match self.subject:
            case Topic(name) | Partition(name):
                return name.startswith(INTERNAL)
        return self.field is Attribute.NEXT_PRODUCER_ID

    @property
    def is_partition_leader_change(self) -> bool:
        """Whether an existing partition lost its leader or got a different leader."""
        is_leader = isinstance(self.subject, Partition) and self.field is Attribute.LEADER
        return is_leader and self.before is not None


class ReasonKind(Enum):
    REQUESTED = auto()
    """The name of the request explains the decision, as with CreateTopics."""
    VOTERS_CHANGED = auto()
    NOT_READY = auto()
    SHUT_DOWN = auto()
    RESTARTED = auto()
    """A broker registered again before its previous process had been fenced."""
    LOG_ENDS_REPORTED = auto()
    PREFERRED_REPLICA_IN_SYNC = auto()
    REASSIGNMENT_COMPLETED = auto()
    LEADER_RESIGNED = auto()
    LEADER_LEFT_ALONE = auto()
    FELL_BEHIND = auto()
    CAUGHT_UP = auto()


class Reason(NamedTuple):
    """Why the controller made a decision."""

    kind: ReasonKind
    brokers: tuple[Broker, ...] = ()
    """The brokers whose state or ISR membership changed."""
    sources: tuple[tuple[Subject, Field], ...] = ()
    """The fields whose previous change led to this decision."""


class Caveat(Enum):
    """Something unusual about the partition leader elections in a decision."""

    NEW_LOG_DIRECTORY = auto()
    LONGEST_LOG = auto()
    UNCLEAN = auto()


class Election(NamedTuple):
    """What a new active controller recorded about its own election."""

    leader: Controller
    epochs: range
    """The epochs since the previous leader's epoch. The last is the epoch that `leader` won."""
    cause: ElectionCause
    granting_voters: tuple[Controller, ...]


ValuesBetween = tuple[Value | range | None, ...]
"""The values that a config had between its first and last change in a run, in order of appearance.
A range stands for a series of numbers, and None means that the config was not set."""


class Repeats(NamedTuple):
    """The extent of a run of config changes that `folding` has merged into one decision."""

    times: int
    """The number of decisions in the run, including the first."""
    last_ms: int
    """When the last of them was appended, in ms since the Unix epoch."""
    values_between: Mapping[Field, ValuesBetween]


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """The changes that the active controller made for one request, or its own election."""

    offset: int
    """The offset of the decision's first record."""
    at_ms: int
    """When that record was appended, in ms since the Unix epoch."""
    changes: tuple[Change, ...]
    reason: Reason | Election
    caveats: tuple[Caveat, ...]
    requester: Requester | None
    """None if there is no single requester, as for Raft's control records."""
    request: str
    """The request name in the log, such as `CreateTopics`. Empty for control records."""
    after: "Decision | None"
    """The earlier decision that led to this decision, if known."""
    repeats: Repeats | None = None
    """None unless later decisions have been merged into this one."""

    @property
    def times(self) -> int:
        """The number of decisions in the log that this one stands for."""
        return 1 if self.repeats is None else self.repeats.times

    @property
    def last_ms(self) -> int:
        """When the last of those decisions was appended, in ms since the Unix epoch."""
        return self.at_ms if self.repeats is None else self.repeats.last_ms


Entry = Decision | NodeEvent | Notice


class Fact(NamedTuple):
    """A field's current value. `decision` set it, and is None if the log no longer includes it."""

    subject: Subject
    field: Field
    value: Value
    decision: Decision | None


def is_internal(entry: Entry) -> bool:
    """Return whether an entry affects only internal topics or producer id allocation."""
    return isinstance(entry, Decision) and all(change.is_internal for change in entry.changes)
