"""TxnOffsetCommit (key 28), versions 0-6: commits offsets in a transaction (KIP-98, KIP-447).

From version 5 on, it also adds the group to the transaction (KIP-890). Version 6 has topic ids
(KIP-1319).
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
class TxnOffsetCommitRequestPartition:
    partition_index: Int32 = 0
    committed_offset: Int64 = 0
    committed_leader_epoch: Int32 = wire("2+", default=-1)
    committed_metadata: String | None = None


@message
class TxnOffsetCommitRequestTopic:
    name: String = wire("0-5", default="")
    topic_id: Uuid = wire("6+", default=ZERO_UUID)
    partitions: list[TxnOffsetCommitRequestPartition] = array()


@message
class TxnOffsetCommitRequest(Request["TxnOffsetCommitResponse"]):
    api_key = ApiKey.TXN_OFFSET_COMMIT

    transactional_id: String = ""
    group_id: String = ""
    producer_id: Int64 = 0
    producer_epoch: Int16 = 0
    generation_id: Int32 = wire("3+", default=-1)
    member_id: String = wire("3+", default="")
    group_instance_id: String | None = wire("3+", default=None)
    topics: list[TxnOffsetCommitRequestTopic] = array()


@message
class TxnOffsetCommitResponsePartition:
    partition_index: Int32 = 0
    error_code: Int16 = 0


@message
class TxnOffsetCommitResponseTopic:
    name: String = wire("0-5", default="")
    topic_id: Uuid = wire("6+", default=ZERO_UUID)
    partitions: list[TxnOffsetCommitResponsePartition] = array()


@message
class TxnOffsetCommitResponse:
    throttle_time_ms: Int32 = 0
    topics: list[TxnOffsetCommitResponseTopic] = array()
