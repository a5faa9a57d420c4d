"""The values that a metadata record sets, as text. Pure.

PartitionChangeRecord ──▶ orders-0: leader 2 -> 1, ISR 2,1,3 -> 1,3
"""

from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

from klamm.common.ids import format_uuid

if TYPE_CHECKING:  # Generated code takes a tenth of a second to import.
    from klamm.v1 import records_pb2 as pb

LEADER = "leader"
ISR = "ISR"
REPLICAS = "replicas"
PARTITIONS = "partitions"
STATE = "state"

END = "log end of broker"
"""Followed by its id: where its log ended when the partition last had no leader."""

INTERNAL = "__"
"""The names of internal topics begin with this."""


class Key(NamedTuple):
    """What has the values: a topic, a partition, or something else, such as "broker 2"."""

    name: str
    partition: int | None = None

    def __str__(self) -> str:
        return self.name if self.partition is None else f"{self.name}-{self.partition}"


class Value(NamedTuple):
    """A new value; None if it is removed."""

    key: Key
    field: str
    value: str | None


class Change(NamedTuple):
    """A value that has changed; None if there was or is none."""

    key: Key
    field: str
    before: str | None
    after: str | None

    def __str__(self) -> str:
        if self.after is None:
            return f"{self.field} is no longer set"
        if self.before in (None, self.after):
            return f"{self.field} {self.after}"
        return f"{self.field} {self.before} -> {self.after}"


class NodeEventKind(StrEnum):
    """What has happened to a node. The values are those of cluster.json."""

    STARTED = "started"
    ENDED = "ended"
    KILLED = "killed"
    PAUSED = "paused"
    RESUMED = "resumed"
    CUT_OFF = "cut off"
    RECONNECTED = "reconnected"

    @property
    def ends_failure(self) -> bool:
        return self in (NodeEventKind.STARTED, NodeEventKind.RESUMED, NodeEventKind.RECONNECTED)


class NodeEvent(NamedTuple):
    """Something that happened to the process of a node, or to its links."""

    at_ms: int
    """In ms since the Unix epoch."""
    node: str
    kind: NodeEventKind
    peers: tuple[str, ...] = ()
    """For a cut and its end: the names on the other side."""
    other_side: str = ""
    """The same for people, such as "all"."""

    @property
    def links(self) -> tuple[frozenset[str], ...]:
        """The pairs of names whose link is interrupted or restored."""
        return tuple(frozenset((self.node, peer)) for peer in self.peers)

    @property
    def label(self) -> str:
        """For people, such as "killed" or "cut off from all"."""
        match self.kind:
            case NodeEventKind.CUT_OFF:
                return f"cut off from {self.other_side}"
            case NodeEventKind.RECONNECTED:
                return f"reconnected to {self.other_side}"
        return self.kind.value

    def __str__(self) -> str:
        match self.kind:
            case NodeEventKind.CUT_OFF | NodeEventKind.RECONNECTED:
                return f"{self.node} was {self.label}"
            case NodeEventKind.STARTED | NodeEventKind.ENDED:
                return f"the process of {self.node} {self.label}"
        return f"the process of {self.node} was {self.label}"


def broker(node_id: int) -> Key:
    return Key(f"broker {node_id}")


def node_text(node_id: int) -> str:
    return "none" if node_id < 0 else str(node_id)


def nodes_text(ids: Iterable[int]) -> str:
    return ",".join(map(str, ids)) or "none"


def partition_values(
    topic: str, number: int, leader: int, isr: Iterable[int], replicas: Iterable[int]
) -> Iterator[Value]:
    """All values of a partition."""
    key = Key(topic, number)
    yield Value(key, LEADER, node_text(leader))
    yield Value(key, ISR, nodes_text(isr))
    yield Value(key, REPLICAS, nodes_text(replicas))


