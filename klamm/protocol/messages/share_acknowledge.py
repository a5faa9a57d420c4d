"""ShareAcknowledge (key 79), versions 1-2: accepts, releases or rejects records (KIP-932).

From version 2 on, a member can renew its locks (KIP-1222).
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import (
    ZERO_UUID,
    Bool,
    Int8,
    Int16,
    Int32,
    Int64,
    String,
    Uuid,
    array,
    message,
    struct,
    wire,
)


@message
class AcknowledgementBatch:
    first_offset: Int64 = 0
    last_offset: Int64 = 0
    acknowledge_types: list[Int8] = array()


@message
class AcknowledgePartition:
    partition_index: Int32 = 0
    acknowledgement_batches: list[AcknowledgementBatch] = array()


@message
class AcknowledgeTopic:
    topic_id: Uuid = ZERO_UUID
    partitions: list[AcknowledgePartition] = array()


@message
class ShareAcknowledgeRequest(Request["ShareAcknowledgeResponse"]):
    api_key = ApiKey.SHARE_ACKNOWLEDGE

    group_id: String | None = None
    member_id: String | None = None
    share_session_epoch: Int32 = 0
    is_renew_ack: Bool = wire("2+", default=False)
    topics: list[AcknowledgeTopic] = array()


@message
class LeaderIdAndEpoch:
    """Kafka's defaults are 0, which clients take for broker 0. -1 means that there is no hint."""

    leader_id: Int32 = -1
    leader_epoch: Int32 = -1


@message
class PartitionData:
    partition_index: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    current_leader: LeaderIdAndEpoch = struct(LeaderIdAndEpoch)


@message
class ShareAcknowledgeTopicResponse:
    topic_id: Uuid = ZERO_UUID
    partitions: list[PartitionData] = array()


@message
class NodeEndpoint:
    node_id: Int32 = 0
    host: String = ""
    port: Int32 = 0
    rack: String | None = None


@message
class ShareAcknowledgeResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    acquisition_lock_timeout_ms: Int32 = wire("2+", default=0)
    responses: list[ShareAcknowledgeTopicResponse] = array()
    node_endpoints: list[NodeEndpoint] = array()
