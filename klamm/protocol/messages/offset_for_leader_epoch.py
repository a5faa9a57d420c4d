"""OffsetForLeaderEpoch (key 23), versions 2-4: finds where an epoch ends (KIP-101, KIP-320)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int16, Int32, Int64, String, array, message, wire


@message
class OffsetForLeaderPartition:
    partition: Int32 = 0
    current_leader_epoch: Int32 = -1
    leader_epoch: Int32 = 0


@message
class OffsetForLeaderTopic:
    topic: String = ""
    partitions: list[OffsetForLeaderPartition] = array()


@message
class OffsetForLeaderEpochRequest(Request["OffsetForLeaderEpochResponse"]):
    api_key = ApiKey.OFFSET_FOR_LEADER_EPOCH

    replica_id: Int32 = wire("3+", default=-2)
    topics: list[OffsetForLeaderTopic] = array()


@message
class EpochEndOffset:
    error_code: Int16 = 0
    partition: Int32 = 0
    leader_epoch: Int32 = -1
    end_offset: Int64 = -1


@message
class OffsetForLeaderTopicResult:
    topic: String = ""
    partitions: list[EpochEndOffset] = array()


@message
class OffsetForLeaderEpochResponse:
    throttle_time_ms: Int32 = 0
    topics: list[OffsetForLeaderTopicResult] = array()
