"""ShareFetch (key 78), versions 1-2: records for a member of a share group (KIP-932).

Together with the records, the leader returns which of them the member has acquired. A request can
also acknowledge records of earlier responses. From version 2 on, a member can ask for exactly
`max_records` (KIP-1206), and renew its locks (KIP-1222).
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import (
    ZERO_UUID,
    Bool,
    Int8,
    Int16,
    Int32,
    Int64,
    RecordsOut,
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
class FetchPartition:
    partition_index: Int32 = 0
    acknowledgement_batches: list[AcknowledgementBatch] = array()


@message
class FetchTopic:
    topic_id: Uuid = ZERO_UUID
    partitions: list[FetchPartition] = array()


@message
class ForgottenTopic:
    topic_id: Uuid = ZERO_UUID
    partitions: list[Int32] = array()


@message
class ShareFetchRequest(Request["ShareFetchResponse"]):
    api_key = ApiKey.SHARE_FETCH

    group_id: String | None = None
    member_id: String | None = None
    share_session_epoch: Int32 = 0
    max_wait_ms: Int32 = 0
    min_bytes: Int32 = 0
    max_bytes: Int32 = 0x7FFFFFFF
    max_records: Int32 = 0
    batch_size: Int32 = 0
    share_acquire_mode: Int8 = wire("2+", default=0)
    is_renew_ack: Bool = wire("2+", default=False)
    topics: list[FetchTopic] = array()
    forgotten_topics_data: list[ForgottenTopic] = array()


@message
class LeaderIdAndEpoch:
    """Kafka's defaults are 0, which clients take for broker 0. -1 means that there is no hint."""

    leader_id: Int32 = -1
    leader_epoch: Int32 = -1


@message
class AcquiredRecords:
    first_offset: Int64 = 0
    last_offset: Int64 = 0
    delivery_count: Int16 = 0


@message
class PartitionData:
    partition_index: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    acknowledge_error_code: Int16 = 0
    acknowledge_error_message: String | None = None
    current_leader: LeaderIdAndEpoch = struct(LeaderIdAndEpoch)
    records: RecordsOut = b""
    acquired_records: list[AcquiredRecords] = array()


@message
class ShareFetchableTopicResponse:
    topic_id: Uuid = ZERO_UUID
    partitions: list[PartitionData] = array()


@message
class NodeEndpoint:
    node_id: Int32 = 0
    host: String = ""
    port: Int32 = 0
    rack: String | None = None


@message
class ShareFetchResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    acquisition_lock_timeout_ms: Int32 = 0
    responses: list[ShareFetchableTopicResponse] = array()
    node_endpoints: list[NodeEndpoint] = array()
