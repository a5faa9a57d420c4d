"""Requests of clients that have one unusual value each.

a usual request of each API ─▶ `variations`: each field, with each odd value ─▶ `errors_of`
"""

from collections.abc import Iterator
from enum import Enum, auto
from typing import Any
from uuid import UUID, uuid4

from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.layout import FieldLayout, StructLayout
from klamm.protocol.results import error_finder
from klamm.protocol.schema import Kind
from tests.process.oracle.nodes import Node
from tests.process.raw_broker import batch_of

Fields = dict[str, Any]

TOPIC = "usual"
"""Has to exist."""


class Given(Enum):
    """Stands for a value that differs between requests or nodes."""

    NAME = auto()
    """A name that no earlier request has used."""
    NEW_TOPIC = auto()
    """That name, after a topic has got it."""
    NEW_GROUP = auto()
    """That name, after a group has committed an offset with it."""
    MEMBER_ID = auto()
    """Of a member that has just joined the group with that name."""
    TOPIC_ID = auto()
    """Of TOPIC."""


ODD: dict[Kind, tuple[Any, ...]] = {
    Kind.BOOL: (False, True),
    Kind.INT8: (-1, 0, 1, 2, 100),
    Kind.INT16: (-2, -1, 0, 2, 2**15 - 1),
    Kind.INT32: (-(2**31), -2, -1, 0, 1, 2**31 - 1),
    Kind.INT64: (-100, -3, -2, -1, 0, 2**63 - 1),
    Kind.FLOAT64: (0.0, 1e-7, 0.5, 1000.0000001, 1e30),
    Kind.UUID: (UUID(int=0), UUID(int=7)),
    Kind.STRING: ("", " ", "ä/\0", "x" * 300, "x" * 2_000),
    Kind.BYTES: (b"", b"\xff" * 2_000),
    Kind.RECORDS: (b"",),
}

_WAIT = {"timeout_ms": 10_000}
_NAMED = {"name": TOPIC, "topic_id": Given.TOPIC_ID}
_INDEXES = [{"name": TOPIC, "partition_indexes": [0]}]
_PARTITIONS = [{"topic": TOPIC, "partitions": [0]}]
_MEMBER = {"group_id": Given.NAME, "member_id": Given.MEMBER_ID}
_CONFIGS = [{"name": "retention.ms", "value": "1000000000000"}]
_RESOURCE = {"resource_type": 2, "resource_name": TOPIC}
_OFFSETS = [_NAMED | {"partition_indexes": [0]}]
_ACL = {"resource_type": 2, "resource_name": Given.NAME, "principal": "User:a", "host": "*"}
_FILTER = {
    "resource_type_filter": 1,
    "pattern_type_filter": 1,
    "operation": 1,
    "permission_type": 1,
}
_SECRET = {"mechanism": 1, "iterations": 4_096, "salt": b"s", "salted_password": bytes(32)}
_BATCH = [{"records": batch_of(b"v")}]
_ROW = [{"partition_max_bytes": 1_000}]
_SUBSCRIBER = {"group_id": Given.NAME, "member_id": "m", "subscribed_topic_names": [TOPIC]}

