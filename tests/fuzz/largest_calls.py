"""The most expensive gRPC calls that we know of, each with the stored state that makes it so.

The calls in `FLOODS` are derived from the protos, so they cover every method and every new field.
Most of them exceed a limit and are rejected. The other states are written by hand, with calls that
are as large as the limits allow. When you add a method or lift a limit, add its worst case here.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, NamedTuple

from controller.plan import access, replication_factor
from klamm.common.ids import NodeId
from klamm.common.request_limits import REPLICAS_MAX
from klamm.metadata import features
from klamm.metadata.access import (
    CLUSTER,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
)
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import ResourceType
from klamm.rpc.channel import REQUEST_BYTES_MAX
from klamm.v1 import admin_pb2 as admin
from tests.fuzz.controller_requests import CALLS, encode
from tests.fuzz.whole_controller import CLUSTER_ID, HOST, WholeController

USERS = {"unprivileged": "192.0.2.1", "privileged": HOST}
"""The address from which each user calls. ACLs allow one everything, and the other nothing."""

ROOM_BYTES = REQUEST_BYTES_MAX - 100
"""How much of a request a flood fills. The rest is for the headers of the enclosing fields."""

THROTTLES = ("leader.replication.throttled.replicas", "follower.replication.throttled.replicas")

_METHODS = {method.name: method for method in reversed(CALLS.values())}


class LargeCall(NamedTuple):
    label: str
    method: Any
    """The method's descriptor."""
    request: bytes


class State(NamedTuple):
    title: str
    build: Callable[[WholeController], Awaitable[None]]
    """Stores the state, starting from `controller_requests.cluster`."""
    calls: Callable[[MetadataImage], Iterable[LargeCall]]


# ── requests ─────────────────────────────────────────────────────────────────────────────────


def _call(name: str, detail: str = "", /, **fields: Any) -> LargeCall:
    request = encode(_METHODS[name], fields)
    assert len(request) <= REQUEST_BYTES_MAX, f"{name} {detail} has {len(request)} bytes"
    return LargeCall(f"{name} {detail}".strip(), _METHODS[name], request)


def _names(count: int, first: int = 0) -> list[str]:
    return [f"t{number}" for number in range(first, first + count)]


def _batches(count: int, size: int) -> Iterator[list[str]]:
    return (_names(size, first) for first in range(0, count, size))


def _create_topics(names: Sequence[str], partitions: int, factor: int) -> LargeCall:
    rows = [
        {"name": name, "num_partitions": partitions, "replication_factor": factor} for name in names
    ]
    detail = f"of {len(names):,} topics with {partitions:,} partitions and {factor} replicas"
    return _call("CreateTopics", detail, topics=rows)


def _configs(
    kind: ResourceType,
    names: Sequence[str],
    values: Mapping[str, str],
    operation: int = admin.ALTER_CONFIG_OPERATION_SET,
) -> LargeCall:
    rows = [{"key": key, "operation": operation, "value": value} for key, value in values.items()]
    resources = [
        {"resource_type": kind, "resource_name": name, "alterations": rows} for name in names
    ]
    verb = admin.AlterConfigOperation.Name(operation).rpartition("_")[2]  # type: ignore[arg-type]
    detail = f"to {verb} {next(iter(values))} on {len(names):,} of {kind.name}"
    return _call("IncrementalAlterConfigs", detail, resources=resources)


def _acl(name: str, **fields: Any) -> dict[str, Any]:
    """Return an ACL that allows the privileged user everything on a topic, unless overridden."""
    return {
        "resource_type": AclResourceType.TOPIC,
        "resource_name": name,
        "pattern_type": PatternType.LITERAL,
        "principal": "User:ANONYMOUS",
        "host": HOST,
        "operation": AclOperation.ALL,
        "permission": Permission.ALLOW,
    } | fields


