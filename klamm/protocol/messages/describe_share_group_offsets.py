"""DescribeShareGroupOffsets (key 90), versions 0-1: the start offsets of share groups (KIP-932).

From version 1 on, the response includes the lag (KIP-1226).
"""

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
class DescribeShareGroupOffsetsRequestTopic:
    topic_name: String = ""
    partitions: list[Int32] = array()


@message
class DescribeShareGroupOffsetsRequestGroup:
    group_id: String = ""
    topics: list[DescribeShareGroupOffsetsRequestTopic] | None = array()


@message
class DescribeShareGroupOffsetsRequest(Request["DescribeShareGroupOffsetsResponse"]):
    api_key = ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS

    groups: list[DescribeShareGroupOffsetsRequestGroup] = array()


@message
class DescribeShareGroupOffsetsResponsePartition:
    partition_index: Int32 = 0
    start_offset: Int64 = 0
    leader_epoch: Int32 = 0
    lag: Int64 = wire("1+", default=-1)
    error_code: Int16 = 0
    error_message: String | None = None


@message
class DescribeShareGroupOffsetsResponseTopic:
    topic_name: String = ""
    topic_id: Uuid = ZERO_UUID
    partitions: list[DescribeShareGroupOffsetsResponsePartition] = array()


@message
class DescribeShareGroupOffsetsResponseGroup:
    group_id: String = ""
    topics: list[DescribeShareGroupOffsetsResponseTopic] = array()
    error_code: Int16 = 0
    error_message: String | None = None


@message
class DescribeShareGroupOffsetsResponse:
    throttle_time_ms: Int32 = 0
    groups: list[DescribeShareGroupOffsetsResponseGroup] = array()