USUAL: dict[ApiKey, Fields] = {
    ApiKey.PRODUCE: _WAIT | {"acks": 1, "topic_data": [_NAMED | {"partition_data": _BATCH}]},
    ApiKey.FETCH: {"topics": [{"topic": TOPIC, "topic_id": Given.TOPIC_ID, "partitions": _ROW}]},
    ApiKey.LIST_OFFSETS: {"replica_id": -1, "topics": [{"name": TOPIC, "partitions": [{}]}]},
    ApiKey.METADATA: {"topics": [{"name": TOPIC}]},
    ApiKey.OFFSET_COMMIT: {"group_id": Given.NAME, "topics": [_NAMED | {"partitions": [{}]}]},
    ApiKey.OFFSET_FETCH: {
        "group_id": "g",
        "topics": _INDEXES,
        "groups": [{"group_id": Given.NEW_GROUP, "topics": _OFFSETS}],
    },
    ApiKey.FIND_COORDINATOR: {"key": "g", "coordinator_keys": ["g"]},
    ApiKey.JOIN_GROUP: {
        "group_id": Given.NAME,
        "group_instance_id": "i",
        "session_timeout_ms": 6_000,
        "rebalance_timeout_ms": 6_000,
        "protocol_type": "consumer",
        "protocols": [{"name": "range"}],
    },
    ApiKey.HEARTBEAT: _MEMBER | {"generation_id": 1},
    ApiKey.LEAVE_GROUP: _MEMBER | {"members": [{"member_id": Given.MEMBER_ID}]},
    ApiKey.SYNC_GROUP: {
        **_MEMBER,
        "generation_id": 1,
        "protocol_type": "consumer",
        "protocol_name": "range",
        "assignments": [{"member_id": Given.MEMBER_ID}],
    },
    ApiKey.DESCRIBE_GROUPS: {"groups": [Given.NEW_GROUP]},
    ApiKey.LIST_GROUPS: {"states_filter": ["stable"], "types_filter": ["classic"]},
    ApiKey.API_VERSIONS: {"client_software_name": "a", "client_software_version": "1"},
    ApiKey.CREATE_TOPICS: {
        **_WAIT,
        "validate_only": True,
        "topics": [
            {
                "name": Given.NAME,
                "num_partitions": -1,
                "replication_factor": -1,
                "assignments": [{"broker_ids": [1]}],
                "configs": _CONFIGS,
            }
        ],
    },
    ApiKey.DELETE_TOPICS: {
        **_WAIT,
        "topic_names": [Given.NEW_TOPIC],
        "topics": [{"name": Given.NEW_TOPIC}],
    },
    ApiKey.DELETE_RECORDS: _WAIT | {"topics": [{"name": TOPIC, "partitions": [{}]}]},
    ApiKey.INIT_PRODUCER_ID: {"transactional_id": None, "transaction_timeout_ms": 1_000},
    ApiKey.OFFSET_FOR_LEADER_EPOCH: {"topics": [{"topic": TOPIC, "partitions": [{}]}]},
    ApiKey.DESCRIBE_ACLS: _FILTER,
    ApiKey.CREATE_ACLS: {"creations": [_ACL | {"operation": 3, "permission_type": 3}]},
    ApiKey.DELETE_ACLS: {"filters": [_FILTER]},
    ApiKey.DESCRIBE_CONFIGS: {"resources": [_RESOURCE | {"configuration_keys": ["flush.ms"]}]},
    ApiKey.ALTER_CONFIGS: {"resources": [_RESOURCE | {"configs": _CONFIGS}]},
    ApiKey.DESCRIBE_LOG_DIRS: {"topics": _PARTITIONS},
    ApiKey.CREATE_PARTITIONS: {
        **_WAIT,
        "topics": [{"name": Given.NEW_TOPIC, "count": 2, "assignments": [{"broker_ids": [1]}]}],
    },
    ApiKey.DELETE_GROUPS: {"groups_names": [Given.NEW_GROUP]},
    ApiKey.ELECT_LEADERS: _WAIT | {"topic_partitions": _PARTITIONS},
    ApiKey.INCREMENTAL_ALTER_CONFIGS: {"resources": [_RESOURCE | {"configs": _CONFIGS}]},
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: {
        "topics": [{"name": TOPIC, "partitions": [{"replicas": [1]}]}]
    },
    ApiKey.LIST_PARTITION_REASSIGNMENTS: {"topics": _INDEXES},
    ApiKey.OFFSET_DELETE: {
        "group_id": Given.NEW_GROUP,
        "topics": [{"name": TOPIC, "partitions": [{}]}],
    },
    ApiKey.DESCRIBE_CLIENT_QUOTAS: {"components": [{"entity_type": "user", "match": "a"}]},
    ApiKey.ALTER_CLIENT_QUOTAS: {
        "entries": [
            {
                "entity": [{"entity_type": "user", "entity_name": "a"}],
                "ops": [{"key": "producer_byte_rate", "value": 1e9}],
            }
        ]
    },
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: {"users": []},
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: {"upsertions": [_SECRET | {"name": Given.NAME}]},
    ApiKey.DESCRIBE_QUORUM: {"topics": [{"topic_name": "__cluster_metadata", "partitions": [{}]}]},
    ApiKey.UPDATE_FEATURES: {
        "feature_updates": [{"feature": "group.version", "max_version_level": 1}]
    },
    ApiKey.DESCRIBE_CLUSTER: {},
    ApiKey.DESCRIBE_PRODUCERS: {"topics": _INDEXES},
    ApiKey.LIST_TRANSACTIONS: {"state_filters": ["Ongoing"], "producer_id_filters": [1]},
    ApiKey.CONSUMER_GROUP_HEARTBEAT: {
        **_SUBSCRIBER,
        "rebalance_timeout_ms": 6_000,
        "topic_partitions": [],
    },
    ApiKey.SHARE_GROUP_HEARTBEAT: _SUBSCRIBER,
    ApiKey.LIST_CONFIG_RESOURCES: {"resource_types": [2]},
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: {
        "topics": [{"name": TOPIC}],
    },
}
"""They have the fields of all versions. The others have their defaults."""


