"""WriteShareGroupState (key 85), versions 0-1: saves a share partition's delivery state (KIP-932).

Version 1 adds the number of records whose delivery is complete (KIP-1226).
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import (
    ZERO_UUID,
    Int8,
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
class StateBatch:
    first_offset: Int64 = 0
    last_offset: Int64 = 0
    delivery_state: Int8 = 0
    delivery_count: Int16 = 0


@message
class PartitionData:
    partition: Int32 = 0
    state_epoch: Int32 = 0
    leader_epoch: Int32 = 0
    start_offset: Int64 = 0
    delivery_complete_count: Int32 = wire("1+", default=-1)
    state_batches: list[StateBatch] = array()


@message
class WriteStateData:
    topic_id: Uuid = ZERO_UUID
    partitions: list[PartitionData] = array()


@message
class WriteShareGroupStateRequest(Request["WriteShareGroupStateResponse"]):
    api_key = ApiKey.WRITE_SHARE_GROUP_STATE

    group_id: String = ""
    topics: list[WriteStateData] = array()


@message
class PartitionResult:
    partition: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None


@message
class WriteStateResult:
    topic_id: Uuid = ZERO_UUID
    partitions: list[PartitionResult] = array()


@message
class WriteShareGroupStateResponse:
    results: list[WriteStateResult] = array()
