"""ReadShareGroupState (key 84), version 0: loads a share partition's delivery state (KIP-932)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.messages.write_share_group_state import StateBatch
from klamm.protocol.schema import (
    ZERO_UUID,
    Int16,
    Int32,
    Int64,
    String,
    Uuid,
    array,
    message,
)


@message
class PartitionData:
    partition: Int32 = 0
    leader_epoch: Int32 = 0


@message
class ReadStateData:
    topic_id: Uuid = ZERO_UUID
    partitions: list[PartitionData] = array()


@message
class ReadShareGroupStateRequest(Request["ReadShareGroupStateResponse"]):
    api_key = ApiKey.READ_SHARE_GROUP_STATE

    group_id: String = ""
    topics: list[ReadStateData] = array()


@message
class PartitionResult:
    partition: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    state_epoch: Int32 = 0
    start_offset: Int64 = 0
    state_batches: list[StateBatch] = array()


@message
class ReadStateResult:
    topic_id: Uuid = ZERO_UUID
    partitions: list[PartitionResult] = array()


@message
class ReadShareGroupStateResponse:
    results: list[ReadStateResult] = array()