def variations(layout: StructLayout, usual: Fields) -> Iterator[tuple[str, Fields]]:
    """Yield the fields with one odd value each, and its description: `topics.name=''`."""
    for field in layout.fields:
        for description, value in _values(field, usual.get(field.name)):
            yield field.name + description, usual | {field.name: value}


def _values(field: FieldLayout, usual: Any) -> Iterator[tuple[str, Any]]:
    if field.is_nullable:
        yield "=None", None
    if field.is_array:
        yield "=[]", []
        if usual:
            yield " twice", usual * 2
            for description, element in _values(field.element, usual[0]):
                yield description, [element]
    elif field.struct is not None:
        for description, fields in () if usual is None else variations(field.struct, usual):
            yield "." + description, fields
    else:
        for value in ODD[field.kind]:
            is_long = len(repr(value)) > 100
            yield f" of length {len(value)}" if is_long else f"={value!r}", value


async def errors_of(node: Node, key: ApiKey, version: int, fields: Fields) -> list[str]:
    """Send a request. Returns the names of the errors in its response, or "closed"."""
    given: dict[Given, Any] = {Given.NAME: uuid4().hex}
    resolved = await _resolve(node, fields, given)
    try:
        response = await node.ask_in(key, version, resolved)
    except OSError:
        return ["closed"]
    codes = map(ErrorCode, error_finder(key, version)(response))
    return [code.name for code in codes if code is not ErrorCode.ELECTION_NOT_NEEDED]


async def _resolve(node: Node, value: Any, given: dict[Given, Any]) -> Any:
    if isinstance(value, dict):
        return {name: await _resolve(node, part, given) for name, part in value.items()}
    if isinstance(value, list):
        return [await _resolve(node, part, given) for part in value]
    if not isinstance(value, Given):
        return value
    if value not in given:
        given[value] = await _prepare(node, value, given)
    return given[value]


async def _prepare(node: Node, wanted: Given, given: dict[Given, Any]) -> Any:
    async def ask(key: ApiKey, version: int) -> Any:
        return await node.ask_until_served(key, version, await _resolve(node, USUAL[key], given))

    match wanted:
        case Given.TOPIC_ID:
            return (await ask(ApiKey.METADATA, 12)).topics[0].topic_id
        case Given.MEMBER_ID:
            return (await ask(ApiKey.JOIN_GROUP, 3)).member_id
        case Given.NEW_GROUP:
            await ask(ApiKey.OFFSET_COMMIT, 2)
        case Given.NEW_TOPIC:
            await node.create_topic(given[Given.NAME])
    return given[Given.NAME]