def _quotas(names: Sequence[str]) -> LargeCall:
    keys = ("producer_byte_rate", "consumer_byte_rate", "request_percentage")
    rows = [{"key": key, "value": 100} for key in (*keys, "controller_mutation_rate")]
    entities = [{"parts": [{"type": "user", "name": name}], "alterations": rows} for name in names]
    return _call("AlterClientQuotas", f"of {len(names):,} users", entities=entities)


def _users(names: Sequence[str]) -> LargeCall:
    rows = [{"user": name, "mechanism": 1, "iterations": 4_096} for name in names]
    return _call("AlterUserScramCredentials", f"of {len(names):,} users", credentials=rows)


def _registration(broker_id: int, detail: str = "", **fields: Any) -> LargeCall:
    usual = {
        "cluster_id": CLUSTER_ID,
        "broker_id": broker_id,
        "incarnation_id": broker_id.to_bytes(16),
        "rack": f"rack-{broker_id % 5}",
        "endpoints": [{"name": "PLAINTEXT", "host": "127.0.0.1", "port": 9092}],
        "features": [feature._asdict() for feature in features.supported()],
    }
    return _call("RegisterBroker", detail, **usual | fields)


def _sender(image: MetadataImage, broker_id: int) -> dict[str, int]:
    return {"broker_id": broker_id, "broker_epoch": image.brokers[NodeId(broker_id)].broker_epoch}


def _heartbeat(image: MetadataImage, broker_id: int, **wishes: bool) -> LargeCall:
    fields = _sender(image, broker_id) | {"applied_offset": image.provenance.offset}
    return _call("Session", " ".join(f"with {wish}" for wish in wishes), **fields, **wishes)


def _reads(names: Sequence[str]) -> Iterator[LargeCall]:
    """Yield a call to every query that reads the stored state."""
    for name, method in _METHODS.items():
        if method.containing_service.name == "MetadataService":
            is_paged = "page_size" in method.input_type.fields_by_name
            yield _call(name, **({"page_size": 1_000} if is_paged else {}))
    yield _call("DescribeTopics", "with effective configs", with_effective_configs=True)
    yield _call("DescribeTopics", f"of {len(names):,} names", names=names, page_size=1_000)
    yield _call("WatchPartitions", f"of {len(names):,} names", topics=names, with_configs=True)
    yield _call("WatchPartitions", "with configs", with_configs=True)


def _failovers(image: MetadataImage) -> Iterator[LargeCall]:
    """Yield the calls that scan all partitions and change many of them."""
    yield _heartbeat(image, 1, want_fence=True)
    yield _heartbeat(image, 1, want_shut_down=True)
    yield _call("UnregisterBroker", broker_id=1)
    yield _registration(1_000, "of a new broker", previous_broker_epoch=-1)
    for name in ("PREFERRED", "UNCLEAN"):
        yield _call(
            "ElectLeaders", f"of all, {name}", election_type=f"ELECTION_TYPE_{name}", all=True
        )
    yield _configs(ResourceType.BROKER, [""], {"min.insync.replicas": "2"})


def _partition_changes(image: MetadataImage) -> Iterator[LargeCall]:
    """Yield the calls that name as many of broker 1's partitions as they may."""
    everywhere = ((topic, row) for topic in image.topics for row in topic.partitions)
    on_broker = list(islice((pair for pair in everywhere if 1 in pair[1].replicas), 10_000))
    sender = _sender(image, 1)
    shrinks = [
        {
            "topic_id": topic.topic_id.bytes,
            "partition": row.partition,
            "new_isr": [{"broker_id": 1}],
        }
        for topic, row in on_broker
    ]
    yield _call("AlterPartition", f"of {len(shrinks):,} partitions", partitions=shrinks, **sender)
    keys = [
        {"topic_id": topic.topic_id.bytes, "partition": row.partition}
        for topic, row in on_broker[:2_500]
    ]
    lost = [key | {"power_failure": {"broker_ids": [1, 2]}} for key in keys]
    ends = [key | {"end": {"broker_id": 1}} for key in keys]
    detail = f"of {len(lost):,} partitions"
    yield _call("ReportLostReplicas", detail, replicas=lost, log_ends=ends, **sender)
    named = [{"topic": topic.name, "partition": row.partition} for topic, row in on_broker]
    yield _call("ElectLeaders", f"of {len(named):,} partitions", election_type=1, partitions=named)
    for count, factor in ((2_500, 40), (1_000, REPLICAS_MAX)):
        # A partition keeps its old replicas during a move, so they come first, in reverse.
        targets = [
            [*dict.fromkeys((*row.replicas[::-1], *image.brokers))] for _, row in on_broker[:count]
        ]
        moves = [
            row | {"replicas": {"broker_ids": target[:factor]}}
            for row, target in zip(named, targets, strict=False)
        ]
        detail = f"of {len(moves):,} partitions to at most {factor} replicas"
        yield _call("AlterPartitionReassignments", detail, partitions=moves)


