"""ListOffsets (key 2), versions 1-11: the offset for a timestamp, or at either end of a log.

Special timestamps: -1 latest, -2 earliest, -3 record with the largest timestamp (version 7,
KIP-734), -4 earliest local (8, KIP-405), -5 latest tiered (9, KIP-1005), -6 earliest to be tiered
(11, KIP-1023).
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int8, Int16, Int32, Int64, String, array, message, wire

LATEST = -1
EARLIEST = -2
"""Timestamps that stand for the end and the start of the log."""


@message
class ListOffsetsPartition:
    partition_index: Int32 = 0
    current_leader_epoch: Int32 = wire("4+", default=-1)
    timestamp: Int64 = 0


@message
class ListOffsetsTopic:
    name: String = ""
    partitions: list[ListOffsetsPartition] = array()


@message
class ListOffsetsRequest(Request["ListOffsetsResponse"]):
    api_key = ApiKey.LIST_OFFSETS

    replica_id: Int32 = 0
    isolation_level: Int8 = wire("2+", default=0)
    topics: list[ListOffsetsTopic] = array()
    timeout_ms: Int32 = wire("10+", default=0)


@message
class ListOffsetsPartitionResponse:
    partition_index: Int32 = 0
    error_code: Int16 = 0
    timestamp: Int64 = -1
    offset: Int64 = -1
    leader_epoch: Int32 = wire("4+", default=-1)


@message
class ListOffsetsTopicResponse:
    name: String = ""
    partitions: list[ListOffsetsPartitionResponse] = array()


@message
class ListOffsetsResponse:
    throttle_time_ms: Int32 = wire("2+", default=0)
    topics: list[ListOffsetsTopicResponse] = array()
