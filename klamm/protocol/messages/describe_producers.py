"""DescribeProducers (key 61), version 0: the producer state of partitions (KIP-664)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int16, Int32, Int64, String, array, message


@message
class TopicRequest:
    name: String = ""
    partition_indexes: list[Int32] = array()


@message
class DescribeProducersRequest(Request["DescribeProducersResponse"]):
    api_key = ApiKey.DESCRIBE_PRODUCERS

    topics: list[TopicRequest] = array()


@message
class ProducerState:
    producer_id: Int64 = 0
    producer_epoch: Int32 = 0
    last_sequence: Int32 = -1
    last_timestamp: Int64 = -1
    coordinator_epoch: Int32 = 0
    current_txn_start_offset: Int64 = -1


@message
class PartitionResponse:
    partition_index: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    active_producers: list[ProducerState] = array()


@message
class TopicResponse:
    name: String = ""
    partitions: list[PartitionResponse] = array()


@message
class DescribeProducersResponse:
    throttle_time_ms: Int32 = 0
    topics: list[TopicResponse] = array()