def _topic_changes(names: Sequence[str], partitions: int) -> Iterator[LargeCall]:
    """Yield the calls that change these topics, which have this many partitions each."""
    detail = f"of {len(names):,} topics"
    yield _call("DeleteTopics", detail, topics=[{"name": name} for name in names])
    grown = [{"name": name, "num_partitions": partitions + 10} for name in names]
    yield _call("CreatePartitions", detail, topics=grown)
    yield _configs(ResourceType.TOPIC, names, {"retention.ms": "5"})
    yield _configs(ResourceType.TOPIC, names, {"min.insync.replicas": "2"})


# ── building states ──────────────────────────────────────────────────────────────────────────


async def _store(controller: WholeController, calls: Iterable[LargeCall]) -> None:
    for call in calls:
        before = controller.image
        made = await controller.call(call.method, call.request)
        assert controller.image is not before, f"{call.label} stored nothing: {made.code}"


async def _begin(controller: WholeController, brokers: int = 3) -> None:
    """Store the users' ACLs, and make sure that there are this many active brokers."""
    acls = [
        _acl("*"),
        _acl("*", resource_type=AclResourceType.GROUP),
        _acl(CLUSTER, resource_type=AclResourceType.CLUSTER),
    ]
    await _store(controller, [_call("AlterAcls", added=acls)])
    await _store(controller, map(_registration, range(4, brokers + 1)))
    image = controller.image
    await _store(controller, (_heartbeat(image, broker) for broker in range(3, brokers + 1)))


# ── floods ───────────────────────────────────────────────────────────────────────────────────


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + _varint(number >> 7)


def _delimited(field: Any, body: bytes) -> bytes:
    """Encode a length-delimited protobuf field."""
    return _varint(field.number << 3 | 2) + _varint(len(body)) + body


