"""DeleteTopics (key 20), versions 1-6: deletes topics by name or, in version 6, by id (KIP-516)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import ZERO_UUID, Int16, Int32, String, Uuid, array, message, wire


@message
class DeleteTopicState:
    name: String | None = None
    topic_id: Uuid = ZERO_UUID


@message
class DeleteTopicsRequest(Request["DeleteTopicsResponse"]):
    api_key = ApiKey.DELETE_TOPICS

    topics: list[DeleteTopicState] = array("6+")
    topic_names: list[String] = array("0-5")
    timeout_ms: Int32 = 0


@message
class DeletableTopicResult:
    name: String | None = wire("0+", default="", nullable="6+")
    topic_id: Uuid = wire("6+", default=ZERO_UUID)
    error_code: Int16 = 0
    error_message: String | None = wire("5+", default=None)


@message
class DeleteTopicsResponse:
    throttle_time_ms: Int32 = 0
    responses: list[DeletableTopicResult] = array()
