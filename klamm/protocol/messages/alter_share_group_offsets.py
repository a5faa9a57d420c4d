"""AlterShareGroupOffsets (key 91), version 0: resets an empty share group's offsets (KIP-932)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import (
    ZERO_UUID,
    Int16,
    Int32,
    Int64,
    String,
    Uuid,
    array,
    message,
)


@message
class AlterShareGroupOffsetsRequestPartition:
    partition_index: Int32 = 0
    start_offset: Int64 = 0


@message
class AlterShareGroupOffsetsRequestTopic:
    topic_name: String = ""
    partitions: list[AlterShareGroupOffsetsRequestPartition] = array()


@message
class AlterShareGroupOffsetsRequest(Request["AlterShareGroupOffsetsResponse"]):
    api_key = ApiKey.ALTER_SHARE_GROUP_OFFSETS

    group_id: String = ""
    topics: list[AlterShareGroupOffsetsRequestTopic] = array()


@message
class AlterShareGroupOffsetsResponsePartition:
    partition_index: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None


@message
class AlterShareGroupOffsetsResponseTopic:
    topic_name: String = ""
    topic_id: Uuid = ZERO_UUID
    partitions: list[AlterShareGroupOffsetsResponsePartition] = array()


@message
class AlterShareGroupOffsetsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    responses: list[AlterShareGroupOffsetsResponseTopic] = array()