def _floods_of(message: Any) -> Iterator[tuple[str, bytes]]:
    """For each string and repeated field at any depth, yield its path and a message full of it."""
    for field in message.fields:
        is_text = field.type in (field.TYPE_STRING, field.TYPE_BYTES)
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            key = field.message_type.fields[0]
            keys = (_delimited(key, b"%05x" % number) for number in range(ROOM_BYTES // 10))
            yield field.name, b"".join(_delimited(field, entry) for entry in keys)
            continue
        if is_text:
            yield f"{field.name} (one long value)", _delimited(field, b"x" * ROOM_BYTES)
        if field.is_repeated and is_text:
            values = (b"%05x" % number for number in range(ROOM_BYTES // 8))
            yield f"{field.name} (distinct)", b"".join(_delimited(field, text) for text in values)
        if field.is_repeated and (is_text or field.message_type is not None):
            empty = _delimited(field, b"")
            yield field.name, empty * (ROOM_BYTES // len(empty))
        elif field.is_repeated:
            yield field.name, _delimited(field, b"\1" * ROOM_BYTES)
        if field.message_type is not None:
            for path, body in _floods_of(field.message_type):
                yield f"{field.name}.{path}", _delimited(field, body)


def _floods(_: MetadataImage) -> Iterator[LargeCall]:
    for path, method in CALLS.items():
        name = path.rpartition(".")[2]
        yield LargeCall(f"{name} without fields", method, b"")
        for field, request in _floods_of(method.input_type):
            yield LargeCall(f"{name} with 2 MB of {field}", method, request)


FLOODS = State("a small cluster", _begin, _floods)


# ── many ACLs, quotas, users and group configs ───────────────────────────────────────────────


def _stored_acls() -> Iterator[dict[str, Any]]:
    """Yield ACLs of which many apply to every topic: by wildcard, by prefix and by network."""
    for number in range(2_000):
        yield _acl("*", principal=f"User:{number}")
        yield _acl("t", pattern_type=PatternType.PREFIXED, principal=f"User:{number}")
        yield _acl("*", host=f"10.{number // 256}.{number % 256}.0/24")
    for length in range(1, 101):
        yield _acl("t" * length, pattern_type=PatternType.PREFIXED)
    for number in range(5):
        for index, name in enumerate(_names(10_000)):
            yield _acl(name, principal=f"User:{number}", host=f"2001:db8::{number}:{index}")


async def _build_access(controller: WholeController) -> None:
    await _begin(controller)
    await _store(controller, [_create_topics(_names(1_000), 1, 2)])
    acls = islice(_stored_acls(), access.STORED_ACLS_MAX - 2_000)
    while batch := list(islice(acls, 1_000)):
        await _store(controller, [_call("AlterAcls", added=batch)])
    for names in _batches(9_000, 1_000):
        groups = _configs(ResourceType.GROUP, names, {"consumer.session.timeout.ms": "50000"})
        await _store(controller, [_quotas(names), groups])
    await _store(controller, map(_users, _batches(access.STORED_CREDENTIALS_MAX - 2_000, 1_000)))
    await _store(controller, [_call("AlterAcls", added=[_acl("the index is out of date")])])


def _access_calls(image: MetadataImage) -> Iterator[LargeCall]:
    new = _names(1_000, 100_000)
    yield from _reads(_names(1_000))
    yield _call(
        "DescribeTopics", "of 1,000 long names", names=[name.rjust(249, "t") for name in new]
    )
    yield from _topic_changes(_names(1_000), 1)
    yield _create_topics(new, 10, 3)
    yield _quotas(new)
    yield _users(new)
    yield _configs(ResourceType.GROUP, new, {"consumer.session.timeout.ms": "50000"})
    yield _call("AlterAcls", "to add 1,000", added=list(map(_acl, new)))
    of_cluster = _acl(CLUSTER, resource_type=AclResourceType.CLUSTER, principal="User:new")
    anything = {"resource_type": 1, "pattern_type": 1, "operation": 1, "permission": 1}
    of_user = anything | {"principal": "User:1"}
    filters = {
        "to delete all": [anything],
        "with 20 filters that match all": [anything] * 20,
        "with 1,000 filters that match none": [anything | {"principal": "User:none"}] * 1_000,
        "with 1,000 filters for one name": [anything | {"resource_name": "*"}] * 1_000,
        "to delete 9,000": [anything | {"principal": "User:4"}, of_user | {"resource_name": "*"}],
        "to delete by matching": [anything | {"pattern_type": 2, "resource_name": "t1"}] * 4,
    }
    for detail, deleted in filters.items():
        yield _call("AlterAcls", detail, added=[of_cluster], deleted=deleted)
    pattern = "client_id=(?i)" + "[ -\uffff]" * 1_000
    yield _configs(ResourceType.CLIENT_METRICS, ["subscription"], {"match": pattern})


ACCESS = State("the most ACLs, users, quotas and group configs", _build_access, _access_calls)


# ── long configs ─────────────────────────────────────────────────────────────────────────────


def _throttles(first: int) -> dict[str, str]:
    """Return two lists of almost the greatest length that a config may have."""
    pairs = (f"{number // 99}:{number % 99}" for number in range(first, first + 5_400))
    return dict.fromkeys(THROTTLES, ",".join(pairs))


async def _build_throttles(controller: WholeController) -> None:
    await _begin(controller)
    await _store(controller, [_create_topics(_names(600), 1, 3)])
    values = _throttles(0) | {"min.insync.replicas": "1"}
    batches = _batches(600, 30)
    await _store(controller, (_configs(ResourceType.TOPIC, names, values) for names in batches))


def _throttles_calls(image: MetadataImage) -> Iterator[LargeCall]:
    yield from _reads(_names(600))
    yield from _failovers(image)
    yield from _topic_changes(_names(600), 1)
    yield from _partition_changes(image)
    for operation in admin.AlterConfigOperation.values()[1:]:
        yield _configs(ResourceType.TOPIC, _names(30), _throttles(99), operation)
        yield _configs(ResourceType.TOPIC, _names(600), dict.fromkeys(THROTTLES, "0:0"), operation)
    rows = [{"name": f"new-{number}", "configs": _throttles(number)} for number in range(30)]
    yield _call("CreateTopics", "with 2 MB of throttles", topics=rows)


THROTTLED = State("600 topics with 64 KB of throttles each", _build_throttles, _throttles_calls)


# ── many brokers, topics and partitions ──────────────────────────────────────────────────────


def _of_size(title: str, *, brokers: int, topics: int, partitions: int, factor: int) -> State:
    """Return a state with this many brokers, topics, partitions per topic and replicas of each."""

    async def build(controller: WholeController) -> None:
        await _begin(controller, brokers)
        at_once = min(1_000, 10_000 // partitions, 100_000 // (partitions * factor))
        for names in _batches(topics, at_once):
            await _store(controller, [_create_topics(names, partitions, factor)])
            for broker_id in controller.image.brokers:  # Or else the sessions might expire.
                heartbeat = _heartbeat(controller.image, broker_id)
                await controller.call(heartbeat.method, heartbeat.request)

    def calls(image: MetadataImage) -> Iterator[LargeCall]:
        names = _names(min(topics, 1_000))
        yield from _reads(names)
        yield from _failovers(image)
        yield from _topic_changes(names, partitions)
        yield from _partition_changes(image)
        yield _create_topics(_names(1_000, topics), 10, min(brokers, 10))
        yield _create_topics(["new"], 10_000, min(brokers, 10))
        yield _create_topics(["new"], 1_000, min(brokers, REPLICAS_MAX))
        for new_factor in (1, min(brokers, 12)):
            detail = f"of {partitions:,} partitions to {new_factor}"
            yield _call(
                "ChangeReplicationFactor", detail, topic="t0", replication_factor=new_factor
            )
        stored = [{"topic_id": number.to_bytes(16), "partitions": [0]} for number in range(90_000)]
        yield _registration(1_000, "with 90,000 stored topics", stored=stored)
        overrides = ",".join(f"10.0.{number // 256}.{number % 256}:5" for number in range(2_000))
        limits = {"max.connections.per.ip.overrides": overrides}
        yield _configs(ResourceType.BROKER, ["", "1"], limits)

    return State(title, build, calls)


TOPICS = _of_size("10,000 topics on 3 brokers", brokers=3, topics=10_000, partitions=1, factor=3)
BROKERS = _of_size(
    "250 brokers, and 10,000 partitions with 100 replicas",
    brokers=250,
    topics=1_000,
    partitions=10,
    factor=REPLICAS_MAX,
)
WIDE = _of_size(
    "the largest topic whose replication factor one call changes",
    brokers=22,
    topics=1,
    partitions=replication_factor.PLAN_PARTITIONS_MAX,
    factor=3,
)
MILLION = _of_size(
    "a million partitions on 100 brokers", brokers=100, topics=10_000, partitions=100, factor=3
)

STATES = {
    "floods": FLOODS,
    "access": ACCESS,
    "throttles": THROTTLED,
    "topics": TOPICS,
    "brokers": BROKERS,
    "wide": WIDE,
    "million": MILLION,
}
