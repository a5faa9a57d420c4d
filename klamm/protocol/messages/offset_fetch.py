"""OffsetFetch (key 9), versions 1-10: the committed offsets of consumer groups.

Up to version 7, a request has one group in its top-level fields; from 8 on, `groups` has several
(KIP-709).
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import (
    ZERO_UUID,
    Bool,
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
class OffsetFetchRequestTopic:
    name: String = ""
    partition_indexes: list[Int32] = array()


@message
class OffsetFetchRequestTopics:
    name: String = wire("0-9", default="")
    topic_id: Uuid = wire("10+", default=ZERO_UUID)
    partition_indexes: list[Int32] = array()


@message
class OffsetFetchRequestGroup:
    group_id: String = ""
    member_id: String | None = wire("9+", default=None)
    member_epoch: Int32 = wire("9+", default=-1)
    topics: list[OffsetFetchRequestTopics] | None = None


@message
class OffsetFetchRequest(Request["OffsetFetchResponse"]):
    api_key = ApiKey.OFFSET_FETCH

    group_id: String = wire("0-7", default="")
    topics: list[OffsetFetchRequestTopic] | None = array("0-7", nullable="2-7")
    groups: list[OffsetFetchRequestGroup] = array("8+")
    require_stable: Bool = wire("7+", default=False)


@message
class OffsetFetchResponsePartition:
    partition_index: Int32 = 0
    committed_offset: Int64 = 0
    committed_leader_epoch: Int32 = wire("5+", default=-1)
    metadata: String | None = None
    error_code: Int16 = 0


@message
class OffsetFetchResponseTopic:
    name: String = ""
    partitions: list[OffsetFetchResponsePartition] = array()


@message
class OffsetFetchResponsePartitions:
    partition_index: Int32 = 0
    committed_offset: Int64 = 0
    committed_leader_epoch: Int32 = -1
    metadata: String | None = None
    error_code: Int16 = 0


@message
class OffsetFetchResponseTopics:
    name: String = wire("0-9", default="")
    topic_id: Uuid = wire("10+", default=ZERO_UUID)
    partitions: list[OffsetFetchResponsePartitions] = array()


@message
class OffsetFetchResponseGroup:
    group_id: String = ""
    topics: list[OffsetFetchResponseTopics] = array()
    error_code: Int16 = 0


@message
class OffsetFetchResponse:
    throttle_time_ms: Int32 = wire("3+", default=0)
    topics: list[OffsetFetchResponseTopic] = array("0-7")
    error_code: Int16 = wire("2-7", default=0)
    groups: list[OffsetFetchResponseGroup] = array("8+")
