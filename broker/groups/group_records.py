"""The records in `__consumer_offsets`. They use Kafka's formats, so Kafka's tools can read them.

    key                                         value; null: deleted
    1     group, topic, partition               the committed offset        OffsetCommitValue
    2     group                                 generation, members         GroupMetadataValue
    3-8   groups in the consumer protocol: see `consumer_records`
    10-   share groups: see `share_records`

Every key and value starts with an int16 version. Both kinds of value have version 3, except that
an offset with its own expiry time has version 1. This module reads only the versions that it
writes. Source: Kafka's group-coordinator schemas.

An offset's topic id is stored in a record header, which other readers ignore. Kafka stores it in
version 4 of the value, but that format has no room for the other fields of a `TopicIdentity`
(decision 64).
"""

import struct
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, NamedTuple
from uuid import UUID

from broker.groups import consumer_records, share_records
from broker.groups.group import GroupKey, GroupRecord
from klamm.common.ids import Offset, TopicId
from klamm.metadata.image import MetadataImage
from klamm.protocol.embedded import Embedded
from klamm.protocol.errors import MalformedFrameError
from klamm.protocol.schema import Bytes, Int32, Int64, String, array
from klamm.storage.records import Header, NewRecord

OFFSET_KEY_VERSION = 1
CLASSIC_GROUP = 2
VALUE_VERSION = 3
EXPIRING_VALUE_VERSION = 1
"""The only version of an offset's value that has an expiry time."""

NO_EXPIRY = -1

TOPIC_HEADER = "topic"
_TOPIC_HEADER_FORMAT = struct.Struct(">16sq")
"""The name and the value format of the header that holds a `TopicIdentity`."""

CACHED_HEADERS_MAX = 256
"""How many encoded headers are cached, and how many decoded ones. Each contains a metadata offset,
so it is rarely needed again once the metadata has changed."""


class CorruptGroupRecordError(ValueError):
    """A record that no coordinator could have written."""


class OffsetKey(NamedTuple):
    """A group, and a partition for which it commits offsets."""

    group_id: str
    topic: str
    partition: int


class TopicIdentity(NamedTuple):
    """The topic for which an offset was committed."""

    topic_id: TopicId
    metadata_offset: Offset
    """The end offset of a metadata image that contained this topic."""

    def is_deleted(self, image: MetadataImage) -> bool:
        """Whether the image proves that the topic was deleted. An older image may lack the topic
        because it was created later."""
        is_recent = image.provenance.offset >= self.metadata_offset
        return is_recent and self.topic_id not in image.topics.by_id


class CommittedOffset(NamedTuple):
    """A committed offset."""

    offset: int
    leader_epoch: int
    metadata: str
    commit_ms: int
    """Milliseconds since the Unix epoch."""
    topic: TopicIdentity
    expire_ms: int = NO_EXPIRY
    """When it expires, if the client has set that."""


@dataclass(slots=True, kw_only=True)
class ClassicMemberValue:
    member_id: String = ""
    group_instance_id: String | None = None
    client_id: String = ""
    client_host: String = ""
    rebalance_timeout: Int32 = -1
    session_timeout: Int32 = 0
    subscription: Bytes = b""
    assignment: Bytes = b""


@dataclass(slots=True, kw_only=True)
class ClassicGroupValue:
    """A group in the classic protocol."""

    protocol_type: String = ""
    generation: Int32 = 0
    protocol: String | None = None
    leader: String | None = None
    current_state_timestamp: Int64 = -1
    """When the group entered this state, in milliseconds since the Unix epoch."""
    members: list[ClassicMemberValue] = array()


CODECS: Mapping[int, Any] = {
    CLASSIC_GROUP: Embedded(ClassicGroupValue, VALUE_VERSION, first_version=VALUE_VERSION),
    **consumer_records.CODECS,
    **share_records.CODECS,
}
"""The codecs for all kinds of groups, keyed by the version of the record's key."""

OffsetChange = tuple[OffsetKey, CommittedOffset | None]

Change = OffsetChange | GroupRecord
"""A key and its value, which is None for a deletion."""


def encode(change: Change) -> NewRecord:
    key, value = change
    if isinstance(key, OffsetKey):
        return offset_record(key, value)
    names = (key.group_id, key.member_id) if key.member_id else (key.group_id,)
    data = struct.pack(">h", key.record_type) + b"".join(map(_encode_string, names))
    body = None if value is None else CODECS[key.record_type].write(value)
    return NewRecord(key=data, value=body)


