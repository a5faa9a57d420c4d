"""DeleteShareGroupOffsets (key 92), version 0: deletes an empty share group's offsets (KIP-932)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import ZERO_UUID, Int16, Int32, String, Uuid, array, message


@message
class DeleteShareGroupOffsetsRequestTopic:
    topic_name: String = ""


@message
class DeleteShareGroupOffsetsRequest(Request["DeleteShareGroupOffsetsResponse"]):
    api_key = ApiKey.DELETE_SHARE_GROUP_OFFSETS

    group_id: String = ""
    topics: list[DeleteShareGroupOffsetsRequestTopic] = array()


@message
class DeleteShareGroupOffsetsResponseTopic:
    topic_name: String = ""
    topic_id: Uuid = ZERO_UUID
    error_code: Int16 = 0
    error_message: String | None = None


@message
class DeleteShareGroupOffsetsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    responses: list[DeleteShareGroupOffsetsResponseTopic] = array()
