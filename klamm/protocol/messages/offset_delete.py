"""OffsetDelete (key 47), version 0: deletes committed offsets of a group (KIP-496)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int16, Int32, String, array, message


@message
class OffsetDeleteRequestPartition:
    partition_index: Int32 = 0


@message
class OffsetDeleteRequestTopic:
    name: String = ""
    partitions: list[OffsetDeleteRequestPartition] = array()


@message
class OffsetDeleteRequest(Request["OffsetDeleteResponse"]):
    api_key = ApiKey.OFFSET_DELETE

    group_id: String = ""
    topics: list[OffsetDeleteRequestTopic] = array()


@message
class OffsetDeleteResponsePartition:
    partition_index: Int32 = 0
    error_code: Int16 = 0


@message
class OffsetDeleteResponseTopic:
    name: String = ""
    partitions: list[OffsetDeleteResponsePartition] = array()


@message
class OffsetDeleteResponse:
    error_code: Int16 = 0
    throttle_time_ms: Int32 = 0
    topics: list[OffsetDeleteResponseTopic] = array()