def offset_record(key: OffsetKey, value: CommittedOffset | None) -> NewRecord:
    """The record for a committed offset; None deletes it."""
    if value is None:
        return NewRecord(key=_offset_key(key), value=None)
    if value.expire_ms != NO_EXPIRY:
        head = struct.pack(">hq", EXPIRING_VALUE_VERSION, value.offset)
        times = (value.commit_ms, value.expire_ms)
        data = head + _encode_string(value.metadata) + struct.pack(">qq", *times)
    else:
        head = struct.pack(">hqi", VALUE_VERSION, value.offset, value.leader_epoch)
        data = head + _encode_string(value.metadata) + struct.pack(">q", value.commit_ms)
    topic_id, metadata_offset = value.topic
    return NewRecord(data, _offset_key(key), _headers(topic_id.int, metadata_offset))


@lru_cache(maxsize=CACHED_HEADERS_MAX)
def _headers(topic_id: int, metadata_offset: Offset) -> tuple[Header, ...]:
    """The id is a number here, because a UUID takes longer to hash than to encode."""
    return ((TOPIC_HEADER, _TOPIC_HEADER_FORMAT.pack(UUID(int=topic_id).bytes, metadata_offset)),)


def _offset_key(key: OffsetKey) -> bytes:
    head = struct.pack(">h", OFFSET_KEY_VERSION)
    return (
        head
        + _encode_string(key.group_id)
        + _encode_string(key.topic)
        + struct.pack(">i", key.partition)
    )


def _encode_string(text: str) -> bytes:
    data = text.encode()
    return struct.pack(">h", len(data)) + data


def read(key: bytes | None, value: bytes | None, headers: tuple[Header, ...] = ()) -> Change | None:
    """Decode a record, or return None if the version of its key is unknown.

    Raises:
        CorruptGroupRecordError: It is cut short, has invalid text, lacks a header, or has a value
            with an unknown version.
    """
    try:
        key_reader = _Reader(key or b"")
        version = key_reader.number(">h")
        if version == OFFSET_KEY_VERSION:
            offset_key = OffsetKey(key_reader.text(), key_reader.text(), key_reader.number(">i"))
            return offset_key, None if value is None else _decode_offset(_Reader(value), headers)
        if version in CODECS:
            group_key = GroupKey(
                version, key_reader.text(), key_reader.text() if key_reader.has_more else ""
            )
            return group_key, None if value is None else CODECS[version].read(value)
    except (struct.error, UnicodeDecodeError, UnknownVersionError, MalformedFrameError) as error:
        raise CorruptGroupRecordError(str(error)) from error
    return None


class UnknownVersionError(ValueError):
    """A value has an unknown version."""


class _Reader:
    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    @property
    def has_more(self) -> bool:
        return self._position < len(self._data)

    def number(self, struct_format: str) -> int:
        (value,) = struct.unpack_from(struct_format, self._data, self._position)
        self._position += struct.calcsize(struct_format)
        return int(value)

    def text(self) -> str:
        size = self.number(">h")
        data = self._data[self._position : self._position + size]
        if len(data) != size:
            raise struct.error(f"expected {size} bytes, but only {len(data)} remain")
        self._position += size
        return data.decode()


def _decode_offset(reader: _Reader, headers: tuple[Header, ...]) -> CommittedOffset:
    version = reader.number(">h")
    if version not in (EXPIRING_VALUE_VERSION, VALUE_VERSION):
        raise UnknownVersionError(f"unknown version {version}")
    offset = reader.number(">q")
    leader_epoch = reader.number(">i") if version == VALUE_VERSION else -1
    metadata = reader.text()
    commit_ms = reader.number(">q")
    expire_ms = reader.number(">q") if version == EXPIRING_VALUE_VERSION else NO_EXPIRY
    return CommittedOffset(
        offset, leader_epoch, metadata, commit_ms, _decode_topic_identity(headers), expire_ms
    )


@lru_cache(maxsize=CACHED_HEADERS_MAX)
def _decode_topic_identity(headers: tuple[Header, ...]) -> TopicIdentity:
    """Cached, so that the offsets of a topic share one object.

    Raises:
        CorruptGroupRecordError: The header is missing.
    """
    for name, value in headers:
        if name == TOPIC_HEADER:
            topic_id, metadata_offset = _TOPIC_HEADER_FORMAT.unpack_from(value or b"")
            return TopicIdentity(TopicId(UUID(bytes=topic_id)), metadata_offset)
    raise CorruptGroupRecordError(f"an offset must have the header {TOPIC_HEADER!r}")
