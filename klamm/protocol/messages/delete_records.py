"""DeleteRecords (key 21), versions 0-2: deletes records before an offset (KIP-107)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int16, Int32, Int64, String, array, message


@message
class DeleteRecordsPartition:
    partition_index: Int32 = 0
    offset: Int64 = 0


@message
class DeleteRecordsTopic:
    name: String = ""
    partitions: list[DeleteRecordsPartition] = array()


@message
class DeleteRecordsRequest(Request["DeleteRecordsResponse"]):
    api_key = ApiKey.DELETE_RECORDS

    topics: list[DeleteRecordsTopic] = array()
    timeout_ms: Int32 = 0


@message
class DeleteRecordsPartitionResult:
    partition_index: Int32 = 0
    low_watermark: Int64 = 0
    error_code: Int16 = 0


@message
class DeleteRecordsTopicResult:
    name: String = ""
    partitions: list[DeleteRecordsPartitionResult] = array()


@message
class DeleteRecordsResponse:
    throttle_time_ms: Int32 = 0
    topics: list[DeleteRecordsTopicResult] = array()
