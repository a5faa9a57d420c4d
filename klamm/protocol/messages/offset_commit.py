"""OffsetCommit (key 8), versions 2-10: commits offsets of a consumer group."""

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
    wire,
)


@message
class OffsetCommitRequestPartition:
    partition_index: Int32 = 0
    committed_offset: Int64 = 0
    committed_leader_epoch: Int32 = wire("6+", default=-1)
    committed_metadata: String | None = None


@message
class OffsetCommitRequestTopic:
    name: String = wire("0-9", default="")
    topic_id: Uuid = wire("10+", default=ZERO_UUID)
    partitions: list[OffsetCommitRequestPartition] = array()


@message
class OffsetCommitRequest(Request["OffsetCommitResponse"]):
    api_key = ApiKey.OFFSET_COMMIT

    group_id: String = ""
    generation_id_or_member_epoch: Int32 = -1
    member_id: String = ""
    group_instance_id: String | None = wire("7+", default=None)
    retention_time_ms: Int64 = wire("2-4", default=-1)
    topics: list[OffsetCommitRequestTopic] = array()


@message
class OffsetCommitResponsePartition:
    partition_index: Int32 = 0
    error_code: Int16 = 0


@message
class OffsetCommitResponseTopic:
    name: String = wire("0-9", default="")
    topic_id: Uuid = wire("10+", default=ZERO_UUID)
    partitions: list[OffsetCommitResponsePartition] = array()


@message
class OffsetCommitResponse:
    throttle_time_ms: Int32 = wire("3+", default=0)
    topics: list[OffsetCommitResponseTopic] = array()
