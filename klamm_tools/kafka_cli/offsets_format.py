"""Formats the commits in `__consumer_offsets` like Kafka's `OffsetsMessageFormatter`.

The fields are those of OffsetCommitKey and OffsetCommitValue in Kafka's group-coordinator schemas.
"""

import json
from dataclasses import dataclass

from confluent_kafka import Message

from klamm.common.ids import format_uuid
from klamm.protocol.embedded import VERSION_BYTES, Embedded
from klamm.protocol.errors import MalformedFrameError
from klamm.protocol.schema import ZERO_UUID, Int32, Int64, String, Uuid, wire
from klamm_tools.kafka_cli.command import ToolError

KEY_TYPES = (0, 1)
"""The topic's other records describe group members."""

EXPIRY_VERSION = 1
EPOCH_VERSION = 3
FLEXIBLE_VERSION = 4


@dataclass(slots=True, kw_only=True)
class _Key:
    group: String = ""
    topic: String = ""
    partition: Int32 = 0


@dataclass(slots=True, kw_only=True)
class _Value:
    offset: Int64 = 0
    leader_epoch: Int32 = wire("3+", default=-1)
    metadata: String = ""
    commit_timestamp: Int64 = 0
    expire_timestamp: Int64 = wire("1", default=-1)
    topic_id: Uuid = wire("4+", default=ZERO_UUID, tag=0)


_KEYS = Embedded(_Key, KEY_TYPES[-1])
_VALUES = Embedded(_Value, EPOCH_VERSION)
_FLEXIBLE_VALUES = Embedded(_Value, FLEXIBLE_VERSION, is_flexible=True)


def line_of(message: Message) -> bytes:
    """A line of JSON for a commit or its deletion, and nothing for other records.

    Raises:
        ToolError: The record is malformed.
    """
    key = message.key()
    value = message.value()
    if not key or _version(key) not in KEY_TYPES:
        return b""
    try:
        parsed = _KEYS.read(key)
        commit = None if value is None else {"version": _version(value), "data": _fields(value)}
    except MalformedFrameError as error:
        raise ToolError(f"Could not read record at offset {message.offset()}: {error}") from error
    fields = {"group": parsed.group, "topic": parsed.topic, "partition": parsed.partition}
    record = {"key": {"type": _version(key), "data": fields}, "value": commit}
    return json.dumps(record, separators=(",", ":"), ensure_ascii=False).encode() + b"\n"


def _version(data: bytes) -> int:
    return int.from_bytes(data[:VERSION_BYTES], signed=True)


def _fields(data: bytes) -> dict[str, object]:
    version = _version(data)
    value = (_FLEXIBLE_VALUES if version >= FLEXIBLE_VERSION else _VALUES).read(data)
    fields = {
        "offset": value.offset,
        "leaderEpoch": value.leader_epoch if version >= EPOCH_VERSION else None,
        "metadata": value.metadata,
        "commitTimestamp": value.commit_timestamp,
        "expireTimestamp": value.expire_timestamp if version == EXPIRY_VERSION else None,
        "topicId": format_uuid(value.topic_id) if value.topic_id.int else None,
    }
    return {name: field for name, field in fields.items() if field is not None}