def values(record: "pb.MetadataRecord", topics: Mapping[bytes, str]) -> Iterator[Value]:
    """What a record sets.

    Args:
        topics: The names of the topics, by their ids.
    """
    match record.WhichOneof("record"):
        case "register_broker":
            yield Value(broker(record.register_broker.broker_id), STATE, "registered")
        case "unregister_broker":
            yield Value(broker(record.unregister_broker.broker_id), STATE, "unregistered")
        case "broker_registration_change":
            change = record.broker_registration_change
            if change.in_controlled_shutdown:
                yield Value(broker(change.broker_id), STATE, "stopping")
            if change.HasField("fenced"):
                state = "fenced" if change.fenced else "active"
                yield Value(broker(change.broker_id), STATE, state)
        case "partition":
            yield from _created(record.partition, topics)
        case "partition_change":
            yield from _changed(record.partition_change, topics)
        case "remove_topic":
            yield Value(Key(topics.get(record.remove_topic.topic_id, "?")), PARTITIONS, "0")
        case "config":
            yield Value(_resource(record.config), record.config.key, _shown(record.config))
        case "feature_level":
            yield Value(Key("features"), record.feature_level.name, str(record.feature_level.level))
        case "cluster_uid":
            uid = UUID(bytes=record.cluster_uid.cluster_uid)
            yield Value(Key("the cluster"), "uid", format_uuid(uid))
        case "producer_ids":
            ids = record.producer_ids
            yield Value(broker(ids.broker_id), "producer ids below", str(ids.next_producer_id))
        case "client_quota" | "access_control_entry" | "user_scram_credential":
            yield _of_client(record)


def _created(record: "pb.PartitionRecord", topics: Mapping[bytes, str]) -> Iterator[Value]:
    name = topics.get(record.topic_id, "?")
    yield Value(Key(name), PARTITIONS, str(record.partitions[-1].partition + 1))
    for new in record.partitions:
        yield from partition_values(name, new.partition, new.leader, new.isr, new.replicas)


def _changed(record: "pb.PartitionChangeRecord", topics: Mapping[bytes, str]) -> Iterator[Value]:
    for change in record.changes:
        key = Key(topics.get(record.topic_id, "?"), change.partition)
        if change.HasField("leader"):
            yield Value(key, LEADER, node_text(change.leader))
        if change.HasField("isr"):
            yield Value(key, ISR, nodes_text(change.isr.broker_ids))
        if change.HasField("replicas"):
            yield Value(key, REPLICAS, nodes_text(change.replicas.broker_ids))
        for end in change.recovery.log_ends:
            yield Value(key, f"{END} {end.broker_id}", _end_text(end))


def _end_text(end: "pb.LogEnd") -> str:
    text = f"offset {end.end_offset}"
    if end.last_leader_epoch >= 0:
        text += f" in epoch {end.last_leader_epoch}"
    if end.high_watermark > end.end_offset:
        text += f" ({end.high_watermark} were committed)"
    # The broker may have got its intact disk back since.
    return f"{text} (has had damage or an empty disk)" if end.damaged else text


def _shown(config: "pb.ConfigRecord") -> str | None:
    """The new value, unless DescribeConfigs hides it; None if the key is deleted."""
    from klamm.common.config.dynamic_keys import shown
    from klamm.common.metadata.records import ResourceType

    if not config.HasField("value"):
        return None
    is_of_brokers = int(config.resource_type) == ResourceType.BROKER
    return shown(config.key, config.value) if is_of_brokers else config.value


def _resource(config: "pb.ConfigRecord") -> Key:
    from klamm.common.metadata.records import ResourceType

    match config.resource_type:
        case ResourceType.TOPIC:
            return Key(config.resource_name)
        case ResourceType.BROKER:
            name = config.resource_name
            return broker(int(name)) if name else Key("all brokers")
    kind = ResourceType(config.resource_type).name.lower().replace("_", " ")
    return Key(f"{kind} {config.resource_name}")


def _of_client(record: "pb.MetadataRecord") -> Value:
    """A quota, an ACL or a password."""
    from klamm.common.metadata.access import (
        AclOperation,
        AclResourceType,
        Permission,
        ScramMechanism,
    )

    if record.HasField("client_quota"):
        quota = record.client_quota
        entity = ", ".join(f"{part.type} {part.name or 'default'}" for part in quota.entity)
        return Value(
            Key(entity), quota.key, f"{quota.value:g}" if quota.HasField("value") else None
        )
    if record.HasField("access_control_entry"):
        acl = record.access_control_entry
        operation = AclOperation(acl.operation).name
        kind = AclResourceType(acl.resource_type).name
        permission = None if acl.removed else Permission(acl.permission).name
        return Value(Key(acl.principal), f"{operation} {kind} {acl.resource_name}", permission)
    user = record.user_scram_credential
    password = f"{ScramMechanism(user.mechanism).name} password"
    return Value(Key(f"user {user.user}"), password, "set" if user.iterations else None)
