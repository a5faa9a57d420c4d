"""Produce (key 0), versions 0-13: record batches from a producer to a leader.

With acks=0, no response is sent. Versions before 3 use an older record format, and are decoded only
so that they can be rejected. Later versions added:

     9  flexible encoding
    10  the current leader in error responses (KIP-951)
    11  the TRANSACTION_ABORTABLE error (KIP-890)
    12  implicitly adding partitions to the transaction (KIP-890)
    13  topic ids instead of names (KIP-516)
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import (
    ZERO_UUID,
    Int16,
    Int32,
    Int64,
    Records,
    String,
    Uuid,
    array,
    message,
    wire,
)


@message
class PartitionProduceData:
    index: Int32 = 0
    records: Records | None = b""


@message
class TopicProduceData:
    name: String = wire("0-12", default="")
    topic_id: Uuid = wire("13+", default=ZERO_UUID)
    partition_data: list[PartitionProduceData] = array()


@message
class ProduceRequest(Request["ProduceResponse"]):
    api_key = ApiKey.PRODUCE

    transactional_id: String | None = wire("3+", default=None)
    acks: Int16 = 0
    timeout_ms: Int32 = 0
    topic_data: list[TopicProduceData] = array()


@message
class BatchIndexAndErrorMessage:
    batch_index: Int32 = 0
    batch_index_error_message: String | None = None


@message
class LeaderIdAndEpoch:
    leader_id: Int32 = -1
    leader_epoch: Int32 = -1


@message
class PartitionProduceResponse:
    index: Int32 = 0
    error_code: Int16 = 0
    base_offset: Int64 = 0
    log_append_time_ms: Int64 = wire("2+", default=-1)
    log_start_offset: Int64 = wire("5+", default=-1)
    record_errors: list[BatchIndexAndErrorMessage] = array("8+")
    error_message: String | None = wire("8+", default=None)
    current_leader: LeaderIdAndEpoch | None = wire("10+", default=None, tag=0)


@message
class TopicProduceResponse:
    name: String = wire("0-12", default="")
    topic_id: Uuid = wire("13+", default=ZERO_UUID)
    partition_responses: list[PartitionProduceResponse] = array()


@message
class NodeEndpoint:
    node_id: Int32 = 0
    host: String = ""
    port: Int32 = 0
    rack: String | None = None


@message
class ProduceResponse:
    responses: list[TopicProduceResponse] = array()
    throttle_time_ms: Int32 = wire("1+", default=0)
    node_endpoints: list[NodeEndpoint] = array("10+", tag=0)
